//! A scope's fence, revision and intents as one JSON document, for resources whose only atomic step
//! is to replace a value if it is unchanged: an object store's key, or a git ref.
//!
//! A writer reads the document, decides here, and stores the next one on that condition. If the
//! condition fails, it reads and decides again.
//!
//! A replaced worker that keeps writing could win that race forever. So a successor that keeps losing
//! raises a second document, the *notice*, which writers only read. They stop when it is above them.

use std::time::Duration;

use epoch_core::{
    Advance, Attempt, Certificate, ClusterId, Epoch, Fence, Grant, GrantHash, Holder, Incarnation,
    Intent, IntentId, IntentRecord, PayloadDigest, Position, Reason, Refusal, Scope, Verdict,
    decide, decide_advance,
};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};

/// The first format that has these documents.
const FORMAT: u32 = 3;
/// How many intents a document keeps. Every write stores them all again.
pub const INTENTS_MAX: usize = 256;
/// From this attempt on, a caller that would raise the fence raises the notice first.
pub const NOTICE_ATTEMPT: u64 = 3;
/// Reading the notice costs a request, so only one in this many writes does.
const NOTICE_EVERY: u64 = 8;
/// How much of a scope its stored name shows.
const LABEL_CHARS_MAX: usize = 48;

/// A scope's name as one part of a ref, key or path: a label for people, and 128 bits of the scope's
/// SHA-256. It has only `a-z`, `0-9` and `-`, so no file system folds two names into one.
#[must_use]
pub fn stored_name(scope: &Scope) -> String {
    let words = scope.as_str().split(|c: char| !c.is_ascii_alphanumeric());
    let words = words.filter(|word| !word.is_empty());
    let mut label = Vec::from_iter(words).join("-").to_ascii_lowercase();
    label.truncate(LABEL_CHARS_MAX);
    let hash = hex::encode(&PayloadDigest::of(scope.as_str().as_bytes()).0[..16]);
    format!("{label}-{hash}").trim_start_matches('-').to_owned()
}

/// A random pause after a failed attempt. Its bound doubles from 16 ms to a second.
#[must_use]
pub fn backoff(attempt: u64) -> Duration {
    Duration::from_millis(fastrand::u64(..8 << attempt.min(7)))
}

/// What a guard knows about one scope.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FenceDocument {
    #[serde(deserialize_with = "known_format")]
    format: u32,
    /// The scope.
    pub scope: Scope,
    /// The cluster that issued the fence's epoch.
    pub cluster: ClusterId,
    fence: StoredFence,
    /// How many writes were admitted.
    pub revision: u64,
    /// The oldest first.
    intents: Vec<StoredIntent>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredFence {
    incarnation: Incarnation,
    epoch: Epoch,
    position: Position,
    holder: Option<Holder>,
    grant: Option<GrantHash>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredIntent {
    id: IntentId,
    #[serde(with = "hex")]
    payload: [u8; 32],
    revision: u64,
}

fn known_format<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    match u32::deserialize(from)? {
        FORMAT => Ok(FORMAT),
        found => Err(D::Error::custom(format!(
            "it has format {found}, and this version reads only format {FORMAT}"
        ))),
    }
}

/// Parses JSON that contains a document, also after an editor has added a byte-order mark.
///
/// # Errors
/// It is damaged, or of a later format.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(epoch_core::without_bom(bytes))
}

/// What a caller asks of a scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Change the content.
    Write {
        /// The caller's intent. Without one, a repeated call writes again.
        intent: Option<Intent>,
        /// The revision that the change is based on.
        expected_revision: Option<u64>,
    },
    /// Raise the fence.
    Barrier {
        /// Whether to discard a fence of another cluster, instead of refusing.
        replace_cluster: bool,
    },
}

/// An action that took effect, now or before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Accepted {
    /// The scope's revision after the action.
    pub revision: u64,
    /// True if the intent had taken effect before, or the barrier was in place already.
    pub replayed: bool,
}

/// Why an action was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denied {
    /// The fencing decision.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// Epochs of two clusters have no order. A test cluster could otherwise shut out the real one.
    #[error(
        "the fence belongs to cluster {fence}, the certificate to {presented}; check the endpoints \
         and the URL; if the cluster was replaced on purpose, run `advance --replace-cluster` once"
    )]
    OtherCluster {
        /// The fence's cluster.
        fence: ClusterId,
        /// The certificate's cluster.
        presented: ClusterId,
    },
}

impl Denied {
    /// The stable reason.
    #[must_use]
    pub fn reason(&self) -> Reason {
        match self {
            Self::Refused(refusal) => refusal.reason(),
            Self::OtherCluster { .. } => Reason::WrongCluster,
        }
    }
}

/// The decision on an action.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transition {
    /// The document to store before answering. A refusal has one too if it raises the fence.
    pub next: Option<FenceDocument>,
    /// Whether the content changes in the same atomic step.
    pub writes: bool,
    /// The answer.
    pub answer: Result<Accepted, Denied>,
}

impl Transition {
    /// Refuses a write below the scope's notice.
    #[must_use]
    pub fn heed(self, notice: Option<&FenceDocument>, certificate: &Certificate) -> Self {
        let noticed = Action::NOTICE.decide(certificate.scope(), notice, certificate);
        if self.writes && noticed.answer.is_err() {
            noticed
        } else {
            self
        }
    }
}

impl Action {
    /// Raises a notice. Only the fence says which cluster counts.
    pub const NOTICE: Self = Self::Barrier {
        replace_cluster: true,
    };

    /// Decides against the scope's current document, which is `None` before its first certificate.
    #[must_use]
    pub fn decide(
        &self,
        scope: &Scope,
        current: Option<&FenceDocument>,
        certificate: &Certificate,
    ) -> Transition {
        let presented = certificate.claims().cluster();
        let foreign = current.filter(|current| current.cluster != presented);
        let fence = current
            .filter(|_| foreign.is_none())
            .map(FenceDocument::fence);
        let mut next = FenceDocument::raised(current, certificate);
        let revision = next.revision;
        let accepted = |revision, replayed| Ok(Accepted { revision, replayed });
        let (raises, answer) = match (self, foreign) {
            (
                Self::Barrier {
                    replace_cluster: true,
                },
                _,
            )
            | (Self::Barrier { .. }, None) => {
                match decide_advance(scope, fence.as_ref(), certificate) {
                    Advance::Raise(_) => (true, accepted(revision, false)),
                    Advance::Unchanged => (false, accepted(revision, true)),
                    Advance::Refuse(refusal) => (false, Err(refusal.into())),
                }
            }
            (_, Some(&FenceDocument { cluster: fence, .. })) => {
                (false, Err(Denied::OtherCluster { fence, presented }))
            }
            (
                Self::Write {
                    intent,
                    expected_revision,
                },
                None,
            ) => {
                let recorded = intent.as_ref().and_then(|it| next.recorded(&it.id));
                let decision = decide(&Attempt {
                    scope,
                    fence: fence.as_ref(),
                    certificate,
                    intent: intent.as_ref(),
                    recorded: recorded.as_ref(),
                    expected_revision: *expected_revision,
                    revision,
                });
                let answer = match decision.verdict {
                    Verdict::Admit => accepted(next.count_write(intent.as_ref()), false),
                    Verdict::Replay(record) => accepted(record.revision, true),
                    Verdict::Refuse(refusal) => Err(refusal.into()),
                };
                (decision.raise.is_some(), answer)
            }
        };
        let writes = next.revision != revision;
        Transition {
            next: (raises || writes).then_some(next),
            writes,
            answer,
        }
    }
}

impl FenceDocument {
    fn raised(current: Option<&Self>, certificate: &Certificate) -> Self {
        let fence = certificate.fence();
        Self {
            format: FORMAT,
            scope: certificate.scope().clone(),
            cluster: certificate.claims().cluster(),
            fence: StoredFence {
                incarnation: fence.incarnation,
                epoch: fence.epoch,
                position: fence.position,
                holder: certificate.claims().holder().cloned(),
                grant: certificate.grant().map(|grant| grant.hash),
            },
            revision: current.map_or(0, |it| it.revision),
            intents: current.map(|it| it.intents.clone()).unwrap_or_default(),
        }
    }

    /// Returns the new revision.
    fn count_write(&mut self, intent: Option<&Intent>) -> u64 {
        // Only an edited document gets that far. Its revision must still change.
        self.revision = self.revision.wrapping_add(1);
        self.intents.extend(intent.map(|intent| StoredIntent {
            id: intent.id.clone(),
            payload: intent.payload.0,
            revision: self.revision,
        }));
        self.intents
            .drain(..self.intents.len().saturating_sub(INTENTS_MAX));
        self.revision
    }

    /// The highest epoch that the scope has seen, and its grant.
    #[must_use]
    pub fn fence(&self) -> Fence {
        let StoredFence {
            incarnation,
            epoch,
            position,
            holder,
            grant,
        } = self.fence.clone();
        let grant = holder
            .zip(grant)
            .map(|(holder, hash)| Grant { holder, hash });
        Fence {
            incarnation,
            epoch,
            position,
            grant,
        }
    }

    /// Whether this certificate's grant has set the fence.
    #[must_use]
    pub fn is_at(&self, certificate: &Certificate) -> bool {
        self.fence() == *certificate.fence()
    }

    /// Whether the next write must read the notice.
    #[must_use]
    pub fn is_notice_due(&self) -> bool {
        self.revision % NOTICE_EVERY == NOTICE_EVERY - 1
    }

    /// The record of an intent that took effect. It has no outcome but its revision.
    #[must_use]
    pub fn recorded(&self, id: &IntentId) -> Option<IntentRecord> {
        let found = self.intents.iter().find(|it| it.id == *id)?;
        Some(IntentRecord {
            payload: PayloadDigest(found.payload),
            outcome: Vec::new(),
            revision: found.revision,
        })
    }

    /// The document without the latest write's intent, if it had one and the fence is this grant's.
    /// This is for a resource that stored the document and dropped the write.
    #[must_use]
    pub fn retracted(&self, certificate: &Certificate) -> Option<Self> {
        self.latest_intent().filter(|_| self.is_at(certificate))?;
        let mut next = self.clone();
        next.intents.pop();
        Some(next)
    }

    /// The intent of the latest write, if it had one.
    #[must_use]
    pub fn latest_intent(&self) -> Option<Intent> {
        let latest = self
            .intents
            .last()
            .filter(|it| it.revision == self.revision)?;
        Some(Intent {
            id: latest.id.clone(),
            payload: PayloadDigest(latest.payload),
        })
    }
}
