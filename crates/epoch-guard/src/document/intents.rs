//! The intents that a document keeps, and their lifetime.
//!
//! A lookup skips an expired intent. But an expired intent stays in the list of latest intents
//! until it is displaced, repeated or pruned, because git's hook and the pushers of other releases
//! must arrive at the same document.

use std::collections::BTreeMap;

use epoch_core::{Certificate, Intent, IntentId, IntentRecord, PayloadDigest};
use serde::{Deserialize, Serialize};

use super::{
    ALL_INTENTS_MAX, Denied, FORMAT, FORMAT_WITH_DISPLACED_INTENTS, FenceDocument, INTENTS_MAX,
    Retention,
};

/// Maps the revision of each of the latest intents to the time at which that intent took effect, in
/// seconds since 1970.
///
/// The stored document has no field for these dates, so a guard stores them beside the document's
/// JSON. An intent without a date is live, and is dated when the document's next version is stored.
pub type IntentDates = BTreeMap<u64, u64>;

/// The times of one decision.
#[derive(Debug, Clone, Copy)]
pub(super) struct IntentClock {
    /// The date of a new intent.
    pub(super) date_s: u64,
    pub(super) oldest_live_s: u64,
}

impl IntentClock {
    /// When deciding which intents have expired, the writer's time is clamped to the period in
    /// which the certificate is valid. So a clock that runs fast cannot erase intents. A new
    /// intent's date may lie beyond that validity, for example after a long upload.
    pub(super) fn new(
        certificate: &Certificate,
        retention: &Retention,
        now_s: Option<u64>,
    ) -> Self {
        let validity = certificate.claims().validity();
        let earliest_s = now_s
            .unwrap_or(0)
            .min(validity.expires_at_s)
            .max(validity.issued_at_s);
        Self {
            date_s: now_s
                .unwrap_or(validity.expires_at_s)
                .max(validity.issued_at_s),
            oldest_live_s: retention.oldest_live_s(earliest_s),
        }
    }
}

/// One of the latest intents, with its whole id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StoredIntent {
    id: IntentId,
    #[serde(with = "hex")]
    payload: [u8; 32],
    revision: u64,
}

/// An intent that was displaced from the list of latest intents. The fields are the hash of its id,
/// its payload's digest, its revision, and its date in seconds since 1970.
///
/// Every write stores all displaced intents again, so each is a JSON array of under 150 bytes, whatever
/// its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct DisplacedIntent(
    #[serde(with = "hex")] [u8; 16],
    #[serde(with = "hex")] [u8; 32],
    u64,
    u64,
);

/// The intents that have not expired, but no longer fit into the list of latest intents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct DisplacedIntents(Vec<DisplacedIntent>);

impl DisplacedIntents {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn drop_before(&mut self, oldest_s: u64) {
        self.0
            .retain(|&DisplacedIntent(.., date_s)| date_s >= oldest_s);
    }
}

#[doc(hidden)]
impl FenceDocument {
    /// Returns the dates of the intents, which a guard must store beside the JSON.
    #[must_use]
    pub fn intent_dates(&self) -> &IntentDates {
        &self.dates
    }

    /// Sets the intents' dates to those that were stored beside the JSON.
    pub fn set_intent_dates(&mut self, dates: &IntentDates) {
        let revisions = self.intents.iter().map(|intent| intent.revision);
        self.dates = revisions
            .filter_map(|revision| Some((revision, *dates.get(&revision)?)))
            .collect();
    }

    /// Dates the intents that have no date.
    pub(super) fn date_intents(&mut self, date_s: u64) {
        for intent in &self.intents {
            self.dates.entry(intent.revision).or_insert(date_s);
        }
    }

    /// Returns the revision of each stored intent, also of those that have expired.
    pub fn intent_revisions(&self) -> impl Iterator<Item = u64> {
        let displaced = self.displaced_intents.0.iter();
        let latest = self.intents.iter().map(|intent| intent.revision);
        displaced
            .map(|&DisplacedIntent(_, _, revision, _)| revision)
            .chain(latest)
    }

    pub(super) fn intent_count(&self) -> usize {
        self.intents.len() + self.displaced_intents.0.len()
    }

    /// Whether a write would find, displace or drop an intent.
    pub(super) fn needs_intent_age(&self, intent: Option<&Intent>) -> bool {
        !self.displaced_intents.is_empty()
            || intent.is_some_and(|intent| {
                self.intents.len() >= INTENTS_MAX || self.recorded(&intent.id).is_some()
            })
    }

    /// Records a write and its intent, and returns the new revision. All intents must have dates.
    pub(super) fn count_write(
        &mut self,
        intent: Option<&Intent>,
        clock: IntentClock,
    ) -> Result<u64, Denied> {
        self.displaced_intents.drop_before(clock.oldest_live_s);
        if intent.is_some() && self.intent_count() >= ALL_INTENTS_MAX {
            return Err(Denied::TooManyIntents);
        }
        // Only a document that was edited by hand can overflow. Wrap, because the revision must
        // still change.
        self.revision = self.revision.wrapping_add(1);
        if let Some(Intent { id, payload }) = intent.cloned() {
            for expired in self.intents.extract_if(.., |stored| stored.id == id) {
                self.dates.remove(&expired.revision);
            }
            self.intents.push(StoredIntent {
                id,
                payload: payload.0,
                revision: self.revision,
            });
            self.dates.insert(self.revision, clock.date_s);
        }
        let surplus = self.intents.len().saturating_sub(INTENTS_MAX);
        for StoredIntent {
            id,
            payload,
            revision,
        } in self.intents.drain(..surplus)
        {
            let date_s = self.dates.remove(&revision).unwrap_or(clock.date_s);
            if date_s >= clock.oldest_live_s {
                self.displaced_intents.0.push(DisplacedIntent(
                    hash(&id),
                    payload,
                    revision,
                    date_s,
                ));
            }
        }
        self.choose_format();
        Ok(self.revision)
    }

    /// Drops the intents that are dated before `oldest_s`. All intents must have dates.
    pub(super) fn drop_intents_before(&mut self, oldest_s: u64) {
        self.displaced_intents.drop_before(oldest_s);
        self.dates.retain(|_, date_s| *date_s >= oldest_s);
        self.intents
            .retain(|intent| self.dates.contains_key(&intent.revision));
        self.choose_format();
    }

    fn choose_format(&mut self) {
        self.format = match self.displaced_intents.is_empty() {
            true => FORMAT,
            false => FORMAT_WITH_DISPLACED_INTENTS,
        };
    }

    /// Returns how many bytes the displaced intents take in the stored document.
    pub(crate) fn displaced_intents_bytes(&self) -> usize {
        serde_json::to_vec(&self.displaced_intents).map_or(0, |json| json.len())
    }

    /// Returns the record of an intent that took effect, even if the intent has expired. The record
    /// has the write's revision, but no stored outcome.
    #[must_use]
    pub fn recorded(&self, id: &IntentId) -> Option<IntentRecord> {
        self.recorded_since(id, 0)
    }

    pub(super) fn recorded_since(&self, id: &IntentId, oldest_s: u64) -> Option<IntentRecord> {
        let wanted = hash(id);
        let latest = self
            .intents
            .iter()
            .find(|intent| intent.id == *id)
            .map(|found| {
                let date_s = self.dates.get(&found.revision).copied().unwrap_or(u64::MAX);
                DisplacedIntent(wanted, found.payload, found.revision, date_s)
            });
        let displaced = || {
            self.displaced_intents
                .0
                .iter()
                .copied()
                .find(|DisplacedIntent(id, ..)| *id == wanted)
        };
        let DisplacedIntent(_, payload, revision, date_s) = latest.or_else(displaced)?;
        (date_s >= oldest_s).then(|| IntentRecord {
            payload: PayloadDigest(payload),
            outcome: Vec::new(),
            revision,
        })
    }

    /// Returns a copy of the document without the intent of the latest write. Use this if a
    /// resource has stored the document, but dropped the write itself. Returns `None` if that write
    /// had no intent, or if the fence does not belong to this certificate's grant.
    #[must_use]
    pub fn retracted(&self, certificate: &Certificate) -> Option<Self> {
        self.latest_intent().filter(|_| self.is_at(certificate))?;
        let mut next = self.clone();
        next.intents.pop();
        next.dates.remove(&self.revision);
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

fn hash(id: &IntentId) -> [u8; 16] {
    let sha256 = PayloadDigest::of(id.as_str().as_bytes()).0;
    std::array::from_fn(|index| sha256[index])
}
