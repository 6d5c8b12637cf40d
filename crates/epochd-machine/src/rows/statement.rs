//! The operator's newest root-signed statement on each topic.

use std::sync::Arc;

use epoch_core::{Statement, TextKind};

use crate::map::{Direct, MapKey};
use crate::{LoadError, Loader, RowHasher, RowKind, State, keyed_row, stored_struct, stored_value};

/// How far replicated time may be ahead of real time before grants stop, in milliseconds.
pub const AHEAD_MS_MAX: u64 = 3_600_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StatementTopic {
    /// Allows grants while replicated time is ahead.
    Clock,
    /// Lets guards accept epochs further ahead.
    MaxFuture,
}

impl StatementTopic {
    fn number(self) -> u8 {
        match self {
            Self::Clock => 1,
            Self::MaxFuture => 2,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StatementRow {
    pub(crate) topic: StatementTopic,
    /// When the statement was issued, in seconds since 1970. An earlier statement never replaces
    /// this one, even after this one expires.
    pub(crate) issued_at_s: u64,
    /// The statement's text, as it was signed.
    pub(crate) text: Arc<str>,
}

stored_value!(
    StatementTopic as u32,
    |topic| topic.number().into(),
    |number| {
        let mut all = [Self::Clock, Self::MaxFuture].into_iter();
        all.find(|topic| topic.store() == number)
            .ok_or("unknown number")
    }
);
// The text of a statement. Only its length is checked here; it is verified when it is applied.
stored_value!(Arc<str> as String, |text| text.to_string(), |text| {
    (text.len() <= TextKind::Statement.part_bytes_max()).then(|| text.into()).ok_or("too long")
});
stored_struct!(StatementRow as StatementRow { topic, issued_at_s, text });

impl MapKey for StatementTopic {
    type Search = Direct;
}

impl RowKind for StatementRow {
    keyed_row!(StatementRow, |row| -> StatementTopic { row.topic });
    type Index = ();
    const SURVIVES_RESTORE: bool = true;

    fn key_bytes(topic: &StatementTopic) -> Vec<u8> {
        vec![6, 9, topic.number()]
    }

    fn hash(&self, topic: &StatementTopic, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 9, topic.number()]);
        hasher.u64(self.issued_at_s).text(&self.text);
    }

    fn load(self, topic: StatementTopic, loader: &mut Loader) -> Result<(), LoadError> {
        loader.state.rows.statements.put_new(topic, self)
    }
}

impl State {
    /// The operator's statements as signed texts. Some may have expired.
    pub fn statements(&self) -> impl Iterator<Item = &str> {
        self.rows.statements.values().map(|row| &*row.text)
    }

    /// Drops the statements of a root key that is replaced. They no longer verify, and one with a
    /// later date would block the new key's statements.
    pub(crate) fn drop_statements(&mut self) {
        while let Some(&(topic, _)) = self.rows.statements.first() {
            self.rows.statements.remove(&topic);
        }
    }

    /// Returns how far replicated time is ahead of real time, in milliseconds. For that long, a
    /// disk rollback could repeat an epoch.
    #[must_use]
    pub fn ahead_ms(&self, wall_ms: u64) -> u64 {
        self.now_ms.saturating_sub(wall_ms)
    }

    /// Whether grants have stopped, because replicated time is too far ahead and no valid statement
    /// allows that.
    #[must_use]
    pub fn is_poisoned(&self, wall_ms: u64) -> bool {
        let allows = |row: &StatementRow| {
            self.pin()
                .is_some_and(|pin| Statement::verify(&row.text, &pin, wall_ms).is_ok())
        };
        self.ahead_ms(wall_ms) > AHEAD_MS_MAX
            && !self
                .rows
                .statements
                .get(&StatementTopic::Clock)
                .is_some_and(allows)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_fits, assert_invalid, assert_row};

    pub(crate) fn sample() -> AnyRow {
        statement("a statement")
    }

    fn statement(text: &str) -> AnyRow {
        let topic = StatementTopic::MaxFuture;
        let issued_at_s = 1_799_999_999;
        let text = text.into();
        AnyRow::Statement(
            topic,
            StatementRow {
                topic,
                issued_at_s,
                text,
            },
        )
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "7215080210ffa3a7da061a0b612073746174656d656e74",
            "060902",
            "5c5a80fcdbe2e4c7759d136a785baa6d",
        );
    }

    #[test]
    fn the_largest_statement_fits_a_row_and_a_larger_one_is_refused() {
        let longest = "s".repeat(TextKind::Statement.part_bytes_max());
        assert_fits(&statement(&longest));
        assert_invalid::<Arc<str>, _>([longest + "s"]);
        assert_invalid::<StatementTopic, _>([0, 3]);
    }
}
