//! Input as people and their tools write it has the same result as clean input, or a refusal that
//! names the cause.

mod command_line;
mod http;
mod server;

use std::path::Path;
use std::{fs, io};

/// Rewrites a file as a Windows editor saves it: with a byte order mark and CRLF line ends.
fn save_as_an_editor(path: &Path) -> io::Result<()> {
    let text = fs::read_to_string(path)?.trim().replace('\n', "\r\n");
    fs::write(path, format!("\u{feff}{text}\r\n"))
}
