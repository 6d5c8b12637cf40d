//! Prints results on stdout, and remarks and errors on stderr.

use std::fmt::Display;
use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::process::ExitCode;

use comfy_table::presets;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use serde_json::json;
use tokio::task::spawn_blocking;

use crate::exit::{CliError, CliResult};
use crate::{escape, stderr};

/// Prints results and errors in the format of `--output`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Printer {
    Table,
    Json,
}

impl Printer {
    /// Prints `json` on one line if the format is JSON, and otherwise `text`.
    pub(crate) fn result<T: Display>(
        self,
        json: &impl Serialize,
        text: impl FnOnce() -> T,
    ) -> CliResult {
        // A closed pipe (`| head`) is no error: the reader has what it wanted.
        print(self.render(json, text)?.as_bytes()).map(drop)
    }

    /// Prints like [`Self::result`], but a full pipe does not block the task, so the caller can cancel
    /// the call. Returns false if the pipe is closed.
    pub(crate) async fn line(self, json: &impl Serialize, text: String) -> CliResult<bool> {
        let line = self.render(json, || text)?;
        let printed = spawn_blocking(move || print(line.as_bytes())).await;
        printed.map_err(unwritable)?
    }

    fn render<T: Display>(
        self,
        json: &impl Serialize,
        text: impl FnOnce() -> T,
    ) -> CliResult<String> {
        let text = match self {
            Self::Table => escape::lines(&text().to_string()),
            Self::Json => escape::json(&serde_json::to_string(json).map_err(|error| {
                CliError::local(format!("cannot write JSON: {error}"), "report it")
            })?),
        };
        Ok(text + "\n")
    }

    /// Prints `json` on one line if the format is JSON, and otherwise `bytes`. The bytes are escaped
    /// only if stdout is a terminal.
    pub(crate) fn raw(self, json: &impl Serialize, bytes: &[u8]) -> CliResult {
        if self == Self::Table && (bytes.is_empty() || !std::io::stdout().is_terminal()) {
            return print(bytes).map(drop);
        }
        let text = bytes.trim_suffix(b"\n");
        self.result(json, || String::from_utf8_lossy(text))
    }

    /// Prints an error, and returns its exit code.
    pub(crate) fn error(self, error: &CliError) -> ExitCode {
        stderr::send(self.error_text(error));
        ExitCode::from(error.code)
    }

    pub(crate) fn error_text(self, error: &CliError) -> String {
        let text = error.text();
        match self {
            Self::Table => format!("error: {} [{}]", escape::line(&text), error.reason),
            Self::Json => {
                // The object is formatted by hand, because a JSON map would sort the field names.
                let reason = json!(error.reason);
                let text = json!(text);
                escape::json(&format!(r#"{{"reason":{reason},"message":{text}}}"#))
            }
        }
    }
}

/// Prints a remark on stderr, without waiting for a reader. The line begins with `note:`, and the
/// manual calls it a note.
pub(crate) fn remark(text: impl Display) {
    stderr::send(format!("note: {}", escape::line(&text.to_string())));
}

/// Returns a function for `map_err` that prints `advice` if the failed call may have taken effect.
pub(crate) fn remark_if_unknown(
    advice: impl Display,
) -> impl FnOnce(epoch_client::Error) -> CliError {
    |error| {
        if error.outcome_unknown() {
            remark(advice);
        }
        error.into()
    }
}

/// Writes to stdout. Returns false if the pipe is closed.
pub(crate) fn print(bytes: &[u8]) -> CliResult<bool> {
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(unwritable(error)),
    }
}

fn unwritable(error: impl Display) -> CliError {
    let message = format!("cannot write to stdout: {error}");
    CliError::local(message, "check where it goes")
}

/// Formats names and values, with one pair on each line.
pub(crate) fn pairs(pairs: &[(&str, &dyn Display)]) -> String {
    let row = |(name, value): &(&str, &dyn Display)| [name.to_string(), value.to_string()];
    aligned(pairs.iter().map(row))
}

/// A column's header, and how to get its cell from an item.
type TableColumn<'a, T> = (&'a str, &'a dyn Fn(&T) -> String);

/// Formats a table: a header line, then one line for each item.
pub(crate) fn table<T>(items: &[T], columns: &[TableColumn<'_, T>]) -> String {
    let header: Vec<_> = columns.iter().map(|(name, _)| name.to_string()).collect();
    let row = |item| columns.iter().map(|(_, cell)| cell(item)).collect();
    aligned(std::iter::once(header).chain(items.iter().map(row)))
}

/// Formats rows of cells in aligned columns, without borders.
pub(crate) fn aligned(rows: impl IntoIterator<Item: IntoIterator<Item = String>>) -> String {
    let mut table = comfy_table::Table::new();
    table.load_style(presets::NOTHING);
    for row in rows {
        table.add_row(row.into_iter().map(|cell| escape::line(&cell)));
    }
    let lines: Vec<_> = table.lines().map(|line| line.trim().to_owned()).collect();
    lines.join("\n")
}

pub(crate) fn revision_text(revision: u64, replayed: bool) -> String {
    match replayed {
        true => format!("revision {revision} (replayed: this intent had taken effect before)"),
        false => format!("revision {revision}"),
    }
}

pub(crate) fn or_dash(value: &Option<impl ToString>) -> String {
    value.as_ref().map_or("-".to_owned(), ToString::to_string)
}

pub(crate) fn joined(items: impl IntoIterator<Item: ToString>, separator: &str) -> String {
    let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    items.join(separator)
}

/// A progress bar on stderr. The bar is hidden unless stderr is a terminal.
pub(crate) fn progress_bar(template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template);
    ProgressBar::new(0).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

#[cfg(test)]
mod tests {
    use epoch_core::Reason;

    use super::*;

    #[test]
    fn an_error_has_its_message_its_next_step_once_and_its_reason() {
        let text = |printer: Printer, message| {
            printer.error_text(&CliError::refused(Reason::ScopeHeld, message))
        };
        let expected = "error: held; try again later [SCOPE_HELD]";
        assert_eq!(text(Printer::Table, "held"), expected);
        assert_eq!(text(Printer::Table, "held; try again later"), expected);
        let expected = r#"{"reason":"SCOPE_HELD","message":"\"a\" is held; try again later"}"#;
        assert_eq!(text(Printer::Json, "\"a\" is held"), expected);
    }
}
