//! Prefixes as arguments, and notes on names that are valid but probably not what the user meant.

use epoch_core::Scope;

use crate::output::remark;

/// The prefix of a command that only lists. It is an argument, or the value of `--prefix`.
#[derive(Debug, clap::Args)]
pub(crate) struct ListedPrefix {
    /// List only the names that begin with this text, byte by byte. Default: all.
    #[arg(value_name = "PREFIX")]
    prefix_argument: Option<String>,
    /// Another way to give PREFIX.
    #[arg(long, conflicts_with = "prefix_argument")]
    prefix: Option<String>,
}

impl ListedPrefix {
    pub(crate) fn text(self) -> String {
        let prefix = self.prefix_argument.or(self.prefix).unwrap_or_default();
        if prefix.ends_with('*') {
            remark(format!(
                "{prefix:?} is a prefix, not a pattern: its * matches only a *"
            ));
        }
        prefix
    }
}

/// Prints a note if `scope` looks like a prefix or a pattern. `instead` says how to give a prefix.
pub(crate) fn remark_if_prefix(scope: &Scope, instead: &str) {
    if scope.as_str().ends_with(['/', '*', '%']) {
        remark(format!(
            "SCOPE is one exact name; for all that begin with a text, {instead}"
        ));
    }
}

/// Prints a note if the name of a scope or a task looks like a slip in a script. `kind` is "scope"
/// or "task". Such a name is valid, so the command goes on.
pub(crate) fn remark_if_slip(kind: &str, name: &str) {
    if let Some(slip) = slip(name) {
        remark(format!("the {kind} {name:?} {slip}"));
    }
}

fn slip(name: &str) -> Option<String> {
    let trimmed = name.trim();
    // A URL's two slashes are intended.
    let path = trimmed.split_once("://").map_or(trimmed, |(_, path)| path);
    if trimmed.ends_with(['/', '-', '_', ':']) || path.contains("//") {
        Some("has an empty part, as if a variable were unset; all jobs with that mistake share this name".to_owned())
    } else if trimmed != name {
        Some(format!(
            "begins or ends with white space, so it is not the same as {trimmed:?}"
        ))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn white_space_and_empty_parts_are_slips() {
        for name in ["jobs/7 ", " jobs/7", "jobs/7\u{a0}"] {
            assert!(slip(name).unwrap().ends_with(r#"not the same as "jobs/7""#));
        }
        for name in ["jobs/", "jobs/ ", "jobs//report", "job-", "job:"] {
            assert!(slip(name).unwrap().contains("unset"), "{name}");
        }
        for name in [
            "jobs/7",
            "a note",
            "/srv/data",
            "s3://bucket/a",
            "file:///a",
        ] {
            assert_eq!(slip(name), None, "{name}");
        }
    }
}
