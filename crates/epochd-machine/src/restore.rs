//! Starting a new incarnation of the cluster from a backup.

mod operator;

use std::sync::Arc;

use epoch_core::{Incarnation, SignedBundle, TrustError};
use epochd_history::{Appender, BackupEnd, Block, Cause, EndedGrant, Leaf, origin};

pub use self::operator::{DroppedTokens, NewOperator, NewOperatorError};
use crate::{AuditAction, LockDelay, ScopeRow, ScopeStatus, SessionState, State};

/// What a new incarnation starts with.
#[derive(Debug, Clone)]
pub struct NewIncarnation {
    /// The incarnation's first trust bundle. It contains the incarnation's id.
    pub bundle: Arc<SignedBundle>,
    /// The lowest replicated time, in milliseconds since 1970.
    pub now_ms: u64,
    /// The log index at which the incarnation starts.
    pub index: u64,
}

/// Why a state cannot be restored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// Nothing was ever applied.
    #[error("the state has no trust bundle: its cluster never served")]
    Empty,
    /// The bundle cannot start an incarnation of this cluster.
    #[error(transparent)]
    Untrusted(#[from] TrustError),
    /// The bundle's incarnation is not newer than the state's, so fences could not tell them apart.
    #[error("incarnation {new} is not above the state's incarnation {old}")]
    NotNew {
        /// The bundle's incarnation.
        new: Incarnation,
        /// The state's incarnation.
        old: Incarnation,
    },
}

impl State {
    /// Returns the state with which a new incarnation starts. All sessions end, and the new bundle
    /// replaces all keys. Last epochs and attempts stay, and lock delays start again. For the other
    /// tables, see `SURVIVES_RESTORE` in `rows/`. Also returns the first leaves of the new history.
    ///
    /// # Errors
    /// Fails unless the bundle is the first of a higher incarnation of this cluster. It may
    /// name a new root key.
    pub fn restored(&self, start: &NewIncarnation) -> Result<(Self, Vec<Block>), RestoreError> {
        let before = self.bundle().ok_or(RestoreError::Empty)?.bundle();
        let root = &start.bundle.bundle().terms().root;
        start.bundle.check_first(root)?;
        start.bundle.check_successor(before, root)?;
        let new = start.bundle.bundle().terms().incarnation;
        let old = self.incarnation;
        if new <= old {
            return Err(RestoreError::NotNew { new, old });
        }
        let mut state = Self::new(self.cluster_id, new, self.group);
        state.now_ms = self.now_ms.max(start.now_ms);
        state.rows.restore_from(&self.rows);
        if *root != before.terms().root {
            state.drop_statements();
        }
        for (_, session) in self.sessions() {
            if let Some((task, attempt)) = session.task().zip(session.attempt_terms()) {
                state.remember_attempt(task, attempt);
            }
        }
        for (scope, row) in self.rows.scopes.iter() {
            let status = match &row.status {
                ScopeStatus::Held(held) => {
                    let session = self.rows.sessions.get(&held.session());
                    let delay = match session.is_some_and(SessionState::is_closed) {
                        true => LockDelay::default(),
                        // The grant's holder may still be working, so its lock delay applies.
                        false => held.origin.terms.lock_delay,
                    };
                    let owner = self.delay_owner(held.session());
                    ScopeStatus::Free(delay, owner.filter(|_| !delay.is_zero()))
                }
                free @ ScopeStatus::Free(..) => free.clone(),
            };
            state.put_scope(scope, ScopeRow { status, ..*row });
        }
        // Old nodes may still have valid TLS certificates. Marking them removed shuts them out.
        let mut gone = before.nodes();
        gone.extend(self.rows.nodes.keys());
        for node in gone.difference(&start.bundle.bundle().nodes()) {
            state.record_node(*node, true);
        }
        state.add_bundle(&start.bundle);
        let target = format!("incarnation {old} as of {} ms", self.now_ms);
        state.add_audit(start.index, None, AuditAction::Restore, &target, None);
        let logged = state.extend_history(self.next_history(state.now_ms));
        Ok((state, logged))
    }

    /// Begins the new incarnation's history. Its first leaves record where this state's history
    /// ended, and the end of each of this state's grants. The result is empty if this state has no
    /// history.
    fn next_history(&self, time_ms: u64) -> Appender {
        let mut history = Appender::default();
        let Some(edge) = self.history() else {
            return history;
        };
        let backup = Some(BackupEnd {
            origin: origin(self.cluster_id, self.incarnation),
            size: edge.size(),
            root: edge.root().to_string(),
            time_ms: self.now_ms,
        });
        history.push(&Leaf::Begun { time_ms, backup });
        let rows = self.rows.scopes.iter();
        for grant in rows.filter_map(|(scope, row)| self.logged(scope, row)) {
            let cause = Cause::Restore;
            let by = "".into();
            history.push(&Leaf::Ended(EndedGrant {
                time_ms,
                grant,
                cause,
                by,
            }));
        }
        history
    }
}
