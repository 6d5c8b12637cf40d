//! The loop that reads the fence, decides, and pushes on the condition that the fence is unchanged.

mod recovery;

use std::io::IsTerminal as _;

use epoch_core::Reason;
use epoch_guard::HAS_PLANTED_BUGS;
use epoch_guard::document::{Accepted, Action, FenceDocument, NOTICE_ATTEMPT, Transition, backoff};
use epoch_lab::planted::Bug;

use super::arguments::PushPlan;
use super::failure::{failure, unknown};
use super::fence::{FenceEntry, SEED, fence_ref, notice_ref};
use super::memory::FenceMemory;
use super::program::{self, GitOutput};
use super::remote::{GitRemote, RemoteFence};
use super::{hook, pre_push};
use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::{Printer, note};
use crate::writer::{VerifiedWriter, WriterArgs};

/// Attempts that lose to another push. Each of them is someone's progress.
const ATTEMPTS_MAX: u64 = 200;
/// Attempts that find a ref locked on the server.
const LOCKED_MAX: u32 = 8;

#[derive(Debug)]
pub(super) struct FencedPush<'a> {
    pub(super) remote: GitRemote<'a>,
    pub(super) writer: VerifiedWriter,
    pub(super) action: Action,
    pub(super) plan: PushPlan,
}

impl FencedPush<'_> {
    pub(super) async fn run(&mut self, cli: &Globals, args: &WriterArgs) -> CliResult<Accepted> {
        let (git, is_dry) = (self.remote.git, self.plan.has("--dry-run"));
        let (mut seen, payload) = tokio::try_join!(self.likely_fence(), self.plan.payload(git))?;
        let fence = fence_ref(&self.writer.scope);
        let (mut locked, mut is_renewed) = (0, false);
        for attempt in 1..=ATTEMPTS_MAX {
            let decided = self.decide(&seen);
            self.check_memory(&decided)?;
            let Some(state) = decided.next.filter(|_| decided.writes || !is_dry) else {
                return Ok(self.replayed(decided.answer?, &seen).await);
            };
            // A server that hides the fence ref drops it from a push, and still moves the branch.
            let seeds = decided.writes && !is_dry && seen == RemoteFence::default();
            let writes = decided.writes && !seeds;
            if writes && attempt > 1 && self.plan.payload(git).await? != payload {
                let message = "the local refs have changed during the push; nothing was pushed";
                return Err(CliError::local(message, "push again"));
            }
            let refs = if writes {
                self.plan.targets()
            } else {
                Vec::new()
            };
            let entry = FenceEntry::new(state, refs);
            let message = entry.message();
            let commit = git
                .commit(seen.commit(), if seeds { SEED } else { &message })
                .await?;
            let (old, shown) = ((&*fence, seen.commit()), writes.then_some(cli.printer));
            let pushed = self.push(&seen, old, &commit, shown).await?;
            if pushed.succeeded && seeds {
                seen.tip.commit = Some(commit);
                continue;
            } else if pushed.succeeded {
                if !is_dry {
                    self.memory().record(&entry.state);
                    self.remote.remember(&commit).await;
                }
                return match writes {
                    true => Ok(decided.answer?),
                    false => Ok(self.replayed(decided.answer?, &seen).await),
                };
            }
            let now = self.fetch_again(attempt, &pushed).await?;
            if !seeds && self.remote.contains(now.commit(), &commit).await? {
                if writes {
                    self.recover(&commit, &pushed, &now).await?;
                }
                return Ok(decided.answer?);
            }
            // While the fence stands, a push whose connection broke can still land.
            if now.tip != seen.tip || now != seen && pushed.is_final() {
                seen = now;
                if attempt >= NOTICE_ATTEMPT && !is_dry && self.decide(&seen).next.is_some() {
                    self.raise_notice(&seen).await?;
                }
                if writes && self.decide(&seen).writes {
                    note("the fence has moved, and still admits this grant; pushing again");
                }
                continue;
            }
            let error = failure(&pushed, &seen, writes);
            if error.reason == Reason::Overloaded.as_str() && locked < LOCKED_MAX {
                locked += 1;
            } else if error.reason == Reason::CertificateInvalid.as_str()
                && !is_renewed
                && let Ok(renewed) = args.verify(cli).await
                && renewed.token != self.writer.token
                && renewed.certificate.fence() == self.writer.certificate.fence()
            {
                note("the certificate was renewed during the push; pushing again");
                (self.writer, is_renewed) = (renewed, true);
                // The user's hook has passed, and could outlast this certificate too.
                self.plan.options.push("--no-verify".to_owned());
            } else {
                return Err(error);
            }
        }
        Err(CliError::unavailable(
            "too many pushes share the scope",
            "try again",
        ))
    }

    /// A fence that this grant left is probably current, and the lease catches it if not.
    async fn likely_fence(&self) -> CliResult<RemoteFence> {
        let seen = self.remote.last_seen().await.unwrap_or_default();
        // The copy may be from an older epochctl, and the fetch may prune it.
        self.memory().record_remote(&seen);
        let is_own = |it: &FenceDocument| it.is_at(&self.writer.certificate) && !it.is_notice_due();
        let is_likely = seen.state().is_some_and(is_own) && self.memory().check().is_ok();
        match is_likely && self.decide(&seen).writes {
            true => Ok(seen),
            false => self.fetch().await,
        }
    }

    fn memory(&self) -> FenceMemory {
        FenceMemory::new(self.remote.git, &self.writer.certificate)
    }

    /// Stops a worker whom the remote admits only because it has lost a fence. A refusal or a replayed
    /// write that changes nothing stands: it says whether the intent took effect.
    fn check_memory(&self, decided: &Transition) -> CliResult {
        let is_barrier = matches!(self.action, Action::Barrier { .. });
        match decided.next.is_some() || is_barrier && decided.answer.is_ok() {
            true => self.memory().check(),
            false => Ok(()),
        }
    }

    async fn fetch(&self) -> CliResult<RemoteFence> {
        let seen = self.remote.fetch().await?;
        self.memory().record_remote(&seen);
        Ok(seen)
    }

    async fn fetch_again(&self, attempt: u64, pushed: &GitOutput) -> CliResult<RemoteFence> {
        tokio::time::sleep(backoff(attempt)).await;
        self.fetch().await.map_err(|error| match pushed.is_final() {
            true => error,
            false => unknown(&error.message),
        })
    }

    fn decide(&self, seen: &RemoteFence) -> Transition {
        let VerifiedWriter {
            scope, certificate, ..
        } = &self.writer;
        let decided = self.action.decide(scope, seen.state(), certificate);
        decided.heed(seen.notice.state.as_ref(), certificate)
    }

    /// If this fails, the next attempt repeats it.
    async fn raise_notice(&self, seen: &RemoteFence) -> CliResult {
        let VerifiedWriter {
            scope, certificate, ..
        } = &self.writer;
        let next = Action::NOTICE
            .decide(scope, seen.notice.state.as_ref(), certificate)
            .next;
        if let Some(state) = next
            && seen.state().is_some_and(|it| !it.is_at(certificate))
        {
            note("an earlier holder keeps pushing; telling it to stop");
            let (parent, message) = (
                seen.notice.commit.as_deref(),
                FenceEntry::new(state, Vec::new()).message(),
            );
            let commit = self.remote.git.commit(parent, &message).await?;
            self.push(seen, (&notice_ref(scope), parent), &commit, None)
                .await?;
        }
        Ok(())
    }

    /// Moves a fence ref from its old commit. With `shown`, the user's refs go with it.
    async fn push(
        &self,
        seen: &RemoteFence,
        (fence, old): (&str, Option<&str>),
        commit: &str,
        shown: Option<Printer>,
    ) -> CliResult<GitOutput> {
        let plan = &self.plan;
        // Of several leases on one ref, git takes the first.
        let lease = format!("--force-with-lease={fence}:{}", old.unwrap_or_default());
        let mut command = self.remote.git.command(&["push", "--atomic", &lease]);
        let mut for_server = Vec::new();
        if shown.is_some() {
            let shows_progress = std::io::stderr().is_terminal() && !plan.has("--quiet");
            command
                .args(shows_progress.then_some("--progress"))
                .args(&plan.options);
            command.args(["--", &self.remote.name]).args(&plan.refspecs);
            for_server.extend(plan.for_server.first().map(|_| String::new()));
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
        command.arg(format!("{force}{commit}:{fence}"));
        // Only a server that verifies the certificate gets it.
        if let Some(settings) = &seen.hook {
            for_server.extend(hook::push_options(&self.writer, settings)?);
        }
        pre_push::configure(&self.remote, &mut command, for_server)?;
        program::run(command, "", shown).await
    }
}
