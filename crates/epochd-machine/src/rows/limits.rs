//! Limits on what one principal may have.

use epoch_core::Principal;

use crate::{
    DecodeError, Format, LoadError, Loader, RowHasher, RowKind, Rule, State, Stored, field, proto,
};

/// The maximum number of principals with limits.
pub const LIMITED_MAX: usize = if cfg!(test) { 100 } else { 10_000 };

/// How much a principal may have. Where a limit is `None`, only the cluster's bound applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Limits {
    /// Live sessions.
    pub sessions: Option<u32>,
    /// The limit on current grants plus waits. Waits count because a wait can become a grant at any
    /// time.
    pub grants: Option<u32>,
    /// Waits.
    pub waits: Option<u32>,
    /// Requests a second. It is only stored here; the API enforces it.
    pub requests_per_second: Option<u32>,
    /// The most bytes of records. If it is `None`, the limit is that of [`State::record_limit`].
    pub record_bytes: Option<u64>,
    /// The most retried tasks. If it is `None`, the limit is that of [`State::task_limit`].
    pub tasks: Option<u32>,
    /// The field that [`Format::DRILL`] adds. It limits nothing.
    pub drill: Option<u32>,
}

impl Limits {
    /// Whether nothing is limited. Such limits have no row.
    #[must_use]
    pub fn are_none(&self) -> bool {
        *self == Self::default()
    }
}

/// What a principal's sessions have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// Live sessions.
    pub sessions: u32,
    /// Current grants.
    pub grants: u32,
    /// Waits.
    pub waits: u32,
}

impl RowKind for Limits {
    type Key = Principal;
    type Message = proto::LimitsRow;
    type Index = ();
    const SURVIVES_RESTORE: bool = true;

    fn to_message(&self, principal: &Principal) -> proto::LimitsRow {
        proto::LimitsRow {
            principal: principal.store(),
            sessions: self.sessions,
            grants: self.grants,
            waits: self.waits,
            requests_per_second: self.requests_per_second,
            record_bytes: self.record_bytes,
            tasks: self.tasks,
            drill: self.drill,
        }
    }

    fn from_message(row: proto::LimitsRow) -> Result<(Principal, Self), DecodeError> {
        let limits = Self {
            sessions: row.sessions,
            grants: row.grants,
            waits: row.waits,
            requests_per_second: row.requests_per_second,
            record_bytes: row.record_bytes,
            tasks: row.tasks,
            drill: row.drill,
        };
        Ok((field!(row.principal), limits))
    }

    fn key_bytes(principal: &Principal) -> Vec<u8> {
        [&[6, 3], principal.as_str().as_bytes()].concat()
    }

    fn hash(&self, principal: &Principal, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 3]).text(principal.as_str());
        for limit in [
            self.sessions,
            self.grants,
            self.waits,
            self.requests_per_second,
        ] {
            hasher.flag(limit.is_some());
            limit.into_iter().fold(&mut *hasher, RowHasher::u32);
        }
        // Hash these fields without presence flags, so that the rows of earlier formats keep their
        // hash. The fields cannot be confused, because each choice of them has its own length.
        self.record_bytes
            .into_iter()
            .fold(&mut *hasher, RowHasher::u64);
        if let Some(tasks) = self.tasks {
            hasher.bytes(&[5]).u32(tasks);
        }
        self.drill.into_iter().fold(hasher, RowHasher::u32);
    }

    fn load(self, principal: Principal, loader: &mut Loader) -> Result<(), LoadError> {
        let limits = &mut loader.state.rows.limits;
        LoadError::unless(!self.are_none(), "limits that limit nothing")?;
        LoadError::unless(limits.len() < LIMITED_MAX, "too many limits")?;
        limits.put_new(principal, self)
    }

    fn format(&self) -> Format {
        let of_records = Rule::RECORD_OWNERS.format_if(self.record_bytes.is_some());
        let of_tasks = Rule::TASK_LIMITS.format_if(self.tasks.is_some());
        of_records
            .max(of_tasks)
            .max(Format::DRILL.if_used(self.drill.is_some()))
    }
}

impl State {
    /// The limits of a principal.
    #[must_use]
    pub fn limits(&self, principal: &Principal) -> Limits {
        self.rows.limits.get(principal).copied().unwrap_or_default()
    }

    /// What each principal that has sessions has, and last what the sessions without one have.
    pub fn usages(&self) -> impl Iterator<Item = (Option<&Principal>, Usage)> {
        let usages = &self.rows.sessions.index.usage;
        let rest = |all: usize, of: fn(&Usage) -> u32| {
            let all = u32::try_from(all).unwrap_or(u32::MAX);
            all.saturating_sub(usages.values().map(of).sum())
        };
        let counts = self.counts();
        let unnamed = Usage {
            sessions: rest(counts.sessions, |usage| usage.sessions),
            grants: rest(counts.grants, |usage| usage.grants),
            waits: rest(counts.waits, |usage| usage.waits),
        };
        let named = usages.iter().map(|(who, usage)| (Some(who), *usage));
        named.chain([(None, unnamed)])
    }

    /// What a principal has.
    #[must_use]
    pub fn usage(&self, principal: &Principal) -> Usage {
        self.rows
            .sessions
            .index
            .usage
            .get(principal)
            .copied()
            .unwrap_or_default()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_row, principal};

    pub(crate) fn sample() -> AnyRow {
        let limits = Limits {
            sessions: Some(10),
            grants: Some(0),
            requests_per_second: Some(500),
            ..Limits::default()
        };
        AnyRow::Limits(principal("agent"), limits)
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "420e0a056167656e74100a180028f403",
            "06036167656e74",
            "85ac47881193f9a43c6a9536e3a23a0a",
        );
    }

    #[test]
    fn a_limit_on_records_is_stored_only_from_the_fourth_format_on() {
        let limits = Limits {
            record_bytes: Some(1),
            ..Limits::default()
        };
        let row = AnyRow::Limits(principal("a"), limits);
        assert_row(
            &row,
            "42050a01613801",
            "060361",
            "01e016acf93bba4ec94b94b6dfcbd5ca",
        );
        AnyRow::decode(&row.encode(), Format::THIRD).unwrap_err();
    }

    #[test]
    fn a_limit_on_tasks_is_stored_only_from_the_fifth_format_on() {
        let limits = Limits {
            tasks: Some(1),
            ..Limits::default()
        };
        let row = AnyRow::Limits(principal("a"), limits);
        assert_row(
            &row,
            "42050a01614001",
            "060361",
            "f69c92a042cc7c8f3a9bb99ee12408b2",
        );
        AnyRow::decode(&row.encode(), Format::FOURTH).unwrap_err();
    }

    #[test]
    fn only_the_drill_format_has_the_drill_field() {
        let row = AnyRow::Limits(
            principal("a"),
            Limits {
                drill: Some(0),
                ..Limits::default()
            },
        );
        assert_row(
            &row,
            "42050a01613000",
            "060361",
            "a39721c19200b387e0b71bc227f9e795",
        );
        AnyRow::decode(&row.encode(), Format::NEWEST).unwrap_err();
    }
}
