//! The settings. Flags come first, then the file, then the environment.

pub(crate) mod ledger_place;
mod units;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use epoch_client::{Client, Options, Tls, Token};
use epoch_core::{Pins, decode_text, trimmed};
use serde::Deserialize;

use self::units::{Size, Span, Words};

/// Marks an error in the settings, which a restart will not fix.
#[derive(Debug, thiserror::Error)]
#[error("wrong settings")]
pub(crate) struct WrongSettings;

/// What a request that is not fenced gets from the upstream. Each kind includes the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Access {
    /// Connect to an MCP server, list its tools and prompts, and follow a task by its id.
    Connect,
    /// Read everything that the credential can read.
    Read,
}

/// Declares a struct with two groups of fields: optional flags, which are also keys of the settings
/// file, and any further fields.
macro_rules! settings {
    ($name:ident { $($(#[$meta:meta])* $flag:ident: $type:ty,)* } $($rest:tt)*) => {
        #[derive(Clone, Default, clap::Args, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub(crate) struct $name {
            $(#[arg(long)] $(#[$meta])* pub(crate) $flag: Option<$type>,)*
            $($rest)*
        }

        impl $name {
            /// Fills in the flags that are not set.
            fn or(mut self, other: &Self) -> Self {
                $(self.$flag = self.$flag.or_else(|| other.$flag.clone());)*
                self
            }
        }
    };
}

settings! {
    Settings {
        /// A TOML file with any of these settings, and with routes and tools.
        #[serde(skip)]
        config: PathBuf,
        /// HOST:PORT to serve on. Default: 127.0.0.1:7680.
        listen: String,
        /// The URL of the API or the MCP server.
        upstream: String,
        /// A name for the upstream, if its URL or command differs between gateways, or may change.
        upstream_name: String,
        /// The headers that say on whose behalf a call is made, or `none`. For a stdio server, name
        /// environment variables instead. An answer is replayed only to a call with the same
        /// values. Default: those whose names suggest a credential or an account.
        party: Words,
        /// The cluster to trust, as `epochctl key pin` prints it. While its root key is replaced,
        /// give both pins as OLD,NEW. Default: EPOCH_PIN.
        pin: String,
        /// A SQLite file from `epoch-gateway init`, or a PostgreSQL URL. All gateways of a resource
        /// must share it. Default: EPOCH_LEDGER.
        ledger: String,
        /// The PostgreSQL guard's schema.
        schema: String,
        /// The upstream is an MCP server.
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        mcp: bool,
        /// A file with the certificate for calls that bring none. Default, for `stdio` only:
        /// EPOCH_CERT_FILE.
        certificate_file: PathBuf,
        /// A file of headers for the upstream, such as "Authorization: Bearer …".
        header_file: PathBuf,
        /// What a caller without a certificate may do with the credential in --header-file or
        /// --upstream-cert. Default: nothing.
        without_certificate: Access,
        /// The cluster's nodes. Default: EPOCHCTL_ENDPOINTS, or those of `epochd dev`.
        endpoints: Words,
        /// The CAs of the nodes' certificates (PEM). Default: EPOCHCTL_CA.
        ca: PathBuf,
        /// The gateway's client certificate for the cluster. Default: EPOCHCTL_CERT.
        cert: PathBuf,
        /// The private key of that client certificate. Default: EPOCHCTL_KEY.
        key: PathBuf,
        /// A token that may read the scopes. Default: EPOCHCTL_TOKEN_FILE.
        token_file: PathBuf,
        /// The name that certificates must be for.
        audience: String,
        /// How many nodes must have signed a certificate.
        signatures: NonZeroUsize,
        /// Where to keep the trust bundle. Default: beside the SQLite ledger.
        trust_file: PathBuf,
        /// Serve TLS with this certificate chain (PEM).
        tls_cert: PathBuf,
        /// The private key of the TLS certificate.
        tls_key: PathBuf,
        /// Require client certificates that one of these CAs has signed.
        tls_client_ca: PathBuf,
        /// Serve without TLS even on an address that other hosts can reach.
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        allow_plaintext: bool,
        /// The CAs of the upstream's certificate, instead of the system's.
        upstream_ca: PathBuf,
        /// The gateway's client certificate for the upstream.
        upstream_cert: PathBuf,
        /// The private key of the client certificate for the upstream.
        upstream_key: PathBuf,
        /// The gateway's URL as workers write it, if a proxy is in front.
        public_url: String,
        /// The largest request body or MCP message. Default: 32MiB.
        body_max: Size,
        /// Allow %2F within a path segment of a write.
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        encoded_slashes: bool,
        /// A level, or a tracing filter. Default: info.
        log: String,
    }
    /// The tools that only read, and so are not fenced.
    #[arg(long = "read-only", value_name = "TOOL,…")]
    #[serde(deserialize_with = "units::one")]
    pub(crate) read_only_tools: Vec<Words>,
    #[command(flatten, next_help_heading = "The route, or the rule for all tools")]
    #[serde(flatten)]
    pub(crate) rule: RuleSettings,
    #[arg(skip)]
    pub(crate) route: Vec<RuleSettings>,
    #[arg(skip)]
    pub(crate) tool: Vec<RuleSettings>,
}

settings! {
    RuleSettings {
        /// A template for the scope, such as reports/{id}, mail/{body.to} or mail/{arguments.to}.
        scope: String,
        /// Instead of a template: use the certificate's scope, if it has this prefix.
        scope_prefix: String,
        /// A pattern such as /reports/{id}. Default: every path.
        path: String,
        /// The HTTP methods, such as POST,PUT. Default: all but GET, HEAD and OPTIONS.
        methods: Words,
        /// A template for the intent id. Default: the caller's idempotency key.
        intent: String,
        /// Demand the holder's proof of possession.
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        proof: bool,
        /// How long a write waits for open calls before it is refused. Default: 3s.
        wait: Span,
        /// How long the upstream has to answer. Default: 60s.
        timeout: Span,
        /// How long the API honours Idempotency-Key, such as 24h. The gateway then settles a doubt
        /// by sending the call again.
        idempotent_for: Span,
        /// The write is harmless to repeat, so it needs no intent id under a task.
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        repeatable: bool,
        /// Refused, with its upgrade step.
        #[arg(hide = true)]
        ignored_headers: Words,
        /// Answers that count as a success: HTTP statuses, JSON-RPC errors, isError or failed.
        #[arg(allow_hyphen_values = true)]
        done: Words,
        /// Answers that end a call as failed. A failed call may still have had an effect.
        #[arg(allow_hyphen_values = true)]
        failed: Words,
        /// Answers that mean that the call had no effect, and may be repeated.
        #[arg(allow_hyphen_values = true)]
        not_done: Words,
        /// Answers after which the call may still take effect.
        #[arg(allow_hyphen_values = true)]
        in_doubt: Words,
    }
    /// The tool's name, in a rule for a tool.
    #[arg(skip)]
    pub(crate) name: Option<String>,
    #[arg(skip)]
    pub(crate) read_only: Option<bool>,
    #[arg(skip)]
    pub(crate) check: Option<CheckSettings>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CheckSettings {
    pub(crate) path: String,
    pub(crate) contains: Option<String>,
    pub(crate) absent_after: Option<Span>,
}

impl RuleSettings {
    pub(crate) fn has_scope(&self) -> bool {
        self.scope.is_some() || self.scope_prefix.is_some()
    }

    pub(crate) fn with_defaults(&self, defaults: &Self) -> Self {
        let scoped = if self.has_scope() { self } else { defaults };
        Self {
            scope: scoped.scope.clone(),
            scope_prefix: scoped.scope_prefix.clone(),
            check: self.check.as_ref().or(defaults.check.as_ref()).cloned(),
            ..self.clone().or(defaults)
        }
    }

    /// How long a write waits for open calls. The default is below the 5 s after which common
    /// clients give up.
    pub(crate) fn wait(&self) -> Duration {
        self.wait.map_or(Duration::from_secs(3), |span| span.0)
    }

    /// How long the upstream honours idempotency keys. A route sets `0s` to opt out of the default.
    pub(crate) fn idempotent_for(&self) -> Option<Duration> {
        self.idempotent_for
            .map(|span| span.0)
            .filter(|time| !time.is_zero())
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.map_or(Duration::from_secs(60), |span| span.0)
    }
}

impl Settings {
    /// Returns these flags, with missing values filled in from the settings file and the
    /// environment.
    pub(crate) fn load(&self) -> Result<Self> {
        let file = self
            .config
            .as_deref()
            .map(Self::read)
            .transpose()?
            .unwrap_or_default();
        let environment = Self {
            pin: variable("EPOCH_PIN"),
            ledger: variable("EPOCH_LEDGER"),
            endpoints: variable("EPOCHCTL_ENDPOINTS").map(Into::into),
            ca: variable("EPOCHCTL_CA").map(Into::into),
            cert: variable("EPOCHCTL_CERT").map(Into::into),
            key: variable("EPOCHCTL_KEY").map(Into::into),
            token_file: variable("EPOCHCTL_TOKEN_FILE").map(Into::into),
            ..Self::default()
        };
        let mut all = self.clone().or(&file).or(&environment);
        all.rule = self.rule.with_defaults(&file.rule);
        all.read_only_tools.extend(file.read_only_tools);
        all.route = file.route;
        all.tool = file.tool;
        Ok(all)
    }

    /// Defaults `certificate_file` to the certificate of `epochctl run`. Only a stdio wrapper does
    /// so, because a listener would lend the certificate to everyone on the host.
    pub(crate) fn for_stdio(mut self) -> Self {
        let inherited = variable("EPOCH_CERT_FILE").map(Into::into);
        self.certificate_file = self.certificate_file.or(inherited);
        self
    }

    fn read(path: &Path) -> Result<Self> {
        let mut settings =
            Self::parse(&read_text(path)?).with_context(|| path.display().to_string())?;
        let folder = path.parent().unwrap_or(path);
        let paths = [
            &mut settings.certificate_file,
            &mut settings.header_file,
            &mut settings.ca,
            &mut settings.cert,
            &mut settings.key,
            &mut settings.token_file,
            &mut settings.trust_file,
            &mut settings.tls_cert,
            &mut settings.tls_key,
            &mut settings.tls_client_ca,
            &mut settings.upstream_ca,
            &mut settings.upstream_cert,
            &mut settings.upstream_key,
        ];
        for path in paths.into_iter().flatten() {
            *path = folder.join(&path);
        }
        if let Some(ledger) = settings
            .ledger
            .as_mut()
            .filter(|ledger| !is_url(ledger) && !ledger.starts_with("~/"))
        {
            *ledger = folder.join(trimmed(ledger)).display().to_string();
        }
        Ok(settings)
    }

    /// Parses a settings file. No error repeats a line of it, because that may hold a password.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let settings: Self = toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start));
            match before.filter(|before| !before.is_empty()) {
                Some(before) => anyhow!("line {}: {}", before.split('\n').count(), error.message()),
                None => anyhow!(
                    "{}; `epoch-gateway --help` lists the settings",
                    error.message()
                ),
            }
        })?;
        ensure!(
            settings.rule.read_only.is_none() && settings.rule.name.is_none(),
            "`read_only` and `name` belong under [[route]] or [[tool]]"
        );
        Ok(settings)
    }

    /// Like [`load`](Self::load), for a reload. Fails if `--pin` hides another pin in the file,
    /// because the owner would believe that the gateway has dropped an old root key.
    pub(crate) fn load_again(&self) -> Result<Self> {
        let file = self.config.as_deref().map(Self::read).transpose()?;
        let pins = |settings: &Self| settings.pin.as_deref().map(str::parse::<Pins>);
        let both = pins(self).zip(file.as_ref().and_then(pins));
        ensure!(
            both.is_none_or(|(flag, file)| flag == file),
            "--pin overrides the settings file's pin: restart without that flag"
        );
        self.load()
    }

    pub(crate) fn pins(&self) -> Result<Pins> {
        let pin = self
            .pin
            .as_deref()
            .context("give --pin, as `epochctl key pin` prints it")?;
        pin.parse().context("pin")
    }

    pub(crate) fn has_checks(&self) -> bool {
        let mut rules = self.route.iter().chain(&self.tool).chain([&self.rule]);
        rules.any(|rule| rule.check.is_some())
    }

    pub(crate) fn body_bytes_max(&self) -> usize {
        self.body_max.map_or(32 << 20, |size| size.0)
    }

    pub(crate) fn cluster(&self) -> Result<Client> {
        let pair = pair(&self.cert, &self.key, "cert and key")?;
        let has_tls = self.ca.is_some() || pair.is_some();
        let options = Options {
            // The deadline is short, because a write may wait for it, but long enough for a leader
            // election.
            deadline: Duration::from_secs(3),
            attempt_timeout: Duration::from_secs(1),
            tls: has_tls
                .then(|| Tls::from_files(self.ca.as_deref(), pair))
                .transpose()?,
            token: self
                .token_file
                .as_ref()
                .map(Token::from_file)
                .transpose()
                .context("token_file")?,
            ..Options::default()
        };
        let local = "127.0.0.1:7600,127.0.0.1:7601,127.0.0.1:7602".to_owned();
        let endpoints = self.endpoints.clone().unwrap_or(local.into()).parsed()?;
        Ok(Client::connect(endpoints, options)?)
    }
}

/// Whether the setting `ledger` names a database server.
pub(crate) fn is_url(ledger: &str) -> bool {
    ledger.contains("://")
}

/// An environment variable. An empty one counts as unset.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name)
        .ok()
        .filter(|value| !value.trim().is_empty())
}

/// A certificate and its key.
pub(crate) fn pair<'a>(
    cert: &'a Option<PathBuf>,
    key: &'a Option<PathBuf>,
    names: &str,
) -> Result<Option<(&'a Path, &'a Path)>> {
    ensure!(cert.is_some() == key.is_some(), "give both {names}");
    Ok(cert.as_deref().zip(key.as_deref()))
}

/// Reads a text file, which is in UTF-8 unless its byte-order mark says UTF-16.
pub(crate) fn read_text(path: &Path) -> Result<String> {
    let read = || anyhow::Ok(decode_text(&std::fs::read(path)?)?.into_owned());
    read().with_context(|| format!("cannot read {}", epoch_core::path_unless_secret(path)))
}
