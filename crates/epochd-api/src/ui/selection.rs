//! Determines which scopes a viewer asks for.

use crate::Result;
use crate::fields::parse;
use axum::http::Uri;
use epoch_core::Scope;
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
}
