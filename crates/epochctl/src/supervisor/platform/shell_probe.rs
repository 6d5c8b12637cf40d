//! Finds the ignored signals without `/proc`.

use std::ops::Range;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// Returns those of `signals` that this process ignores, apart from `skipped`. The result is empty
/// if there is no shell.
///
/// `sigaction` is unsafe, and the `ps` of macOS does not show ignored signals. But a child inherits
/// them, and POSIX forbids a shell to trap a signal that was ignored at its start.
pub(super) fn ignored_by_a_shell(signals: &[i32], skipped: Range<i32>) -> Vec<i32> {
    const PRINT_TRAPPED: &str = r#"for n; do trap "echo $n" $n; kill -$n $$; done; exit 0"#;
    let signals = signals.iter().filter(|signal| !skipped.contains(signal));
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", PRINT_TRAPPED, "sh"]);
    shell.args(signals.clone().map(i32::to_string));
    let output = shell.env_clear().process_group(0).output().ok();
    let Some(output) = output.filter(|output| output.status.success()) else {
        return Vec::new();
    };
    let trapped = String::from_utf8_lossy(&output.stdout);
    let is_ignored = |signal: &i32| !trapped.lines().any(|line| line == signal.to_string());
    signals.copied().filter(is_ignored).collect()
}
