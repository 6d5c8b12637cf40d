//! The order of a grant's record writes.
//!
//! **Invariant: a write takes effect only if its request id is above that of every earlier write of
//! the grant.** Each id stays with its intent in the record. Before the record forgets an intent,
//! or is removed, the id moves to the grant's row. So the highest id is known for as long as the
//! grant lasts, and a duplicate never takes effect. Whether its intent is still remembered affects
//! only the answer that the duplicate gets.

use std::sync::Arc;

use epoch_core::{Epoch, RequestId, Scope};

use super::ScopeRecord;
use crate::{CommandError, ScopeRow, ScopeStatus, State};

impl ScopeRecord {
    /// The highest request id that the record remembers. All its ids belong to the grant that wrote
    /// it last.
    pub(crate) fn last_request_id(&self) -> Option<RequestId> {
        self.intents.iter().rev().find_map(|done| done.request_id)
    }
}

impl State {
    /// Refuses a write of the current grant `epoch` if an earlier write had the same or a higher
    /// request id.
    pub(crate) fn check_write_order(
        &self,
        scope: &Scope,
        epoch: Epoch,
        request_id: RequestId,
    ) -> Result<(), CommandError> {
        let held = self.rows.scopes.get(scope).and_then(ScopeRow::held);
        let record = self.rows.records.get(scope);
        let own = record.filter(|record| record.epoch == epoch);
        // Count the request id of an expired intent as forgotten: the intent is still in the row,
        // but is not replayed.
        let intents = own.into_iter().flat_map(|record| record.intents.iter());
        let ended = intents.filter(|done| done.end_ms() <= self.now_ms);
        let ended = ended.filter_map(|done| done.request_id).max();
        let forgotten = ended.max(held.and_then(|held| held.origin.forgotten_write));
        let remembered = own.and_then(ScopeRecord::last_request_id);
        match remembered.max(forgotten) {
            Some(highest) if request_id <= highest => Err(CommandError::WriteOvertaken {
                highest: highest.get(),
                forgotten: forgotten.map_or(0, RequestId::get),
            }),
            Some(_) | None => Ok(()),
        }
    }

    /// If the grant `epoch` is current, stores `id` in that grant's row as its highest forgotten
    /// request id, unless a higher id is stored there. Call it for an id that the record does not
    /// remember.
    pub(crate) fn forget_write(&mut self, scope: &Scope, epoch: Epoch, id: Option<RequestId>) {
        let row = id.and_then(|_| self.rows.scopes.get(scope));
        let held = row
            .filter(|row| row.epoch == epoch)
            .and_then(ScopeRow::held);
        if let Some(mut held) = held
            .filter(|held| held.origin.forgotten_write < id)
            .cloned()
        {
            Arc::make_mut(&mut held.origin).forgotten_write = id;
            let status = ScopeStatus::Held(held);
            let scope = self.interned(scope);
            self.rows.scopes.put(scope, ScopeRow { epoch, status });
        }
    }
}
