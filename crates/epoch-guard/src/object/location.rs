//! Opens a store from a URL and AWS's environment variables.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::trimmed;
use futures::FutureExt as _;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Setting};
use object_store::path::Path;
use object_store::{BackoffConfig, Certificate, ClientOptions, RetryConfig};
use percent_encoding::percent_decode_str;

use super::bucket::Bucket;
use super::error::{ObjectError, ObjectResult};
use super::folder::Folder;
use super::probe;
use super::store::Store;
use super::transport::S3Connector;

/// How long the store may stay silent. The time includes sending a part, so an upload needs about 1
/// Mbit/s. The library's own time-out is not used, because it covers a whole request, and would
/// abort every long download.
const SILENCE_MAX: Duration = Duration::from_secs(300);
/// The time-out for connecting. It includes the DNS lookup, where each silent name server costs 5
/// s.
const CONNECT_WITHIN: Duration = Duration::from_secs(12);
/// The longest pause between retries. With this limit, the library's ten retries finish before the
/// request times out, so the caller sees the real error instead of a time-out.
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// How long the library retries a request. This is above [`SILENCE_MAX`], so that a part that timed
/// out is sent again, and below the 15 minutes for which a signature is valid.
const RETRY_WINDOW: Duration = Duration::from_secs(540);
/// Settings of AWS's tools that the library does not know.
const OWN_SETTINGS: [&str; 2] = ["ca_bundle", "ec2_metadata_disabled"];

/// The reason why a URL and the settings do not identify a store. Callers get it as
/// [`ObjectError::Invalid`].
#[derive(Debug, thiserror::Error)]
pub(super) enum LocationError {
    #[error("the URL must be s3://BUCKET/PREFIX or file:///FOLDER")]
    Scheme,
    #[error("{path:?} is no absolute path; write file:///FOLDER")]
    RelativePath { path: String },
    #[error("cannot use the folder {path:?}: {source}; create or mount it")]
    Folder { path: String, source: io::Error },
    #[error(
        "the URL names no valid bucket; write s3://BUCKET/PREFIX, and set the server in AWS_ENDPOINT_URL"
    )]
    BucketName,
    #[error("{0}; correct the URL")]
    Prefix(#[source] object_store::path::Error),
    #[error("there is no option {name:?}; use the name of an AWS_* variable")]
    UnknownOption { name: String },
    #[error("the setting {name} has a control character; remove it")]
    ControlCharacter { name: String },
    #[error(
        "there are no credentials for S3; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; for a \
         profile, run: eval \"$(aws configure export-credentials --format env)\""
    )]
    NoCredentials,
    #[error("the endpoint has a user name; move it to AWS_ACCESS_KEY_ID")]
    UserInEndpoint,
    #[error("the endpoint {endpoint:?} is no URL; write it as https://HOST:PORT")]
    Endpoint { endpoint: String },
    #[error("cannot read {file}: {source}; check AWS_CA_BUNDLE")]
    CaBundle { file: String, source: io::Error },
    #[error("{0}; check the AWS_* variables")]
    Client(#[source] object_store::Error),
}

impl From<LocationError> for ObjectError {
    fn from(error: LocationError) -> Self {
        Self::Invalid(error.to_string())
    }
}

/// Where a guard keeps its scopes.
#[derive(Debug)]
pub(super) enum Location {
    Bucket(Bucket),
    Folder(Folder),
}

impl Location {
    pub(super) fn open(url: &str, options: Vec<(String, String)>) -> Result<Self, LocationError> {
        let (scheme, rest) = trimmed(url)
            .split_once("://")
            .ok_or(LocationError::Scheme)?;
        match scheme.to_ascii_lowercase().as_str() {
            "s3" => bucket(rest, options).map(Self::Bucket),
            "file" => folder(rest).map(Self::Folder),
            _ => Err(LocationError::Scheme),
        }
    }

    pub(super) fn store(&self) -> &dyn Store {
        match self {
            Self::Bucket(bucket) => bucket,
            Self::Folder(folder) => folder,
        }
    }

    /// Checks that [`Store::remove_if_unchanged`] is conditional. It must follow [`Self::probe`].
    pub(super) async fn probe_removal(&self, folder: &str) -> ObjectResult<()> {
        match self {
            Self::Bucket(bucket) => probe::removal(bucket, folder).await,
            Self::Folder(_) => Ok(()),
        }
    }

    /// Checks that [`Store::swap`] is conditional, within a scope's folder.
    pub(super) async fn probe(&self, folder: &str) -> ObjectResult<()> {
        match self {
            // Boxed, so that this rare step does not enlarge the future of every write.
            Self::Bucket(bucket) => probe::run(bucket, folder).boxed().await,
            // A folder needs no probe: on a file system without locks, `swap` itself fails.
            Self::Folder(_) => Ok(()),
        }
    }
}

fn folder(rest: &str) -> Result<Folder, LocationError> {
    let rest = rest.trim_prefix("localhost");
    let mut path = percent_decode_str(rest).decode_utf8_lossy();
    // Fall back to the literal text, because a URL such as `file://$PWD` is not percent-encoded.
    if std::fs::metadata(&*path).is_err() {
        path = rest.into();
    }
    if !path.starts_with('/') {
        return Err(LocationError::RelativePath {
            path: rest.to_owned(),
        });
    }
    match std::fs::metadata(format!("{path}/.")) {
        Ok(_) => Ok(Folder(path.into_owned().into())),
        Err(source) => Err(LocationError::Folder {
            path: path.into_owned(),
            source,
        }),
    }
}

fn bucket(rest: &str, options: Vec<(String, String)>) -> Result<Bucket, LocationError> {
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_legal = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if bucket.trim_matches('.').is_empty() || !bucket.chars().all(is_legal) {
        return Err(LocationError::BucketName);
    }
    // As with `aws s3`, the prefix is literal text.
    let prefix = prefix
        .split('/')
        .filter(|part| !part.is_empty())
        .collect::<Vec<_>>()
        .join("/");
    let prefix = Path::parse(prefix).map_err(LocationError::Prefix)?;
    let settings = settings(options)?;
    require_credentials(&settings)?;
    let endpoint = settings.get("endpoint_url_s3").or(settings.get("endpoint"));
    if endpoint.is_some_and(|endpoint| endpoint.contains('@')) {
        return Err(LocationError::UserInEndpoint);
    }
    let is_url = |endpoint: &&String| {
        endpoint
            .parse::<http::Uri>()
            .is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")))
    };
    if let Some(endpoint) = endpoint.filter(|endpoint| !is_url(endpoint)) {
        return Err(LocationError::Endpoint {
            endpoint: endpoint.clone(),
        });
    }
    let mut client = ClientOptions::new()
        .with_allow_http(
            endpoint.is_some_and(|endpoint| endpoint.to_ascii_lowercase().starts_with("http://")),
        )
        .with_timeout_disabled()
        .with_connect_timeout(CONNECT_WITHIN)
        .with_read_timeout(SILENCE_MAX);
    let mut connector = S3Connector::default();
    if let Some(file) = settings.get("ca_bundle") {
        let unreadable = |source| LocationError::CaBundle {
            file: file.clone(),
            source,
        };
        let pem = std::fs::read(file).map_err(unreadable)?;
        connector.roots_pem = epoch_core::decode_text_lossy(&pem).as_bytes().to_vec();
        let roots = Certificate::from_pem_bundle(&connector.roots_pem);
        let roots = roots.map_err(|error| unreadable(io::Error::other(error)))?;
        client = roots
            .into_iter()
            .fold(client, ClientOptions::with_root_certificate);
    }
    let mut builder = AmazonS3Builder::new()
        .with_client_options(client)
        .with_http_connector(connector)
        .with_disable_bulk_delete(true)
        .with_retry(RetryConfig {
            backoff: BackoffConfig {
                max_backoff: BACKOFF_MAX,
                ..BackoffConfig::default()
            },
            retry_timeout: RETRY_WINDOW,
            ..RetryConfig::default()
        });
    for (name, value) in &settings {
        if let Some(setting) = known(name) {
            builder = builder.with_config(setting, value);
        }
    }
    let store = builder.with_bucket_name(bucket).build();
    let store = Arc::new(store.map_err(LocationError::Client)?);
    let at = endpoint
        .map(|endpoint| format!(" at {endpoint}"))
        .unwrap_or_default();
    let name = format!("s3://{bucket}/{prefix}{at}");
    Ok(Bucket {
        store,
        prefix,
        name,
        can_stall: true,
        unquotes_etags: Arc::default(),
    })
}

fn known(name: &str) -> Option<Setting> {
    format!("aws_{name}").parse().or_else(|_| name.parse()).ok()
}

/// Merges the environment variables with the options, which take precedence. Each setting is keyed
/// by its shortest name. An empty value counts as unset.
fn settings(options: Vec<(String, String)>) -> Result<BTreeMap<String, String>, LocationError> {
    let normalized = |(name, value): (String, String)| {
        let name = name.to_ascii_lowercase();
        let name = name.trim_start_matches("aws_");
        let name = known(name).map_or(name.to_owned(), |setting| {
            setting.as_ref().replace("aws_", "")
        });
        Some((name, trimmed(&value).to_owned())).filter(|(_, value)| !value.is_empty())
    };
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .filter(|(name, _)| name.starts_with("AWS_"));
    let mut settings: BTreeMap<_, _> = variables.filter_map(normalized).collect();
    for (name, value) in options
        .into_iter()
        .filter_map(normalized)
        .collect::<BTreeMap<_, _>>()
    {
        match name.as_str() {
            "endpoint" => drop(settings.remove("endpoint_url_s3")),
            "access_key_id" => drop(settings.remove("session_token")),
            name if known(name).is_some() || OWN_SETTINGS.contains(&name) => {}
            _ => {
                return Err(LocationError::UnknownOption { name });
            }
        }
        settings.insert(name, value);
    }
    // The library panics on a value that does not fit into a header.
    match settings.iter().find(|(name, value)| {
        name.as_str() != "proxy_ca_certificate"
            && known(name).is_some()
            && value.contains(char::is_control)
    }) {
        Some((name, _)) => Err(LocationError::ControlCharacter { name: name.clone() }),
        None => Ok(settings),
    }
}

/// Fails if the S3 library would get its credentials from EC2's metadata service against the user's
/// wishes. The library falls back to that service if it has no other credentials. It ignores AWS
/// profiles and `AWS_EC2_METADATA_DISABLED`, so it could act under a role that the user did not
/// intend.
fn require_credentials(settings: &BTreeMap<String, String>) -> Result<(), LocationError> {
    let is_true = |name| {
        settings
            .get(name)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    };
    let has = |names: &[&str]| names.iter().all(|&name| settings.contains_key(name));
    let has_source = is_true("skip_signature")
        || has(&["access_key_id"])
        || has(&["web_identity_token_file", "role_arn"])
        || has(&["container_credentials_relative_uri"])
        || has(&[
            "container_credentials_full_uri",
            "container_authorization_token_file",
        ]);
    let has_profile = has(&["profile"])
        || has(&["shared_credentials_file"])
        || std::env::home_dir().is_some_and(|home| home.join(".aws/credentials").exists());
    if has_source || !(has_profile || is_true("ec2_metadata_disabled")) {
        return Ok(());
    }
    Err(LocationError::NoCredentials)
}
