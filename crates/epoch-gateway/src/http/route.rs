//! Matches requests against a route, and extracts the values of the path's variables. The first
//! route that matches applies.

use std::borrow::Cow;
use std::time::Duration;

use anyhow::{Result, ensure};
use hyper::Method;

use super::request::is_read;
use crate::rule::Rule;
use crate::settings::RuleSettings;
use crate::template::Template;

/// The methods that a route may name: HTTP's and WebDAV's. Other names are refused, because a route
/// with a mistyped method would match nothing, and its requests could fall through to a laxer
/// route.
const METHODS: &str = "GET HEAD OPTIONS POST PUT PATCH DELETE QUERY PURGE \
    COPY LOCK MERGE MKCOL MOVE PROPFIND PROPPATCH REPORT SEARCH UNLOCK";

/// The values of a path's variables.
pub(crate) type Captures<'a> = Vec<(&'a str, String)>;

pub(crate) struct Route {
    /// The methods that the route matches. If empty, it matches all writes.
    methods: Vec<String>,
    /// The path's segments, each with at most one variable.
    segments: Vec<Template>,
    /// The variable for all further segments.
    rest: Option<String>,
    pub(super) timeout: Duration,
    /// The route's rule, or `None` if the route is read-only.
    pub(crate) rule: Option<Rule>,
}

impl Route {
    pub(crate) fn new(settings: RuleSettings, upstream: &str) -> Result<Self> {
        ensure!(
            settings.path.is_some() || settings.read_only != Some(true),
            "read_only needs a path"
        );
        ensure!(
            settings.name.is_none(),
            "`name` belongs under [[tool]]; a route has a path"
        );
        let methods = settings.methods.clone().unwrap_or_default().0;
        for method in &methods {
            let is_known = METHODS
                .split(' ')
                .any(|known| known.eq_ignore_ascii_case(method));
            ensure!(
                is_known,
                "{method:?} is no method; list them as in POST,PUT, or none for all writes"
            );
        }
        let path = settings.path.as_deref().map_or("/{*path}", str::trim);
        let (fixed, rest) = match path
            .strip_suffix('}')
            .and_then(|path| path.rsplit_once("/{*"))
        {
            Some((fixed, rest)) if !rest.contains('}') => (fixed, Some(rest.to_owned())),
            _ => (path, None),
        };
        let segments = fixed.split_terminator('/').skip(1).map(Template::parse);
        let segments: Vec<_> = segments.collect::<Result<_, _>>()?;
        ensure!(
            path.starts_with('/')
                && !["*", "?", "<", "%", "/:", "//"]
                    .iter()
                    .any(|syntax| fixed.contains(syntax))
                && segments.iter().all(|segment| segment.variables.len() <= 1),
            "the path is {path:?}; write it as in /reports/{{id}} or /files/{{*rest}}, without a query or escapes"
        );
        let names = segments
            .iter()
            .flat_map(|segment| &segment.variables)
            .map(|(name, _)| name.as_str());
        let variables: Vec<_> = names
            .chain(rest.as_deref())
            .chain(["query.", "header.", "body."])
            .collect();
        Ok(Self {
            methods,
            timeout: settings.timeout(),
            rule: Rule::new(settings, &variables, Some(upstream))?,
            segments,
            rest,
        })
    }

    /// Returns the path's variables if the request matches this route. Like many servers, this
    /// ignores letter case and a final slash, and treats HEAD as GET. A stricter router would let
    /// such a request slip past its route.
    pub(crate) fn matches(&self, method: &Method, path: &[Cow<'_, str>]) -> Option<Captures<'_>> {
        let names = |method: &str| {
            self.methods
                .iter()
                .any(|listed| listed.eq_ignore_ascii_case(method))
        };
        let takes_method = names(method.as_str())
            || method == Method::HEAD && names("GET")
            || self.methods.is_empty() && !is_read(method);
        let (fixed, rest) = path.split_at_checked(self.segments.len())?;
        if !takes_method || self.rest.is_none() && !rest.is_empty() {
            return None;
        }
        let mut captures: Vec<_> = self
            .rest
            .as_deref()
            .map(|name| (name, rest.join("/")))
            .into_iter()
            .collect();
        for (pattern, segment) in self.segments.iter().zip(fixed) {
            let variable = pattern.variables.first();
            let suffix = variable.map_or("", |(_, after)| after);
            let (start, value) = segment.split_at_checked(pattern.start.len())?;
            let (value, end) = value.split_at_checked(value.len().checked_sub(suffix.len())?)?;
            if !start.eq_ignore_ascii_case(&pattern.start)
                || !end.eq_ignore_ascii_case(suffix)
                || value.is_empty() == variable.is_some()
            {
                return None;
            }
            captures.extend(variable.map(|(name, _)| (name.as_str(), value.to_owned())));
        }
        Some(captures)
    }

    /// Whether this route matches every request that the `later` route matches.
    pub(super) fn hides(&self, later: &Self) -> bool {
        let sample = |segment: &Template| {
            segment
                .render(&|_| Ok(Some("\0".into())), false)
                .unwrap_or_default()
                .into()
        };
        let path: Vec<_> = later.segments.iter().map(sample).collect();
        let takes = |method: &str| {
            method
                .to_uppercase()
                .parse()
                .is_ok_and(|method| self.matches(&method, &path).is_some())
        };
        (self.rest.is_some() || later.rest.is_none())
            && later.methods.iter().all(|method| takes(method))
            && (!later.methods.is_empty() || takes("ANY"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::request::segments;
    use crate::settings::Settings;

    #[test]
    fn a_route_takes_its_methods_and_each_spelling_of_its_path() {
        let writes = "path = '/r/{id}'";
        let trigger = "path = '/trigger'\nmethods = ['GET']";
        for case @ (route, method, path, is_taken) in [
            (writes, "PUT", "/R/1/", true),
            (writes, "PURGE", "/r/2", true),
            (writes, "PUT", "/r/1/more", false),
            (writes, "OPTIONS", "/r/2", false),
            (trigger, "GET", "/%74rigger/", true),
            (trigger, "POST", "/trigger", false),
        ] {
            let settings = Settings::parse(&format!("scope = 'a'\n{route}")).unwrap();
            let route = Route::new(settings.rule, "").unwrap();
            let captures = route.matches(&method.parse().unwrap(), &segments(path, false).unwrap());
            assert_eq!(captures.is_some(), is_taken, "{case:?}");
        }
    }
}
