//! A permission says what a principal may do with the scopes that begin with a prefix.

use std::fmt;
use std::sync::Arc;

use epoch_core::{Principal, SCOPE_BYTES_MAX, Scope};

use crate::{
    Format, LoadError, Loader, RowHasher, RowKind, Rule, SessionKey, State, keyed_row,
    stored_struct, stored_value,
};

/// The maximum number of permissions.
pub const PERMISSIONS_MAX: usize = if cfg!(test) { 100 } else { 10_000 };
/// The maximum number of permissions of one principal. Each of that principal's calls may have to
/// check all of them.
pub const PERMISSIONS_OF_ONE_MAX: usize = 64;
/// Longest prefix of scopes, in bytes of UTF-8: as long as a scope.
pub const PREFIX_BYTES_MAX: usize = SCOPE_BYTES_MAX;

/// A kind of action that a permission allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verb {
    /// Acquiring scopes, and writing their records.
    Acquire,
    /// Reading scopes, records and events.
    Read,
    /// Ending grants of others, and issuing epochs that nobody holds.
    Revoke,
    /// Operating the cluster, permissions included. It counts only with the empty prefix.
    Operate,
    /// Reading the nodes' metrics, and nothing else. It counts only with the empty prefix.
    Metrics,
}

impl Verb {
    /// All verbs, in order.
    pub const ALL: [Self; 5] = [
        Self::Acquire,
        Self::Read,
        Self::Revoke,
        Self::Operate,
        Self::Metrics,
    ];

    /// The verb's public name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Acquire => "acquire",
            Self::Read => "read",
            Self::Revoke => "revoke",
            Self::Operate => "operate",
            Self::Metrics => "metrics",
        }
    }

    /// The verb with this public name.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|verb| verb.as_str() == text)
    }

    /// Whether the verb applies to the whole cluster, and not to scopes.
    #[must_use]
    pub fn is_cluster_wide(self) -> bool {
        matches!(self, Self::Operate | Self::Metrics)
    }

    fn bit(self) -> u8 {
        match self {
            Self::Acquire => 1,
            Self::Read => 2,
            Self::Revoke => 4,
            Self::Operate => 8,
            Self::Metrics => 16,
        }
    }
}

/// One or more verbs. Shown as their names, with commas between.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verbs(u8);

/// A set of verbs is empty, or has an unknown bit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("there must be one or more of acquire, read, revoke, operate and metrics")]
pub struct VerbsError;

impl Verbs {
    /// The set of all verbs.
    pub const ALL: Self = Self(31);
    /// The set of all verbs that the first format has.
    pub const OF_FIRST_FORMAT: Self = Self(15);
    /// The verbs that an incarnation's first operator gets: read, revoke and operate.
    pub const OF_OPERATOR: Self = Self(14);

    /// A set of verbs.
    ///
    /// # Errors
    /// Fails if the set is empty.
    pub fn new(verbs: impl IntoIterator<Item = Verb>) -> Result<Self, VerbsError> {
        let bits = verbs.into_iter().fold(0, |bits, verb| bits | verb.bit());
        Self::from_bits(u32::from(bits))
    }

    /// Parses the result of [`bits`](Self::bits).
    ///
    /// # Errors
    /// Fails if no bit is set, or an unknown one is.
    pub fn from_bits(bits: u32) -> Result<Self, VerbsError> {
        match u8::try_from(bits) {
            Ok(bits) if (1..=Self::ALL.0).contains(&bits) => Ok(Self(bits)),
            Ok(_) | Err(_) => Err(VerbsError),
        }
    }

    /// Returns the set as bits: acquire 1, read 2, revoke 4, operate 8, metrics 16.
    #[must_use]
    pub fn bits(self) -> u32 {
        u32::from(self.0)
    }

    pub(crate) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether `verb` is in the set.
    #[must_use]
    pub fn has(self, verb: Verb) -> bool {
        self.0 & verb.bit() != 0
    }

    /// The lowest format that can store this set.
    pub(crate) fn format(self) -> Format {
        Rule::METRICS_VERB.format_if(self.has(Verb::Metrics))
    }

    /// The verbs in the set, in order.
    pub fn iter(self) -> impl Iterator<Item = Verb> {
        Verb::ALL.into_iter().filter(move |verb| self.has(*verb))
    }
}

impl fmt::Display for Verbs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, verb) in self.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            write!(f, "{comma}{}", verb.as_str())?;
        }
        Ok(())
    }
}

/// The scopes that a permission covers: all that begin with these bytes. UTF-8, at most 512 bytes, no
/// control characters; the empty one covers every scope.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Prefix(Arc<str>);

/// Why a prefix was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PrefixError {
    /// The prefix is too long.
    #[error("the prefix has {0} bytes; at most {PREFIX_BYTES_MAX} are allowed")]
    TooLong(usize),
    /// The prefix has a control character, which no scope has.
    #[error("the prefix has the control character {0:?}; remove it")]
    ControlCharacter(char),
}

impl Prefix {
    /// Checks length and characters.
    ///
    /// # Errors
    /// Fails if the text is longer than 512 bytes, or has a control character.
    pub fn parse(text: &str) -> Result<Self, PrefixError> {
        if text.len() > PREFIX_BYTES_MAX {
            return Err(PrefixError::TooLong(text.len()));
        }
        match text.chars().find(|character| character.is_control()) {
            Some(character) => Err(PrefixError::ControlCharacter(character)),
            None => Ok(Self(text.into())),
        }
    }

    /// Returns the prefix as it was given, byte by byte.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the prefix covers every scope.
    #[must_use]
    pub fn is_everything(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `text`, a scope or another prefix, begins with this prefix, compared byte by byte.
    #[must_use]
    pub fn begins(&self, text: &str) -> bool {
        text.starts_with(&*self.0)
    }
}

impl fmt::Debug for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.0, f)
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

stored_value!(Verbs as u32, |verbs| verbs.bits(), |bits| Self::from_bits(
    bits
));
stored_value!(Prefix as String, |prefix| prefix.as_str().into(), |text| {
    Self::parse(&text)
});

/// What a principal may do with the scopes of a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permission {
    /// The principal that has the permission.
    pub principal: Principal,
    /// The scopes that the permission covers.
    pub prefix: Prefix,
    /// The actions that the permission allows.
    pub verbs: Verbs,
}

stored_struct!(Permission as PermissionRow { principal, prefix, verbs });

impl Permission {
    pub(crate) fn key(&self) -> (Principal, Prefix) {
        (self.principal.clone(), self.prefix.clone())
    }

    /// Whether this permission allows `verb`. A cluster-wide verb counts only with the empty
    /// prefix.
    pub(crate) fn gives(&self, verb: Verb) -> bool {
        self.verbs.has(verb) && (!verb.is_cluster_wide() || self.prefix.is_everything())
    }
}

impl RowKind for Permission {
    keyed_row!(PermissionRow, |row| -> (Principal, Prefix) { row.key() });
    type Index = ();
    const SURVIVES_RESTORE: bool = true;

    /// The byte 0 ends the principal. No name contains it, so principal `a` sorts before `a/b`.
    fn key_bytes((principal, prefix): &Self::Key) -> Vec<u8> {
        [
            &[6, 1],
            principal.as_str().as_bytes(),
            &[0],
            prefix.as_str().as_bytes(),
        ]
        .concat()
    }

    fn hash(&self, _key: &Self::Key, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 1]).text(self.principal.as_str());
        hasher.text(self.prefix.as_str()).u32(self.verbs.bits());
    }

    fn load(self, key: Self::Key, loader: &mut Loader) -> Result<(), LoadError> {
        let fits = loader.state.has_room_for_permission(&self.principal);
        LoadError::unless(fits, "too many permissions")?;
        loader.state.rows.permissions.put_new(key, self)
    }

    fn check(state: &State) -> Result<(), LoadError> {
        LoadError::unless(
            state.is_open() || state.has_operator_but(None),
            "nobody may operate",
        )
    }

    fn format(&self) -> Format {
        self.verbs.format()
    }
}

impl State {
    /// Whether everyone may do everything, which holds until the first permission is given.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.rows.permissions.is_empty()
    }

    /// Whether `principal` may do `verb` in a scope. `None` is an anonymous caller.
    #[must_use]
    pub fn allows(&self, principal: Option<&Principal>, verb: Verb, scope: &Scope) -> bool {
        self.allows_prefix(principal, verb, scope.as_str())
    }

    /// Whether `principal` may do `verb` in every scope that begins with `prefix`.
    #[must_use]
    pub fn allows_prefix(&self, principal: Option<&Principal>, verb: Verb, prefix: &str) -> bool {
        let covers = |one: &Permission| one.gives(verb) && one.prefix.begins(prefix);
        self.is_open() || principal.is_some_and(|who| self.permissions_of(who).any(covers))
    }

    /// Whether `principal` may do `verb` in any scope at all.
    #[must_use]
    pub fn allows_somewhere(&self, principal: Option<&Principal>, verb: Verb) -> bool {
        let somewhere = |who| self.permissions_of(who).any(|one| one.gives(verb));
        self.is_open() || principal.is_some_and(somewhere)
    }

    /// Whether `principal` may operate the cluster.
    #[must_use]
    pub fn may_operate(&self, principal: Option<&Principal>) -> bool {
        self.allows_somewhere(principal, Verb::Operate)
    }

    /// Whether `principal` has a permission for anything but the metrics.
    #[must_use]
    pub fn is_user(&self, principal: &Principal) -> bool {
        let mut verbs = self
            .permissions_of(principal)
            .flat_map(|one| one.verbs.iter());
        verbs.any(|verb| verb != Verb::Metrics)
    }

    pub(crate) fn session_may_acquire(&self, key: SessionKey, scope: &Scope) -> bool {
        let session = self.rows.sessions.get(&key);
        session.is_some_and(|session| self.allows(session.principal.as_ref(), Verb::Acquire, scope))
    }

    /// The permissions of a principal, by prefix.
    pub fn permissions_of(&self, principal: &Principal) -> impl Iterator<Item = &Permission> {
        let from = self
            .rows
            .permissions
            .iter_from(move |(owner, _)| owner >= principal);
        from.map(|(_, one)| one)
            .take_while(move |one| one.principal == *principal)
    }

    pub(crate) fn has_room_for_permission(&self, principal: &Principal) -> bool {
        self.rows.permissions.len() < PERMISSIONS_MAX
            && self.permissions_of(principal).count() < PERMISSIONS_OF_ONE_MAX
    }

    /// Whether anyone other than `principal` may operate.
    pub(crate) fn has_operator_but(&self, principal: Option<&Principal>) -> bool {
        let mut all = self.rows.permissions.values();
        all.any(|one| one.gives(Verb::Operate) && Some(&one.principal) != principal)
    }

    /// Whether this is the only `operate` permission. If it were removed, nobody could grant a
    /// permission again.
    pub(crate) fn is_last_operator(&self, key: &(Principal, Prefix)) -> bool {
        let permission = self.rows.permissions.get(key);
        permission.is_some_and(|one| one.gives(Verb::Operate))
            && !self.has_operator_but(Some(&key.0))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_row, hex, principal};

    pub(crate) fn sample() -> AnyRow {
        let permission = Permission {
            principal: principal("root"),
            prefix: Prefix::default(),
            verbs: Verbs::new([Verb::Acquire, Verb::Operate]).unwrap(),
        };
        AnyRow::Permission(permission.key(), permission)
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "32080a04726f6f741809",
            "0601726f6f7400",
            "75c5b75e20741ecb95867c596628a02c",
        );
    }

    #[test]
    fn the_verb_metrics_is_stored_only_from_the_third_format_on() {
        let permission = Permission {
            principal: principal("root"),
            prefix: Prefix::default(),
            verbs: Verbs::new([Verb::Metrics]).unwrap(),
        };
        let row = AnyRow::Permission(permission.key(), permission);
        let stored = row.encode();
        assert_eq!(hex(&stored), "32080a04726f6f741810");
        assert_eq!(AnyRow::decode(&stored, Format::THIRD).unwrap(), row);
        AnyRow::decode(&stored, Format::SECOND).unwrap_err();
    }
}
