//! A site holds everything that a reload replaces: routes, tools, the upstream and the TLS
//! certificate.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use hyper::http::request::Parts;
use tokio_rustls::TlsAcceptor;

use super::access::Policy;
use super::logins::Logins;
use super::request::{header, query};
use super::route::Route;
use super::tls::acceptor;
use super::upstream::Upstream;
use crate::addressee::Parties;
use crate::gate::{Credentials, Proof};
use crate::mcp::cancellation::Tasks;
use crate::mcp::sessions::Sessions;
use crate::mcp::tools::Tools;
use crate::naming::Block;
use crate::refusal::{self, Refusal};
use crate::settings::{Settings, read_text};

pub(crate) struct Site {
    pub(crate) settings: Settings,
    pub(crate) upstream: Arc<Upstream>,
    pub(crate) routes: Vec<Arc<Route>>,
    /// The rules for tools, if the upstream is an MCP server.
    pub(super) tools: Option<Tools>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) tasks: Arc<Tasks>,
    pub(super) tls: Option<TlsAcceptor>,
    /// The change times of the TLS and header files (see [`Site::files`]), taken before those files
    /// were read.
    pub(super) files: Vec<Option<(i64, i64)>>,
    pub(super) is_loopback: bool,
    pub(super) logins: Arc<Logins>,
}

impl Site {
    pub(crate) fn new(settings: Settings, is_loopback: bool) -> Result<Self> {
        let files = Self::files(&settings);
        let upstream = Arc::new(Upstream::new(&settings)?);
        let is_mcp = settings.mcp == Some(true);
        let has_tools = !settings.tool.is_empty() || !settings.read_only_tools.is_empty();
        ensure!(is_mcp || !has_tools, "tools need --mcp, or `mcp = true`");
        let last = Some(&settings.rule).filter(|rule| rule.has_scope() && !is_mcp);
        let routes = (1..)
            .zip(settings.route.iter().chain(last))
            .map(|(number, route)| {
                let route = Route::new(route.with_defaults(&settings.rule), &upstream.url);
                route.map(Arc::new).context(format!("route {number}"))
            });
        let routes: Vec<Arc<Route>> = routes.collect::<Result<_>>()?;
        ensure!(
            is_mcp || !routes.is_empty(),
            "there is no route; give --scope or --scope-prefix, or a [[route]] in --config"
        );
        for (index, route) in routes.iter().enumerate().take(settings.route.len()) {
            let is_hidden = routes[..index].iter().any(|earlier| earlier.hides(route));
            ensure!(
                !is_hidden,
                "route {} never applies; put it before the wider one",
                index + 1
            );
        }
        let tls = acceptor(&settings)?;
        ensure!(
            tls.is_some() || is_loopback || settings.allow_plaintext == Some(true),
            "other hosts can reach this address, and certificates are credentials; give --tls-cert and --tls-key, or --allow-plaintext"
        );
        ensure!(
            settings.certificate_file.is_none() || is_loopback || settings.tls_client_ca.is_some(),
            "certificate_file lets every caller write; listen on loopback, or give --tls-client-ca"
        );
        let tools = is_mcp
            .then(|| Tools::new(&settings, Some(&upstream.url)))
            .transpose()?;
        Ok(Self {
            settings,
            upstream,
            routes,
            tools,
            sessions: Arc::default(),
            tasks: Arc::default(),
            logins: Arc::default(),
            tls,
            files,
            is_loopback,
        })
    }

    /// Builds the site for new settings. Refuses a change that needs a restart, so that nobody
    /// believes that the change has taken effect.
    pub(super) fn reloaded(&self, new: Settings) -> Result<Self> {
        macro_rules! fixed {
            ($($name:ident)*) => {$(
                ensure!(new.$name == self.settings.$name, "changing {} takes a restart", stringify!($name));
            )*};
        }
        fixed!(listen ledger schema endpoints ca cert key token_file audience signatures trust_file body_max log);
        Ok(Self {
            sessions: Arc::clone(&self.sessions),
            tasks: Arc::clone(&self.tasks),
            logins: Arc::clone(&self.logins),
            ..Self::new(new, self.is_loopback)?
        })
    }

    /// Returns the last change time of each file that may be renewed in place.
    pub(super) fn files(settings: &Settings) -> Vec<Option<(i64, i64)>> {
        let paths = [
            &settings.header_file,
            &settings.tls_cert,
            &settings.tls_key,
            &settings.tls_client_ca,
        ];
        let files = paths.map(|path| path.as_ref()?.metadata().ok().filter(|file| file.is_file()));
        files
            .map(|file| file.map(|file| (file.ctime(), file.ctime_nsec())))
            .into()
    }

    pub(super) fn parties(&self) -> Parties<'_> {
        Parties {
            settings: &self.settings,
            url: &self.upstream.name,
            own: &self.upstream.headers,
        }
    }

    pub(crate) fn policy(&self) -> Policy<'_> {
        Policy {
            settings: &self.settings,
            routes: &self.routes,
            tools: self.tools.as_ref(),
        }
    }

    /// The certificate file to use for a request that brings no certificate. Any web page can post
    /// to loopback, so this is `None` for a request with an `Origin`.
    fn certificate_file(&self, head: &Parts) -> Option<&Path> {
        let has = |name| head.headers.contains_key(name);
        let file = self.settings.certificate_file.as_deref();
        file.filter(|_| !has("epoch-certificate") && !has("origin") && !has("sec-fetch-site"))
    }

    pub(crate) fn has_certificate(&self, head: &Parts) -> bool {
        head.headers.contains_key("epoch-certificate") || self.certificate_file(head).is_some()
    }

    pub(crate) fn credentials(&self, head: &Parts) -> refusal::Result<Credentials> {
        let login = self.parties().login(&head.headers);
        let addressee = self.parties().addressee(&login, query(head));
        if let Some(digest) = addressee.login.filter(|_| self.settings.has_checks()) {
            self.logins.remember(digest.0, &login);
        }
        let certificate = match self.certificate_file(head) {
            Some(file) => Some(read_text(file).map_err(Refusal::uncertified)?),
            None => header(&head.headers, "epoch-certificate")?.map(Into::into),
        };
        let host = header(&head.headers, "host")?.unwrap_or_default();
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let path = head.uri.path();
        Ok(Credentials {
            certificate,
            addressee,
            block: Block {
                step: header(&head.headers, "epoch-step")?.map(Into::into),
                task: header(&head.headers, "epoch-task")?.map(Into::into),
                is_unanswered: header(&head.headers, "epoch-unanswered")? == Some("true"),
            },
            expected_revision: header(&head.headers, "epoch-expected-revision")?.map(Into::into),
            proof: header(&head.headers, "epoch-proof")?.map(|text| Proof {
                text: text.to_owned(),
                method: head.method.to_string(),
                url: match self.upstream.public_url.as_str() {
                    "" => format!("{scheme}://{host}{path}"),
                    public => format!("{public}{path}"),
                },
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    #[track_caller]
    fn assert_wrong(settings: Result<Settings>, cause: &str, case: &str) {
        let Err(error) = settings.and_then(|settings| Site::new(settings, true)) else {
            panic!("{case:?} is accepted");
        };
        assert!(format!("{error:#}").contains(cause), "{case:?}: {error:#}");
    }

    #[test]
    fn the_error_for_a_wrong_file_names_its_cause() {
        #[rustfmt::skip]
        let cases = [
            ("", "give --scope"),
            ("\nscope = ", "line 3"),
            ("scoep = 'a'", "scoep"),
            ("scope = 'a/{id'", "a/{id"),
            ("scope = 'a'\nwait = 'soon'", "soon"),
            ("route = [{ scope = 'a' }, { path = '/b', scope = 'b' }]", "route 2 never applies"),
            ("route = [{ scope = 'a', name = 'send' }]", "[[tool]]"),
            ("route = [{ path = '/a', scope = 'a', prof = true }]", "prof"),
            ("route = [{ path = '/a' }]", "either a scope"),
            ("route = [{ path = '/{id}', scope = '{name}' }]", "uses {name}"),
            ("route = [{ scope = 'a', scope_prefix = 'a' }]", "scope_prefix"),
            ("route = [{ scope = 'a', check = { path = '/a?b' } }]", "contains"),
            ("scope = 'a'\nintent = 'a {digest}'", "Remove {digest} from routes"),
            ("scope = 'a'\nignored_headers = 'X-Try'", "Remove {digest} from routes"),
            ("route = [{ path = '/{digest}', scope = 'a', intent = '{ digest }' }]", "Remove {digest}"),
            ("route = [{ scope = 'a', check = { path = '/a/{digest}' } }]", "Remove {digest}"),
            ("mcp = true\ntool = [{ name = 'a', scope = 'a', intent = '{digest}' }]", "Remove {digest}"),
        ];
        for (file, cause) in cases {
            let settings = Settings::parse(&format!("upstream = 'http://api.invalid'\n{file}"));
            assert_wrong(settings, cause, file);
        }
    }

    #[test]
    fn the_error_for_a_wrong_flag_names_its_cause() {
        #[rustfmt::skip]
        let cases = [
            ("", "upstream"),
            ("--upstream /no/host", "upstream"),
            ("--upstream http://api.invalid --not-done 200", "success"),
            ("--upstream http://api.invalid --header-file missing", "cannot read missing"),
            ("--upstream http://api.invalid --tls-cert alone.pem", "both tls_cert and tls_key"),
            ("--upstream http://api.invalid --tls-client-ca alone.pem", "needs tls_cert"),
        ];
        for (flags, cause) in cases {
            let line = format!("epoch-gateway --scope a {flags}");
            let command = Settings::augment_args(clap::Command::new("epoch-gateway"));
            let matches = command
                .try_get_matches_from(line.split_whitespace())
                .unwrap();
            let settings = Settings::from_arg_matches(&matches).unwrap();
            assert_wrong(settings.load(), cause, flags);
        }
    }
}
