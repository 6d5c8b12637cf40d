//! Prints clap's errors safely. They quote the refused argument, which may hold a secret or control
//! characters.

use std::io::Write as _;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue};
use epoch_core::{SessionId, looks_secret};

use crate::escape;
use crate::exit::USAGE;

/// Prints what is wrong with this process's arguments, or the help that they ask for.
pub(crate) fn usage_error(mut error: clap::Error) -> ExitCode {
    if let Some(ContextValue::StyledStr(usage)) = error.get(ContextKind::Usage) {
        let usage = without_global_options(&usage.to_string());
        error.insert(ContextKind::Usage, ContextValue::StyledStr(usage.into()));
    }
    hide_unexpected_secret(&mut error);
    let args = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned());
    let line = args.collect::<Vec<_>>().join(" ");
    let is_harmless = session_ids(&line)
        .chain(database_urls(&line))
        .chain(tokens(&line))
        .next()
        .is_none()
        && !line.contains(escape::is_unsafe);
    if is_harmless || !error.use_stderr() {
        error.exit()
    }
    let text = escape::lines(&redacted(&error, &line));
    // If stderr is closed, the exit code still reports the error.
    drop(write!(std::io::stderr(), "{text}"));
    ExitCode::from(USAGE)
}

/// Hides a token or a key that clap's error would quote as an unexpected argument. A PEM key on the
/// command line always causes that error: it begins with dashes, so clap takes it for an unknown
/// flag.
fn hide_unexpected_secret(error: &mut clap::Error) {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidSubcommand] {
        if matches!(error.get(kind), Some(ContextValue::String(word)) if looks_secret(word)) {
            let tip = "flags such as --token-file, --key and --root take the name of a file";
            error.insert(kind, ContextValue::String("<a secret>".to_owned()));
            error.insert(
                ContextKind::Suggested,
                ContextValue::StyledStrs(vec![tip.into()]),
            );
        }
    }
}

/// Returns the words of `line` that are epochd's bearer tokens, grants' handles or JWTs, whichever
/// flag they follow.
fn tokens(line: &str) -> impl Iterator<Item = &str> {
    let prefixes = ["epochd_", "epochd-grant:", "eyJ"];
    let is_token = move |word: &&str| prefixes.iter().any(|prefix| word.starts_with(prefix));
    let words = line.split([' ', '=', ',', '\n', '\r']);
    words.filter(is_token).filter(|word| looks_secret(word))
}

/// Removes the global options from a usage line. clap lists options that come from the environment as
/// if they were required.
fn without_global_options(usage: &str) -> String {
    usage
        .replace(" --endpoints <HOST:PORT,…>", "")
        .replace(" --output <OUTPUT>", "")
        .replace(" --ca <FILE>", "")
        .replace(" --cert <FILE>", "")
        .replace(" --key <FILE>", "")
        .replace(" --token-file <FILE>", "")
}

fn session_ids(line: &str) -> impl Iterator<Item = &str> {
    let parts = line.split(|letter| !matches!(letter, '0'..='9' | 'a'..='f' | '-' | '.'));
    parts.filter(|part| part.parse::<SessionId>().is_ok())
}

/// The database URLs in a command line. Such a URL may hold a password.
fn database_urls(line: &str) -> impl Iterator<Item = &str> {
    line.split(' ')
        .filter(|word| word.starts_with("postgres") && word.contains("://"))
}

/// Returns the error's text, with the session ids and database URLs that occur in `line` hidden.
fn redacted(error: &clap::Error, line: &str) -> String {
    let text = error.render().to_string();
    let text = database_urls(line).fold(text, |text, url| text.replace(url, "<a database URL>"));
    let text = tokens(line).fold(text, |text, token| text.replace(token, "<a secret>"));
    session_ids(line).fold(text, |text, id| text.replace(id, "<a session id>"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{SESSION_ID as ID, parse};

    #[test]
    fn a_session_id_is_redacted_in_any_position() {
        for line in [
            "session get x ID",
            "release s ID --epoch 1",
            "release s --epoch ID",
            "release s --epoch=ID",
            "session ID",
            "--endpoints ID status",
            "session open --holder h --ttl ID",
        ] {
            let line = line.replace("ID", ID);
            let error = parse(&line).unwrap_err();
            assert!(error.to_string().contains(ID), "nothing to redact: {error}");
            let text = redacted(&error, &line);
            assert!(
                !text.contains(ID) && text.contains("<a session id>"),
                "{text}"
            );
        }
    }
}
