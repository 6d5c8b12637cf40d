//! Adding leaves to the history. Nothing is added before the history has begun.

use epoch_core::{Epoch, Position, Principal, Scope};
use epochd_history::{Cause, EndedGrant, Leaf, LoggedGrant};

use crate::{Applying, ScopeRow};

impl Applying<'_> {
    pub(super) fn log_grant(&mut self, scope: &Scope, row: &ScopeRow) {
        if let Some(history) = &mut self.history
            && let Some(grant) = self.state.logged(scope, row)
        {
            let time_ms = self.state.now_ms;
            history.push(&Leaf::Granted { time_ms, grant });
        }
    }

    /// Adds the end of a scope's grant to the history. The grant's row must still be there. Returns
    /// the cause if a leaf was added.
    pub(super) fn log_end(
        &mut self,
        scope: &Scope,
        cause: Cause,
        by: Option<&str>,
    ) -> Option<Cause> {
        let history = self.history.as_mut()?;
        let state = &*self.state;
        history.push(&Leaf::Ended(EndedGrant {
            time_ms: state.now_ms,
            grant: state.logged(scope, state.rows.scopes.get(scope)?)?,
            cause,
            by: by.unwrap_or("").into(),
        }));
        Some(cause)
    }

    /// Logs the epoch that a revoke issues.
    pub(crate) fn log_holderless(
        &mut self,
        scope: &Scope,
        epoch: Epoch,
        position: Position,
        by: Option<&Principal>,
    ) {
        let Some(history) = &mut self.history else {
            return;
        };
        history.push(&Leaf::Ended(EndedGrant {
            time_ms: self.state.now_ms,
            grant: LoggedGrant {
                scope: scope.as_str().into(),
                epoch: epoch.get(),
                holder: "".into(),
                principal: "".into(),
                metadata: "".into(),
                position,
            },
            cause: Cause::Revoked,
            by: by.map_or("", Principal::as_str).into(),
        }));
    }
}
