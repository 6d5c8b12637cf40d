//! What a version of a fence says about the versions before it.
//!
//! A tag has no parents, so each version copies these lines from its predecessor's message:
//!
//! | Line | Used to |
//! | --- | --- |
//! | `after ID SUBJECT`, newest first | find a push whose answer was lost |
//! | `details REVISION JSON` | compare a repeated push with the first one |
//! | `replaced INCARNATION-EPOCH` | make clones forget a forged fence |

use std::collections::{BTreeMap, BTreeSet};

use epoch_guard::document::FenceDocument;
use epoch_guard::repair::FenceHeight;

use crate::git::records::Record;

/// How many earlier versions a fence lists. The hook checks the list, so this must not change.
pub(crate) const VERSIONS_MAX: usize = 100;
/// The most characters of a listed subject, which can name any number of refs.
const SUBJECT_CHARS_MAX: usize = 120;
pub(crate) const DETAILS: &str = "details ";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FencePast {
    /// The id and the subject of each version, newest first.
    versions: Vec<(String, String)>,
    /// The JSON of each intent's [`PushDetails`](crate::git::plan::PushDetails), by its revision.
    pub(crate) details: BTreeMap<u64, String>,
    /// The fences that a repair has replaced.
    pub(crate) replaced: BTreeSet<FenceHeight>,
}

impl FencePast {
    /// Reads the lines of a message, and skips those that it does not know.
    pub(crate) fn stated_in(message: &str) -> Self {
        let mut past = Self::default();
        for line in message.lines().skip(1) {
            if let Some(rest) = line.strip_prefix("after ") {
                let (id, subject) = rest.split_once(' ').unwrap_or((rest, ""));
                past.add_earlier(id, subject);
            } else if let Some(rest) = line.strip_prefix(DETAILS)
                && let Some((revision, json)) = rest.split_once(' ')
                && let Ok(revision) = revision.parse()
            {
                past.details.insert(revision, json.to_owned());
            } else if let Some(height) = line.strip_prefix("replaced ").and_then(parse_height) {
                past.replaced.insert(height);
            }
        }
        past
    }

    /// Returns the past of the version that follows `record`.
    pub(crate) fn including(record: &Record) -> Self {
        let mut past = Self::stated_in(&record.message);
        let earlier = std::mem::take(&mut past.versions);
        let subject = record.message.lines().next().unwrap_or_default();
        past.add_earlier(&record.id, subject);
        for (id, subject) in earlier {
            past.add_earlier(&id, &subject);
        }
        past
    }

    /// Adds a version to the end of the list, if there is room.
    pub(crate) fn add_earlier(&mut self, id: &str, subject: &str) {
        if !self.is_full() {
            let subject = subject.chars().take(SUBJECT_CHARS_MAX).collect();
            self.versions.push((id.to_owned(), subject));
        }
    }

    /// Whether there may have been more versions than are listed.
    pub(crate) fn is_full(&self) -> bool {
        self.versions.len() >= VERSIONS_MAX
    }

    pub(crate) fn contains(&self, id: &str) -> bool {
        self.ids().any(|listed| listed == id)
    }

    /// Whether both list the same versions and the same replaced fences.
    pub(crate) fn agrees_with(&self, other: &Self) -> bool {
        self.ids().eq(other.ids()) && self.replaced == other.replaced
    }

    fn ids(&self) -> impl Iterator<Item = &str> {
        self.versions.iter().map(|(id, _)| id.as_str())
    }

    /// Returns the lines for the version that stores `state`. Details end with their intent.
    pub(crate) fn lines(&self, state: &FenceDocument) -> String {
        let versions = self.versions.iter();
        let versions = versions.map(|(id, subject)| format!("after {id} {subject}\n"));
        let details = state.intent_revisions().filter_map(|revision| {
            let json = self.details.get(&revision)?;
            Some(format!("{DETAILS}{revision} {json}\n"))
        });
        let replaced = self.replaced.iter();
        let replaced = replaced.map(|height| format!("replaced {}\n", height_text(*height)));
        versions.chain(details).chain(replaced).collect()
    }
}

pub(crate) fn height_text(height: FenceHeight) -> String {
    format!("{}-{}", height.incarnation, height.epoch)
}

pub(crate) fn parse_height(text: &str) -> Option<FenceHeight> {
    let (incarnation, epoch) = text.rsplit_once('-')?;
    Some(FenceHeight {
        incarnation: incarnation.parse().ok()?,
        epoch: epoch.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_list_drops_its_oldest_version() {
        let lines = (1..=VERSIONS_MAX).map(|age| format!("after {age} subject\n"));
        let message = format!("{}\n\n{}", "é".repeat(500), lines.collect::<String>());
        let past = FencePast::including(&Record::new("0", "tag", "blob", &message));
        let expected = (0..VERSIONS_MAX).map(|age| age.to_string());
        assert!(past.ids().map(str::to_owned).eq(expected));
        assert_eq!(past.versions[0].1, "é".repeat(SUBJECT_CHARS_MAX));
    }
}
