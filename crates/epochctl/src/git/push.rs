//! The loop that reads the fence, decides, and pushes on the condition that the fence is unchanged.

use std::io::IsTerminal as _;
use std::time::Duration;

use epoch_core::Reason;
use epoch_guard::HAS_PLANTED_BUGS;
use epoch_guard::document::{Accepted, Action, Transition};
use epoch_lab::planted::Bug;

use super::arguments::PushPlan;
use super::fence::{FenceEntry, fence_ref};
use super::program::{self, GitOutput};
use super::remote::{GitRemote, RemoteFence};
use super::settings::GUARD_REF;
use super::{hook, pre_push};
use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::note;
use crate::writer::{VerifiedWriter, WriterArgs};

/// Attempts that lose to another push. Each of them is someone's progress.
const ATTEMPTS_MAX: u64 = 200;
/// The random pause between attempts doubles up to 2^10 ms.
const BACKOFF_DOUBLINGS: u64 = 10;
/// Attempts that find a ref locked on the server.
const LOCKED_MAX: u32 = 8;
/// For a push of the fence alone, whatever the user's settings.
const FENCE_ONLY: [&str; 3] = ["--no-verify", "--no-follow-tags", "--recurse-submodules=no"];

#[derive(Debug)]
pub(super) struct FencedPush<'a> {
    pub(super) remote: GitRemote<'a>,
    pub(super) writer: VerifiedWriter,
    pub(super) action: Action,
    pub(super) plan: PushPlan,
}

impl FencedPush<'_> {
    pub(super) async fn run(&mut self, cli: &Globals, args: &WriterArgs) -> CliResult<Accepted> {
        // A fence that this grant left is probably current, and the lease catches it if not.
        let mut seen = self.remote.last_seen().await.unwrap_or_default();
        let is_own = seen
            .state()
            .is_some_and(|it| it.fence() == *self.writer.certificate.fence());
        if !is_own || !self.decide(&seen).writes {
            seen = self.remote.fetch().await?;
        }
        let (mut locked, mut is_renewed) = (0, false);
        for attempt in 1..=ATTEMPTS_MAX {
            let Transition {
                next,
                writes,
                answer,
                ..
            } = self.decide(&seen);
            let Some(state) = next.filter(|_| writes || !self.plan.has("--dry-run")) else {
                return Ok(answer?);
            };
            let refs = if writes {
                self.plan.refspecs.clone()
            } else {
                Vec::new()
            };
            let entry = FenceEntry {
                state,
                refs,
                id: uuid::Uuid::new_v4(),
            };
            let commit = self
                .remote
                .git
                .commit(seen.commit(), &entry.message())
                .await?;
            let pushed = self.push(&seen, &commit, writes).await?;
            if pushed.succeeded {
                if !self.plan.has("--dry-run") {
                    self.remote.remember(&commit).await;
                }
                return Ok(answer?);
            }
            let pause_ms = fastrand::u64(..1 << (attempt + 3).min(BACKOFF_DOUBLINGS));
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            let now = self
                .remote
                .fetch()
                .await
                .map_err(|error| unknown(&error.message))?;
            if self.remote.contains(&now, &commit).await? {
                note(
                    "the push took effect, but its answer was lost; `git fetch` updates this clone",
                );
                return Ok(answer?);
            }
            if now != seen {
                seen = now;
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

    fn decide(&self, seen: &RemoteFence) -> Transition {
        self.action
            .decide(&self.writer.scope, seen.state(), &self.writer.certificate)
    }

    async fn push(&self, seen: &RemoteFence, commit: &str, writes: bool) -> CliResult<GitOutput> {
        let (fence, plan) = (fence_ref(&self.writer.scope), &self.plan);
        // Of several leases on one ref, git takes the first.
        let lease = format!(
            "--force-with-lease={fence}:{}",
            seen.commit().unwrap_or_default()
        );
        let mut command = self.remote.git.command(&["push", "--atomic", &lease]);
        let mut for_server = Vec::new();
        if writes {
            let shows_progress = std::io::stderr().is_terminal() && !plan.has("--quiet");
            command
                .args(shows_progress.then_some("--progress"))
                .args(&plan.options);
            command.args(["--", &self.remote.name]).args(&plan.refspecs);
            for_server.extend(plan.for_server.first().map(|_| String::new()));
            for_server.extend_from_slice(&plan.for_server);
        } else {
            command.args(FENCE_ONLY).args(["--", &self.remote.name]);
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
        pre_push::configure(self.remote.git, &mut command, for_server)?;
        program::run(command, "", writes).await
    }
}

/// Why a push failed that no other push has overtaken.
fn failure(pushed: &GitOutput, seen: &RemoteFence, was_shown: bool) -> CliError {
    let says = |texts: &[&str]| {
        texts
            .iter()
            .any(|it| pushed.stderr.contains(it) || pushed.stdout.contains(it))
    };
    let detail = if was_shown {
        String::new()
    } else {
        format!(" ({})", pushed.message())
    };
    if let Some(refusal) = hook::refusal(&pushed.stderr) {
        refusal
    } else if says(&["does not support --atomic"]) {
        let message = "the server does not support atomic pushes, so it cannot refuse a late one; nothing was pushed";
        CliError::refused(Reason::Unimplemented, message)
            .with_next_step("set receive.advertiseAtomic there, or use another server")
    } else if seen.hook.is_some() && says(&["does not support push options"]) {
        let next_step = "run `epochctl guard git` there; if it is only a copy, delete that ref";
        CliError::local(
            format!("the server has {GUARD_REF}, but not the hook's settings"),
            next_step,
        )
    } else if says(&[".lock': File exists", "cannot lock references"]) {
        CliError::refused(
            Reason::Overloaded,
            format!("a ref is locked on the server{detail}"),
        )
        .with_next_step(
            "try again; if the server's git has died, remove the lock file that it names",
        )
    } else if pushed
        .stderr
        .lines()
        .any(|it| it.contains("refs/epoch/") && it.contains("(stale info)"))
    {
        CliError::refused(
            Reason::Overloaded,
            "the server shows one fence to a fetch, and another to a push",
        )
        .with_next_step(
            "check it for a lagging replica, and for hideRefs settings that cover refs/epoch",
        )
    } else if !says(&["rejected]"])
        && says(&[
            "hung up",
            "RPC failed",
            "[remote failure]",
            "unexpected disconnect",
            "unable to access",
        ])
    {
        unknown(&format!(
            "the connection failed, and the fence does not show the push yet{detail}"
        ))
    } else {
        CliError::local(
            format!("git push failed{detail}"),
            "correct what git reports, and push again",
        )
    }
}

fn unknown(why: &str) -> CliError {
    CliError::unavailable(
        format!("the outcome is unknown: {why}"),
        "run the same command again",
    )
}
