//! The intents that a document keeps: its latest ones, and older ones until their lifetime is over.

use epoch_core::{IntentId, IntentRecord, PayloadDigest};
use serde::{Deserialize, Serialize};

/// Callers are promised 7 days. The eighth covers the age of the certificate that dated an intent.
const KEPT_S: u64 = 8 * 86_400;

/// One of the latest intents, with its whole id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StoredIntent {
    pub(super) id: IntentId,
    #[serde(with = "hex")]
    pub(super) payload: [u8; 32],
    pub(super) revision: u64,
}

/// The hash of its id, its payload's digest, its revision, and its date in seconds since 1970.
///
/// Every write stores all of them again, so this is a JSON array of under 150 bytes for any id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct OlderIntent(
    #[serde(with = "hex")] [u8; 16],
    #[serde(with = "hex")] [u8; 32],
    u64,
    u64,
);

/// An intent is dated when it enters this list, because format 3 has no dates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct OlderIntents(Vec<OlderIntent>);

impl OlderIntents {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, intent: &StoredIntent, date_s: u64) {
        let id = hash(&intent.id);
        self.0
            .push(OlderIntent(id, intent.payload, intent.revision, date_s));
    }

    pub(super) fn forget_expired(&mut self, now_s: u64) {
        self.0
            .retain(|&OlderIntent(.., date_s)| now_s.saturating_sub(date_s) < KEPT_S);
    }

    pub(super) fn recorded(&self, id: &IntentId) -> Option<IntentRecord> {
        let wanted = hash(id);
        let found = self.0.iter().find(|OlderIntent(id, ..)| *id == wanted);
        found.map(|&OlderIntent(_, payload, revision, _)| IntentRecord {
            payload: PayloadDigest(payload),
            outcome: Vec::new(),
            revision,
        })
    }
}

fn hash(id: &IntentId) -> [u8; 16] {
    let sha256 = PayloadDigest::of(id.as_str().as_bytes()).0;
    std::array::from_fn(|index| sha256[index])
}
