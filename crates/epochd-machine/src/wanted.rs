//! What an acquire asks for: one scope, or any one of a set.
//!
//! Invariant: while a set has a wait, none of its scopes is available. The entry that frees a scope
//! grants it, or reserves it with a delay.

use std::fmt;

use epoch_core::{Principal, Scope, ScopeSet};

use crate::{
    DecodeError, Format, Permission, Queue, Rule, SessionKey, SetId, State, Stored, Verb, field,
    invalid, proto,
};

/// An acquire of a stored set looks at none of its scopes while the set has waits, and otherwise at up
/// to all of them. Its command does not say how many those are.
const STORED_SET_WEIGHT: usize = 8;

/// What an acquire asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wanted {
    /// This scope.
    One(Scope),
    /// Any one of these scopes.
    Any(ScopeSet),
}

impl Wanted {
    /// The scopes that would do, in byte order.
    #[must_use]
    pub fn scopes(&self) -> &[Scope] {
        match self {
            Self::One(scope) => std::slice::from_ref(scope),
            Self::Any(set) => set.scopes(),
        }
    }

    /// The first of the scopes.
    #[must_use]
    pub fn first(&self) -> &Scope {
        match self {
            Self::One(scope) => scope,
            Self::Any(set) => set.first(),
        }
    }

    /// Whether this scope would do.
    #[must_use]
    pub fn contains(&self, scope: &Scope) -> bool {
        self.scopes().binary_search(scope).is_ok()
    }

    pub(crate) fn queue(&self) -> Queue {
        match self {
            Self::One(scope) => Queue::Scope(scope.clone()),
            Self::Any(set) => Queue::Set(SetId::of(set)),
        }
    }
}

impl fmt::Display for Wanted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(scope) => scope.fmt(f),
            Self::Any(set) => write!(f, "any of {set}"),
        }
    }
}

/// How a command names what it wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WantedRef {
    /// The command has the names.
    Given(Wanted),
    /// The state has the names, so that the log need not repeat them for each waiter.
    StoredSet(SetId),
}

impl From<Scope> for WantedRef {
    fn from(scope: Scope) -> Self {
        Self::Given(Wanted::One(scope))
    }
}

impl WantedRef {
    /// The scope, unless the command wants a set.
    #[must_use]
    pub fn one(&self) -> Option<&Scope> {
        match self {
            Self::Given(Wanted::One(scope)) => Some(scope),
            Self::Given(Wanted::Any(_)) | Self::StoredSet(_) => None,
        }
    }

    pub(crate) fn format(&self) -> Format {
        Rule::SETS.format_if(self.one().is_none())
    }

    /// Roughly how many grants take as long to apply as this acquire.
    pub(crate) fn weight(&self) -> usize {
        match self {
            Self::Given(Wanted::Any(set)) => crate::set_weight(set),
            Self::Given(Wanted::One(_)) => 1,
            Self::StoredSet(_) => STORED_SET_WEIGHT,
        }
    }
}

/// A command stores what it wants in two fields, `scope` and `any_of`, of which it sets one.
impl Stored<(String, Option<proto::AnyOf>)> for WantedRef {
    fn store(&self) -> (String, Option<proto::AnyOf>) {
        let any_of = match self {
            Self::Given(Wanted::One(scope)) => return (scope.store(), None),
            Self::Given(Wanted::Any(set)) => proto::AnyOf {
                prefix: set.prefix().to_owned(),
                names: set.names().map(str::to_owned).collect(),
                id: None,
            },
            Self::StoredSet(id) => proto::AnyOf {
                id: Some(id.store()),
                ..proto::AnyOf::default()
            },
        };
        (String::new(), Some(any_of))
    }

    fn parse_stored((scope, any_of): (String, Option<proto::AnyOf>)) -> Result<Self, DecodeError> {
        let Some(any_of) = any_of else {
            return Scope::parse_stored(scope).map(Self::from);
        };
        if !scope.is_empty() {
            return Err(invalid("both a scope and a set"));
        }
        if any_of.prefix.is_empty() && any_of.names.is_empty() {
            let id: Option<SetId> = field!(any_of.id);
            return crate::required(id).map(Self::StoredSet);
        }
        let set = ScopeSet::from_parts(&any_of.prefix, &any_of.names).map_err(invalid)?;
        let is_as_written =
            any_of.id.is_none() && set.prefix() == any_of.prefix && set.names().eq(&any_of.names);
        is_as_written
            .then_some(Self::Given(Wanted::Any(set)))
            .ok_or_else(|| invalid("a set is not in its stored form"))
    }
}

impl State {
    /// Returns the shortest way for a command to name `wanted`. The state may forget a stored set
    /// before the command is applied: see [`Outcome::SetUnknown`](crate::Outcome::SetUnknown).
    #[must_use]
    pub fn refer_to(&self, wanted: &Wanted) -> WantedRef {
        match wanted {
            Wanted::Any(set) if self.stored_set(SetId::of(set)).is_some() => {
                WantedRef::StoredSet(SetId::of(set))
            }
            Wanted::One(_) | Wanted::Any(_) => WantedRef::Given(wanted.clone()),
        }
    }

    /// Returns what a command wants, unless it names a set that the state does not have.
    #[must_use]
    pub fn resolve(&self, wanted: &WantedRef) -> Option<Wanted> {
        match wanted {
            WantedRef::Given(wanted) => Some(wanted.clone()),
            WantedRef::StoredSet(id) => self.stored_set(*id).cloned().map(Wanted::Any),
        }
    }

    /// Whether an acquire would have to queue.
    #[must_use]
    pub fn is_taken(&self, wanted: &Wanted) -> bool {
        match wanted {
            Wanted::One(scope) => !self.is_available(scope),
            Wanted::Any(set) => self.find_available(set, 0).is_none(),
        }
    }

    /// Returns a scope of the set that can be granted now. Each `seed` starts the search at another
    /// place, so that it need not pass all the scopes that earlier searches have found.
    pub(crate) fn find_available<'a>(&self, set: &'a ScopeSet, seed: u64) -> Option<&'a Scope> {
        if self.own_queue_length(&Queue::Set(SetId::of(set))) > 0 {
            return None;
        }
        // Fibonacci hashing. The result has 16 bits, so it is the same on every platform.
        let mixed = usize::try_from(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48).ok()?;
        let (before, from) = set.scopes().split_at(mixed % set.scopes().len());
        from.iter()
            .chain(before)
            .find(|scope| self.is_available(scope))
    }

    fn is_available(&self, scope: &Scope) -> bool {
        let row = self.rows.scopes.get(scope);
        row.is_none_or(crate::ScopeRow::is_available)
    }

    /// Whether `principal` may do `verb` in every scope of the set.
    #[must_use]
    pub fn allows_set(&self, principal: Option<&Principal>, verb: Verb, set: &ScopeSet) -> bool {
        let mut left = set.scopes();
        // Each round skips all scopes that one permission covers, so the time depends on the number
        // of permissions, and hardly on the size of the set.
        while let Some(first) = left.first().filter(|_| !self.is_open()) {
            let mut permissions = principal
                .into_iter()
                .flat_map(|who| self.permissions_of(who));
            let covers = |one: &&Permission| one.gives(verb) && one.prefix.begins(first.as_str());
            let Some(Permission { prefix, .. }) = permissions.find(covers) else {
                return false;
            };
            let covered = left.partition_point(|scope| prefix.begins(scope.as_str()));
            left = left.split_at(covered).1;
        }
        true
    }

    /// Whether a session may acquire every scope that is wanted.
    pub(crate) fn session_may_acquire_all(&self, key: SessionKey, wanted: &Wanted) -> bool {
        match wanted {
            Wanted::One(scope) => self.session_may_acquire(key, scope),
            Wanted::Any(set) => self.allows_set(self.principal_of(key), Verb::Acquire, set),
        }
    }
}
