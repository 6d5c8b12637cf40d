//! A scope's fence, revision and intents as one JSON document, for resources whose only atomic step
//! is to replace a value if it is unchanged: an object store's key, or a git ref.
//!
//! A writer reads the document, decides here, and stores the next version if the document is still
//! unchanged. Otherwise it reads and decides again.
//!
//! Invariant: a document is replaced only if it is unchanged, and no two of its versions are equal.
//! A store detects a change by comparing contents. If an earlier version could reappear, the
//! conditional write of a stalled writer would succeed.
//!
//! A replaced worker that keeps writing could win that race forever. So a successor that keeps
//! losing raises a second document, the *notice*, which writers only read. A writer stops when the
//! notice is above its own epoch.
//!
//! A prune removes documents, and leaves a floor in the store's retention. The floor applies to a
//! scope until the scope's first write, even if the scope already has a document. The reason is
//! that "create if absent" succeeds again after a prune, so a barrier that was paused can create a
//! fence that is too low. For the same reason, a first write does not use "create if absent". It
//! replaces a unique value that was stored before the writer read the floor.

mod intents;
mod prune;
mod retention;

use std::time::Duration;

use epoch_core::{
    Advance, Certificate, ClusterId, Epoch, Fence, Grant, GrantHash, Holder, Incarnation, Intent,
    PayloadDigest, Position, ProposedWrite, Reason, Refusal, Scope, Verdict, decide,
    decide_advance,
};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};

#[doc(hidden)]
pub use self::intents::IntentDates;
use self::intents::{DisplacedIntents, IntentClock, StoredIntent};
#[doc(hidden)]
pub use self::prune::{KeptFor, Prune, PruneCandidate, PruneVerdict, Pruned};
#[doc(hidden)]
pub use self::retention::{IntentLifetime, IntentLifetimeError, PrunedFloor, Retention};
use crate::repair::FenceHeight;

/// The format of a document without displaced intents. Git's hook repeats a pusher's decision, and
/// compares the whole document, so all releases must choose the same format.
const FORMAT: u32 = 3;
/// The format of a document with displaced intents.
const FORMAT_WITH_DISPLACED_INTENTS: u32 = 4;
/// How many intents the list of latest intents has room for.
const INTENTS_MAX: usize = 256;
/// The most intents in one document. This allows one intent for each object of a scope that is
/// full. Every write stores all of the intents again.
const ALL_INTENTS_MAX: usize = 100_000;
/// From this try on, a caller that needs to raise the fence raises the notice first. The notice is
/// a second document, which tells replaced writers to stop.
#[doc(hidden)]
pub const NOTICE_TRY: u64 = 3;
/// A writer reads the notice only once in this many writes, because each read costs a request.
const NOTICE_EVERY: u64 = 8;
/// The most characters of a scope that its stored name shows.
const LABEL_CHARS_MAX: usize = 48;

/// Returns a name for the scope that can be one part of a ref, key or path. The name consists of a
/// readable label and 128 bits of the scope's SHA-256. It has only `a-z`, `0-9` and `-`, so no file
/// system treats two different names as the same.
#[must_use]
#[doc(hidden)]
pub fn stored_name(scope: &Scope) -> String {
    let label = label(scope.as_str());
    let hash = hex::encode(&PayloadDigest::of(scope.as_str().as_bytes()).0[..16]);
    format!("{label}-{hash}").trim_start_matches('-').to_owned()
}

/// Turns a scope or a prefix into a label. A scope's label begins with the label of each of its
/// prefixes.
fn label(text: &str) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric());
    let words = words.filter(|word| !word.is_empty());
    let mut label = words
        .into_iter()
        .collect::<Vec<_>>()
        .join("-")
        .to_ascii_lowercase();
    label.truncate(LABEL_CHARS_MAX);
    label
}

/// Distinguishes a [`stored_name`] from other names in the same folder, such as `lost+found`.
pub(crate) fn is_stored_name(name: &str) -> bool {
    name.rsplit('-').next().is_some_and(|hash| hash.len() == 32)
}

/// Returns a random pause to take after a failed try. The pause's upper bound doubles with each
/// try, from 16 ms up to a second.
#[must_use]
#[doc(hidden)]
pub fn backoff(try_number: u64) -> Duration {
    Duration::from_millis(fastrand::u64(..8 << try_number.min(7)))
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
    /// The latest intents, oldest first.
    intents: Vec<StoredIntent>,
    #[serde(
        rename = "older_intents",
        default,
        skip_serializing_if = "DisplacedIntents::is_empty"
    )]
    displaced_intents: DisplacedIntents,
    #[serde(skip)]
    dates: IntentDates,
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

const NO_FENCE: StoredFence = StoredFence {
    incarnation: Incarnation(uuid::Uuid::nil()),
    epoch: Epoch::FIRST,
    position: Position {
        group: 0,
        term: 0,
        leader: 0,
        index: 0,
        offset: 0,
    },
    holder: None,
    grant: None,
};

fn known_format<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    match u32::deserialize(from)? {
        known @ (FORMAT | FORMAT_WITH_DISPLACED_INTENTS) => Ok(known),
        found => Err(D::Error::custom(format!(
            "it has format {found}, and this version reads only formats {FORMAT} and \
             {FORMAT_WITH_DISPLACED_INTENTS}"
        ))),
    }
}

/// Parses JSON that contains a document, also after an editor has added a byte-order mark.
///
/// # Errors
/// Fails if the JSON is damaged, or has a later format.
#[doc(hidden)]
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    serde_json::from_str(&epoch_core::decode_text(bytes).map_err(serde_json::Error::custom)?)
}

/// An operation that a caller requests on a scope.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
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
    /// The fence belongs to another cluster. Epochs of two clusters are not comparable, and without
    /// this refusal a test cluster could shut out the real one.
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
    /// The scope has no room for a new intent. No stored intent is dropped early to make room,
    /// because a retry of that intent would then write again.
    #[error(
        "the scope has {ALL_INTENTS_MAX} intents, and none has expired; \
         nothing was written; use more scopes, write without an intent, or lower the intent age"
    )]
    TooManyIntents,
    /// The scope may have had a higher fence, which was pruned.
    #[error(
        "epoch {presented} is not above the floor at {floor}, up to which fences were pruned here; \
         nothing was written, and earlier intents are forgotten; if the work is still due, acquire \
         the scope again"
    )]
    BelowFloor {
        /// The certificate's epoch.
        presented: Epoch,
        /// The floor's epoch.
        floor: Epoch,
    },
}

impl Denied {
    /// The stable reason.
    #[must_use]
    pub fn reason(&self) -> Reason {
        match self {
            Self::Refused(refusal) => refusal.reason(),
            Self::OtherCluster { .. } => Reason::WrongCluster,
            Self::TooManyIntents => Reason::TooLarge,
            Self::BelowFloor { .. } => Reason::EpochSuperseded,
        }
    }
}

/// The decision on an action.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Transition {
    /// The document to store before answering. It is also set for a refusal that raises the fence.
    pub next: Option<FenceDocument>,
    /// Whether the content changes in the same atomic step.
    pub writes: bool,
    /// The answer.
    pub answer: Result<Accepted, Denied>,
}

impl Transition {
    /// Turns an admitted write into a refusal if the scope's notice shows that its certificate is
    /// superseded.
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
    /// The action that raises a notice. It accepts any cluster, because only the fence determines
    /// which cluster owns the scope.
    pub const NOTICE: Self = Self::Barrier {
        replace_cluster: true,
    };

    /// Decides whether to accept this action. `current` is the scope's document, or `None` if the
    /// scope has not seen a certificate yet.
    ///
    /// Assumes the default [`Retention`], and takes the current time from the certificate.
    #[must_use]
    pub fn decide(
        &self,
        scope: &Scope,
        current: Option<&FenceDocument>,
        certificate: &Certificate,
    ) -> Transition {
        self.decide_at(scope, current, certificate, &Retention::default(), None)
    }

    /// Whether the decision depends on the [`Retention`]. If so, read the retention after
    /// `current`.
    #[must_use]
    pub fn needs_retention(&self, current: Option<&FenceDocument>) -> bool {
        match (self, current.filter(|current| current.revision > 0)) {
            (_, None) => true,
            (Self::Barrier { .. }, Some(_)) => false,
            (Self::Write { intent, .. }, Some(current)) => {
                current.needs_intent_age(intent.as_ref())
            }
        }
    }

    /// Like [`decide`](Self::decide), but uses the given `retention` instead of the default.
    /// `now_s` is the writer's clock.
    #[must_use]
    pub fn decide_at(
        &self,
        scope: &Scope,
        current: Option<&FenceDocument>,
        certificate: &Certificate,
        retention: &Retention,
        now_s: Option<u64>,
    ) -> Transition {
        if current.is_none_or(|current| current.revision == 0)
            && certificate.scope() == scope
            && let Err(denied) = retention.check_floor(certificate)
        {
            return Transition {
                next: None,
                writes: false,
                answer: Err(denied),
            };
        }
        let clock = IntentClock::new(certificate, retention, now_s);
        self.decide_on_fence(scope, current, certificate, clock)
    }

    fn decide_on_fence(
        &self,
        scope: &Scope,
        current: Option<&FenceDocument>,
        certificate: &Certificate,
        clock: IntentClock,
    ) -> Transition {
        let presented = certificate.claims().cluster();
        let foreign = current.filter(|current| current.cluster != presented);
        let fence = current
            .filter(|_| foreign.is_none())
            .map(FenceDocument::fence);
        let mut next = FenceDocument::raised(current, certificate);
        next.date_intents(clock.date_s);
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
                let recorded = intent
                    .as_ref()
                    .and_then(|intent| next.recorded_since(&intent.id, clock.oldest_live_s));
                let decision = decide(&ProposedWrite {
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
                        .count_write(intent.as_ref(), clock)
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
            displaced_intents: current
                .map(|current| current.displaced_intents.clone())
                .unwrap_or_default(),
            dates: current
                .map(|current| current.dates.clone())
                .unwrap_or_default(),
        }
    }

    /// Returns this document with its fence lowered to `fresh`: see [`repair`](crate::repair).
    /// Returns `None` unless the fence is above `fresh`, and of the same scope and cluster.
    #[must_use]
    #[doc(hidden)]
    pub fn replaced_by(&self, fresh: &Certificate) -> Option<Self> {
        let is_ahead = self.scope == *fresh.scope()
            && self.cluster == fresh.claims().cluster()
            && FenceHeight::from(&self.fence()) > FenceHeight::from(fresh);
        is_ahead.then(|| Self::raised(Some(self), fresh))
    }

    /// Returns a document that represents "no fence". Its fence is below every certificate.
    pub(crate) fn placeholder(scope: &Scope, cluster: ClusterId) -> Self {
        Self {
            format: FORMAT,
            scope: scope.clone(),
            cluster,
            fence: NO_FENCE,
            revision: 0,
            intents: Vec::new(),
            displaced_intents: DisplacedIntents::default(),
            dates: IntentDates::new(),
        }
    }

    pub(crate) fn is_placeholder(&self) -> bool {
        self.fence == NO_FENCE
    }

    /// Returns the highest epoch that the scope has seen, and its grant.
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
    #[doc(hidden)]
    pub fn is_at(&self, certificate: &Certificate) -> bool {
        self.fence() == *certificate.fence()
    }

    /// Whether the next write must read the notice.
    #[must_use]
    #[doc(hidden)]
    pub fn is_notice_due(&self) -> bool {
        self.revision % NOTICE_EVERY == NOTICE_EVERY - 1
    }
}
