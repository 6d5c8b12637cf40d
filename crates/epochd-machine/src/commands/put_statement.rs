//! Storing an operator's statement.

use std::sync::Arc;

use epoch_core::{Principal, Statement, StatementKind};

use crate::{
    Applying, AuditAction, CommandError, CommandKind, CommandResult, Outcome, StatementRow,
    StatementTopic, stored_struct,
};

/// Stores a root-signed statement, replacing the older one on its topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutStatement {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The statement as it was signed.
    pub text: Arc<str>,
}

stored_struct!(PutStatement as PutStatement { by, text });

impl CommandKind for PutStatement {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        // Verify against real time: replicated time may be years ahead, which is the very case that
        // a clock statement exists for.
        let now_ms = cx.wall_ms.unwrap_or(cx.state.now_ms);
        let verified = cx
            .state
            .pin()
            .and_then(|pin| Statement::verify(&self.text, &pin, now_ms).ok());
        let (topic, target) = match verified.as_ref().map(Statement::kind) {
            Some(StatementKind::Clock) => (Some(StatementTopic::Clock), "clock".to_owned()),
            Some(StatementKind::MaxFuture { seconds }) => (
                Some(StatementTopic::MaxFuture),
                format!("max_future of {seconds} s"),
            ),
            None => (None, "a statement".to_owned()),
        };
        cx.operate(&self.by, AuditAction::StatementPut, &target, |cx| {
            let (topic, statement) = topic.zip(verified).ok_or(CommandError::StatementInvalid)?;
            let issued_at_s = statement.validity().issued_at_s;
            let text = Arc::clone(&self.text);
            let statements = &mut cx.state.rows.statements;
            if statements
                .get(&topic)
                .is_some_and(|old| old.issued_at_s > issued_at_s)
            {
                return Err(CommandError::StatementOlder);
            }
            statements.put(
                topic,
                StatementRow {
                    topic,
                    issued_at_s,
                    text,
                },
            );
            cx.check_clock();
            Ok(Outcome::Done { changed: true })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, principal};

    #[test]
    fn the_stored_form_never_changes() {
        let command = PutStatement {
            by: Some(principal("root")),
            text: "a statement".into(),
        };
        assert_command(command, "2216b201130a04726f6f74120b612073746174656d656e74");
    }
}
