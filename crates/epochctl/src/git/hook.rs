//! The server's `proc-receive` hook. It changes no branch itself.
//!
//! Invariant: a protected branch moves only in an atomic push that adds one version to its scope's
//! fence, and that version is the one that the verified certificate allows. Git then runs its usual
//! checks, and its transaction fails if the fence has moved meanwhile. In a push that is not
//! atomic, a late branch would move all the same. No other kind of hook learns whether a push is
//! atomic.

mod error;

use epoch_core::{Certificate, Refusal, SignedBundle};
use epoch_guard::HAS_PLANTED_BUGS;
use epoch_guard::document::{Action, FenceDocument, Retention};
use epoch_guard::proc_receive::{Push, RefUpdate};
use epoch_lab::planted::Bug;

pub(crate) use self::error::{Fault, GuardedRef, HookError};
use crate::git::fence::{FENCE_REFS, FencePast, FenceVersion, fence_ref, notice_ref};
use crate::git::protocol::{BUNDLE, CERTIFICATE, STATEMENT};
use crate::git::records::{Form, Record, read_records};
use crate::git::remark::Remark;
use crate::git::repository::Git;
use crate::git::retention::{self, RETENTION_REF};
use crate::git::settings::{GUARD_REF, HookSettings};

/// Decides whether git may go on with a push to the current repository. It also stores the newer
/// trust bundles that the push brings.
pub(crate) async fn check(push: &Push, on_remark: fn(Remark)) -> Result<(), HookError> {
    let is_fence = |update: &&RefUpdate| format!("{}/", update.name).starts_with(FENCE_REFS);
    let (fences, others): (Vec<_>, Vec<_>) = push.updates.iter().partition(is_fence);
    let old = fences.first().and_then(|fence| fence.old.as_deref());
    let new = fences.first().and_then(|fence| fence.new.as_deref());
    let created = fences
        .first()
        .filter(|_| old.is_none())
        .map(|fence| &*fence.name);
    // Read the fence first, and then the retention ref, which stores the floor. A prune raises the
    // floor before it removes a fence, so if the fence is gone, the floor that is read here already
    // covers it.
    let names = [created, Some(RETENTION_REF), Some(GUARD_REF), old, new];
    let mut records = read_records(&Git::default(), &names).await?.into_iter();
    let [existing, retention, guard, before, after] = names.map(|_| records.next().flatten());
    let guard = guard.ok_or(HookError::NoSettings)?;
    let settings = HookSettings::parse(&guard.message)?;
    let mut protected = Vec::new();
    for update in others {
        if let Some(scope) = settings.scope_of(&update.name)? {
            protected.push((update, scope));
        }
    }
    let guarded = match (protected.first(), fences.first()) {
        (Some((update, scope)), _) => GuardedRef {
            name: update.name.clone(),
            scope: Some(scope.clone()),
        },
        (None, Some(update)) => GuardedRef {
            name: update.name.clone(),
            scope: None,
        },
        (None, None) => return Ok(()),
    };
    let unfenced = |fault| HookError::Unfenced {
        guarded: guarded.clone(),
        fault,
    };

    let token = push
        .option(CERTIFICATE)
        .next()
        .ok_or_else(|| unfenced(Fault::NoCertificate))?;
    let certificate = verify(push, token, settings, &guard.id, on_remark).await?;
    let scope = certificate.scope();
    if let Some((_, resource)) = protected.iter().find(|(_, resource)| resource != scope) {
        return Err(Refusal::ScopeDiffers {
            resource: resource.clone(),
            certificate: scope.clone(),
        }
        .into());
    }
    if !(push.is_atomic || HAS_PLANTED_BUGS && Bug::HookWithoutAtomic.is_planted()) {
        return Err(unfenced(Fault::NotAtomic));
    }

    let is_only = |name: String| matches!(fences[..], [only] if only.name == name);
    let is_own = is_only(fence_ref(scope)) || protected.is_empty() && is_only(notice_ref(scope));
    // An old value that cannot be read must not be mistaken for a missing fence.
    let is_readable = before.is_some() == old.is_some();
    let after = after.filter(|after| is_own && is_readable && is_successor(before.as_ref(), after));
    let after = after.ok_or_else(|| unfenced(Fault::NoNextVersion))?;
    let retention = retention::parse(retention.as_ref().map(|record| &*record.message))?;
    // Refuse a push that would create a fence that already exists. Git normally refuses that too,
    // but would accept it if a prune removed the fence before git's own check.
    if existing.is_some() {
        return Err(unfenced(Fault::FenceExists));
    }
    let pushed = FenceVersion::parse(scope, &after.message)?;
    if pushed.decided_s.is_none() {
        return Err(unfenced(Fault::Undated));
    }
    let moves_protected = !protected.is_empty();
    let follows = follows_from(&certificate, &retention, before, &pushed, moves_protected)?;
    // Check only the start of the subject, because the rest depends on the pusher's version.
    let subject = format!("epoch {},", certificate.epoch());
    match follows && after.message.starts_with(&subject) {
        true => Ok(()),
        false => Err(unfenced(Fault::WrongVersion)),
    }
}

/// Returns whether `after` names `before` as its predecessor, and keeps the fence's past.
fn is_successor(before: Option<&Record>, after: &Record) -> bool {
    match (before, after.form) {
        (_, Form::Tag) => {
            let expected = before.map(FencePast::including).unwrap_or_default();
            FencePast::stated_in(&after.message).agrees_with(&expected)
        }
        // Pushers of 0.2.0 keep working until the owner converts their fence.
        (None, Form::Commit) => after.parents.is_empty(),
        (Some(before), Form::Commit) => {
            before.form == Form::Commit && after.parents == [before.id.as_str()]
        }
        (_, Form::Other) => false,
    }
}

/// Repeats the pusher's decision. Returns true if `pushed` is the result of that decision, or only
/// retracts the holder's latest intent. Fails if the fence refuses the certificate.
fn follows_from(
    certificate: &Certificate,
    retention: &Retention,
    before: Option<Record>,
    pushed: &FenceVersion,
    moves_protected: bool,
) -> Result<bool, HookError> {
    let scope = certificate.scope();

    let current = before.map_or(Ok(None), |record| {
        FenceVersion::state(scope, &record.message)
    })?;
    let is_fence_only = !moves_protected && pushed.refs.is_empty();
    let retracted = current
        .as_ref()
        .and_then(|state| state.retracted(certificate));
    let is_pushed = |state: FenceDocument| state == pushed.state;
    let is_retraction = is_fence_only && retracted.is_some_and(is_pushed);
    let action = match is_fence_only {
        // Allow another cluster's fence to be replaced: the pin has already determined which
        // cluster is trusted.
        true => Action::Barrier {
            replace_cluster: true,
        },
        false => Action::Write {
            intent: pushed.state.latest_intent(),
            expected_revision: None,
        },
    };
    let decided = action.decide_at(
        scope,
        current.as_ref(),
        certificate,
        retention,
        pushed.decided_s,
    );
    let is_expected = !decided.answer?.replayed
        && decided.writes != pushed.refs.is_empty()
        && decided.next.is_some_and(is_pushed);
    Ok(is_expected || is_retraction)
}

/// Adopts the pusher's bundles if they chain back to the pin, and verifies its certificate.
async fn verify(
    push: &Push,
    token: &str,
    mut settings: HookSettings,
    tip: &str,
    on_remark: fn(Remark),
) -> Result<Certificate, HookError> {
    let bundles: Vec<_> = push.option(BUNDLE).flat_map(SignedBundle::parse).collect();
    // Read the repository's settings only for a push that brings bundles, since that starts git.
    let known = match bundles.is_empty() {
        true => settings.trust()?,
        false => settings.trust_with_next_pins(&Git::open(None).await?)?,
    };
    let now_ms = epoch_os::clock::unix_ms();
    let mut trust = known.clone();
    if !bundles.is_empty()
        && let Err(error) = trust.adopt(&bundles)
    {
        on_remark(Remark::BundlesIgnored(error));
    }
    for statement in push.option(STATEMENT) {
        drop(trust.adopt_statement(statement, now_ms));
    }
    if trust != known {
        settings.set_trust(&trust);
        // If storing the bundles fails, only warn. Another push may have stored its bundles first,
        // and the next push brings any that are still missing.
        if let Err(error) = settings.store(&Git::default(), Some(tip)).await {
            on_remark(Remark::BundleNotStored(error));
        }
    }
    Ok(settings
        .verifier(trust)
        .verify(token, now_ms)
        .map_err(Refusal::from)?)
}
