//! This model rebuilds the permissions and each session's principal from commands and outcomes, and
//! predicts which commands are denied.

use std::collections::BTreeMap;

use epoch_core::{Holder, Principal, Scope, SessionHash, SessionId, VerifyingKey};

use super::super::random::scopes_of;
use super::{CheckResult, Transition};
use crate::commands::{
    Acquire, AcquireMany, AddToken, ChangeNode, Close, Expire, GrantPermission, Open, PutBundle,
    PutIdentityRule, PutStatement, RaiseFormat, RemoveIdentityRule, RemoveToken, RetireKey, Revoke,
    RevokePermission, RotateKeys, SetLimits, Transfer, TransferLeader, WriteRecord,
};
use crate::{
    Command, CommandError, Format, Outcome, Permission, Prefix, SessionKey, State, Usage, Verb,
    Verbs,
};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct PermissionModel {
    permissions: BTreeMap<(Principal, Prefix), Verbs>,
    sessions: BTreeMap<SessionKey, (SessionId, Option<Principal>)>,
    root: Option<VerifyingKey>,
    format: Format,
}

impl PermissionModel {
    pub(super) fn of(state: &State) -> Self {
        let permissions = state.permissions(None, usize::MAX - 1).items;
        let sessions = state.sessions().map(|(key, session)| {
            let id = key.with(session.open_id);
            (key, (id, session.principal.clone()))
        });
        Self {
            permissions: permissions
                .into_iter()
                .map(|its| ((its.principal, its.prefix), its.verbs))
                .collect(),
            sessions: sessions.collect(),
            root: state.pin().map(|pin| pin.root),
            format: state.format(),
        }
    }

    pub(super) fn follow(&mut self, step: &Transition<'_>) -> CheckResult {
        let mut limits_changed = false;
        let mut attempts = super::tasks::RunningAttempts::of(step.before);
        for (command, outcome) in step.results() {
            let denied = *outcome == Outcome::Refused(CommandError::PermissionDenied);
            // The permission for an unknown set is checked when it is proposed again with its names.
            let as_predicted = *outcome == Outcome::SetUnknown || denied != self.allows(command);
            ensure!(as_predicted, "{command:?} got {outcome:?} with {self:?}");
            if let Command::Transfer(Transfer { scope, to, .. }) = command
                && let Outcome::Transferred { new: true, .. } = outcome
            {
                ensure!(self.may_take_over(to, scope), "{command:?} was allowed");
            }
            limits_changed |= matches!(command, Command::SetLimits(_));
            self.learn(command, outcome);
            for replaced in attempts.learn(command, outcome) {
                self.sessions.remove(&replaced);
            }
        }
        ensure!(*self == Self::of(step.after), "expected {self:?}");
        if !limits_changed {
            self.stays_within_limits(step)?;
        }
        Ok(())
    }

    fn learn(&mut self, command: &Command, outcome: &Outcome) {
        match (command, outcome) {
            (
                Command::GrantPermission(GrantPermission {
                    permission:
                        Permission {
                            principal,
                            prefix,
                            verbs,
                        },
                    ..
                }),
                Outcome::Done { .. },
            ) => {
                let key = (principal.clone(), prefix.clone());
                self.permissions.insert(key, *verbs);
            }
            (
                Command::RevokePermission(RevokePermission {
                    principal, prefix, ..
                }),
                Outcome::Done { .. },
            ) => {
                self.permissions
                    .remove(&(principal.clone(), prefix.clone()));
            }
            (Command::Open(Open { principal, .. }), Outcome::Opened { session, .. }) => {
                let opened = (*session, principal.clone());
                self.sessions.insert(session.into(), opened);
            }
            (Command::Close(Close { session, .. }), Outcome::Closed { closed: true, .. }) => {
                self.sessions.remove(&session.into());
            }
            (Command::Expire(Expire { session, .. }), Outcome::Expired { .. }) => {
                self.sessions.remove(session);
            }
            (Command::PutBundle(PutBundle { bundle, .. }), Outcome::Done { changed: true }) => {
                self.root = Some(bundle.bundle().terms().root.clone());
            }
            (Command::RaiseFormat(RaiseFormat { to, .. }), Outcome::Done { changed: true }) => {
                self.format = *to;
            }
            _ => {}
        }
    }

    fn may(&self, principal: Option<&Principal>, verb: Verb, text: &str) -> bool {
        self.permissions.is_empty()
            || self.permissions.iter().any(|((who, prefix), verbs)| {
                Some(who) == principal
                    && verbs.has(verb)
                    && text.as_bytes().starts_with(prefix.as_str().as_bytes())
            })
    }

    /// A call in an ended session is refused as expired, not as denied.
    fn may_acquire(&self, session: &SessionId, scope: &Scope) -> bool {
        match self.sessions.get(&session.into()) {
            Some((id, principal)) if id == session => {
                self.may(principal.as_ref(), Verb::Acquire, scope.as_str())
            }
            _ => true,
        }
    }

    fn may_take_over(&self, hash: &SessionHash, scope: &Scope) -> bool {
        let mut sessions = self.sessions.values();
        sessions.any(|(id, principal)| {
            id.hash() == *hash && self.may(principal.as_ref(), Verb::Acquire, scope.as_str())
        })
    }

    fn allows(&self, command: &Command) -> bool {
        match command {
            Command::Open(Open {
                holder, principal, ..
            }) => {
                let acquires = |who: &Principal| {
                    let mut its = self.permissions.iter();
                    its.any(|((other, _), verbs)| other == who && verbs.has(Verb::Acquire))
                };
                let may = |who: &Principal| is_named_after(holder, who) && acquires(who);
                self.permissions.is_empty() || principal.as_ref().is_some_and(may)
            }
            Command::Resume(resume) => {
                let session = self.sessions.get(&(&resume.session).into());
                let who = session.and_then(|(_, principal)| principal.as_ref());
                let named = resume.holder.as_ref().zip(who);
                let may_name = named.is_none_or(|(holder, who)| is_named_after(holder, who));
                self.may_acquire(&resume.session, &resume.scope)
                    && (may_name || self.permissions.is_empty())
            }
            Command::Acquire(Acquire {
                wanted, session, ..
            }) => {
                let mut scopes = scopes_of(wanted).into_iter();
                scopes.all(|scope| self.may_acquire(session, &scope))
            }
            Command::WriteRecord(WriteRecord { scope, session, .. }) => {
                self.may_acquire(session, scope)
            }
            Command::AcquireMany(AcquireMany {
                scopes, session, ..
            }) => scopes.iter().all(|scope| self.may_acquire(session, scope)),
            Command::Revoke(Revoke { scope, by, .. }) => {
                self.may(by.as_ref(), Verb::Revoke, scope.as_str())
            }
            Command::PutBundle(PutBundle { by, bundle }) => {
                let root = &bundle.bundle().terms().root;
                let replaces_root = self.root.as_ref().is_some_and(|old| old != root)
                    && bundle.names_signer(root.id())
                    && self.format >= Format::FIFTH;
                !replaces_root || self.may(by.as_ref(), Verb::Operate, "")
            }
            // Operating needs a permission on the empty prefix, the only one that matches "".
            other => operator(other).is_none_or(|by| self.may(by.as_ref(), Verb::Operate, "")),
        }
    }

    /// Checks that no usage grows beyond its limit. Usage may be above a limit that was lowered.
    fn stays_within_limits(&self, step: &Transition<'_>) -> CheckResult {
        let Transition { before, after, .. } = step;
        // Allow one spare session, because a higher attempt does not wait until the session that it
        // replaces is swept.
        let spare = u32::from(step.events.contains(&crate::StateEvent::AttemptReplaced));
        for principal in self.sessions.values().filter_map(|(_, who)| who.as_ref()) {
            let limits = after.limits(principal);
            let had = before.usage(principal);
            let has = after.usage(principal);
            let total = |usage: Usage| usage.grants + usage.waits;
            for (had, has, limit) in [
                (had.sessions, has.sessions - spare, limits.sessions),
                (total(had), total(has), limits.grants),
                (had.waits, has.waits, limits.waits),
            ] {
                let within = has <= had || limit.is_none_or(|limit| has <= limit);
                ensure!(within, "{principal} has {has}, beyond {limits:?}");
            }
        }
        Ok(())
    }
}

/// Returns the caller, if the command needs the permission to operate.
pub(super) fn operator(command: &Command) -> Option<&Option<Principal>> {
    match command {
        Command::GrantPermission(GrantPermission { by, .. })
        | Command::RevokePermission(RevokePermission { by, .. })
        | Command::AddToken(AddToken { by, .. })
        | Command::RemoveToken(RemoveToken { by, .. })
        | Command::PutIdentityRule(PutIdentityRule { by, .. })
        | Command::RemoveIdentityRule(RemoveIdentityRule { by, .. })
        | Command::SetLimits(SetLimits { by, .. })
        | Command::RotateKeys(RotateKeys { by, .. })
        | Command::RetireKey(RetireKey { by, .. })
        | Command::PutStatement(PutStatement { by, .. })
        | Command::ChangeNode(ChangeNode { by, .. })
        | Command::TransferLeader(TransferLeader { by, .. })
        | Command::ClearTask(crate::commands::ClearTask { by, .. })
        | Command::RaiseFormat(RaiseFormat { by, .. }) => Some(by),
        _ => None,
    }
}

fn is_named_after(holder: &Holder, who: &Principal) -> bool {
    holder.as_str() == who.as_str() || holder.as_str().starts_with(&format!("{who}/"))
}
