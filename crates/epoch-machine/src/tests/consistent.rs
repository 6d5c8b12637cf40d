//! Checks that a state's indexes and counters agree with its rows.

use std::collections::BTreeMap;

use epoch_core::{GrantsDigest, Principal, Scope};
use imbl::{OrdMap, OrdSet};

use super::{CheckResult, named};
use crate::{
    AdminRow, GRANTS_MAX, INTENTS_KEPT, QUEUE_MAX, RECORD_BYTES_MAX, SESSIONS_MAX, SPENT_IDS_KEPT,
    SessionKey, State, Usage, WAITS_MAX,
};

/// Rebuilds every index and counter from the rows and compares. Also checks the rules that span
/// several rows, and the size limits.
pub(super) fn consistent(state: &State) -> CheckResult {
    let parts = [sessions, scopes, waits, spent, records, admin, bounds];
    named("state", parts.iter().try_for_each(|check| check(state)))
}

fn sessions(state: &State) -> CheckResult {
    let mut held: BTreeMap<SessionKey, (u32, GrantsDigest)> = BTreeMap::new();
    for (name, row) in state.rows.scopes() {
        if let Some(grant) = row.held() {
            let (count, digest) = held.entry(grant.session()).or_default();
            *count += 1;
            *digest = digest.with(name, row.epoch);
        }
    }
    let mut usage: BTreeMap<&Principal, Usage> = BTreeMap::new();
    for (key, session) in state.sessions() {
        let by_open_id = (session.principal.clone(), session.open_id);
        let by_open_id = state.open_ids.get(&by_open_id).copied();
        let by_hash = state.session_by_hash(&key.with(session.open_id).hash());
        let indexed = [by_open_id, by_hash] == [Some(key); 2];
        ensure!(indexed, "session {key:?} is missing from an index");
        let (grants, digest) = held.remove(&key).unwrap_or_default();
        let waits = u32::try_from(state.waits_of(key).len()).unwrap();
        let counted = (session.grants(), session.digest(), session.waits());
        ensure!(counted == (grants, digest, waits), "{session:?} miscounts");
        if let Some(principal) = &session.principal {
            let total = usage.entry(principal).or_default();
            total.sessions += 1;
            total.grants += grants;
            total.waits += waits;
        }
    }
    ensure!(held.is_empty(), "ended sessions hold grants: {held:?}");
    let lengths = [state.open_ids.len(), state.session_hashes.len()];
    let sessions = state.counts().sessions;
    ensure!(lengths == [sessions; 2], "an index has an ended session");
    let expected = usage.iter().map(|(principal, usage)| (*principal, usage));
    ensure!(expected.eq(state.rows.usage()), "usage is not {usage:?}");
    Ok(())
}

fn scopes(state: &State) -> CheckResult {
    let (mut held_rows, mut delayed, mut free) = (0, OrdSet::new(), OrdSet::new());
    for (name, row) in state.rows.scopes() {
        ensure!(Scope::parse(name).is_ok(), "{name:?} is not a scope");
        if let Some(held) = row.held() {
            held_rows += 1;
            let bound = (held.session(), held.request_id, name.clone());
            ensure!(state.bound.contains(&bound), "{name:?} is not indexed");
            if let Some(request_id) = held.request_id {
                let scope = state.bound_scope(held.session(), request_id);
                ensure!(scope.as_ref() == Some(name), "{scope:?} has {bound:?}");
            }
        } else if row.is_delayed() {
            delayed.insert(name.clone());
        } else {
            free.insert((row.epoch, name.clone()));
        }
    }
    ensure!(state.bound.len() == held_rows, "an ended grant is indexed");
    ensure!(state.delayed == delayed, "delayed scopes are {delayed:?}");
    ensure!(state.free == free, "free scopes are {free:?}");
    Ok(())
}

fn waits(state: &State) -> CheckResult {
    let mut lengths: OrdMap<_, usize> = OrdMap::new();
    for (place, wait) in state.rows.waits() {
        let (scope, session) = (&place.scope, wait.session);
        let id = (session, wait.request_id);
        ensure!(state.has(session), "{id:?} waits in an ended session");
        let by_scope = state.wait_of(scope, session).map(|(place, _)| place);
        let indexed = [state.waiting.get(&id), by_scope.as_ref()] == [Some(place); 2];
        ensure!(indexed, "{id:?} is not indexed at {place:?}");
        let granted = state.bound_scope(session, wait.request_id);
        ensure!(granted.is_none(), "{id:?} waits and has a grant");
        let permitted = state.session_may_acquire(session, scope);
        ensure!(permitted, "{id:?} waits without permission");
        let row = state.rows.scopes().get(scope);
        let holder = row.and_then(|row| row.held()).map(|held| held.session());
        ensure!(holder != Some(session), "{id:?} waits for its own scope");
        let taken = holder.is_some() || row.is_some_and(|row| row.is_delayed());
        let exhausted = state.next_epoch(scope).is_none();
        ensure!(taken || exhausted, "{id:?} waits for a free scope");
        let length = lengths.entry(scope.clone()).or_default();
        *length += 1;
        ensure!(*length <= QUEUE_MAX, "the queue of {scope:?} is too long");
    }
    let indexed = [state.waiting.len(), state.queued.len()];
    let waits = state.rows.waits().len();
    ensure!(indexed == [waits; 2], "an ended wait is indexed");
    ensure!(state.queue_lengths == lengths, "queues are {lengths:?}");
    Ok(())
}

fn spent(state: &State) -> CheckResult {
    let mut counts: BTreeMap<SessionKey, u32> = BTreeMap::new();
    for id @ (key, request_id) in state.rows.spent().keys() {
        let session = state.rows.sessions().get(key);
        let kept = session.is_some_and(|session| request_id.get() > session.forgotten);
        ensure!(kept, "the spent id {id:?} should be forgotten");
        let granted = state.bound_scope(*key, *request_id).is_some();
        let in_use = granted || state.waiting.contains_key(id);
        ensure!(!in_use, "the spent id {id:?} is in use");
        *counts.entry(*key).or_default() += 1;
    }
    for (key, session) in state.sessions() {
        let count = counts.get(&key).copied().unwrap_or(0);
        let fits = count == SPENT_IDS_KEPT || (count < SPENT_IDS_KEPT && session.forgotten == 0);
        ensure!(fits && session.spent == count, "{session:?} has {count}");
    }
    Ok(())
}

fn records(state: &State) -> CheckResult {
    let (mut bytes, mut removed) = (0, OrdSet::new());
    for (name, record) in state.rows.records() {
        bytes += record.bytes(name);
        let intents = record.intents.len();
        ensure!(intents <= INTENTS_KEPT, "{name:?} has {intents} intents");
        if record.value.is_none() {
            removed.insert((record.revision, name.clone()));
        }
    }
    let counted = state.counts().record_bytes;
    ensure!(counted == bytes, "{bytes} record bytes count as {counted}");
    ensure!(state.removed == removed, "removed records are {removed:?}");
    Ok(())
}

fn admin(state: &State) -> CheckResult {
    let (mut permissions, mut tokens, mut audit) = (0, 0, Vec::new());
    for (key, row) in state.rows.admin() {
        ensure!(row.key() == *key, "{row:?} is stored at {key:?}");
        match row {
            AdminRow::Permission(_) => permissions += 1,
            AdminRow::Token(token) => {
                tokens += 1;
                let labelled = state.labelled(&token.principal, &token.label);
                ensure!(labelled == Some(token), "{token:?} is not indexed");
            }
            AdminRow::Limits { limits, .. } => {
                ensure!(!limits.are_none(), "{row:?} limits nothing");
            }
            AdminRow::Audit(record) => audit.push(record.number),
            _ => {}
        }
    }
    let counted = (state.rows.permissions(), state.token_labels.len());
    ensure!(
        counted == (permissions, tokens),
        "{counted:?} is miscounted"
    );
    let operable = state.is_open() || state.has_operator_but(None);
    ensure!(operable, "nobody may operate");
    let consecutive = audit.windows(2).all(|pair| pair[0] + 1 == pair[1]);
    ensure!(consecutive, "audit records have a gap: {audit:?}");
    let impossible = state.untrue_of_trust();
    impossible.map_or(Ok(()), |what| Err(what.to_owned()))
}

fn bounds(state: &State) -> CheckResult {
    let counts = state.counts();
    let within = counts.sessions <= SESSIONS_MAX
        && state.grants_and_delays() <= GRANTS_MAX
        && counts.waits <= WAITS_MAX
        && counts.record_bytes <= RECORD_BYTES_MAX
        && state.too_many().is_none();
    ensure!(within, "a limit is exceeded: {counts:?}");
    Ok(())
}
