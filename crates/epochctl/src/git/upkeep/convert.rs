//! Turns fences from commits into tags. Their epochs, revisions and intents stay.
//!
//! Programs from before 0.3.0 write only commits, and later ones push only tags. So a conversion
//! stops a scope's old workers, and only the repository's owner may ask for it.

use epoch_guard::document::backoff;

use super::fences::FoundFence;
use super::{FenceRepository, TRIES_MAX, UpkeepError};
use crate::git::error::RepositoryError;
use crate::git::fence::{DETAILS, FencePast, FenceVersion, VERSIONS_MAX, write_fence};
use crate::git::records::{Form, read_records};

/// What a conversion has done.
#[derive(Debug, Default)]
pub(crate) struct Converted {
    /// How many refs were converted.
    pub(crate) count: usize,
    /// The error for each ref that could not be read. Such a ref stays as it is.
    pub(crate) damaged: Vec<String>,
}

impl FenceRepository {
    /// Converts the fences of the scopes that begin with `prefix`. This is safe while others push,
    /// and can be repeated after a failure.
    pub(crate) async fn convert(&self, prefix: &str) -> Result<Converted, UpkeepError> {
        let mut count = 0;
        for try_number in 1..=TRIES_MAX {
            let refs = self.list().await?;
            self.check_writable(&refs)?;
            let mut changes = Vec::new();
            let visit = async |found: FoundFence| {
                let scope = found.version.state.scope.as_str();
                if found.record.form == Form::Commit && scope.starts_with(prefix) {
                    changes.push(found.change_to(self.write_as_tag(&found).await?));
                }
                Ok(())
            };
            let damaged = self.visit_fences(&refs, |_| true, visit).await?;
            let moved = self.change(&changes).await?.len();
            count += changes.len() - moved;
            if moved == 0 {
                return Ok(Converted { count, damaged });
            }
            tokio::time::sleep(backoff(try_number)).await;
        }
        Err(UpkeepError::Contended)
    }

    async fn write_as_tag(&self, found: &FoundFence) -> Result<String, RepositoryError> {
        let changed_s = found.changed_s(epoch_os::clock::unix_ms() / 1_000);
        let next = FenceVersion::new(found.version.state.clone(), Vec::new(), changed_s);
        let past = self.past_in_commits(found).await?;
        let message = next.message_about("the owner converted the fence", &past);
        write_fence(&self.git, &message).await
    }

    /// Gathers from a fence's commits what a tag says itself.
    async fn past_in_commits(&self, found: &FoundFence) -> Result<FencePast, RepositoryError> {
        let history = async |options: &[&str]| {
            let command = [&["rev-list"], options, &[&found.record.id, "--"]].concat();
            self.git.text(&command, "").await
        };
        let mut past = FencePast::default();
        past.replaced = FencePast::stated_in(&found.record.message).replaced;
        let latest = format!("--max-count={VERSIONS_MAX}");
        let options = [
            &latest,
            "--oneline",
            "--no-abbrev-commit",
            "--encoding=UTF-8",
        ];
        for line in history(&options).await?.lines() {
            let (id, subject) = line.split_once(' ').unwrap_or((line, ""));
            past.add_earlier(id, subject);
        }
        let Some(oldest) = found.version.state.intent_revisions().min() else {
            return Ok(past);
        };
        let ids = history(&[&format!("--grep=^{DETAILS}")]).await?;
        // Each commit repeats all intents, so read only a few at once, and no more than needed.
        for batch in ids
            .lines()
            .map(Some)
            .collect::<Vec<_>>()
            .chunks(VERSIONS_MAX)
        {
            for record in read_records(&self.git, batch).await?.iter().flatten() {
                past.details
                    .extend(FencePast::stated_in(&record.message).details);
            }
            if past.details.range(..=oldest).next().is_some() {
                break;
            }
        }
        Ok(past)
    }
}
