//! Setting a principal's limits.

use epoch_core::Principal;

use crate::{
    Applying, AuditAction, CommandError, CommandKind, CommandResult, DecodeError, Format,
    LIMITED_MAX, Limits, Outcome, RowKind, Stored, field, proto, required,
};

/// Replaces the limits of a principal. The principal keeps the sessions, grants and waits that it
/// already has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetLimits {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The principal whose limits are set.
    pub principal: Principal,
    /// The new limits.
    pub limits: Limits,
}

impl Stored<proto::SetLimits> for SetLimits {
    fn store(&self) -> proto::SetLimits {
        let by = self.by.store();
        let limits = Some(self.limits.to_message(&self.principal));
        proto::SetLimits { by, limits }
    }

    fn parse_stored(command: proto::SetLimits) -> Result<Self, DecodeError> {
        let (principal, limits) = Limits::from_message(required(command.limits)?)?;
        Ok(Self {
            by: field!(command.by),
            principal,
            limits,
        })
    }
}

impl CommandKind for SetLimits {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let Self {
            by,
            principal,
            limits,
        } = self;
        let all = [
            limits.sessions,
            limits.grants,
            limits.waits,
            limits.requests_per_second,
        ];
        let [sessions, grants, waits, rate] =
            all.map(|limit| limit.map_or("-".to_owned(), |n| n.to_string()));
        let records = limits
            .record_bytes
            .map_or(String::new(), |n| format!(", record bytes {n}"));
        let tasks = limits
            .tasks
            .map_or(String::new(), |n| format!(", tasks {n}"));
        let target = format!(
            "sessions {sessions}, grants {grants}, waits {waits}, requests/s {rate}{records}{tasks} \
             for {principal}"
        );
        cx.operate(by, AuditAction::LimitsSet, &target, |cx| {
            let table = &mut cx.state.rows.limits;
            if limits.are_none() {
                table.remove(principal);
            } else if table.contains_key(principal) || table.len() < LIMITED_MAX {
                table.put(principal.clone(), *limits);
            } else {
                return Err(CommandError::LimitsLimit);
            }
            Ok(Outcome::Done { changed: true })
        })
    }

    fn format(&self) -> Format {
        RowKind::format(&self.limits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, principal};

    #[test]
    fn the_stored_form_never_changes() {
        let command = SetLimits {
            by: Some(principal("root")),
            principal: principal("agent"),
            limits: Limits {
                waits: Some(7),
                ..Limits::default()
            },
        };
        assert_command(command, "22148a01110a04726f6f7412090a056167656e742007");
    }
}
