//! The commands and queries of a script for bundles, signing keys and statements.

use epoch_core::{Bundle, BundleKey, BundleTerms, NodeId, Statement, StatementKind};

use super::language::{ScriptLine, byte, number, text};
use crate::commands::{ChangeNode, OfferKey, PutBundle, PutStatement, RetireKey, RotateKeys};
use crate::tests::CheckResult;
use crate::tests::keys::{
    AGE_S, ROOT, bundle_key, kid, number_of, offer, signed, statement, terms, verifying,
};
use crate::{Command, NodeChange, NodeNeeded, State};

/// Parses a command for bundles, keys or statements. Returns `None` if the line is another command.
pub(super) fn command(
    line: &mut ScriptLine<'_>,
    state: &State,
    wall_ms: u64,
) -> CheckResult<Option<Command>> {
    let now_s = wall_ms / 1_000;
    Ok(Some(match line.verb {
        "put-bundle" => Command::PutBundle(PutBundle {
            by: line.by()?,
            bundle: {
                let bundle = bundle(line, state, now_s)?;
                signed(&bundle, &numbers(line.required("signed")?)?)
            },
        }),
        "offer-key" => {
            let node = number(line.word("a node")?)?;
            let key = byte(line.word("a key")?)?;
            let endorser = line.optional("endorsed").map(byte).transpose()?;
            Command::OfferKey(OfferKey {
                offer: offer(state, node, key, endorser),
            })
        }
        "rotate" => Command::RotateKeys(RotateKeys {
            by: line.by()?,
            node: line.optional("node").map(number).transpose()?,
        }),
        "retire" => Command::RetireKey(RetireKey {
            by: line.by()?,
            kid: kid(byte(line.word("a key")?)?),
        }),
        "node" => Command::ChangeNode(ChangeNode {
            by: line.by()?,
            change: match line.word("a change")? {
                "add" => NodeChange::Add,
                "admit" => NodeChange::Admit(number(line.word("a node")?)?),
                "remove" => NodeChange::Remove(number(line.word("a node")?)?),
                other => return Err(format!("{other} is not add, admit or remove")),
            },
        }),
        "put-statement" => Command::PutStatement(PutStatement {
            by: line.by()?,
            text: {
                let kind = match line.optional("max-future").map(number).transpose()? {
                    Some(seconds) => StatementKind::MaxFuture { seconds },
                    None => StatementKind::Clock,
                };
                let issued = line.optional("issued").map_or(Ok(now_s), number)?;
                let expires = number(line.required("expires")?)?;
                let signer = number_or_root(line.optional("signed").unwrap_or("root"))?;
                statement(state, kind, (issued, expires), signer)
            },
        }),
        _ => return Ok(None),
    }))
}

pub(super) fn query(
    line: &mut ScriptLine<'_>,
    state: &State,
    now_s: u64,
) -> CheckResult<Vec<String>> {
    let mut lines = Vec::new();
    match line.verb {
        "keys" => {
            for key in state.signing_keys() {
                let stage = format!("{:?}", key.status).to_lowercase();
                lines.push(format!("{}:{} {stage}", key.node, number_of(key.key.id())));
            }
            let wanted = |node| format!("of node {node} one is wanted");
            lines.extend(state.rows.rotations.keys().map(wanted));
        }
        "bundles" => lines.extend(state.bundles_after(0).map(|bundle| {
            let signers = bundle.signatures().iter();
            let signers: Vec<_> = signers.map(|(kid, _)| name(number_of(*kid))).collect();
            let shown = shown(bundle.bundle());
            let signers = signers.join(",");
            format!("{shown}, signed by {signers}")
        })),
        "due" => {
            let at_s = line.optional("at").map_or(Ok(now_s), number)?;
            lines.extend(state.due_bundle(at_s).as_ref().map(shown));
        }
        "needed" => {
            let needed = state.needed_of(number(line.word("a node")?)?);
            lines.extend(needed.map(|needed| match needed {
                NodeNeeded::ToRenew { retire } => {
                    let keys: Vec<_> = retire.into_iter().map(number_of).collect();
                    format!("to renew the bundle, until keys {keys:?} are retired")
                }
                NodeNeeded::ToDropRetired => "to drop the retired keys".to_owned(),
                NodeNeeded::ToSign { until_s } => format!("to sign, until {until_s:?}"),
            }));
        }
        _ => {
            for kept in state.rows.statements.values() {
                let pin = state.pin().unwrap();
                let then_ms = kept.issued_at_s * 1_000;
                let statement = Statement::verify(&kept.text, &pin, then_ms).map_err(text)?;
                let kind = statement.kind();
                let validity = statement.validity();
                let from = validity.issued_at_s;
                let until = validity.expires_at_s;
                lines.push(format!("{kind:?} from {from} until {until}"));
            }
            assert_eq!(lines.len(), state.statements().count());
        }
    }
    Ok(lines)
}

/// Builds the bundle that is due, or a bundle with the keys that the line gives, as in
/// `keys=1:1,2:2`. A key that is already in the newest bundle keeps its start time.
fn bundle(line: &mut ScriptLine<'_>, state: &State, now_s: u64) -> CheckResult<Bundle> {
    let issued_at_s = line.optional("issued").map_or(Ok(now_s), number)?;
    let newest = state.bundle().map(|newest| newest.bundle());
    let Some(keys) = line.optional("keys") else {
        let due = state.due_bundle(issued_at_s);
        return due.ok_or_else(|| "nothing is due, and it has no keys=".to_owned());
    };
    let sequence = newest.map_or(1, |newest| newest.terms().sequence + 1);
    let sequence = line.optional("sequence").map_or(Ok(sequence), number)?;
    let mut terms = terms(state, sequence, issued_at_s);
    if let Some(life_s) = line.optional("life").map(number).transpose()? {
        terms = BundleTerms {
            expires_at_s: issued_at_s + life_s,
            lifetime_s: life_s,
            ..terms
        };
    }
    if let Some(root) = line.optional("root").map(byte).transpose()? {
        terms.root = verifying(root);
    }
    let since_s = if newest.is_some() {
        issued_at_s + AGE_S
    } else {
        0
    };
    let key = |word: &str| -> CheckResult<BundleKey> {
        let (node, key) = word.split_once(':').ok_or("keys=NODE:KEY,...")?;
        let new = bundle_key(number(node)?, byte(key)?, since_s);
        let kept = newest.and_then(|newest| newest.find(new.key.id()));
        Ok(kept
            .filter(|kept| kept.node == new.node)
            .cloned()
            .unwrap_or(new))
    };
    let keys = keys.split(',').map(key).collect::<CheckResult<_>>()?;
    Bundle::new(terms, keys).map_err(text)
}

fn shown(bundle: &Bundle) -> String {
    let terms = bundle.terms();
    let key = |key: &BundleKey| {
        let (node, number): (NodeId, u8) = (key.node, number_of(key.key.id()));
        match key.since_s {
            0 => format!("{node}:{number}"),
            since_s => format!("{node}:{number} since {since_s}"),
        }
    };
    let keys: Vec<_> = bundle.keys().iter().map(key).collect();
    format!(
        "{} of {}, until {}: {}",
        terms.sequence,
        terms.issued_at_s,
        terms.expires_at_s,
        keys.join(", ")
    )
}

fn name(key: u8) -> String {
    match key {
        ROOT => "root".to_owned(),
        other => other.to_string(),
    }
}

fn number_or_root(word: &str) -> CheckResult<u8> {
    match word {
        "root" => Ok(ROOT),
        word => byte(word),
    }
}

/// Parses `root`, or a list such as `1,2`.
fn numbers(word: &str) -> CheckResult<Vec<u8>> {
    word.split(',').map(number_or_root).collect()
}
