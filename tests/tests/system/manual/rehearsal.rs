//! Puts a page's commands into a script that causes the incidents that they repair, and checks
//! their effect.

use anyhow::{Context as _, Result, bail, ensure};

use super::page::ManualPage;

pub(super) const RUNBOOK: &str = include_str!("rehearsal.sh");
pub(super) const ROOT_KEY: &str = include_str!("root_key.sh");
pub(super) const ROOT_KEY_CASES: &str = include_str!("root_key_cases.sh");
pub(super) const ROOT_KEY_RELEASE: &str = include_str!("root_key_release.sh");

/// The prefix of a placeholder line in the script, which is replaced by the page's next `sh` block.
/// The rest of the line must match the start of that block.
const MARKER: &str = "# PAGE: ";

/// Returns the script with each marker replaced by its block. Fails unless the markers match all
/// blocks of the page, in order.
pub(super) fn script_with(template: &str, page: &ManualPage) -> Result<String> {
    let mut blocks = page.blocks("sh");
    let mut script = String::new();
    for line in template.lines() {
        if let Some(start) = line.strip_prefix(MARKER) {
            let block = blocks.next();
            let block = block.with_context(|| format!("the page has no block for {start:?}"))?;
            ensure!(
                block.starts_with(start),
                "the script expects {start:?}, but the page's next block is {block:?}"
            );
            script.push_str(block);
        } else {
            script.push_str(line);
            script.push('\n');
        }
    }
    if let Some(block) = blocks.next() {
        bail!("the script has no line for the page's block {block:?}");
    }
    Ok(script)
}
