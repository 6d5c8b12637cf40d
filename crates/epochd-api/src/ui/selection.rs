//! Determines which scopes a viewer asks for, and which of them the viewer may read.

use crate::Result;
use crate::fields::parse;
use axum::http::Uri;
use epoch_core::{Principal, Scope};
use epochd_machine::{State, Verb};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

/// The page's query: `?prefix=…&after=…` for the overview, or `?scope=…&page=…`. A scope is not in the
/// path, where browsers and proxies would resolve a name such as `..`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    pub(crate) prefix: String,
    /// The last scope of the previous page.
    pub(crate) after: Option<Scope>,
    pub(crate) scope: Option<Scope>,
    /// The page token at which the scope's timeline continues.
    pub(crate) page: Option<String>,
}

impl Selection {
    /// Parses a URL's query. Unknown parameters are ignored, because chat programs and mail add
    /// them to links.
    pub(crate) fn of(uri: &Uri) -> Result<Self> {
        #[derive(Deserialize, Default)]
        #[serde(default)]
        struct Given {
            prefix: String,
            after: String,
            scope: String,
            page: String,
        }
        let Given {
            prefix,
            after,
            scope,
            page,
        } = crate::query(uri)?;
        let scope = scope.trim_end_matches(['\r', '\n']);
        Ok(Self {
            prefix: parse::prefix(prefix.trim_end_matches(['\r', '\n']))?.to_owned(),
            after: parse::optional("after", Some(&*after).filter(|after| !after.is_empty()))?,
            scope: parse::optional("scope", Some(scope).filter(|scope| !scope.is_empty()))?,
            page: Some(page).filter(|page| !page.is_empty()),
        })
    }

    /// Returns the selection as a URL query, with its question mark; empty if nothing is selected.
    pub(crate) fn query(&self) -> String {
        match &self.scope {
            Some(scope) => scope_query(scope.as_str(), self.page.as_deref().unwrap_or_default()),
            None => self.query_after(self.after.as_ref()),
        }
    }

    /// The query of another page of the same scopes.
    pub(crate) fn query_after(&self, after: Option<&Scope>) -> String {
        query([
            ("prefix", &self.prefix),
            ("after", after.map_or("", Scope::as_str)),
        ])
    }
}

/// The query of a scope's page. An empty `page` means the latest grants.
pub(crate) fn scope_query(scope: &str, page: &str) -> String {
    query([("scope", scope), ("page", page)])
}

/// The query of the overview, filtered by a prefix.
pub(crate) fn prefix_query(prefix: &str) -> String {
    query([("prefix", prefix), ("after", "")])
}

fn query(parameters: [(&str, &str); 2]) -> String {
    let mut query = String::new();
    for (name, value) in parameters
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
    {
        let separator = if query.is_empty() { '?' } else { '&' };
        let value = utf8_percent_encode(value, NON_ALPHANUMERIC);
        query += &format!("{separator}{name}={value}");
    }
    query
}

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
    fn a_selection_survives_its_query() {
        let selection = Selection {
            prefix: "a b+c&d=é%".to_owned(),
            after: Some(Scope::parse("a b+c&d=é%#\"").unwrap()),
            ..Selection::default()
        };
        let of = |query: &str| Selection::of(&format!("/ui{query}").parse().unwrap());
        assert_eq!(of(&selection.query()), Ok(selection));
        assert_eq!(of("?prefix=&after=&utm=1"), Ok(Selection::default()));
        assert_eq!(of("?prefix=a+b%0D%0A").unwrap().prefix, "a b");
        assert!(of("?prefix=%00").is_err() && of("?after=%ff").is_err());
    }

    #[test]
    fn overlapping_prefixes_count_once() {
        let visible = VisibleScopes::new(["c/", "a/x", "a/", "c/", "a/y"]);
        assert_eq!(visible.prefixes().collect::<Vec<_>>(), ["a/", "c/"]);
        let contains = |name| visible.contains(&Scope::parse(name).unwrap());
        assert_eq!(["a/", "a/z", "c/1"].map(contains), [true; 3]);
        assert_eq!(["a", "b/1", "d"].map(contains), [false; 3]);
    }
}
