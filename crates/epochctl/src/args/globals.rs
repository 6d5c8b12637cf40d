//! The options that every command has, and the client that they configure.

use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use epoch_client::{ATTEMPT_TIMEOUT_DEFAULT, Client, Endpoint, EndpointError, Options, Tls, Token};
use epoch_core::{error_chain, path_unless_secret};

use crate::exit::{CliError, CliResult};
use crate::output::{Printer, remark};
use crate::{files, times};

/// The most that is read of a PEM file. Every certificate chain or set of CAs is smaller.
const PEM_BYTES_MAX: usize = 1 << 20;

/// The options that every command accepts. Their files are read only when a command connects, so an
/// offline command works without them.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Connection and output")]
pub(crate) struct Globals {
    /// Client addresses of the nodes, with https:// if they use TLS. One address is enough to find the
    /// leader.
    #[arg(long, global = true, env = "EPOCHCTL_ENDPOINTS", value_parser = endpoints)]
    #[arg(value_name = "HOST:PORT,…", default_value = LOCAL_ENDPOINTS)]
    endpoints: Vec<EndpointList>,

    /// How to print results: as a table, or as JSON with stable names.
    #[arg(id = "output", short, long, global = true, env = "EPOCHCTL_OUTPUT")]
    #[arg(value_enum, value_name = "OUTPUT", default_value = "table")]
    pub(crate) printer: Printer,

    /// Short for --output json.
    #[arg(long, global = true)]
    pub(crate) json: bool,

    /// How long a call may take, including retries.
    #[arg(long, global = true, value_parser = super::values::positive, value_name = "DURATION", default_value = "10s")]
    pub(crate) deadline: Duration,

    /// The CAs that sign the nodes' certificates (PEM), instead of the system's. Endpoints without a
    /// scheme then use https://.
    #[arg(long, global = true, env = "EPOCHCTL_CA", value_name = "FILE")]
    ca: Option<PathBuf>,

    /// This client's certificate and its chain (PEM). Needs --key. If the files are renewed, new
    /// connections use the new certificate.
    #[arg(long, global = true, env = "EPOCHCTL_CERT", value_name = "FILE")]
    cert: Option<PathBuf>,

    /// The certificate's private key (PEM).
    #[arg(long, global = true, env = "EPOCHCTL_KEY", value_name = "FILE")]
    #[arg(hide_env_values = true)]
    key: Option<PathBuf>,

    /// A file with a bearer token to send with every call. If the file changes, the new token is used.
    #[arg(long, global = true, env = "EPOCHCTL_TOKEN_FILE", value_name = "FILE")]
    #[arg(hide_env_values = true)]
    token_file: Option<PathBuf>,

    // The credentials are cached, because a command may create several clients, and a pipe can be read
    // only once. `Tls` and `Token` reload a regular file by themselves when it changes.
    #[arg(skip)]
    loaded_tls: OnceLock<Tls>,
    #[arg(skip)]
    loaded_token: OnceLock<Token>,
}

const LOCAL_ENDPOINTS: &str = "127.0.0.1:7600,127.0.0.1:7601,127.0.0.1:7602";

/// One value of `--endpoints`: addresses separated by commas or spaces.
#[derive(Debug, Clone)]
struct EndpointList(Vec<Endpoint>);

fn endpoints(text: &str) -> Result<EndpointList, EndpointError> {
    let parts = text.split(',').flat_map(str::split_whitespace);
    let endpoints: Result<_, _> = parts.map(str::parse).collect();
    endpoints.map(EndpointList)
}

impl Globals {
    /// Creates a client for all endpoints. If no endpoint is reachable, a note is printed once, to
    /// explain why the command is slow.
    pub(crate) fn client(&self) -> CliResult<Client> {
        let client = self.connect(self.endpoints())?;
        let unreachable = client.unreachable();
        let deadline = times::human(self.deadline);
        tokio::spawn(async move {
            let why = unreachable.await;
            remark(format!("{why}; trying again (--deadline is {deadline})"));
        });
        Ok(client)
    }

    pub(crate) fn endpoints(&self) -> impl Iterator<Item = Endpoint> {
        self.endpoints.iter().flat_map(|list| list.0.clone())
    }

    pub(crate) fn connect(&self, to: impl IntoIterator<Item = Endpoint>) -> CliResult<Client> {
        Ok(Client::connect(to, self.options()?)?)
    }

    pub(crate) fn options(&self) -> CliResult<Options> {
        Ok(Options {
            deadline: self.deadline,
            attempt_timeout: ATTEMPT_TIMEOUT_DEFAULT.min(self.deadline),
            tls: self.tls()?,
            token: self.token()?,
            ..Options::default()
        })
    }

    pub(crate) fn tls(&self) -> CliResult<Option<Tls>> {
        if let Some(tls) = self.loaded_tls.get() {
            return Ok(Some(tls.clone()));
        }
        if self.cert.is_some() != self.key.is_some() {
            let next_step = "give both --cert and --key (EPOCHCTL_CERT and EPOCHCTL_KEY)";
            return Err(CliError::usage("a certificate needs its key", next_step));
        }
        let read = |path: &Option<PathBuf>, what| {
            let path = path.as_ref();
            path.map(|path| files::read_file(path, what, PEM_BYTES_MAX))
                .transpose()
        };
        let cert = read(&self.cert, "certificate")?;
        let key = read(&self.key, "key")?;
        let ca = read(&self.ca, "CAs")?;
        if ca.is_none() && cert.is_none() {
            return Ok(None);
        }
        let tls = Tls::new(ca.as_deref(), cert.as_deref().zip(key.as_deref()));
        let next_step = "check the files of --ca, --cert and --key";
        let tls = tls.map_err(|error| CliError::from(error).with_next_step(next_step))?;
        let pair = self.cert.as_deref().zip(self.key.as_deref());
        let tls = tls.renewed_from(self.ca.as_deref(), pair);
        Ok(Some(self.loaded_tls.get_or_init(|| tls).clone()))
    }

    /// The files that were given for TLS and the token, each with its flag.
    pub(crate) fn credential_files(&self) -> Vec<(&'static str, PathBuf)> {
        let files = [
            ("--ca", &self.ca),
            ("--cert", &self.cert),
            ("--key", &self.key),
            ("--token-file", &self.token_file),
        ];
        files
            .into_iter()
            .filter_map(|(flag, file)| Some((flag, file.clone()?)))
            .collect()
    }

    fn token(&self) -> CliResult<Option<Token>> {
        let Some(path) = &self.token_file else {
            return Ok(None);
        };
        if let Some(token) = self.loaded_token.get() {
            return Ok(Some(token.clone()));
        }
        let token = Token::from_file(path).map_err(|error| {
            let message = format!("{}: {}", path_unless_secret(path), error_chain(&error));
            let next_step =
                "--token-file and EPOCHCTL_TOKEN_FILE take the name of a file that holds the token";
            CliError::usage(message, next_step)
        })?;
        Ok(Some(self.loaded_token.get_or_init(|| token).clone()))
    }
}

#[cfg(test)]
mod tests {
    use crate::exit::USAGE;
    use crate::testing::{file_with, parse};

    #[test]
    fn credentials_that_can_be_read_only_once_serve_every_client() {
        let key = epochd_enrolment::TlsKey::generate().unwrap();
        let (_ca_file, ca) = file_with(&key.as_authority("a CA").unwrap());
        let (_token_file, token) = file_with("s3cret");
        let globals = parse(&format!("status --ca {ca} --token-file {token}"))
            .unwrap()
            .globals;
        globals.options().unwrap();
        for path in [ca, token] {
            std::fs::write(path, "").unwrap();
        }
        let again = globals.options().unwrap();
        assert!(again.tls.is_some() && again.token.is_some());
    }

    #[test]
    fn missing_and_malformed_credentials_are_usage_errors() {
        let (_file, path) = file_with("no certificate, and no token");
        let globals = |option| parse(&format!("status {option} {path}")).unwrap().globals;
        for option in ["--cert", "--ca", "--ca /nowhere/ca.pem --token-file"] {
            assert_eq!(globals(option).tls().unwrap_err().code, USAGE, "{option}");
        }
        let error = globals("--token-file").token().unwrap_err();
        assert!(error.code == USAGE && !error.message.contains("no token"));

        std::fs::write(&path, "s3cret\n").unwrap();
        assert!(globals("--token-file").token().unwrap().is_some());
        assert!(globals("--token-file").tls().unwrap().is_none());
    }
}
