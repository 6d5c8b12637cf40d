//! Chains of trust bundles, from a document or from the cluster.

use std::fmt::Display;

use epoch_client::Client;
use epoch_core::{Bundle, Pin, Pins, SignedBundle, StatementError, Trust};
use serde::{Deserialize, Serialize};

use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::files;
use crate::output::remark;

/// The size limit of a chain's JSON. It is many times the size of a chain with years of key rotations.
pub(crate) const CHAIN_BYTES_MAX: usize = 16 << 20;

/// Bundles, oldest first, and the operator's statements. None of them is verified yet.
#[derive(Debug)]
pub(crate) struct SuppliedChain {
    pub(crate) bundles: Vec<SignedBundle>,
    pub(crate) statements: Vec<String>,
}

/// A chain as JSON. The field names are a stable interface.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ChainDocument {
    bundles: Vec<String>,
    #[serde(default)]
    statements: Vec<String>,
    /// The number of the chain's newest bundle. Only a node's HTTP answer has this field. If the
    /// last of `bundles` has a lower number, the document is only one page of the chain.
    #[serde(default, skip_serializing)]
    sequence: Option<u64>,
}

impl SuppliedChain {
    /// Fetches the bundles with a number above `after`.
    pub(crate) async fn fetch(client: &Client, after: u64) -> CliResult<Self> {
        let (bundles, statements) = client.bundles(after).await?;
        Ok(Self {
            bundles,
            statements,
        })
    }

    /// Fetches all bundles. The error suggests `--bundle`, so the calling command must have that flag.
    pub(crate) async fn fetch_for_verifying(cli: &Globals) -> CliResult<Self> {
        let fetched = Self::fetch(&cli.client()?, 0).await;
        fetched.map_err(|error| CliError {
            message: format!("cannot fetch the trust bundles: {}", error.message),
            next_step: error.next_step
                + ". To verify offline, save them beforehand with \
                   `epochctl key bundle > chain.json` and add --bundle chain.json",
            ..error
        })
    }

    /// Reads a document from a file or stdin.
    pub(crate) fn read(given: &str) -> CliResult<Self> {
        Self::parse(&files::read_named(given, "chain", CHAIN_BYTES_MAX)?)
    }

    pub(crate) fn parse(document: &str) -> CliResult<Self> {
        if document.len() > CHAIN_BYTES_MAX {
            return Err(malformed(format!(
                "it has more than {CHAIN_BYTES_MAX} bytes"
            )));
        }
        let document: ChainDocument = serde_json::from_str(document).map_err(malformed)?;
        let bundles = document
            .bundles
            .iter()
            .map(|text| SignedBundle::parse(text));
        let bundles = bundles.collect::<Result<Vec<_>, _>>().map_err(malformed)?;
        let last = bundles.last().map_or(0, sequence);
        if document.sequence.is_some_and(|newest| newest > last) {
            return Err(malformed("it is only one page of the chain"));
        }
        let statements = document.statements;
        Ok(Self {
            bundles,
            statements,
        })
    }

    /// Verifies the bundles under one of the pins.
    pub(crate) fn trust(&self, pins: &Pins) -> CliResult<Trust> {
        let mut trust = Trust::new(pins.clone());
        self.extend(&mut trust)?;
        Ok(trust)
    }

    /// Verifies the bundles under one of the pins, and returns the newest.
    pub(crate) fn newest_under(&self, pins: &Pins) -> CliResult<Bundle> {
        let newest = self.trust(pins)?.bundle().cloned();
        newest.ok_or_else(|| malformed("it is empty"))
    }

    /// Makes `trust` adopt the bundles.
    pub(crate) fn extend(&self, trust: &mut Trust) -> CliResult {
        trust.adopt(&self.bundles).map(drop).map_err(|error| {
            CliError::invalid(format!("the chain does not lead from the pin: {error}"))
        })
    }

    /// Verifies the bundles under one of the pins, and adopts the statements that are valid at `now_ms`.
    pub(crate) fn trust_at(&self, pins: &Pins, now_ms: u64) -> CliResult<Trust> {
        let mut trust = self.trust(pins)?;
        for statement in &self.statements {
            match trust.adopt_statement(statement, now_ms) {
                Ok(_) | Err(StatementError::ForTheCluster | StatementError::Expired { .. }) => {}
                Err(error) => remark(format!("a statement is ignored: {error}")),
            }
        }
        Ok(trust)
    }

    /// Returns the cluster and root key that the chain itself names.
    pub(crate) fn own_pin(&self) -> CliResult<Pin> {
        let first = self
            .bundles
            .first()
            .ok_or_else(|| malformed("it is empty"))?;
        Ok(first.bundle().terms().pin())
    }

    /// Returns the `given` pins, or else the pin that the chain itself names.
    pub(crate) fn pins_or_own(&self, given: Option<Pins>) -> CliResult<Pins> {
        given.map_or_else(|| self.own_pin().map(Pins::from), Ok)
    }

    /// The number of the newest bundle, or 0.
    pub(crate) fn newest(&self) -> u64 {
        self.bundles.last().map_or(0, sequence)
    }

    /// Returns the document with the bundles whose number is above `after`.
    pub(crate) fn document(&self, after: u64) -> ChainDocument {
        let later = self
            .bundles
            .iter()
            .filter(|bundle| sequence(bundle) > after);
        ChainDocument {
            bundles: later.map(SignedBundle::to_text).collect(),
            statements: self.statements.clone(),
            sequence: None,
        }
    }
}

fn sequence(signed: &SignedBundle) -> u64 {
    signed.bundle().rank().sequence
}

fn malformed(why: impl Display) -> CliError {
    let message = format!("that is not a chain of trust bundles: {why}");
    CliError::usage(message, "give it as `epochctl key bundle` printed it")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NOW_S, first_bundle, root};

    #[test]
    fn a_chain_reads_as_it_was_printed_and_verifies_only_under_its_pin() {
        let first = first_bundle();
        let keys = first.bundle().keys().to_vec();
        let second = root(100).sign_next(first.bundle(), NOW_S + 1, keys);
        let bundles = vec![first, second.unwrap()];
        let statements = vec!["s".to_owned()];
        let chain = SuppliedChain {
            bundles,
            statements,
        };
        let printed = |after| serde_json::to_string(&chain.document(after)).unwrap();
        let parse = SuppliedChain::parse;
        let read = parse(&printed(0)).unwrap();
        assert!(read.bundles == chain.bundles && read.statements == chain.statements);
        assert_eq!(parse(&printed(1)).unwrap().bundles.len(), 1);
        let trust = read.trust(&root(100).pin().into()).unwrap();
        assert_eq!(trust.bundle().unwrap().rank().sequence, 2);
        let foreign = read.trust(&root(9).pin().into()).unwrap_err();
        assert_eq!(foreign.reason, "CERTIFICATE_INVALID");

        let page = |newest| parse(&printed(0).replace("]}", &format!("],\"sequence\":{newest}}}")));
        assert!(page(2).is_ok() && page(3).unwrap_err().message.contains("one page"));
        let bad_bundle = r#"{"bundles":["x"]}"#;
        let unknown_name = r#"{"bundles":[],"more":1}"#;
        for bad in ["", "[]", "{}", bad_bundle, unknown_name] {
            assert!(parse(bad).unwrap_err().next_step.contains("key bundle"));
        }
    }
}
