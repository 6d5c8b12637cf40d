//! Identifies a call's addressee: the upstream that the call goes to, and the party on whose behalf
//! it is made.
//!
//! A stored answer is replayed only for the same addressee. The same call for another addressee is
//! refused instead of forwarded, because that addressee may really be the same API at a new
//! address, or the same account with a new token. So if the addressee includes a value that does
//! not matter, a retry may be refused instead of replayed, but it never takes effect twice.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use epoch_core::PayloadDigest;
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, COOKIE};

use crate::settings::Settings;

/// A header or variable whose name has one of these words holds a credential, such as `X-Api-Key`
/// or `PRIVATE-TOKEN`.
const CREDENTIAL_WORDS: &str = "accesskey accesstoken apikey apitoken auth authentication \
    authorization authtoken credential credentials jwt key password secret token";
/// A header or variable whose name has one of these words selects an account, such as
/// `Stripe-Account` or `Impersonate-User`.
const ACCOUNT_WORDS: &str = "account actor as behalf business company customer impersonate \
    impersonation mailbox merchant namespace org organisation organization principal profile project \
    realm shop store subaccount subject sudo team tenant user username workspace";
/// Further headers that say on whose behalf a call is made. They are matched by their whole name,
/// because the words in these names also occur in tracing headers.
const PARTY_HEADERS: &str = "mscrmcallerid stripe-context x-anchormailbox x-session x-session-id";
/// An environment variable whose name has one of these words tells a server what to act on, such as
/// `DATABASE_URL`.
const PLACE_WORDS: &str = "bucket channel database db dsn endpoint host kubeconfig pgdatabase pghost \
    pgport pgservice pguser region uri url";
/// A header or variable whose name has one of these words is assumed to change between retries.
/// This takes precedence over any other word in its name.
const PASSING_WORDS: &str = "csrf idempotency idempotent nonce signature timestamp xsrf";
/// Environment variables with these prefixes describe the worker, or its run in a CI system.
const WORKER_VARIABLES: &str = "ACTIONS_ BUILD_ BUILDKITE_ CI_ CIRCLE_ EPOCH JOB_ OTEL_ RUN_ SSH_";
/// Cookies with these prefixes belong to load balancers, and change with each answer.
const BALANCER_COOKIES: &str = "__cf _cfuvid ARRAffinity AWSALB AWSELB BIGip GCLB INGRESSCOOKIE";

/// The digests that tell addressees apart.
#[derive(Clone, Copy, Default)]
pub(crate) struct Addressee {
    /// The digest of the upstream and the party.
    pub(crate) digest: Option<PayloadDigest>,
    /// The digest of the credentials that the caller presented to the upstream. `None` if the
    /// gateway could not present the same credentials when it sends a check for the call.
    pub(crate) login: Option<PayloadDigest>,
}

/// Whether `name` contains one of `words`, either alone or with `id` appended.
fn has_word(name: &str, words: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.split(['-', '_', '.']).any(|part| {
        let part = part.trim_suffix("id");
        words.split(' ').any(|word| word == part)
    })
}

fn is_credential(name: &str) -> bool {
    has_word(name, CREDENTIAL_WORDS) && !has_word(name, PASSING_WORDS)
}

fn selects_party(name: &str) -> bool {
    let is_account = has_word(name, ACCOUNT_WORDS) && !name.ends_with("user-agent");
    is_credential(name)
        || is_account && !has_word(name, PASSING_WORDS)
        || PARTY_HEADERS.split(' ').any(|header| header == name)
}

fn has_prefix(name: &[u8], prefixes: &str) -> bool {
    prefixes
        .split(' ')
        .any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// Returns a digest of named values that does not depend on their order.
fn digest_of<'a>(values: impl Iterator<Item = (&'a str, &'a [u8])>) -> PayloadDigest {
    let one = |(name, value): (&str, &[u8])| {
        PayloadDigest::of(&[name.as_bytes(), b"=", value].concat()).0
    };
    let mut digests: Vec<_> = values.map(one).collect();
    digests.sort_unstable();
    PayloadDigest::of(digests.as_flattened())
}

fn pairs(headers: &HeaderMap) -> impl Iterator<Item = (&str, &[u8])> {
    headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_bytes()))
}

/// Whether the setting `party` lists `name`. `None` if that setting is absent.
fn is_listed(settings: &Settings, name: &str) -> Option<bool> {
    let listed = &settings.party.as_ref()?.0;
    Some(listed.iter().any(|one| one.eq_ignore_ascii_case(name)))
}

/// Tells the callers of one HTTP upstream apart.
pub(crate) struct Parties<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) url: &'a str,
    /// The gateway's own headers, which replace the caller's.
    pub(crate) own: &'a HeaderMap,
}

impl Parties<'_> {
    /// The caller's headers that identify it to the upstream.
    pub(crate) fn login(&self, caller: &HeaderMap) -> HeaderMap {
        let mut login = HeaderMap::new();
        for (name, value) in caller {
            let counts = selects_party(name.as_str())
                || is_listed(self.settings, name.as_str()) == Some(true)
                || name == COOKIE;
            if counts && !self.own.contains_key(name) {
                login.append(name, value.clone());
            }
        }
        login
    }

    /// The digest of the credentials that the upstream gets. The gateway's own credentials are
    /// represented by the paths of their files, because those are renewed in place.
    pub(crate) fn login_digest(&self, login: &HeaderMap) -> PayloadDigest {
        let files = [&self.settings.header_file, &self.settings.upstream_cert];
        let files = files.map(|file| std::path::absolute(file.as_ref()?).ok());
        let files = files
            .iter()
            .flatten()
            .map(|path| (":file", path.as_os_str().as_encoded_bytes()));
        let accounts =
            pairs(self.own).filter(|(name, _)| selects_party(name) && !is_credential(name));
        let headers = pairs(login).filter(|(name, _)| *name != COOKIE);
        // Ignore cookies if there is an `Authorization` header: such an API may still give each
        // client its own session cookie.
        let is_authorized =
            login.contains_key(AUTHORIZATION) || self.own.contains_key(AUTHORIZATION);
        let cookies = login
            .get_all(COOKIE)
            .iter()
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'))
            .map(|cookie| ("cookie", cookie.trim_ascii()))
            .filter(|(_, cookie)| !is_authorized && !has_prefix(cookie, BALANCER_COOKIES));
        digest_of(headers.chain(cookies).chain(accounts).chain(files))
    }

    pub(crate) fn addressee(&self, login: &HeaderMap, query: &[u8]) -> Addressee {
        let login_digest = self.login_digest(login);
        let party = match self.settings.party {
            None => login_digest,
            Some(_) => {
                let all = pairs(login).chain(pairs(self.own));
                digest_of(all.filter(|(name, _)| is_listed(self.settings, name) == Some(true)))
            }
        };
        let upstream = self
            .settings
            .upstream_name
            .as_deref()
            .map_or(self.url, str::trim);
        let logs_in_by_query =
            form_urlencoded::parse(query).any(|(name, _)| is_credential(&name) || name == "sudo");
        Addressee {
            digest: Some(joined(upstream.as_bytes(), party)),
            login: (!logs_in_by_query).then_some(login_digest),
        }
    }
}

fn joined(upstream: &[u8], party: PayloadDigest) -> PayloadDigest {
    PayloadDigest::of(&[&party.0, upstream].concat())
}

impl Addressee {
    /// Builds the addressee for an MCP server on stdio. It includes the environment, because two
    /// servers often have the same command and differ only in their environment.
    pub(crate) fn of_server(
        settings: &Settings,
        program: &OsStr,
        arguments: &[OsString],
        environment: impl Iterator<Item = (OsString, OsString)>,
    ) -> Self {
        // Do not resolve symbolic links in the program's path. In every Python virtual environment
        // they lead to the same interpreter, so different servers would look equal.
        let mut command = match std::path::absolute(program) {
            Ok(path) if program.as_encoded_bytes().contains(&b'/') => path.into_os_string(),
            _ => program.to_owned(),
        };
        for argument in arguments {
            // Resolve arguments that are paths, because `.` is a different folder for each worker.
            let path = Path::new(argument).canonicalize();
            command.push("\0");
            command.push(path.as_ref().map_or(&**argument, |path| path.as_os_str()));
        }
        let upstream = match &settings.upstream_name {
            Some(name) => name.trim().as_bytes(),
            None => command.as_encoded_bytes(),
        };
        let counts = |name: &str| {
            // Leave out the `*_SERVICE_HOST` variables, which Kubernetes adds for each Service of
            // the namespace.
            let is_workers =
                has_prefix(name.as_bytes(), WORKER_VARIABLES) || name.ends_with("_SERVICE_HOST");
            let is_servers = has_word(name, PLACE_WORDS) || selects_party(name);
            is_listed(settings, name).unwrap_or(is_servers && !is_workers)
        };
        let environment: Vec<_> = environment.into_iter().collect();
        let variables = environment
            .iter()
            .filter_map(|(name, value)| Some((name.to_str()?, value.as_encoded_bytes())));
        let party = digest_of(variables.filter(|(name, _)| counts(name)));
        Self {
            digest: Some(joined(upstream, party)),
            login: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::request::tests::head;

    fn digest(settings: &str, own: &str, caller: &str) -> Option<PayloadDigest> {
        let parties = Parties {
            settings: &Settings::parse(settings).unwrap(),
            url: "http://api.invalid",
            own: &head("GET /", own).headers,
        };
        let login = parties.login(&head("GET /", caller).headers);
        parties.addressee(&login, b"").digest
    }

    fn counts(settings: &str, own: &str, name: &str) -> bool {
        digest(settings, own, &format!("{name}: a")) != digest(settings, own, &format!("{name}: b"))
    }

    #[test]
    fn credentials_and_accounts_make_the_party_and_what_differs_between_retries_does_not() {
        let party = "Authorization X-Api-Key PRIVATE-TOKEN Stripe-Account Stripe-Context Sudo Cookie \
            OpenAI-Organization X-On-Behalf-Of As-User Xero-Tenant-Id X-Scope-OrgID X_Vault_Namespace \
            X-Service-Token X-Auth-Request-User X-Amz-Access-Token X-Session-Id";
        for name in party.split(' ') {
            assert!(counts("", "", name), "{name}");
        }
        let passing = "Idempotency-Key User-Agent X-Stripe-Client-User-Agent X-Request-Id traceparent \
            X-Stainless-Retry-Count X-Stripe-Client-Telemetry Mcp-Session-Id X-CSRF-Token Epoch-Certificate";
        for name in passing.split(' ') {
            assert!(!counts("", "", name), "{name}");
        }
        assert!(counts("", "X-Api-Key: shared", "Cookie"));
        assert_eq!(
            digest("", "", "Cookie: AWSALB=1; id=a"),
            digest("", "", "Cookie: id=a")
        );
        assert!(counts("party = 'X-Mandant'", "", "x-mandant"));
        assert!(!counts("party = 'X-Mandant'", "", "Authorization"));
    }

    #[test]
    fn the_gateways_own_credential_counts_by_its_file() {
        let live = digest("header_file = 'live'", "Authorization: a", "");
        assert_eq!(
            live,
            digest(
                "header_file = 'live'",
                "Authorization: b",
                "Authorization: c\nCookie: d"
            )
        );
        assert_ne!(live, digest("header_file = 'test'", "Authorization: a", ""));
        assert_ne!(
            live,
            digest(
                "header_file = 'live'",
                "Authorization: a\nStripe-Account: e",
                ""
            )
        );
    }

    #[test]
    fn a_server_is_its_command_and_the_variables_that_point_it_somewhere() {
        let of = |argument: &str, variable: &str| {
            let environment = [(variable.into(), "value".into())].into_iter();
            Addressee::of_server(
                &Settings::default(),
                "npx".as_ref(),
                &[argument.into()],
                environment,
            )
            .digest
        };
        let plain = of("slack", "PWD");
        assert_eq!(plain, of("slack", "EPOCHCTL_TOKEN_FILE"));
        assert_eq!(plain, of("slack", "CI_JOB_URL"));
        for other in [
            of("slack", "PGDATABASE"),
            of("slack", "MAIL_SERVICE_URL"),
            of("github", "PWD"),
            of("slack", "SLACK_TEAM_ID"),
            of("slack", "DATABASE_URL"),
        ] {
            assert_ne!(plain, other);
        }
    }
}
