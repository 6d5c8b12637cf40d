//! The part of a prefix that a caller may read.

use epoch_core::{Principal, Scope};
use epochd_machine::{Page, ScopeState, State, Verb};

/// The selected scopes that a viewer may read, as a list of prefixes. The prefixes are sorted, and
/// none begins with another. So listing the scopes of each prefix in turn gives all scopes in byte
/// order.
#[derive(Debug)]
pub(crate) struct VisibleScopes(Vec<String>);

impl VisibleScopes {
    pub(crate) fn of(state: &State, viewer: Option<&Principal>, selected: &str) -> Self {
        let permissions = viewer.into_iter().flat_map(|who| state.permissions_of(who));
        let narrower = permissions.map(|permission| permission.prefix.as_str());
        let narrower = narrower.filter(|prefix| prefix.starts_with(selected));
        let candidates = narrower.chain([selected]);
        Self::new(candidates.filter(|prefix| state.allows_prefix(viewer, Verb::Read, prefix)))
    }

    fn new<'a>(prefixes: impl IntoIterator<Item = &'a str>) -> Self {
        let mut prefixes: Vec<_> = prefixes.into_iter().map(str::to_owned).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, kept| later.starts_with(kept.as_str()));
        Self(prefixes)
    }

    pub(crate) fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Joins the pages that `list` gives for each prefix and a limit into one page of `limit` rows.
    pub(crate) fn page(
        &self,
        limit: usize,
        list: impl Fn(&str, usize) -> Page<ScopeState, Scope>,
    ) -> Page<ScopeState, Scope> {
        let mut items = Vec::new();
        for prefix in self.prefixes() {
            // Ask for one more row than fits, to learn whether there is a next page.
            let page = list(prefix, limit + 1 - items.len());
            items.extend(page.items);
            if items.len() > limit {
                items.truncate(limit);
                let next = items.last().map(|last| last.scope.clone());
                return Page { items, next };
            }
            // The list may have stopped early, after scanning many free scopes.
            if let next @ Some(_) = page.next {
                return Page { items, next };
            }
        }
        Page { items, next: None }
    }

    /// Describes these scopes, in words that follow "scopes". Empty if they are all scopes.
    pub(crate) fn qualifier(&self, selected: &str) -> &'static str {
        match (selected.is_empty(), self.0 == [selected]) {
            (true, true) => "",
            (true, false) => " that you may read",
            (false, true) => " with this prefix",
            (false, false) => " with this prefix that you may read",
        }
    }

    pub(crate) fn contains(&self, scope: &Scope) -> bool {
        let scope = scope.as_str();
        let (before, _) = self
            .0
            .split_at(self.0.partition_point(|prefix| **prefix <= *scope));
        before
            .last()
            .is_some_and(|prefix| scope.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_prefixes_count_once() {
        let visible = VisibleScopes::new(["c/", "a/x", "a/", "c/", "a/y"]);
        assert_eq!(visible.prefixes().collect::<Vec<_>>(), ["a/", "c/"]);
        let contains = |name| visible.contains(&Scope::parse(name).unwrap());
        assert_eq!(["a/", "a/z", "c/1"].map(contains), [true; 3]);
        assert_eq!(["a", "b/1", "d"].map(contains), [false; 3]);
    }
}
