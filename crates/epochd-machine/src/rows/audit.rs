//! The audit log holds the operators' latest actions, including refused ones. It also holds the
//! revokes that tenants make.

use std::sync::Arc;

use epoch_core::{Principal, Reason};

use crate::map::OrdSet;
use crate::{
    Format, LoadError, Loader, RowHasher, RowKind, Rule, State, Stored, TableIndex, keyed_row,
    stored_struct, stored_value,
};

/// How many of the newest audit records are kept. The limit applies separately to operators'
/// records and to tenants' records.
pub const AUDIT_KEPT: usize = if cfg!(test) { 32 } else { 1_024 };
/// Longest target, in bytes of UTF-8.
pub const TARGET_BYTES_MAX: usize = 600;

/// What an operator did, or tried to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditRecord {
    /// The record's number, which rises by one with each record.
    pub number: u64,
    /// Replicated time, in milliseconds since 1970.
    pub time_ms: u64,
    /// The log index of the command.
    pub index: u64,
    /// The operator who sent the command, if known.
    pub principal: Option<Principal>,
    /// The kind of action.
    pub action: AuditAction,
    /// What the action was applied to.
    pub target: AuditTarget,
    /// Why the action was refused, if it was.
    pub refused: Option<Reason>,
    /// Whether the principal is a tenant, meaning that it lacks the `operate` permission. A
    /// tenant's record can evict only tenants' records from the audit log.
    pub by_tenant: bool,
}

macro_rules! audit_actions {
    ($($number:literal $action:ident $name:literal,)*) => {
        /// The kind of an operator's action.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum AuditAction { $(#[doc = $name] $action,)* }

        impl AuditAction {
            /// The action's public name.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$action => $name,)* }
            }
        }

        stored_value!(AuditAction as u32, |action| match action { $(Self::$action => $number,)* },
            |number| match number { $($number => Ok(Self::$action),)* _ => Err("unknown number") });
    };
}

// Each line gives an action's stored number, its variant and its public name.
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
    20 TaskClear "task-clear",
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
stored_struct!(AuditRecord as AuditRow { number, time_ms, index, principal, action, target, refused, by_tenant });

impl RowKind for AuditRecord {
    keyed_row!(AuditRow, |row| -> u64 { row.number });
    type Index = AuditIndex;
    const SURVIVES_RESTORE: bool = true;

    fn key_bytes(number: &u64) -> Vec<u8> {
        [&[6, 4][..], &number.to_be_bytes()].concat()
    }

    fn hash(&self, number: &u64, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 4]).u64(*number).u64(self.time_ms);
        hasher.u64(self.index).principal(self.principal.as_ref());
        hasher.u32(self.action.store()).text(self.target.as_str());
        hasher.text(self.refused.map_or("", Reason::as_str));
        // Hash the flag only if it is set, so that the rows of earlier formats keep their hash.
        if self.by_tenant {
            hasher.flag(true);
        }
    }

    fn load(self, number: u64, loader: &mut Loader) -> Result<(), LoadError> {
        loader.state.rows.audit.put_new(number, self)
    }

    fn check(state: &State) -> Result<(), LoadError> {
        let mut shares = [false, true]
            .into_iter()
            .map(|by_tenant| state.rows.audit.index.share(by_tenant));
        LoadError::unless(
            shares.all(|share| share.len() <= AUDIT_KEPT),
            "too many audit records",
        )
    }

    fn format(&self) -> Format {
        let of_identity = Rule::IDENTITY_RULES.format_if(self.action >= AuditAction::IdentityPut);
        let of_tasks = Rule::TASKS.format_if(self.action >= AuditAction::TaskClear);
        let of_tenants = Rule::TENANT_AUDIT.format_if(self.by_tenant);
        of_identity.max(of_tasks).max(of_tenants)
    }
}

/// The numbers of the records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AuditIndex {
    operators: OrdSet<u64>,
    tenants: OrdSet<u64>,
}

impl AuditIndex {
    fn share(&self, by_tenant: bool) -> &OrdSet<u64> {
        if by_tenant {
            &self.tenants
        } else {
            &self.operators
        }
    }

    fn share_mut(&mut self, by_tenant: bool) -> &mut OrdSet<u64> {
        if by_tenant {
            &mut self.tenants
        } else {
            &mut self.operators
        }
    }
}

impl TableIndex<AuditRecord> for AuditIndex {
    fn add(&mut self, number: &u64, record: &AuditRecord) {
        self.share_mut(record.by_tenant).insert(*number);
    }

    fn remove(&mut self, number: &u64, record: &AuditRecord) {
        self.share_mut(record.by_tenant).remove(number);
    }
}

impl State {
    /// Returns the number of the newest audit record, or 0.
    #[must_use]
    pub fn last_audited(&self) -> u64 {
        self.rows.audit.last().map_or(0, |(newest, _)| *newest)
    }

    /// Whether an action after the audit record `number` may have given some caller more access.
    #[must_use]
    pub fn has_widened_access_since(&self, number: u64) -> bool {
        use AuditAction::{IdentityPut, IdentityRemove, IssuerKeys, PermissionGrant, TokenAdd};
        let newest_first = self.rows.audit.iter_below(u64::MAX);
        let later = newest_first.take_while(|(at, _)| *at > number);
        let mut done = later.filter(|(_, record)| record.refused.is_none());
        // Removing an identity rule can widen access too, because the JWTs that matched it may then
        // match another rule.
        let widening = [
            PermissionGrant,
            TokenAdd,
            IdentityPut,
            IdentityRemove,
            IssuerKeys,
        ];
        done.any(|(_, record)| widening.contains(&record.action))
    }

    /// Appends a record. If the operators' or the tenants' share of the log is then too large,
    /// drops the oldest record of that share.
    pub(crate) fn add_audit(
        &mut self,
        index: u64,
        by: Option<&Principal>,
        action: AuditAction,
        target: &str,
        refused: Option<Reason>,
    ) {
        // Only a revoke or a refused action can come from a tenant. Attribute every other action to
        // an operator. Do not check the caller's permission for that, because the action may have
        // just removed it.
        let is_open_to_tenants = action == AuditAction::Revoke || refused.is_some();
        let by_tenant =
            is_open_to_tenants && !self.may_operate(by) && self.follows(Rule::TENANT_AUDIT);
        let number = self.last_audited().saturating_add(1);
        let share = self.rows.audit.index.share(by_tenant);
        if let Some(oldest) = share.first().copied().filter(|_| share.len() >= AUDIT_KEPT) {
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
            by_tenant,
        };
        self.rows.audit.put(number, record);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{
        CLUSTER, INCARNATION, NOW_MS, assert_invalid, assert_row, principal,
    };

    pub(crate) fn sample() -> AnyRow {
        let record = AuditRecord {
            number: 7,
            time_ms: NOW_MS,
            index: 1,
            action: AuditAction::Revoke,
            target: AuditTarget::cut("a"),
            principal: Some(principal("root")),
            refused: Some(Reason::PermissionDenied),
            by_tenant: false,
        };
        AnyRow::Audit(7, record)
    }

    #[test]
    fn only_a_later_action_that_was_done_can_have_widened_access() {
        let mut state = State::new(CLUSTER, INCARNATION, 7);
        state.add_audit(1, None, AuditAction::TokenAdd, "a", None);
        let seen = state.last_audited();
        let refused = Some(Reason::PermissionDenied);
        state.add_audit(2, None, AuditAction::PermissionGrant, "a", refused);
        state.add_audit(3, None, AuditAction::TokenRemove, "a", None);
        assert!(!state.has_widened_access_since(seen));
        state.add_audit(4, None, AuditAction::PermissionGrant, "a", None);
        state.add_audit(5, None, AuditAction::Revoke, "a", None);
        assert!(state.has_widened_access_since(seen));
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
