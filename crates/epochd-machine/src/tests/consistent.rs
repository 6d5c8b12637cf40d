//! Checks that a state's indexes, counters and hash agree with its rows.

use std::collections::BTreeMap;

use epoch_core::Principal;

use super::{CheckResult, named};
use crate::{AnyRow, Loader, SessionKey, SessionTotals, State, StateHeader, Tables, Usage};
use crate::{
    INTENTS_KEPT, QUEUE_MAX, SESSIONS_MAX, SPENT_IDS_KEPT, WAITS_MAX, grants_max, record_bytes_max,
};

/// Rebuilds the state from its rows, with all of the loader's checks, and compares.
pub(super) fn consistent(state: &State) -> CheckResult {
    named("state", totals(state).and_then(|()| bounds(state)))?;
    let header = StateHeader::decode(&StateHeader::encode(state), state.format());
    let mut loader = Loader::new(header.unwrap());
    for mut row in state.rows.iter() {
        if let AnyRow::Session(_, session) = &mut row {
            session.owned = SessionTotals::default();
        }
        named("state", row.load(&mut loader))?;
    }
    named("state", Tables::check(&loader.state))?;
    ensure!(
        loader.state == *state,
        "state: an index differs from the rows"
    );
    ensure!(
        loader.state.hash() == state.hash(),
        "hash: it is not that of the rows"
    );
    Ok(())
}

/// Counts what sessions and principals own, without the code that keeps these counts.
fn totals(state: &State) -> CheckResult {
    let mut owned: BTreeMap<SessionKey, SessionTotals> = BTreeMap::new();
    for (scope, row) in state.rows.scopes.iter() {
        if let Some(session) = row.holder() {
            let totals = owned.entry(session).or_default();
            totals.grants += 1;
            totals.digest = totals.digest.with(scope.as_str(), row.epoch);
        }
    }
    for (key, wait) in state.rows.waits.iter() {
        owned.entry(wait.session).or_default().waits += 1;
        let length = state.own_queue(key.queue.clone()).count();
        ensure!(
            length == state.own_queue_length(&key.queue) && length <= QUEUE_MAX,
            "{length} wait at {key:?}"
        );
    }
    for (session, _) in state.rows.spent.keys() {
        owned.entry(*session).or_default().spent += 1;
    }
    let mut usage: BTreeMap<&Principal, Usage> = BTreeMap::new();
    for (key, session) in state.sessions_after(None) {
        let totals = owned.remove(&key).unwrap_or_default();
        ensure!(session.owned == totals, "{session:?} miscounts");
        let is_full = totals.spent == SPENT_IDS_KEPT;
        ensure!(
            is_full || session.forgotten == 0 || session.ending.is_some(),
            "{session:?} forgot an id early"
        );
        if let Some(principal) = &session.principal {
            let sum = usage.entry(principal).or_default();
            sum.sessions += 1;
            sum.grants += totals.grants;
            sum.waits += totals.waits;
        }
    }
    let expected = usage.iter().map(|(principal, usage)| (*principal, usage));
    ensure!(
        expected.eq(state.rows.sessions.index.usage.iter()),
        "usage is not {usage:?}"
    );
    Ok(())
}

/// Checks the bounds that the loader does not check.
fn bounds(state: &State) -> CheckResult {
    let counts = state.counts();
    let within = counts.sessions <= SESSIONS_MAX
        && state.grants_and_delays() <= grants_max(state.format())
        && counts.waits <= WAITS_MAX
        && counts.record_bytes <= record_bytes_max(state.format())
        && state
            .rows
            .records
            .values()
            .all(|row| row.intents.len() <= INTENTS_KEPT);
    ensure!(within, "a limit is exceeded: {counts:?}");
    // The audit log keeps the newest operators' records and, separately, the newest tenants'
    // records. Find the oldest record of each kind: from the later of these two on, no record may
    // be missing.
    let audit = &state.rows.audit;
    let oldest =
        [false, true].map(|by_tenant| audit.values().find(|record| record.by_tenant == by_tenant));
    let from = oldest
        .into_iter()
        .flatten()
        .map(|record| record.number)
        .max();
    let numbers = from
        .zip(audit.last())
        .into_iter()
        .flat_map(|(from, (newest, _))| from..=*newest);
    let kept = audit.keys().copied().filter(|number| Some(*number) >= from);
    ensure!(kept.eq(numbers), "the audit records have a gap");
    Ok(())
}
