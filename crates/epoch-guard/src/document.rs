//! A scope's fence, revision and intents as one JSON document, for resources whose only atomic step
//! is to replace a value if it is unchanged: an object store's key, or a git ref.
//!
//! A writer reads the document, decides here, and stores the next one on that condition. If the
//! condition fails, it reads and decides again.
//!
//! Invariant: a document is replaced only if it is unchanged, and no two of its versions are equal.
//! Stores compare contents, so a version that came back would let a stalled writer's condition hold.
//!
//! A replaced worker that keeps writing could win that race forever. So a successor that keeps losing
//! raises a second document, the *notice*, which writers only read. They stop when it is above them.

mod intents;

use std::time::Duration;

use epoch_core::{
    Advance, Attempt, Certificate, ClusterId, Epoch, Fence, Grant, GrantHash, Holder, Incarnation,
    Intent, IntentId, IntentRecord, PayloadDigest, Position, Reason, Refusal, Scope, Verdict,
    decide, decide_advance,
};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};

use self::intents::{OlderIntents, StoredIntent};

/// The first format that has these documents. One without older intents keeps it, byte for byte.
const FORMAT: u32 = 3;
/// Programs that would forget the older intents cannot read this format.
const FORMAT_WITH_OLDER_INTENTS: u32 = 4;
/// How many of its latest intents a document keeps whatever their age. It keeps the others for at
/// least 7 days.
pub const INTENTS_MAX: usize = 256;
/// How many intents a document holds in all: one for each object of a full scope. Every write
/// stores them all again.
const ALL_INTENTS_MAX: usize = 100_000;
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
    /// The latest ones, the oldest of them first.
    intents: Vec<StoredIntent>,
    #[serde(default, skip_serializing_if = "OlderIntents::is_empty")]
    older_intents: OlderIntents,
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

fn known_format<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    match u32::deserialize(from)? {
        known @ (FORMAT | FORMAT_WITH_OLDER_INTENTS) => Ok(known),
        found => Err(D::Error::custom(format!(
            "it has format {found}, and this version reads only formats {FORMAT} and \
             {FORMAT_WITH_OLDER_INTENTS}"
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
    /// The scope has no room for a new intent. Forgetting one early would let its retry write again.
    #[error(
        "the scope has {ALL_INTENTS_MAX} intents, and none is old enough to be forgotten (8 days); \
         nothing was written; use more scopes, write without an intent, or wait"
    )]
    TooManyIntents,
}

impl Denied {
    /// The stable reason.
    #[must_use]
    pub fn reason(&self) -> Reason {
        match self {
            Self::Refused(refusal) => refusal.reason(),
            Self::OtherCluster { .. } => Reason::WrongCluster,
            Self::TooManyIntents => Reason::TooLarge,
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
    ///
    /// The only clock is the certificate's time of issue, so git's hook reaches the pusher's result.
    #[must_use]
    pub fn decide(
        &self,
        scope: &Scope,
        current: Option<&FenceDocument>,
        certificate: &Certificate,
    ) -> Transition {
        self.decide_at(scope, current, certificate, 0)
    }

    /// For a writer whose certificate may be days old, as after a long upload. Its own clock,
    /// `now_s`, can only lengthen an intent's life.
    pub(crate) fn decide_at(
        &self,
        scope: &Scope,
        current: Option<&FenceDocument>,
        certificate: &Certificate,
        now_s: u64,
    ) -> Transition {
        let issued_at_s = certificate.claims().validity().issued_at_s;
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
                let recorded = intent.as_ref().and_then(|intent| next.recorded(&intent.id));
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
                    Verdict::Admit => next
                        .count_write(intent.as_ref(), issued_at_s, now_s)
                        .and_then(|revision| accepted(revision, false)),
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
            format: current.map_or(FORMAT, |current| current.format),
            scope: certificate.scope().clone(),
            cluster: certificate.claims().cluster(),
            fence: StoredFence {
                incarnation: fence.incarnation,
                epoch: fence.epoch,
                position: fence.position,
                holder: certificate.claims().holder().cloned(),
                grant: certificate.grant().map(|grant| grant.hash),
            },
            revision: current.map_or(0, |document| document.revision),
            intents: current
                .map(|document| document.intents.clone())
                .unwrap_or_default(),
            older_intents: current
                .map(|current| current.older_intents.clone())
                .unwrap_or_default(),
        }
    }

    /// Returns the new revision.
    fn count_write(
        &mut self,
        intent: Option<&Intent>,
        issued_at_s: u64,
        now_s: u64,
    ) -> Result<u64, Denied> {
        // By the cluster's signed time, so that a writer's fast clock erases nothing.
        self.older_intents.forget_expired(issued_at_s);
        if intent.is_some() && self.intents.len() + self.older_intents.len() >= ALL_INTENTS_MAX {
            return Err(Denied::TooManyIntents);
        }
        // Only an edited document gets that far. Its revision must still change.
        self.revision = self.revision.wrapping_add(1);
        self.intents.extend(intent.map(|intent| StoredIntent {
            id: intent.id.clone(),
            payload: intent.payload.0,
            revision: self.revision,
        }));
        let surplus = self.intents.len().saturating_sub(INTENTS_MAX);
        for displaced in self.intents.drain(..surplus) {
            self.older_intents.add(&displaced, issued_at_s.max(now_s));
        }
        self.format = match self.older_intents.is_empty() {
            true => FORMAT,
            false => FORMAT_WITH_OLDER_INTENTS,
        };
        Ok(self.revision)
    }

    /// How much of the stored document its older intents take.
    pub(crate) fn older_intents_bytes(&self) -> usize {
        serde_json::to_vec(&self.older_intents).map_or(0, |json| json.len())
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
        let Some(found) = self.intents.iter().find(|intent| intent.id == *id) else {
            return self.older_intents.recorded(id);
        };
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
            .filter(|intent| intent.revision == self.revision)?;
        Some(Intent {
            id: latest.id.clone(),
            payload: PayloadDigest(latest.payload),
        })
    }
}
