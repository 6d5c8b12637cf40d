//! The loop that reads the fence, decides, and pushes on the condition that the fence is unchanged.
//!
//! Invariant: the user's refs go only into an atomic push that also moves the fence ref, from the very
//! version on which the decision was made (git's `--force-with-lease`). So if a later holder raises the
//! fence while this process is paused, the server rejects the whole push. With two pushes, or with a
//! forced fence ref, the late branch would land.
//!
//! A failed push may have taken effect. So the loop reads the fence again, and looks for its own version
//! there, before it repeats the push or reports the failure.

mod dry_run;
mod error;
mod failure;
mod memory;
mod pre_push;
mod recovery;
mod remote;
mod replay;

use std::io::IsTerminal as _;

use epoch_core::{Intent, IntentId, Reason};
use epoch_guard::HAS_PLANTED_BUGS;
use epoch_guard::document::{Accepted, Action, FenceDocument, NOTICE_TRY, Transition, backoff};
use epoch_lab::planted::Bug;

pub(crate) use self::error::{Doubt, PushError};
use self::failure::failure;
use self::memory::FenceMemory;
use self::recovery::check_not_landed;
pub(crate) use self::remote::RemoteAddress;
use self::remote::{GitRemote, RemoteFence};
use crate::git::error::RepositoryError;
use crate::git::fence::{FenceVersion, fence_ref, notice_ref, probe_message, write_fence};
use crate::git::plan::{PushArguments, PushDetails, PushPlan};
use crate::git::program::{self, GitOutput, Stream};
use crate::git::protocol::Pusher;
use crate::git::remark::Remark;
use crate::git::repository::Git;

/// How many tries may fail because another push came first. Each such failure means that another
/// pusher made progress.
const TRIES_MAX: u64 = 200;
/// The most tries that may find a ref locked on the server.
const LOCKED_MAX: u32 = 8;

/// Where a push reports to its user.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PushOutput {
    /// The stream that gets the stdout of the `git push` with the user's refs. That push's stderr
    /// goes to stderr.
    pub(crate) git_stdout: Stream,
    /// The function that gets each remark.
    pub(crate) on_remark: fn(Remark),
}

/// What one `git push` moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PushedRefs {
    FenceOnly,
    FenceAndUsers,
}

/// A write or a barrier that is ready to [run](Self::run).
#[derive(Debug)]
pub(crate) struct FencedPush<'a> {
    remote: GitRemote<'a>,
    pusher: Pusher,
    action: Action,
    plan: PushPlan,
    /// The push's details. Only a write with an intent has them.
    details: Option<PushDetails>,
    output: PushOutput,
}

impl<'a> FencedPush<'a> {
    /// Plans a push of the user's refs. With an `intent`, repeating it changes nothing.
    pub(crate) async fn write(
        git: &'a Git,
        pusher: Pusher,
        arguments: &PushArguments,
        intent: Option<IntentId>,
        expected_revision: Option<u64>,
        output: PushOutput,
    ) -> Result<Self, PushError> {
        let remote = GitRemote::new(git, arguments.remote(), &pusher.scope)?;
        let plan = arguments.plan(git, &remote.name)?;
        let (intent, details) = match intent {
            Some(id) => {
                let (payload, details) =
                    tokio::try_join!(plan.payload(git), plan.details(git, &remote.name))?;
                (Some(Intent { id, payload }), Some(details))
            }
            None => (None, None),
        };
        let action = Action::Write {
            intent,
            expected_revision,
        };
        Ok(Self {
            remote,
            pusher,
            action,
            plan,
            details,
            output,
        })
    }

    /// Plans a push that only raises the fence. The default `remote` is that of `git push`.
    pub(crate) fn barrier(
        git: &'a Git,
        pusher: Pusher,
        remote: Option<&str>,
        replace_cluster: bool,
        output: PushOutput,
    ) -> Result<Self, PushError> {
        Ok(Self {
            remote: GitRemote::new(git, remote, &pusher.scope)?,
            pusher,
            action: Action::Barrier { replace_cluster },
            plan: PushPlan::default(),
            details: None,
            output,
        })
    }

    /// Pushes until the fence has admitted or refused the action.
    ///
    /// A slow push can outlast its certificate. If the server refuses the certificate as invalid,
    /// `renew` is called once for a newer certificate of the same grant.
    pub(crate) async fn run(
        mut self,
        renew: impl AsyncFn() -> Option<Pusher>,
    ) -> Result<Accepted, PushError> {
        let git = self.remote.git;
        let is_dry = self.plan.has("--dry-run");
        let digesting = async { Ok(self.plan.payload(git).await?) };
        let (mut seen, payload) = tokio::try_join!(self.likely_fence(), digesting)?;
        let fence = fence_ref(&self.pusher.scope);
        let mut locked = 0;
        let mut is_renewed = false;
        for try_number in 1..=TRIES_MAX {
            let decided_s = now_s();
            let decided = self.decide_at(&seen, decided_s);
            self.check_memory(&decided)?;
            if seen.tip.is_unconverted && (decided.next.is_some() || decided.answer.is_ok()) {
                return Err(RepositoryError::Unconverted { name: fence }.into());
            }
            let Some(state) = decided.next.filter(|_| decided.writes || !is_dry) else {
                return self.confirm(decided.answer?, &seen).await;
            };
            // A server that hides the fence ref drops it from a push, and still moves the branch.
            // So the first version of a fence is pushed alone, as a probe. The floor is read after
            // the probe.
            let is_probe = decided.writes && !is_dry && seen.id().is_none() && seen.hook.is_none();
            let writes = decided.writes && !is_probe;
            if writes && try_number > 1 && self.plan.payload(git).await? != payload {
                return Err(PushError::LocalRefsChanged);
            }
            let (targets, refs) = match writes {
                true => (self.plan.targets(), PushedRefs::FenceAndUsers),
                false => (Vec::new(), PushedRefs::FenceOnly),
            };
            let next = FenceVersion::new(state, targets, decided_s);
            let message = match is_probe {
                true => probe_message(),
                false => self.message(&next, &seen, writes),
            };
            let id = write_fence(git, &message).await?;
            let pushed = self.push(&seen, &fence, seen.id(), &id, refs).await?;
            if pushed.succeeded && is_probe {
                seen = self.fetch_after(Some(id)).await?;
                seen.id().ok_or(PushError::InconsistentFence)?;
                continue;
            } else if pushed.succeeded {
                if !is_dry {
                    self.memory().record(&next.state);
                    self.remote.remember(&id).await;
                }
                return self.confirm(decided.answer?, &seen).await;
            }

            let now = self.fetch_again(try_number, &pushed).await?;
            if !is_probe && now.tip.past.contains(&id) {
                if writes {
                    self.recover(&id, &pushed, &now).await?;
                }
                return self.confirm(decided.answer?, &now).await;
            }
            if writes && !is_dry {
                check_not_landed(&pushed, &seen, &now)?;
            }
            // Decide again if the fence has moved, or if other refs have changed and the push has
            // definitely failed. While the fence is unchanged, a push whose connection broke can
            // still take effect.
            if now.tip != seen.tip || now != seen && pushed.is_final() {
                seen = now;
                if try_number >= NOTICE_TRY && !is_dry && self.decide(&seen).next.is_some() {
                    self.raise_notice(&seen).await?;
                }
                if writes && self.decide(&seen).writes {
                    self.remark(Remark::FenceMoved);
                }
                continue;
            }
            let error = failure(&pushed, &seen, writes);
            if error.is_busy() && locked < LOCKED_MAX {
                locked += 1;
            } else if error.is_refused_by_hook(Reason::CertificateInvalid)
                && !is_renewed
                && let Some(renewed) = renew().await
                && self.adopt_certificate(renewed)
            {
                is_renewed = true;
            } else {
                return Err(error);
            }
        }
        Err(PushError::Contended)
    }

    /// Returns the message of the version `next`, with the details of a push that `writes`.
    fn message(&self, next: &FenceVersion, seen: &RemoteFence, writes: bool) -> String {
        let mut past = seen.tip.past.clone();
        if let Some(details) = self.details.as_ref().filter(|_| writes) {
            let json = serde_json::json!(details).to_string();
            past.details.insert(next.state.revision, json);
        }
        next.message(&past)
    }

    /// Switches to `renewed` if it has a different certificate of the same grant. Returns whether
    /// it did.
    fn adopt_certificate(&mut self, renewed: Pusher) -> bool {
        if renewed.token == self.pusher.token
            || renewed.certificate.fence() != self.pusher.certificate.fence()
        {
            return false;
        }
        self.remark(Remark::CertificateRenewed);
        self.pusher = renewed;
        // Skip the user's `pre-push` hook on the retry: it has already passed, and could outlast
        // this certificate too.
        self.plan.options.push("--no-verify".to_owned());
        true
    }

    fn remark(&self, remark: Remark) {
        (self.output.on_remark)(remark);
    }

    /// Returns the fence on which to base the decision. If this grant set the cached fence, the
    /// cache is probably current and no fetch is needed. If it is stale after all,
    /// `--force-with-lease` makes the push fail.
    async fn likely_fence(&self) -> Result<RemoteFence, PushError> {
        let seen = self.remote.last_seen().await.unwrap_or_default();
        // Add the cached fence to this clone's `FenceMemory` first. An earlier release may have
        // cached the fence without recording it there, and the fetch may delete the cached ref.
        self.memory().record_remote(&seen);
        let is_own =
            |state: &FenceDocument| state.is_at(&self.pusher.certificate) && !state.is_notice_due();
        let is_likely = seen.state().is_some_and(is_own)
            && !seen.tip.is_unconverted
            && self.memory().check().is_ok();
        // Fetch if the decision depends on the retention, because `--force-with-lease` detects only
        // a stale fence, not a stale retention.
        match is_likely && !self.action.needs_retention(seen.state()) && self.decide(&seen).writes {
            true => Ok(seen),
            false => self.fetch_after(seen.tip.id).await,
        }
    }

    fn memory(&self) -> FenceMemory {
        FenceMemory::new(
            self.remote.git,
            &self.pusher.certificate,
            self.output.on_remark,
        )
    }

    /// Refuses the certificate if this clone has seen a higher fence at any remote. This stops a
    /// worker that the remote would admit only because it has lost a fence. The check is skipped if
    /// the decision is a refusal or a replay that changes nothing, because that answer tells the
    /// caller whether the intent took effect.
    fn check_memory(&self, decided: &Transition) -> Result<(), PushError> {
        let is_barrier = matches!(self.action, Action::Barrier { .. });
        match decided.next.is_some() || is_barrier && decided.answer.is_ok() {
            true => self.memory().check(),
            false => Ok(()),
        }
    }

    /// Fetches the fence and the floor. A server does not list its refs atomically, so the floor
    /// may be staler than the fence. A scope's first write depends on the floor. For that write, the
    /// fetch is repeated until it returns a version that was already `known` before the fetch
    /// began.
    async fn fetch_after(&self, mut known: Option<String>) -> Result<RemoteFence, PushError> {
        for _ in 0..TRIES_MAX {
            let seen = self.remote.fetch().await?;
            self.memory().record_remote(&seen);
            let is_first_write = matches!(self.action, Action::Write { .. })
                && seen.state().is_none_or(|state| state.revision == 0);
            if !is_first_write || seen.tip.id == known {
                return Ok(seen);
            }
            known = seen.tip.id;
        }
        Err(PushError::Contended)
    }

    async fn fetch_again(
        &self,
        try_number: u64,
        pushed: &GitOutput,
    ) -> Result<RemoteFence, PushError> {
        tokio::time::sleep(backoff(try_number)).await;
        self.fetch_after(None)
            .await
            .map_err(|error| match pushed.is_final() {
                true => error,
                false => Doubt::FetchFailed(Box::new(error)).into(),
            })
    }

    fn decide(&self, seen: &RemoteFence) -> Transition {
        self.decide_at(seen, now_s())
    }

    fn decide_at(&self, seen: &RemoteFence, now_s: u64) -> Transition {
        let Pusher {
            scope, certificate, ..
        } = &self.pusher;
        let decided = self.action.decide_at(
            scope,
            seen.state(),
            certificate,
            &seen.retention,
            Some(now_s),
        );
        decided.heed(seen.notice.state.as_ref(), certificate)
    }

    /// Raises the scope's [notice](crate::git::fence::notice_ref). If that push fails, the caller's next
    /// try repeats it.
    async fn raise_notice(&self, seen: &RemoteFence) -> Result<(), PushError> {
        let Pusher {
            scope, certificate, ..
        } = &self.pusher;
        let next = Action::NOTICE
            .decide(scope, seen.notice.state.as_ref(), certificate)
            .next;
        if let Some(state) = next
            && seen.state().is_some_and(|state| !state.is_at(certificate))
        {
            self.remark(Remark::RaisingNotice);
            let message = FenceVersion::new(state, Vec::new(), now_s()).message(&seen.notice.past);
            let id = write_fence(self.remote.git, &message).await?;
            let old = seen.notice.id.as_deref();
            self.push(seen, &notice_ref(scope), old, &id, PushedRefs::FenceOnly)
                .await?;
        }
        Ok(())
    }

    /// Runs one `git push`, which moves the ref `fence` from `old` to `new`.
    async fn push(
        &self,
        seen: &RemoteFence,
        fence: &str,
        old: Option<&str>,
        new: &str,
        refs: PushedRefs,
    ) -> Result<GitOutput, PushError> {
        let plan = &self.plan;
        // Put the fence's lease first: of several leases on one ref, git uses the first.
        let lease = format!("--force-with-lease={fence}:{}", old.unwrap_or_default());
        let mut command = self.remote.git.command(&["push", "--atomic", &lease]);
        let mut for_server = Vec::new();
        let has_users_refs = refs == PushedRefs::FenceAndUsers;
        if has_users_refs {
            let shows_progress = std::io::stderr().is_terminal() && !plan.has("--quiet");
            command
                .args(shows_progress.then_some("--progress"))
                .args(&plan.options);
            command.args(["--", &self.remote.name]).args(&plan.refspecs);
            if !plan.for_server.is_empty() {
                // As in git, `-o` replaces the configured options. An empty one drops them.
                for_server.push(String::new());
            }
            for_server.extend_from_slice(&plan.for_server);
        } else {
            command
                .args(self.plan.bare_options())
                .args(["--", &self.remote.name]);
        }
        let force = if HAS_PLANTED_BUGS && Bug::FenceForced.is_planted() {
            "+"
        } else {
            ""
        };
        command.arg(format!("{force}{new}:{fence}"));
        // Send the certificate only to a server that verifies it.
        if let Some(settings) = &seen.hook {
            let trust = settings.trust()?;
            let pinned = trust.pin().cluster;
            let own = self.pusher.certificate.claims().cluster();
            if pinned != own {
                return Err(PushError::WrongCluster { pinned, own });
            }
            for_server.extend(self.pusher.push_options(&trust));
        }
        pre_push::configure(&self.remote, &mut command, for_server)?;
        let shown = has_users_refs.then_some(self.output.git_stdout);
        Ok(program::run(command, "", shown).await?)
    }
}

fn now_s() -> u64 {
    epoch_os::clock::unix_ms() / 1_000
}
