//! From what `git push` has printed to an error.

use epoch_core::Reason;

use super::fence::FENCE_REFS;
use super::hook;
use super::program::GitOutput;
use super::remote::RemoteFence;
use super::settings::GUARD_REF;
use crate::exit::CliError;

/// Why a push failed that no other push has overtaken.
pub(super) fn failure(pushed: &GitOutput, seen: &RemoteFence, was_shown: bool) -> CliError {
    let says = |texts: &[&str]| pushed.says(texts);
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
    } else if !was_shown && says(&["[remote rejected]"]) && !says(&["cannot lock"]) {
        let next_step = format!("let this user fetch and push {FENCE_REFS}*");
        CliError::local(
            format!("the server has rejected the fence{detail}"),
            next_step,
        )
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
        .any(|it| it.contains(FENCE_REFS) && it.contains("(stale info)"))
    {
        CliError::refused(
            Reason::Overloaded,
            "the server shows one fence to a fetch, and another to a push",
        )
        .with_next_step(
            "check it for a lagging replica, and for hideRefs settings that cover refs/x-epoch",
        )
    } else if !pushed.is_final()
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

pub(super) fn unknown(why: &str) -> CliError {
    CliError::unavailable(
        format!("the outcome is unknown: {why}"),
        "run the same command again",
    )
}
