//! What consecutive leaves must obey. Memory grows with the grants that are held at once, and not
//! with those that have ended.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Cause, EndedGrant, Hash, Leaf, LoggedGrant};

/// The grants from before the first leaf, which have only an end: its number, by scope.
pub(crate) type Inherited = BTreeMap<String, u64>;

#[derive(Debug, Default)]
pub(crate) struct Rules {
    time_ms: u64,
    /// The Raft index and offset of the first epoch that was issued in these leaves.
    first_position: Option<(u64, u32)>,
    held: BTreeMap<String, Hash>,
    /// Each scope's last epoch, until the [floor](Self::floor) reaches it.
    recent: BTreeMap<String, u64>,
    recent_by_epoch: BTreeSet<(u64, String)>,
}

fn require(holds: bool, otherwise: &'static str) -> Result<(), &'static str> {
    holds.then_some(()).ok_or(otherwise)
}

fn hash(grant: &LoggedGrant<'_>) -> Hash {
    Hash::of(&postcard::to_io(grant, Vec::new()).unwrap_or_default())
}

impl Rules {
    /// Checks the next leaf. An inherited grant shows only at its end, when a rival may be forgotten.
    /// So if `inherited` has grown, check all leaves again with it.
    pub(crate) fn check(
        &mut self,
        number: u64,
        leaf: &Leaf<'_>,
        inherited: &mut Inherited,
    ) -> Result<(), String> {
        let is_begun = matches!(leaf, Leaf::Begun { .. });
        require(is_begun == (number == 0), "exactly entry 0 must be `begun`")?;
        require(leaf.time_ms() >= self.time_ms, "the time goes back")?;
        self.advance(leaf.time_ms());
        let (grant, checked) = match leaf {
            Leaf::Begun { .. } => return Ok(()),
            Leaf::Granted { grant, .. } => {
                let issued = self.issue(number, grant, inherited);
                self.held.insert(grant.scope.to_string(), hash(grant));
                (grant, issued)
            }
            Leaf::Ended(EndedGrant { grant, cause, .. }) => {
                match *cause == Cause::Revoked && grant.holder.is_empty() {
                    true => (grant, self.issue(number, grant, inherited)),
                    false => (grant, self.end(number, grant, inherited)),
                }
            }
        };
        let (scope, epoch) = (&grant.scope, grant.epoch);
        self.recent.insert(scope.to_string(), epoch);
        self.recent_by_epoch.insert((epoch, scope.to_string()));
        checked.map_err(|why| format!("{why} (scope {scope:?}, epoch {epoch})"))
    }

    /// How many grants have begun and not ended.
    pub(crate) fn held_count(&self) -> usize {
        self.held.len()
    }

    /// Every new epoch is above this, by the state machine's epoch rule.
    fn floor(&self) -> u64 {
        self.time_ms.saturating_mul(1 << 10)
    }

    fn advance(&mut self, time_ms: u64) {
        self.time_ms = time_ms;
        let floor = self.floor();
        while self.recent_by_epoch.first().is_some_and(|it| it.0 <= floor)
            && let Some((epoch, scope)) = self.recent_by_epoch.pop_first()
        {
            if self.recent.get(&scope) == Some(&epoch) {
                self.recent.remove(&scope);
            }
        }
    }

    fn issue(
        &mut self,
        number: u64,
        grant: &LoggedGrant<'_>,
        inherited: &Inherited,
    ) -> Result<(), &'static str> {
        let (scope, at) = (&*grant.scope, grant.position);
        self.first_position.get_or_insert((at.index, at.offset));
        let is_held = self.held.contains_key(scope) || inherited.get(scope) > Some(&number);
        require(!is_held, "two holders at once")?;
        let last = self.recent.get(scope).copied().unwrap_or(self.floor());
        require(grant.epoch > last, "the epoch does not rise")
    }

    fn end(
        &mut self,
        number: u64,
        grant: &LoggedGrant<'_>,
        inherited: &mut Inherited,
    ) -> Result<(), &'static str> {
        if let Some(held) = self.held.remove(&*grant.scope) {
            return require(held == hash(grant), "the end does not match the held grant");
        }
        // Equal if the archive begins amid the grants of one command.
        let position = (grant.position.index, grant.position.offset);
        let is_older = self.first_position.is_none_or(|first| position <= first);
        let is_only = *inherited.entry(grant.scope.to_string()).or_insert(number) == number;
        require(is_older && is_only, "a grant ends that is not held")
    }

    #[cfg(test)]
    pub(crate) fn remembered(&self) -> usize {
        self.held.len() + self.recent.len() + self.recent_by_epoch.len()
    }
}
