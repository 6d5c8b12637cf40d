//! The rules within one log: it begins once, its time never goes back, each scope's epochs rise, a
//! scope has one holder at a time, and each end matches its grant. Signatures prove only who wrote a
//! log. These rules show whether the cluster kept its promises.
//!
//! Invariant: the log's current time gives a *floor*, which every new epoch must exceed. A scope's last
//! epoch is remembered until the floor reaches it. A new epoch must exceed the scope's remembered epoch
//! or, if there is none, the floor. So memory grows with the grants that are held at once, and not with
//! those that have ended. If an epoch were forgotten sooner, the audit would not notice its reuse.
//!
//! A grant from before the first archived leaf is *inherited*: only its end shows that it was held.
//! The first pass records such ends, and the second refuses any earlier grant of their scopes.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::epoch_time::floor_at;

use crate::{BrokenRule, Cause, GrantFault, Hash, Leaf, LoggedGrant};

/// For each scope with an inherited grant, the number of the leaf that ends it.
pub(crate) type Inherited = BTreeMap<String, u64>;

#[derive(Debug, Default)]
pub(crate) struct Rules {
    /// The time of the last leaf.
    time_ms: u64,
    /// The Raft index and offset of the first epoch that was issued in these leaves.
    first_position: Option<(u64, u32)>,
    /// The hash of each held grant, by scope. The grant's end must repeat all its fields.
    held: BTreeMap<String, Hash>,
    /// Each scope's last epoch, until the [floor](Self::floor) reaches it.
    recent: BTreeMap<String, u64>,
    /// The epochs of `recent` in the order in which they are forgotten. Some superseded epochs may
    /// remain here.
    recent_by_epoch: BTreeSet<(u64, String)>,
}

fn position(grant: &LoggedGrant<'_>) -> (u64, u32) {
    (grant.position.index, grant.position.offset)
}

fn hash(grant: &LoggedGrant<'_>) -> Hash {
    Hash::of(&postcard::to_vec(grant).unwrap_or_default())
}

impl Rules {
    /// Checks the next leaf. The check may add entries to `inherited`. If any were added by the end of
    /// the log, the caller must check all leaves again with the completed `inherited`.
    pub(crate) fn check(
        &mut self,
        number: u64,
        leaf: &Leaf<'_>,
        inherited: &mut Inherited,
    ) -> Result<(), BrokenRule> {
        let is_begun = matches!(leaf, Leaf::Begun { .. });
        if is_begun != (number == 0) {
            return Err(BrokenRule::MisplacedBegun);
        }
        if leaf.time_ms() < self.time_ms {
            return Err(BrokenRule::TimeGoesBack);
        }
        self.advance(leaf.time_ms());
        let (grant, checked) = match leaf {
            Leaf::Begun { .. } => return Ok(()),
            Leaf::Granted { grant, .. } => {
                let issued = self.issue(number, grant, inherited);
                self.held.insert(grant.scope.to_string(), hash(grant));
                (grant, issued)
            }
            // A revoke issues an epoch that nobody holds. This `Ended` leaf is that epoch's only leaf.
            Leaf::Ended(end) if end.cause == Cause::Revoked && end.grant.holder.is_empty() => {
                (&end.grant, self.issue(number, &end.grant, inherited))
            }
            Leaf::Ended(end) => (&end.grant, self.end(number, &end.grant, inherited)),
        };
        let scope = &grant.scope;
        let epoch = grant.epoch;
        self.recent.insert(scope.to_string(), epoch);
        self.recent_by_epoch.insert((epoch, scope.to_string()));
        checked.map_err(|fault| BrokenRule::Grant {
            fault,
            scope: scope.to_string(),
            epoch,
        })
    }

    /// How many grants have begun and not ended.
    pub(crate) fn held_count(&self) -> usize {
        self.held.len()
    }

    /// Returns the value that every new epoch must exceed, by the state machine's epoch rule.
    fn floor(&self) -> u64 {
        floor_at(self.time_ms)
    }

    /// Sets the time, and forgets the epochs that its floor has reached.
    fn advance(&mut self, time_ms: u64) {
        self.time_ms = time_ms;
        let floor = self.floor();
        while self
            .recent_by_epoch
            .first()
            .is_some_and(|(epoch, _)| *epoch <= floor)
            && let Some((epoch, scope)) = self.recent_by_epoch.pop_first()
        {
            if self.recent.get(&scope) == Some(&epoch) {
                self.recent.remove(&scope);
            }
        }
    }

    /// Checks a new epoch: its scope must be free, and the epoch must be above the scope's last
    /// one.
    fn issue(
        &mut self,
        number: u64,
        grant: &LoggedGrant<'_>,
        inherited: &Inherited,
    ) -> Result<(), GrantFault> {
        let scope = &*grant.scope;
        self.first_position.get_or_insert(position(grant));
        let inherited_ends_later = inherited.get(scope).is_some_and(|end| *end > number);
        if self.held.contains_key(scope) || inherited_ends_later {
            return Err(GrantFault::AlreadyHeld);
        }
        let last = self.recent.get(scope).copied().unwrap_or(self.floor());
        if grant.epoch <= last {
            return Err(GrantFault::EpochDoesNotRise);
        }
        Ok(())
    }

    /// Checks the end of a grant: it must match the scope's held grant, or be the scope's only
    /// inherited grant.
    fn end(
        &mut self,
        number: u64,
        grant: &LoggedGrant<'_>,
        inherited: &mut Inherited,
    ) -> Result<(), GrantFault> {
        if let Some(held) = self.held.remove(&*grant.scope) {
            if held != hash(grant) {
                return Err(GrantFault::OtherGrantHeld);
            }
            return Ok(());
        }
        // The positions are equal if the archive begins amid the grants of one command.
        let predates_archive = self
            .first_position
            .is_none_or(|first| position(grant) <= first);
        let first_end = *inherited.entry(grant.scope.to_string()).or_insert(number);
        if !predates_archive || first_end != number {
            return Err(GrantFault::NotHeld);
        }
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn remembered(&self) -> usize {
        self.held.len() + self.recent.len() + self.recent_by_epoch.len()
    }
}
