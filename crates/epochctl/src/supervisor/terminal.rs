//! The controlling terminal.

use std::fs::File;

use nix::sys::termios::{SetArg, Termios, tcgetattr, tcsetattr};
use nix::unistd::{getpgrp, tcgetpgrp};

/// Returns the controlling terminal, if this process has one.
pub(super) fn open() -> Option<File> {
    File::open("/dev/tty").ok()
}

/// The terminal's modes from before the command. A command that is killed at a password prompt
/// leaves the echo off, and a shell mends that only if a signal has ended its own child.
#[derive(Debug)]
pub(super) struct TerminalModes(Termios);

impl TerminalModes {
    /// Returns `None` unless this process is in the foreground of a terminal.
    pub(super) fn save() -> Option<Self> {
        tcgetattr(in_foreground()?).ok().map(Self)
    }

    /// Does nothing in the background, where the modes are another program's.
    pub(super) fn restore(self) {
        if let Some(terminal) = in_foreground() {
            _ = tcsetattr(terminal, SetArg::TCSANOW, &self.0);
        }
    }
}

fn in_foreground() -> Option<File> {
    open().filter(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()))
}
