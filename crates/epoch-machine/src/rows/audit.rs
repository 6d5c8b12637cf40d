//! The audit log: the latest actions of operators, including refused ones.

use std::sync::Arc;

use epoch_core::{Principal, Reason};

use crate::{
    Format, LoadError, Loader, RowHasher, RowKind, State, Stored, keyed_row, stored_struct,
    stored_value,
};

/// The newest audit records kept.
pub const AUDIT_KEPT: u64 = if cfg!(test) { 32 } else { 1_024 };
/// Longest target, in bytes of UTF-8.
pub const TARGET_BYTES_MAX: usize = 600;

/// What an operator did, or tried to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditRecord {
    /// Rises by one with each record.
    pub number: u64,
    /// Replicated time, in milliseconds since 1970.
    pub time_ms: u64,
    /// The log index of the command.
    pub index: u64,
    /// The operator, if known.
    pub principal: Option<Principal>,
    /// The kind of action.
    pub action: AuditAction,
    /// What it acted on.
    pub target: AuditTarget,
    /// Why it was refused, if it was.
    pub refused: Option<Reason>,
}

macro_rules! audit_actions {
    ($($number:literal $action:ident $name:literal,)*) => {
        /// The kind of an operator's action.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum AuditAction { $(#[doc = $name] $action,)* }

        impl AuditAction {
            /// Its public name.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$action => $name,)* }
            }
        }

        stored_value!(AuditAction as u32, |action| match action { $(Self::$action => $number,)* },
            |number| match number { $($number => Ok(Self::$action),)* _ => Err("unknown number") });
    };
}

// The stored number, the variant and the public name.
audit_actions! {
    1 Revoke "revoke",
    2 PermissionGrant "permission-grant",
    3 PermissionRevoke "permission-revoke",
    4 TokenAdd "token-add",
    5 TokenRemove "token-remove",
    6 LimitsSet "limits-set",
    7 KeyRotate "key-rotate",
    8 KeyRetire "key-retire",
    9 BundlePut "bundle-put",
    10 StatementPut "statement-put",
    11 Restore "restore",
    12 MemberAdd "member-add",
    13 MemberPromote "member-promote",
    14 MemberRemove "member-remove",
    15 LeaderTransfer "leader-transfer",
    16 FormatRaise "format-raise",
    17 IdentityPut "identity-put",
    18 IdentityRemove "identity-remove",
    19 IssuerKeys "issuer-keys",
}

/// What an action acted on, as text of at most 600 bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditTarget(Arc<str>);

impl AuditTarget {
    /// Cuts a longer text, and ends it with `…`.
    pub(crate) fn cut(text: &str) -> Self {
        const MORE: &str = "…";
        if text.len() <= TARGET_BYTES_MAX {
            return Self(text.into());
        }
        let end = text.floor_char_boundary(TARGET_BYTES_MAX - MORE.len());
        Self(format!("{}{MORE}", text.get(..end).unwrap_or_default()).into())
    }

    /// The text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

stored_value!(
    AuditTarget as String,
    |target| target.as_str().into(),
    |text| {
        (text.len() <= TARGET_BYTES_MAX)
            .then(|| Self(text.into()))
            .ok_or("too long")
    }
);
stored_value!(Option<Reason> as String, |reason| reason.map_or("", Reason::as_str).into(), |name| {
    let unknown = "this binary does not know the reason; use one that does";
    (!name.is_empty()).then(|| Reason::parse(&name).ok_or(unknown)).transpose()
});
stored_struct!(AuditRecord as AuditRow { number, time_ms, index, principal, action, target, refused });

impl RowKind for AuditRecord {
    keyed_row!(AuditRow, |row| -> u64 { row.number });
    type Index = ();
    const SURVIVES_RESTORE: bool = true;

    fn key_bytes(number: &u64) -> Vec<u8> {
        [&[6, 4][..], &number.to_be_bytes()].concat()
    }

    fn hash(&self, number: &u64, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 4]).u64(*number).u64(self.time_ms);
        hasher.u64(self.index).principal(self.principal.as_ref());
        hasher.u32(self.action.store()).text(self.target.as_str());
        hasher.text(self.refused.map_or("", Reason::as_str));
    }

    fn load(self, number: u64, loader: &mut Loader) -> Result<(), LoadError> {
        loader.state.rows.audit.put_new(number, self)
    }

    fn check(state: &State) -> Result<(), LoadError> {
        let span = state
            .audit_numbers()
            .map_or(0, |(oldest, newest)| newest - oldest);
        LoadError::unless(span < AUDIT_KEPT, "too many audit records")
    }

    fn format(&self) -> Format {
        match self.action >= AuditAction::IdentityPut {
            true => Format::THIRD,
            false => Format::FIRST,
        }
    }
}

impl State {
    /// The numbers of the oldest and the newest record.
    pub(crate) fn audit_numbers(&self) -> Option<(u64, u64)> {
        Some((self.rows.audit.first()?.0, self.rows.audit.last()?.0))
    }

    /// Appends a record, and drops the oldest if there are too many.
    pub(crate) fn add_audit(
        &mut self,
        index: u64,
        by: Option<&Principal>,
        action: AuditAction,
        target: &str,
        refused: Option<Reason>,
    ) {
        let (oldest, newest) = self.audit_numbers().unwrap_or_default();
        let number = newest.saturating_add(1);
        if number - oldest >= AUDIT_KEPT {
            self.rows.audit.remove(&oldest);
        }
        let record = AuditRecord {
            number,
            time_ms: self.now_ms,
            index,
            principal: by.cloned(),
            action,
            target: AuditTarget::cut(target),
            refused,
        };
        self.rows.audit.put(number, record);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{NOW_MS, assert_invalid, assert_row, principal};

    pub(crate) fn sample() -> AnyRow {
        let record = AuditRecord {
            number: 7,
            time_ms: NOW_MS,
            index: 1,
            action: AuditAction::Revoke,
            target: AuditTarget::cut("a"),
            principal: Some(principal("root")),
            refused: Some(Reason::PermissionDenied),
        };
        AnyRow::Audit(7, record)
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "4a2908071080a0f1c2b13418012204726f6f7428013201613a115045524d495353494f4e5f44454e\
             494544",
            "06040000000000000007",
            "5081a2556043ee20cad49ef4817a2359",
        );
    }

    #[test]
    fn unknown_actions_and_reasons_and_long_targets_are_refused() {
        assert_invalid::<AuditAction, _>([0, 99]);
        assert_invalid::<Option<Reason>, String>(["NO_REASON".to_owned()]);
        assert_invalid::<AuditTarget, _>(["t".repeat(TARGET_BYTES_MAX + 1)]);
    }
}
