//! The guard's SQL errors, typed.

use std::error::Error;

use epoch_core::{Epoch, Incarnation, Reason};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use super::server_error::ServerError;

/// An error of the SQLSTATE class `ZE`: the guard, or a protected table, refused.
///
/// Holder, incarnation and epoch are set only if the certificate verified.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, thiserror::Error)]
#[error("refused ({reason}): {message}; {next_step}")]
#[non_exhaustive]
pub struct SqlRefusal {
    /// The cause of the refusal.
    #[serde(deserialize_with = "deserialize_reason")]
    pub reason: Reason,
    /// Which check failed, such as `unknown_key`.
    pub check: String,
    /// A message for people.
    pub message: String,
    /// What the caller should do.
    pub next_step: String,
    /// `write` or `barrier`.
    pub operation: Option<String>,
    /// The resource's scope.
    pub scope: Option<String>,
    /// The intent id.
    pub intent: Option<String>,
    /// The certificate's holder.
    pub holder: Option<String>,
    /// The certificate's incarnation.
    pub incarnation: Option<Incarnation>,
    /// The certificate's epoch.
    pub epoch: Option<Epoch>,
    /// The fence's epoch, which superseded the certificate.
    pub fence_epoch: Option<Epoch>,
    /// If the write is refused as superseded, this says whether its intent had already taken
    /// effect.
    #[serde(default)]
    pub intent_recorded: bool,
    /// The revision that the caller expected.
    pub expected_revision: Option<u64>,
    /// The revision that the scope has.
    pub revision: Option<u64>,
    /// Whether the certificate is above the fence. Recording the refusal raises the fence.
    #[serde(default)]
    pub raises_fence: bool,
    /// Whether importing the cluster's newest bundles may help.
    #[serde(default)]
    pub needs_bundles: bool,
    /// Set if the database may have lost fences, and the grant must prove that it is still held.
    /// The answer is a certificate of the grant with this text as a further audience.
    pub challenge: Option<String>,
    /// The error's `DETAIL` as it came: one JSON object.
    #[serde(skip)]
    pub detail: String,
}

pub(crate) fn deserialize_reason<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Reason, D::Error> {
    let name = String::deserialize(deserializer)?;
    Reason::parse(&name).ok_or_else(|| D::Error::custom("an unknown reason"))
}

impl SqlRefusal {
    /// Extracts the refusal from a `sqlx::Error`, a `tokio_postgres::Error`, or an error that one
    /// of them caused. Returns `None` for every other error.
    #[must_use]
    pub fn find(error: &(dyn Error + 'static)) -> Option<Self> {
        let error = ServerError::find(error).filter(|error| error.code.starts_with("ZE"))?;
        let detail = error.detail?;
        Some(Self {
            detail: detail.to_owned(),
            ..serde_json::from_str(detail).ok()?
        })
    }

    /// Whether this refusal belongs in the table of refusals. Refusals that are caused by an
    /// invalid argument or an incomplete setup are not recorded.
    pub(super) fn is_recordable(&self) -> bool {
        !matches!(
            self.reason,
            Reason::NotReady | Reason::InvalidArgument | Reason::TooLarge
        )
    }
}
