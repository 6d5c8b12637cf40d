//! Refusing a call that the cluster's format does not have yet.

use epochd_machine::Rule;

use crate::auth::access::AccessTarget;
use crate::auth::needs::Rpc;
use crate::context::Api;
use crate::error::{ApiError, Result};

/// Something that callers can ask for only from a format on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Feature {
    rule: Rule,
    /// What the error calls it.
    name: &'static str,
    /// The request's field that the error names.
    field: &'static str,
}

impl Feature {
    pub(super) const STEPS: Self = Self {
        rule: Rule::STEPS,
        name: "a resume",
        field: "step",
    };
    pub(super) const SETS: Self = Self {
        rule: Rule::SETS,
        name: "acquiring any of a set",
        field: "any_of",
    };
    pub(super) const CANCEL_WITHOUT_SCOPE: Self = Self {
        rule: Rule::SETS,
        name: "leaving it out",
        field: "scope",
    };
}

impl Api {
    /// Refuses a call if the cluster's format lacks the feature. Call it before forwarding, because
    /// an older leader would not say what is wrong.
    pub(super) async fn require(
        &self,
        feature: Feature,
        rpc: Rpc,
        target: AccessTarget<'_>,
    ) -> Result<()> {
        if self.node.state.read().follows(feature.rule) {
            return Ok(());
        }
        // This node may not have applied the format raise yet, so catch up before refusing.
        Box::pin(self.admit_current(rpc, target, false)).await?;
        let format = self.node.state.read().format();
        if feature.rule.holds_at(format) {
            return Ok(());
        }
        let needed = feature.rule.since;
        let why = format!(
            "{} needs format {needed}, and this cluster is at format {format}: upgrade every node, \
             and run `epochctl version raise --to {needed}`",
            feature.name
        );
        Err(ApiError::field(feature.field, why))
    }
}
