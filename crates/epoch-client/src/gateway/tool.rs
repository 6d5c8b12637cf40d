//! MCP tool calls, for any MCP client and transport.

use epoch_core::HolderKey;
use serde_json::{Map, Value};

use super::{Credentials, Replay, refused};
use crate::error::Error;
use crate::session::Grant;

/// The placeholder URL that a tool call's proof names, because a call over stdio has no URL.
const PROOF_URL: &str = "https://mcp.invalid/";

impl Grant {
    /// Returns the `_meta` for one call of `tool` through a gateway: the current certificate, and a
    /// proof of possession if you give the holder's key. Send it only to a gateway, and do not log
    /// it.
    ///
    /// # Errors
    /// Fails if the grant is lost.
    pub fn tool_meta(
        &self,
        tool: &str,
        key: Option<&HolderKey>,
    ) -> Result<Map<String, Value>, Error> {
        let shown = Credentials::new(self, key, &format!("tools/call {tool}"), PROOF_URL)?;
        let mut meta = Map::new();
        meta.insert("epochd/certificate".to_owned(), shown.certificate.into());
        if let Some(proof) = shown.proof {
            meta.insert("epochd/proof".to_owned(), proof.into());
        }
        Ok(meta)
    }

    /// Looks for a gateway's refusal in the `result` of a tool call under this grant. A tool's own
    /// error is not a refusal. This logs a warning if the gateway replayed a failure, or replayed a
    /// call whose intent it has guessed.
    ///
    /// # Errors
    /// Returns the gateway's refusal. After `EPOCH_SUPERSEDED` the grant is lost.
    pub fn check_tool_result(&self, result: &Value) -> Result<(), Error> {
        let meta = |key: &str| result["_meta"][key].as_str();
        if result["_meta"]["epochd/replayed"] == true {
            let replay = Replay {
                is_failure: meta("epochd/outcome") == Some("failed"),
                is_guessed: result["_meta"]["epochd/guessed"] == true,
                detail: meta("epochd/detail"),
            };
            replay.warn(self);
        }
        let Some(reason) = meta("epochd/reason") else {
            return Ok(());
        };
        let detail = meta("epochd/detail").unwrap_or("it gave no detail");
        Err(refused(self, reason, detail, meta("epochd/call")))
    }
}
