//! Turns the output of a failed `git push` into an error.

use super::error::{Doubt, GitMessage, PushError};
use super::remote::RemoteFence;
use crate::git::fence::FENCE_REFS;
use crate::git::program::GitOutput;
use crate::git::protocol::{EXPECTS_COMMIT, find_refusal};

const DISCONNECTED: [&str; 5] = [
    "hung up",
    "RPC failed",
    "[remote failure]",
    "unexpected disconnect",
    "unable to access",
];

/// Returns the error for a push that failed for another reason than a competing push. `was_shown`
/// says whether the user has seen git's output. Only a push with the user's refs shows that output.
pub(super) fn failure(pushed: &GitOutput, seen: &RemoteFence, was_shown: bool) -> PushError {
    let says = |texts: &[&str]| pushed.says(texts);
    let is_stale_fence = |line: &str| line.contains(FENCE_REFS) && line.contains("(stale info)");
    let detail = GitMessage((!was_shown).then(|| pushed.message()));
    if let Some((reason, message)) = find_refusal(&pushed.stderr) {
        if message.contains(EXPECTS_COMMIT) {
            return PushError::OutdatedHook;
        }
        let message = message.to_owned();
        PushError::RefusedByHook { reason, message }
    } else if says(&["does not support --atomic"]) {
        PushError::AtomicUnsupported
    } else if !was_shown && says(&["[remote rejected]"]) && !says(&["cannot lock"]) {
        PushError::FenceRejected(detail)
    } else if seen.hook.is_some() && says(&["does not support push options"]) {
        PushError::PushOptionsUnsupported
    } else if says(&[".lock': File exists", "cannot lock references"]) {
        PushError::RefLocked(detail)
    } else if pushed.stderr.lines().any(is_stale_fence) {
        PushError::InconsistentFence
    } else if !pushed.is_final() && says(&DISCONNECTED) {
        Doubt::Disconnected(detail).into()
    } else {
        PushError::Failed(detail)
    }
}
