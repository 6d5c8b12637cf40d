//! Reads and changes the lifetime of intents, and the floors.

use epoch_guard::document::{IntentLifetime, Retention, backoff};

use super::{FenceRepository, ListedRefs, RefChange, TRIES_MAX, UpkeepError};
use crate::git::error::RepositoryError;
use crate::git::records::{read_record, write_commit, write_tag};
use crate::git::retention::{self, RETENTION_REF};

impl FenceRepository {
    /// The lifetime of intents, and the floors that prunes have left.
    pub(crate) async fn retention(&self) -> Result<Retention, UpkeepError> {
        Ok(self.retention_in(&self.list().await?).await?)
    }

    /// Sets for how long intents are replayed, for all scopes and pushers.
    pub(crate) async fn set_intent_age(&self, age: IntentLifetime) -> Result<(), UpkeepError> {
        self.update_retention(|retention| retention.set_intent_age(age))
            .await
    }

    pub(super) async fn retention_in(
        &self,
        refs: &ListedRefs,
    ) -> Result<Retention, RepositoryError> {
        let Some(id) = refs.get(RETENTION_REF) else {
            return retention::parse(None);
        };
        self.fetch(&[id]).await?;
        retention::parse(Some(&read_record(&self.git, id).await?.message))
    }

    pub(super) async fn update_retention(
        &self,
        change: impl Fn(&mut Retention),
    ) -> Result<(), UpkeepError> {
        for try_number in 1..=TRIES_MAX {
            let mut refs = self.list().await?;
            self.check_writable(&refs)?;
            let mut retention = self.retention_in(&refs).await?;
            change(&mut retention);
            let message = retention::message(&retention);
            // Pushers of all versions read both forms. A hook of 0.2.0 would take a tag
            // for a missing ref, and ignore the floors. But a server with a hook takes no such push.
            let id = match self.remote {
                Some(_) => write_tag(&self.git, &message).await?,
                None => write_commit(&self.git, None, &message).await?,
            };
            let update = RefChange {
                name: RETENTION_REF.to_owned(),
                old: refs.remove(RETENTION_REF),
                new: Some(id),
            };
            if self.change(&[update]).await?.is_empty() {
                return Ok(());
            }
            tokio::time::sleep(backoff(try_number)).await;
        }
        Err(UpkeepError::Contended)
    }
}
