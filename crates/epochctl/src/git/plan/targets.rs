//! The refs that a fenced push must not name.

use super::error::PlanError;
use crate::git::fence::FENCE_REFS;
use crate::git::repository::Git;

/// Refs that forges keep out of an atomic push's transaction. No server announces them.
const FORGE_REFS: [&str; 6] = [
    // Pushes to these refs open or change a review. Git runs the `proc-receive` hook that does so
    // before it checks the fence, so a refused push would take effect.
    "refs/for/",
    "refs/for-review/",
    "refs/draft/",
    "refs/drafts/",
    // These refs are read-only. Git rejects a hidden ref, but commits the rest of the push.
    "refs/pull/",
    "refs/merge-requests/",
];

/// A refspec's source and target.
pub(super) fn sides(refspec: &str) -> (&str, &str) {
    let refspec = refspec.trim_prefix('+');
    refspec.rsplit_once(':').unwrap_or((refspec, refspec))
}

/// Refuses a refspec whose refs would not move atomically with the fence.
pub(super) fn check(git: &Git, remote: &str, refspec: &str) -> Result<(), PlanError> {
    let mut targets = vec![sides(refspec).1.to_owned()];
    if !refspec.contains(':') {
        targets.extend(configured_targets(git, remote, refspec));
    }
    for target in &targets {
        // Refuse a target that can match a fence ref. That includes a negative refspec, which would
        // remove the fence from the push, and the short name `x-epoch/NAME`, which git expands to
        // the fence ref.
        if covers(target.trim_start_matches('^'), FENCE_REFS)
            || format!("refs/{target}").starts_with(FENCE_REFS)
        {
            let refspec = refspec.to_owned();
            return Err(PlanError::CoversFences { refspec });
        }
        if let Some(prefix) = FORGE_REFS.iter().find(|prefix| covers(target, prefix)) {
            let refspec = refspec.to_owned();
            return Err(PlanError::CoversForgeRefs { refspec, prefix });
        }
    }
    Ok(())
}

/// Whether a name or pattern can stand for a ref below `prefix`.
fn covers(target: &str, prefix: &str) -> bool {
    let pattern = target.split_once('*');
    target.starts_with(prefix) || pattern.is_some_and(|(start, _)| prefix.starts_with(start))
}

/// Returns the branch's upstream ref if `push.default` says to push to the upstream, and otherwise
/// `None`.
pub(super) fn upstream_target<'a>(git: &'a Git, source: &str) -> Option<&'a str> {
    let branch = source.trim_start_matches("refs/heads/");
    match git.value("push.default") {
        Some("upstream" | "tracking") => git.value(&format!("branch.{branch}.merge")),
        _ => None,
    }
}

/// For a refspec that has only a source, returns the targets that git's settings may push it to.
pub(super) fn configured_targets(git: &Git, remote: &str, source: &str) -> Vec<String> {
    let mut targets = Vec::new();
    for name in full_names(source) {
        let configured = git.values(&format!("remote.{remote}.push"));
        targets.extend(
            configured
                .iter()
                .filter_map(|refspec| target_of(&name, refspec)),
        );
        targets.extend(upstream_target(git, &name).map(str::to_owned));
    }
    targets
}

/// For a refspec that has only a source, returns whether git's settings may make it a forced push.
pub(super) fn is_configured_forced(git: &Git, remote: &str, source: &str) -> bool {
    let configured = git.values(&format!("remote.{remote}.push"));
    let mut forced = configured.iter().filter(|refspec| refspec.starts_with('+'));
    forced.any(|refspec| full_names(source).any(|name| target_of(&name, refspec).is_some()))
}

fn full_names(source: &str) -> impl Iterator<Item = String> {
    let prefixes = ["", "refs/", "refs/heads/", "refs/tags/"].into_iter();
    prefixes.map(move |prefix| format!("{prefix}{source}"))
}

/// If `refspec` matches the ref `name`, returns the target that the ref is pushed to.
fn target_of(name: &str, refspec: &str) -> Option<String> {
    let (source, target) = sides(refspec);
    let Some((start, end)) = source.split_once('*') else {
        return (source == name).then(|| target.to_owned());
    };
    let matched = name.strip_circumfix(start, end)?;
    Some(target.replacen('*', matched, 1))
}
