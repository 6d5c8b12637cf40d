//! Parses the command line, and handles mistakes that clap would simply reject. If the meaning of a
//! rejected line is clear, this module accepts the line. Otherwise it adds the right spelling to
//! the error.
//!
//! Invariant: nothing here runs unless clap has rejected the line, so no valid line changes its meaning.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, Command, Error};

use super::grant_flags::WAIT_WITHOUT_VALUE;

/// Parses `line`, whose first word is the program's name.
pub(crate) fn parse(epochctl: &Command, line: &[OsString]) -> Result<ArgMatches, Error> {
    let error = match epochctl.clone().try_get_matches_from(line) {
        Err(error) if error.use_stderr() => error,
        matches_or_help => return matches_or_help,
    };
    // Without arguments, clap should print the help. But it counts an environment variable that is
    // set as an argument, so parse again without the variables.
    if line.len() == 1 {
        let without_variables = epochctl.clone().mut_args(|arg| arg.env(None));
        return without_variables.try_get_matches_from(line);
    }
    let lenient = epochctl.clone().ignore_errors(true);
    let Ok(partial) = lenient.try_get_matches_from(line) else {
        return Err(error);
    };
    let (command, given) = innermost(epochctl, &partial);
    scope_after_wait(&error, command, line)
        .and_then(|repaired| epochctl.clone().try_get_matches_from(repaired).ok())
        .filter(|matches| !has_several_scopes(innermost(epochctl, matches).1))
        .ok_or_else(|| explained(error, command, given))
}

/// Whether the line names several scopes. `acquire` cannot wait for several scopes, so in
/// `acquire a --wait forever`, the word `forever` must not be taken for a second scope.
fn has_several_scopes(given: &ArgMatches) -> bool {
    matches!(given.try_get_raw("scopes"), Ok(Some(scopes)) if scopes.len() > 1)
}

/// The subcommand that the line names, and the arguments that clap has parsed for it.
fn innermost<'a>(command: &'a Command, given: &'a ArgMatches) -> (&'a Command, &'a ArgMatches) {
    let inner = given.subcommand();
    let inner = inner.and_then(|(name, given)| Some((command.find_subcommand(name)?, given)));
    inner.map_or((command, given), |(command, given)| {
        innermost(command, given)
    })
}

fn context(error: &Error, kind: ContextKind) -> &str {
    match error.get(kind) {
        Some(ContextValue::String(text)) => text,
        _ => "",
    }
}

fn has_argument(command: &Command, id: &str) -> bool {
    command.get_arguments().any(|arg| arg.get_id() == id)
}

/// Returns whether `error` rejects the optional value of `--wait`, in the command `run` or
/// `acquire`.
fn is_invalid_wait(error: &Error, command: &Command) -> bool {
    error.kind() == ErrorKind::ValueValidation
        && context(error, ContextKind::InvalidArg).starts_with("--wait")
        && matches!(command.get_name(), "run" | "acquire")
}

/// In `run --wait jobs/7 -- cmd`, clap takes the scope for the duration. Returns the line with an
/// explicit duration. A word that begins like a number is more likely a mistyped duration, so it is
/// not taken for a scope.
fn scope_after_wait(error: &Error, command: &Command, line: &[OsString]) -> Option<Vec<OsString>> {
    let word = context(error, ContextKind::InvalidValue);
    let is_name = word.starts_with(|first: char| first.is_alphabetic() || first == '/');
    if !is_invalid_wait(error, command) || !is_name {
        return None;
    }
    let mut pairs = line.array_windows();
    let at = pairs.position(|[flag, value]| flag == "--wait" && value == word)?;
    let mut repaired = line.to_vec();
    repaired[at] = format!("--wait={WAIT_WITHOUT_VALUE}").into();
    Some(repaired)
}

fn explained(mut error: Error, command: &Command, given: &ArgMatches) -> Error {
    // clap does not know that --session is required, because the commands check that flag themselves.
    if error.kind() == ErrorKind::MissingRequiredArgument
        && let Some(ContextValue::Strings(missing)) = error.get(ContextKind::InvalidArg)
        && has_argument(command, "session")
        && !given.contains_id("session")
    {
        let mut missing = missing.clone();
        missing.push("--session <SESSION_ID>, or the variable EPOCHCTL_SESSION".to_owned());
        error.insert(ContextKind::InvalidArg, ContextValue::Strings(missing));
    }
    if let Some(tip) = tip(&error, command, given) {
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![tip.into()]),
        );
    }
    error
}

fn tip(error: &Error, command: &Command, given: &ArgMatches) -> Option<&'static str> {
    // A bare number only lacks its unit, which the error already says.
    let is_number = context(error, ContextKind::InvalidValue)
        .parse::<f64>()
        .is_ok();
    if is_invalid_wait(error, command) && !is_number {
        return Some("for the longest wait, write --wait after the scope, without a value");
    }
    if error.kind() != ErrorKind::UnknownArgument {
        return None;
    }
    let word = context(error, ContextKind::InvalidArg);
    let has_prefix = has_argument(command, "prefix");
    if word == "--prefix" && has_prefix {
        Some("this command takes the prefix as an argument, without --prefix")
    } else if word.starts_with('-') {
        None
    } else if command.get_arguments().any(clap::Arg::is_last_set) {
        Some("write -- before the command, as in: epochctl run SCOPE -- sh -c 'echo $EPOCH'")
    } else if has_prefix
        && given.value_source("prefix") != Some(clap::parser::ValueSource::CommandLine)
    {
        Some("if this is a prefix of scopes, write --prefix before it")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{SESSION_ID, parse};

    #[test]
    fn a_usage_error_names_the_right_spelling() {
        for (line, part) in [
            ("record clear jobs/", "write --prefix before it"),
            (
                "permission grant app jobs/ --verbs read",
                "write --prefix before it",
            ),
            ("permission revoke app jobs/", "write --prefix before it"),
            (
                "object prune file:///a jobs/ --after 1d",
                "write --prefix before it",
            ),
            (
                "git prune origin jobs/ --after 1d",
                "write --prefix before it",
            ),
            (
                "guard reseed --database d jobs/",
                "write --prefix before it",
            ),
            (
                "guard forget --database d --prefix jobs/ --off",
                "without --prefix",
            ),
            ("run jobs/7 echo hello", "write -- before the command"),
            ("run --wait 7/jobs -- true", "write --wait after the scope"),
            ("run jobs/7 --wait 10 -- true", "a number and a unit"),
            ("run jobs/7 --wait forever -- true", "a number and a unit"),
            ("acquire jobs/7 --wait forever", "a number and a unit"),
            ("run --wait 10 -- true", "a number and a unit"),
            ("run --wait 10s -- true", "<SCOPE>"),
            ("release s", "--epoch <EPOCH>\n  --session"),
        ] {
            let error = parse(line).unwrap_err();
            let text = error.to_string();
            assert!(
                error.exit_code() == 2 && text.contains(part),
                "{line}: {text}"
            );
        }
    }

    #[test]
    fn an_error_does_not_ask_for_what_is_given() {
        for (line, part) in [
            (
                &*format!("release s --session {SESSION_ID}"),
                "EPOCHCTL_SESSION",
            ),
            ("record clear --prefix a/ b/", "write --prefix"),
            ("run jobs/7 --wait 5 -- true", "after the scope"),
            ("cluster form --keys k --wait host", "after the scope"),
        ] {
            let text = parse(line).unwrap_err().to_string();
            assert!(!text.contains(part), "{line}: {text}");
        }
    }
}
