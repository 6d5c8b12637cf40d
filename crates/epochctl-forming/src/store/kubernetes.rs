//! Keys in the Secrets of the pod's namespace.
//!
//! Kubernetes grants access by Secret, so entries with different readers have different Secrets.
//! Within a Secret, an entry keeps its name. The Helm chart's Role lists the same Secrets.
//!
//! | Secret | Entries | Reader |
//! | --- | --- | --- |
//! | `NAME-ticket` | `ticket` | nodes |
//! | `NAME-ca` | `client-ca.pem` | all clients |
//! | `NAME-worker-W` | `worker-W.token`, if a Secret's name can contain `W` | that worker |
//! | `NAME-operator` | `operator.token` | operators |
//! | `NAME-root-key` | `root-key.json` | the operator who takes it offline |
//! | `NAME-keys` | all others | this command |
//!
//! No Secret has an owner, so none is deleted with the Job or the release.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::header::CONTENT_TYPE;
use reqwest::{RequestBuilder, StatusCode};
use serde_json::{Value, json};

use crate::api_server::{ApiError, ApiServer};

/// How many conflicts one write may meet before it gives up. Each conflict means that another
/// command has written an entry, and a command writes far fewer entries than this.
const CONFLICTS_MAX: usize = 100;
/// Kubernetes' limit for a DNS label, and for a label's value.
const LABEL_BYTES_MAX: usize = 63;

/// Why an entry could not be read or stored. After a failed request, a write's outcome is unknown.
#[derive(Debug, thiserror::Error)]
pub enum SecretsError {
    /// The text after `kubernetes:` is unusable.
    #[error(
        "{0:?} cannot name Secrets: use up to {LABEL_BYTES_MAX} lower-case letters, digits and \
         inner hyphens, as in kubernetes:epochd"
    )]
    Name(String),
    /// The API server gave no answer.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The API server refused.
    #[error("Kubernetes answers {status} for the Secret {secret}: {message:?}. {}", advice(*status))]
    Refused {
        /// The Secret's name.
        secret: String,
        /// The answer's status.
        status: StatusCode,
        /// The API server's explanation.
        message: String,
    },
    /// An entry has bytes that no command wrote.
    #[error("{entry} in the Secret {secret} is not UTF-8 text: put the original back")]
    NotText {
        /// The Secret's name.
        secret: String,
        /// The entry's name.
        entry: String,
    },
    /// Every write conflicted with a newer version of the Secret.
    #[error("the Secret {0} keeps changing: stop whatever else writes to it, and try again")]
    Contended(String),
}

fn advice(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            "The pod's service account must be allowed to get, create and patch it"
        }
        _ => "It is safe to run the command again",
    }
}

/// The Secrets of one cluster.
#[derive(Debug)]
pub struct Secrets {
    name: String,
    /// The URL of the namespace's Secrets.
    collection: String,
    api: ApiServer,
}

impl fmt::Display for Secrets {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "kubernetes:{}", self.name)
    }
}

impl Secrets {
    /// Uses the service account of the pod that this process runs in.
    pub(super) fn in_pod(name: &str) -> Result<Self, SecretsError> {
        if !is_dns_label(name) {
            return Err(SecretsError::Name(name.to_owned()));
        }
        let api = ApiServer::in_pod()?;
        Ok(Self {
            name: name.to_owned(),
            collection: api.url("api/v1", "secrets"),
            api,
        })
    }

    /// The entry's text, or `None` if the API server confirms that there is none.
    pub(super) async fn read(&self, entry: &str) -> Result<Option<String>, SecretsError> {
        let secret = self.secret_of(entry);
        match self.fetch(&secret).await? {
            Some(object) => text_in(&object, &secret, entry),
            None => Ok(None),
        }
    }

    /// Stores `text`, if the entry is missing or has the text `old`. Returns the text that is stored
    /// afterwards.
    pub(super) async fn swap(
        &self,
        entry: &str,
        old: Option<&str>,
        text: &str,
    ) -> Result<String, SecretsError> {
        let secret = self.secret_of(entry);
        let data = json!({ entry: STANDARD.encode(text) });
        for _ in 0..CONFLICTS_MAX {
            let write = match self.fetch(&secret).await? {
                None => self.creation(&secret, &data),
                Some(object) => match text_in(&object, &secret, entry)? {
                    Some(stored) if Some(&*stored) != old => return Ok(stored),
                    _ => self.addition(&secret, &object, &data),
                },
            };
            match self.api.send(write).await? {
                (status, _) if status.is_success() => return Ok(text.to_owned()),
                (StatusCode::CONFLICT, _) => {}
                (status, answer) => return Err(refusal(&secret, status, &answer)),
            }
        }
        Err(SecretsError::Contended(secret))
    }

    fn secret_of(&self, entry: &str) -> String {
        let suffix = match entry {
            "ticket" => "ticket",
            "client-ca.pem" => "ca",
            "operator.token" => "operator",
            "root-key.json" => "root-key",
            _ => entry
                .strip_suffix(".token")
                .filter(|stem| stem.strip_prefix("worker-").is_some_and(is_dns_label))
                .unwrap_or("keys"),
        };
        format!("{}-{suffix}", self.name)
    }

    /// Builds the request that creates a Secret. It fails with a conflict if the Secret already
    /// exists.
    fn creation(&self, secret: &str, data: &Value) -> RequestBuilder {
        // Do not set app.kubernetes.io/instance: Argo CD prunes objects that have that label but no
        // template.
        let labels = json!({
            "app.kubernetes.io/managed-by": "epochctl",
            "app.kubernetes.io/part-of": self.name,
        });
        self.api.client.post(&self.collection).json(&json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": { "name": secret, "labels": labels },
            "data": data,
        }))
    }

    /// Builds the request that adds `data` to a Secret. It fails with a conflict if the Secret has
    /// changed since `object` was read.
    fn addition(&self, secret: &str, object: &Value, data: &Value) -> RequestBuilder {
        let version = &object["metadata"]["resourceVersion"];
        let patch = json!({ "metadata": { "resourceVersion": version }, "data": data });
        self.api
            .client
            .patch(format!("{}/{secret}", self.collection))
            .header(CONTENT_TYPE, "application/merge-patch+json")
            .body(patch.to_string())
    }

    /// Reads a Secret. Returns `None` only if the API server itself reports that this Secret is not
    /// found. Any other 404 is an error, because a record that wrongly seemed to be missing would
    /// allow a new cluster to be formed.
    async fn fetch(&self, secret: &str) -> Result<Option<Value>, SecretsError> {
        let request = self.api.client.get(format!("{}/{secret}", self.collection));
        match self.api.send(request).await? {
            (StatusCode::OK, object) if object["kind"] == "Secret" => Ok(Some(object)),
            (StatusCode::NOT_FOUND, answer) if answer["details"]["name"] == secret => Ok(None),
            (status, answer) => Err(refusal(secret, status, &answer)),
        }
    }
}

fn text_in(object: &Value, secret: &str, entry: &str) -> Result<Option<String>, SecretsError> {
    let Some(encoded) = object["data"][entry].as_str() else {
        return Ok(None);
    };
    let bytes = STANDARD.decode(encoded).ok();
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    text.map(Some).ok_or_else(|| SecretsError::NotText {
        secret: secret.to_owned(),
        entry: entry.to_owned(),
    })
}

fn refusal(secret: &str, status: StatusCode, answer: &Value) -> SecretsError {
    let message = answer["message"].as_str().unwrap_or("no reason given");
    SecretsError::Refused {
        secret: secret.to_owned(),
        status,
        message: message.to_owned(),
    }
}

fn is_dns_label(text: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    (1..=LABEL_BYTES_MAX).contains(&text.len())
        && text.bytes().all(is_allowed)
        && text.trim_matches('-') == text
}

#[cfg(test)]
mod tests;
