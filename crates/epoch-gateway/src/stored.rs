//! Reads how a call ended from its stored HTTP or MCP answer.

use crate::http::answer;
use crate::mcp::result;

/// Returns the answer's status or error code, unless it is a success.
fn error_code(outcome: &[u8]) -> Option<String> {
    match answer::decode(outcome) {
        Some(answer) if answer.status().is_success() => None,
        Some(answer) => Some(answer.status().as_str().to_owned()),
        None => {
            Some(result::failure_code(result::decode(outcome)?)).filter(|code| !code.is_empty())
        }
    }
}

/// Describes how a done call ended. The text completes a sentence that begins with "the first
/// call".
pub(crate) fn ending(outcome: &[u8]) -> String {
    match error_code(outcome) {
        Some(code) => {
            format!("ended with {code}, which uses up an intent but is no proof of success")
        }
        None if outcome.is_empty() => "is recorded as done, without its answer".to_owned(),
        None => "succeeded".to_owned(),
    }
}
