//! Puts the runbook's commands into `rehearsal.sh`, which causes the incidents that they repair.

use anyhow::{Context as _, Result, bail, ensure};

use super::page::ManualPage;

const SCRIPT: &str = include_str!("rehearsal.sh");

/// The prefix of a placeholder line in the script, which is replaced by the page's next `sh` block.
/// The rest of the line must match the start of that block.
const MARKER: &str = "# RUNBOOK: ";

/// Returns the script with each marker replaced by its block. Fails unless the markers match all
/// blocks of the page, in order.
pub(super) fn script_with(page: &ManualPage) -> Result<String> {
    let mut blocks = page.blocks("sh");
    let mut script = String::new();
    for line in SCRIPT.lines() {
        if let Some(start) = line.strip_prefix(MARKER) {
            let block = blocks.next();
            let block = block.with_context(|| format!("the runbook has no block for {start:?}"))?;
            ensure!(
                block.starts_with(start),
                "rehearsal.sh expects {start:?}, but the runbook's next block is {block:?}"
            );
            script.push_str(block);
        } else {
            script.push_str(line);
            script.push('\n');
        }
    }
    if let Some(block) = blocks.next() {
        bail!("rehearsal.sh has no line for the runbook's block {block:?}");
    }
    Ok(script)
}
