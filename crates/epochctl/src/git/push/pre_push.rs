//! Configures one `git push`, and wraps the user's `pre-push` hook in order to hide those settings
//! and the fence from it.
//!
//! Tools such as pre-commit check only the first ref that they are given. They would check the fence,
//! and pass the branch.

use rustix::fs::{Access, access};
use tokio::process::Command;

use super::remote::GitRemote;
use crate::git::error::RepositoryError;
use crate::git::program::{add_settings, inherited_settings};
use crate::git::script;

const WRAPPER: &str = r#"#!/bin/sh
# Written by `epochctl git push`: runs your pre-push hook without the fence ref.
while [ "$GIT_CONFIG_COUNT" -gt "$EPOCH_GIT_CONFIG_COUNT" ]; do
    GIT_CONFIG_COUNT=$((GIT_CONFIG_COUNT - 1))
    unset "GIT_CONFIG_VALUE_$GIT_CONFIG_COUNT"
done
grep -av ' refs/x-epoch/' | "$EPOCH_PRE_PUSH" "$@"
"#;

/// Adds the settings to the command `push`. `for_server` has the push options (`-o`), of which an
/// empty one cancels all earlier ones.
pub(super) fn configure(
    remote: &GitRemote<'_>,
    push: &mut Command,
    for_server: Vec<String>,
) -> Result<(), RepositoryError> {
    let mut settings: Vec<_> = for_server
        .into_iter()
        .map(|option| ("push.pushOption", option))
        .collect();
    // Switch `mirror` off, so that a barrier can be raised from a mirror too.
    let git = remote.git;
    let mirror = format!("remote.{}.mirror", remote.name);
    settings.extend(git.is_true(&mirror).then(|| (&*mirror, "false".to_owned())));
    let fetch = format!("remote.{}.fetch", remote.name);
    settings.extend(remote.tracking().map(|refspec| (&*fetch, refspec)));
    let hook = git.hooks.join("pre-push");
    if access(&hook, Access::EXEC_OK).is_ok() {
        let folder = git.common.join("epoch-hooks");
        script::replace(&folder.join("pre-push"), WRAPPER)?;
        settings.push(("core.hooksPath", folder.display().to_string()));
        push.env("EPOCH_PRE_PUSH", hook)
            .env("EPOCH_GIT_CONFIG_COUNT", inherited_settings().to_string());
    }
    add_settings(push, settings);
    Ok(())
}
