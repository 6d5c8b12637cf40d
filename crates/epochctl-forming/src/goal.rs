//! What the operator asks of a run.

use std::str::FromStr;
use std::time::Duration;

use epoch_client::Options;
use epoch_core::Principal;
use epochd_enrolment::messages::ListedNode;
use epochd_enrolment::{BundleTimes, HostName};

use crate::entries::CaKind;

/// The longest key of a Kubernetes Secret. File names may have 255 bytes.
const ENTRY_BYTES_MAX: usize = 253;

/// The state that a run must reach.
#[derive(Debug, Clone)]
pub struct Goal {
    /// All nodes of the cluster.
    pub nodes: Vec<ListedNode>,
    /// Whether a voter may be removed to make room for an empty node, and whether the keys of any
    /// removed node may be retired.
    pub may_replace: bool,
    /// The workers that get a token and a permission.
    pub workers: Vec<Worker>,
    /// Further names for the server certificates.
    pub names: Vec<HostName>,
    /// The CAs to replace, even if they are not near their end.
    pub new_cas: Vec<CaKind>,
    /// Whether all clients trust the new server CA that an earlier run has published.
    pub clients_have_ca: bool,
    /// Whether a job repeats the run, so that server certificates can be short-lived.
    pub is_scheduled: bool,
    /// A new cluster's first operator.
    pub operator: Principal,
    /// The times in a new cluster's trust bundles.
    pub times: BundleTimes,
    /// How to call the cluster. The key store supplies the CA and the token if they are missing.
    pub client: Options,
    /// How long the run may take.
    pub wait: Duration,
}

/// A principal that may acquire and read the scopes under a prefix.
#[derive(Debug, Clone)]
pub struct Worker {
    pub(crate) principal: Principal,
    pub(crate) prefix: String,
}

/// The reason why a text cannot be parsed as a worker.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum WorkerError {
    #[error("write PRINCIPAL=PREFIX, as in agent=reports/. For all scopes, write 'agent=*'")]
    Form,
    #[error("this looks like several workers: give each its own --worker")]
    Several,
    #[error(transparent)]
    Principal(<Principal as FromStr>::Err),
    #[error("the principal is too long for the name of its token's file")]
    TooLong,
    #[error("a prefix has no wildcards: leave out the *")]
    Wildcard,
}

impl FromStr for Worker {
    type Err = WorkerError;

    fn from_str(text: &str) -> Result<Self, WorkerError> {
        let (principal, prefix) = text.split_once('=').ok_or(WorkerError::Form)?;
        let prefix = match prefix.trim() {
            // Refuse an empty prefix, so that an unset variable does not grant all scopes.
            "" => return Err(WorkerError::Form),
            "*" => "",
            prefix => prefix,
        };
        if prefix
            .split([',', ' '])
            .skip(1)
            .any(|part| part.contains('='))
        {
            return Err(WorkerError::Several);
        }
        let worker = Self {
            principal: principal.trim().parse().map_err(WorkerError::Principal)?,
            prefix: prefix.to_owned(),
        };
        if worker.prefix.ends_with('*') {
            return Err(WorkerError::Wildcard);
        }
        if worker.token_entry().len() > ENTRY_BYTES_MAX {
            return Err(WorkerError::TooLong);
        }
        Ok(worker)
    }
}

impl Worker {
    /// The key store's entry with the worker's token.
    pub fn token_entry(&self) -> String {
        let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b".-".contains(&byte) {
            true => char::from(byte).to_string(),
            false => format!("_{byte:02X}"),
        };
        let name: String = self.principal.as_str().bytes().map(escape).collect();
        format!("worker-{name}.token")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_never_leads_out_of_the_store_or_to_the_token_of_another() {
        let entry = |text: &str| text.parse::<Worker>().unwrap().token_entry();
        assert_eq!(entry(" agent = reports/"), "worker-agent.token");
        assert_eq!(entry("../a=*"), "worker-.._2Fa.token");
        assert_eq!(entry(".._2Fa=*"), "worker-.._5F2Fa.token");
    }

    #[test]
    fn only_a_lone_star_covers_all_scopes_and_a_list_is_no_prefix() {
        let prefix = |text: &str| text.parse::<Worker>().unwrap().prefix;
        assert_eq!(prefix("a=*"), "");
        assert_eq!(prefix("a=tenant=7/"), "tenant=7/");
        for text in ["a", "a= ", "=a/", "a=a/*", "a=a/,b=b/", "a=a/ b=b/"] {
            assert!(text.parse::<Worker>().is_err(), "{text}");
        }
    }
}
