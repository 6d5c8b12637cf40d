//! The cluster's format. The first format has no row.

use crate::{
    Format, LoadError, Loader, RowHasher, RowKind, Rule, State, keyed_row, stored_struct,
    stored_value,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FormatRow {
    pub(crate) format: Format,
}

stored_value!(Format as u32, |format| format.0.into(), |number| {
    u8::try_from(number)
        .ok()
        .filter(|number| *number > 0)
        .map(Self)
        .ok_or("unknown number")
});
stored_struct!(FormatRow as FormatRow { format });

impl RowKind for FormatRow {
    keyed_row!(FormatRow, |_row| -> () { () });
    type Index = ();
    const SURVIVES_RESTORE: bool = true;

    fn key_bytes((): &()) -> Vec<u8> {
        vec![6, 11]
    }

    fn hash(&self, (): &(), hasher: &mut RowHasher) {
        hasher.bytes(&[4, 11, self.format.0]);
    }

    fn load(self, (): (), loader: &mut Loader) -> Result<(), LoadError> {
        LoadError::unless(self.format != Format::FIRST, "a row for the first format")?;
        loader.state.rows.format.put_new((), self)
    }

    fn format(&self) -> Format {
        self.format
    }
}

impl State {
    /// The cluster's format.
    #[must_use]
    pub fn format(&self) -> Format {
        self.rows
            .format
            .get(&())
            .map_or(Format::FIRST, |row| row.format)
    }

    /// Whether the cluster's format has `rule`.
    #[must_use]
    pub fn follows(&self, rule: Rule) -> bool {
        rule.holds_at(self.format())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_invalid, assert_row};

    fn sample() -> AnyRow {
        AnyRow::Format(
            (),
            FormatRow {
                format: Format::SECOND,
            },
        )
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "8201020802",
            "060b",
            "f26a97a850f4d0f49dd21824cb5d945b",
        );
    }

    #[test]
    fn an_unknown_or_later_format_is_refused() {
        assert_invalid::<Format, _>([0, 256]);
        AnyRow::decode(&sample().encode(), Format::FIRST).unwrap_err();
    }
}
