//! MCP tool calls, for any MCP client and transport.

use epoch_core::HolderKey;
use serde_json::{Map, Value};

use super::{Credentials, is_superseded, refused, warn_of_failure};
use crate::error::Error;
use crate::session::Grant;

/// The placeholder URL that a tool call's proof names, because a call over stdio has no URL.
const PROOF_URL: &str = "https://mcp.invalid/";

impl Grant {
    /// Returns the `_meta` for one call of `tool` through a gateway: the current certificate, the
    /// grant's task or step, and a proof of possession if you give the holder's key. Send it only
    /// to a gateway, and do not log it.
    ///
    /// If a call gets no answer, repeat it only in a step, or under an `epochd/intent`.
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
        if let Some(intent) = shown.task_intent {
            let kind = if self.lends_step_to(tool) {
                "step"
            } else {
                "task"
            };
            meta.insert(format!("epochd/{kind}"), intent.as_str().into());
        }
        Ok(meta)
    }

    /// Looks for a gateway's refusal in the `result` of a tool call under this grant. A tool's own
    /// error is not a refusal. This logs a warning if the gateway replayed a failure. Call it
    /// once for each result.
    ///
    /// # Errors
    /// Returns the gateway's refusal, or `INTENT_REUSED` for a step's second unnamed write. After
    /// `EPOCH_SUPERSEDED` the grant is lost, unless it is a step that can [follow](Self::follow).
    pub fn check_tool_result(&self, result: &Value) -> Result<(), Error> {
        let meta = |key: &str| result["_meta"][key].as_str();
        let is_replay = result["_meta"]["epochd/replayed"] == true;
        if let Some(detail) = meta("epochd/detail").filter(|_| is_replay) {
            warn_of_failure(self, detail);
        }
        if let Some(mark) = meta("epochd/step") {
            self.gateway_calls().take_step(mark, "")?;
        }
        let Some(reason) = meta("epochd/reason") else {
            return Ok(());
        };
        let detail = meta("epochd/detail").unwrap_or("it gave no detail");
        let refusal = refused(reason, detail, meta("epochd/call"));
        // A step may have moved on from the refused epoch, which the result does not name.
        if is_superseded(&refusal) && self.step().is_none() {
            self.superseded();
        }
        Err(refusal)
    }
}
