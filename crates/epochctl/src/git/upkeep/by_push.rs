//! Changes thousands of a remote's refs in one atomic push.
//!
//! Git compares each named ref and each explicit lease with all of the server's refs, in every way
//! that a name can be abbreviated. That takes hours for 100,000 fences. So this module passes each
//! ref as a pattern. `--prune` deletes the ref if the pattern has no source. The ref's lease (its
//! expected old value) comes from a tracking ref of a remote that exists only for this push. If a
//! pattern matches any other ref, that ref has no lease, and the push fails.

use uuid::Uuid;

use super::RefChange;
use crate::git::error::RepositoryError;
use crate::git::fence::FENCE_REFS;
use crate::git::program::{self, add_settings};
use crate::git::repository::Git;

const PUSH: &str = "push --atomic --prune --force-with-lease --no-force-if-includes --quiet \
                    --no-verify --no-follow-tags --recurse-submodules=no";
/// The settings of a remote that say how to reach it.
const CONNECTION: [&str; 6] = [
    "url",
    "pushurl",
    "proxy",
    "proxyauthmethod",
    "receivepack",
    "vcs",
];

/// The most lines of git's errors that are kept. A server can reject every ref with the same words.
const ERROR_LINES_MAX: usize = 8;

/// Applies the changes in one atomic push. The clone must have all their records, the old ones too.
pub(super) async fn change(
    git: &Git,
    remote: &str,
    changes: &[RefChange],
) -> Result<(), RepositoryError> {
    let alias = Uuid::new_v4().simple().to_string();
    let scratch = format!("refs/epoch-seen/{alias}");
    let mut command = git.command(&PUSH.split(' ').chain([&*alias]).collect::<Vec<_>>());
    let mut setup = Vec::new();
    let mut cleanup = Vec::new();
    for RefChange { name, old, new } in changes {
        let name = name.trim_start_matches(FENCE_REFS);
        command.arg(format!("{scratch}/new/*{name}:{FENCE_REFS}*{name}"));
        for (side, id) in [("old", old), ("new", new)] {
            setup.extend(
                id.iter()
                    .map(|id| format!("create {scratch}/{side}/{name} {id}\n")),
            );
            cleanup.push(format!("delete {scratch}/{side}/{name}\n"));
        }
    }
    let mut settings = vec![("fetch", format!("+{FENCE_REFS}*:{scratch}/old/*"))];
    for key in CONNECTION {
        let value = git.value(&format!("remote.{remote}.{key}"));
        let value = value.or((key == "url").then_some(remote));
        settings.extend(value.map(|value| (key, value.to_owned())));
    }
    add_settings(
        &mut command,
        settings
            .into_iter()
            .map(|(key, value)| (format!("remote.{alias}.{key}"), value)),
    );

    git.text(&["update-ref", "--stdin"], &setup.concat())
        .await?;
    let pushed = program::run(command, "", None).await;
    // Ignore errors, because leftover scratch refs do no harm.
    drop(
        git.text(&["update-ref", "--stdin"], &cleanup.concat())
            .await,
    );
    let mut pushed = pushed?;
    // Git prints a line for each ref, and most of them only say that another ref has failed.
    let causes = pushed
        .stderr
        .lines()
        .filter(|line| !line.contains("(atomic "));
    pushed.stderr = causes.take(ERROR_LINES_MAX).collect::<Vec<_>>().join("\n");
    pushed.text().map(drop)
}
