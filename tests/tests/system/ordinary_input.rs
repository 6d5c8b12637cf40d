//! This file tests that untidy input, as people and their tools write it, either has the same
//! result as clean input or is refused with a message that names the cause.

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

/// Rewrites a file as `>` does in Windows PowerShell: in UTF-16, with CRLF line ends.
pub(crate) fn save_as_powershell(path: &Path) -> io::Result<()> {
    save_as_an_editor(path)?;
    let text = fs::read_to_string(path)?;
    fs::write(
        path,
        text.encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect::<Vec<_>>(),
    )
}
