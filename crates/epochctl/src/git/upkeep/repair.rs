//! Finds and replaces the fences, notices and floors that are ahead of the cluster.
//! [`epoch_guard::repair`] says why that admits no late write.

use epoch_core::{Certificate, ClusterId, Scope};
use epoch_guard::document::stored_name;
use epoch_guard::repair::{Ahead, FenceHeight, Scan};

use super::fences::FoundFence;
use super::{FenceRepository, ListedRefs, UpkeepError};
use crate::git::fence::{FencePast, FenceVersion};
use crate::git::records::read_record;
use crate::git::settings::{GUARD_REF, HookSettings};

impl FenceRepository {
    /// Lists the fences and floors of `cluster` that are above `ceiling`. Also returns the error of
    /// each fence that cannot be read.
    pub(crate) async fn ahead(
        &self,
        cluster: ClusterId,
        ceiling: FenceHeight,
    ) -> Result<(Scan, Vec<String>), UpkeepError> {
        let refs = self.list().await?;
        self.check_incarnation(&refs, cluster, ceiling).await?;
        let mut scan = self.retention_in(&refs).await?.scan(cluster, ceiling);
        let visit = async |found: FoundFence| {
            let state = found.version.state;
            let height = FenceHeight::from(&state.fence());
            let scope = state.scope;
            scan.add(state.cluster, Ahead::Fence { scope, height });
            Ok(())
        };
        let damaged = self.visit_fences(&refs, |_| true, visit).await?;
        Ok((scan, damaged))
    }

    /// Replaces what [`ahead`](Self::ahead) has found by `fresh`, which the cluster must have issued
    /// afterwards. Returns false if a fence has changed meanwhile.
    pub(crate) async fn replace_ahead(
        &self,
        found: &Ahead,
        fresh: &Certificate,
    ) -> Result<bool, UpkeepError> {
        match found {
            Ahead::Fence { scope, height } => self.replace_fence(scope, *height, fresh).await,
            Ahead::Floor { prefix, .. } => {
                self.update_retention(|retention| retention.lower_floor(prefix, fresh))
                    .await?;
                Ok(true)
            }
        }
    }

    /// Replaces the scope's fence and its notice, each only if it is still at `height`.
    async fn replace_fence(
        &self,
        scope: &Scope,
        height: FenceHeight,
        fresh: &Certificate,
    ) -> Result<bool, UpkeepError> {
        let refs = self.list().await?;
        self.check_writable(&refs)?;
        let mut changes = Vec::new();
        let visit = async |found: FoundFence| {
            let state = &found.version.state;
            if FenceHeight::from(&state.fence()) == height
                && let Some(state) = state.replaced_by(fresh)
            {
                let mut past = FencePast::including(&found.record);
                past.replaced.insert(height);
                let next = FenceVersion::new(state, Vec::new(), epoch_os::clock::unix_ms() / 1_000);
                let message = next.message_about("the owner repaired the fence", &past);
                changes.push(self.prepare_version(&found, &message).await?);
            }
            Ok(())
        };
        let own = stored_name(scope);
        self.visit_fences(&refs, |name| name.starts_with(&own), visit)
            .await?;
        Ok(!changes.is_empty() && self.change(&changes).await?.is_empty())
    }

    /// Fails if the hook trusts a later incarnation than the cluster has. Either the hook still
    /// trusts a thief, or the nodes are from before a restore and genuine fences would look forged.
    async fn check_incarnation(
        &self,
        refs: &ListedRefs,
        cluster: ClusterId,
        ceiling: FenceHeight,
    ) -> Result<(), UpkeepError> {
        let Some(id) = refs.get(GUARD_REF) else {
            return Ok(());
        };
        self.fetch(&[id]).await?;
        let trust = HookSettings::parse(&read_record(&self.git, id).await?.message)?.trust()?;
        match trust.bundle().map(|bundle| bundle.terms()) {
            Some(terms) if terms.cluster == cluster && terms.incarnation > ceiling.incarnation => {
                Err(UpkeepError::HookAhead {
                    trusted: terms.incarnation,
                    current: ceiling.incarnation,
                })
            }
            _ => Ok(()),
        }
    }
}
