//! From a URL and AWS's variables to a store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::trimmed;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Setting};
use object_store::path::Path;
use object_store::{BackoffConfig, Certificate, ClientOptions, RetryConfig};
use percent_encoding::percent_decode_str;

use super::bucket::Bucket;
use super::error::{ObjectError, ObjectResult};
use super::folder::Folder;
use super::store::Store;
use super::transport::S3Connector;

/// It includes sending a part, so an upload needs about 1 Mbit/s. The library's own time-out covers
/// a whole request, and would end every long download.
const SILENCE_MAX: Duration = Duration::from_secs(300);
/// The library's ten retries then take less than a request's time-out, so their error is reported.
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Above [`SILENCE_MAX`], so that a part that timed out is sent again. Below the 15 minutes for which
/// its signature is valid.
const RETRY_WINDOW: Duration = Duration::from_secs(540);
/// Settings of AWS's tools that the library does not know.
const OWN_SETTINGS: [&str; 2] = ["ca_bundle", "ec2_metadata_disabled"];

pub(super) fn open(url: &str, options: Vec<(String, String)>) -> ObjectResult<Arc<dyn Store>> {
    let url = trimmed(url);
    let store = match url.split_once("://") {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("s3") => bucket(rest, options),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("file") => folder(rest),
        _ => Err("the URL must be s3://BUCKET/PREFIX or file:///FOLDER".to_owned()),
    };
    store.map_err(ObjectError::Invalid)
}

fn folder(rest: &str) -> Result<Arc<dyn Store>, String> {
    let rest = rest.strip_prefix("localhost").unwrap_or(rest);
    let mut path = percent_decode_str(rest).decode_utf8_lossy();
    // `file://$PWD` is not encoded.
    if std::fs::metadata(&*path).is_err() {
        path = rest.into();
    }
    if !path.starts_with('/') {
        return Err(format!(
            "{rest:?} is no absolute path; write file:///FOLDER"
        ));
    }
    match std::fs::metadata(format!("{path}/.")) {
        Ok(_) => Ok(Arc::new(Folder(path.into_owned().into()))),
        Err(error) => Err(format!(
            "cannot use the folder {path:?}: {error}; create or mount it"
        )),
    }
}

fn bucket(rest: &str, options: Vec<(String, String)>) -> Result<Arc<dyn Store>, String> {
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_legal = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if bucket.trim_matches('.').is_empty() || !bucket.chars().all(is_legal) {
        let advice = "write s3://BUCKET/PREFIX, and set the server in AWS_ENDPOINT_URL";
        return Err(format!("the URL names no valid bucket; {advice}"));
    }
    // As with `aws s3`, the prefix is literal text.
    let prefix = Vec::from_iter(prefix.split('/').filter(|part| !part.is_empty())).join("/");
    let prefix = Path::parse(prefix).map_err(|error| format!("{error}; correct the URL"))?;
    let settings = settings(options)?;
    require_credentials(&settings)?;
    let endpoint = settings.get("endpoint_url_s3").or(settings.get("endpoint"));
    if endpoint.is_some_and(|it| it.contains('@')) {
        return Err("the endpoint has a user name; move it to AWS_ACCESS_KEY_ID".to_owned());
    }
    let is_url = |it: &&String| {
        it.parse::<http::Uri>()
            .is_ok_and(|it| matches!(it.scheme_str(), Some("http" | "https")))
    };
    if let Some(endpoint) = endpoint.filter(|it| !is_url(it)) {
        return Err(format!(
            "the endpoint {endpoint:?} is no URL; write it as https://HOST:PORT"
        ));
    }
    let mut client = ClientOptions::new()
        .with_allow_http(endpoint.is_some_and(|it| it.to_ascii_lowercase().starts_with("http://")))
        .with_timeout_disabled()
        .with_read_timeout(SILENCE_MAX);
    let mut connector = S3Connector::default();
    if let Some(file) = settings.get("ca_bundle") {
        let unreadable = |why: String| format!("cannot read {file}: {why}; check AWS_CA_BUNDLE");
        let pem = std::fs::read(file).map_err(|error| unreadable(error.to_string()))?;
        connector.roots_pem = epoch_core::without_bom(&pem).to_vec();
        let roots = Certificate::from_pem_bundle(&connector.roots_pem);
        let roots = roots.map_err(|error| unreadable(error.to_string()))?;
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
    let store = Arc::new(store.map_err(|error| format!("{error}; check the AWS_* variables"))?);
    let at = endpoint.map(|it| format!(" at {it}")).unwrap_or_default();
    let name = format!("s3://{bucket}/{prefix}{at}");
    Ok(Arc::new(Bucket {
        store,
        prefix,
        name,
        can_stall: true,
        unquotes_etags: Arc::default(),
    }))
}

fn known(name: &str) -> Option<Setting> {
    format!("aws_{name}").parse().or_else(|_| name.parse()).ok()
}

/// The variables, and over them the options, by their shortest names. An empty value is unset.
fn settings(options: Vec<(String, String)>) -> Result<BTreeMap<String, String>, String> {
    let entry = |(name, value): (String, String)| {
        let name = name.to_ascii_lowercase();
        let name = name.trim_start_matches("aws_");
        let name = known(name).map_or(name.to_owned(), |it| it.as_ref().replace("aws_", ""));
        Some((name, trimmed(&value).to_owned())).filter(|(_, value)| !value.is_empty())
    };
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .filter(|(name, _)| name.starts_with("AWS_"));
    let mut settings = BTreeMap::from_iter(variables.filter_map(entry));
    for (name, value) in BTreeMap::from_iter(options.into_iter().filter_map(entry)) {
        match name.as_str() {
            "endpoint" => drop(settings.remove("endpoint_url_s3")),
            "access_key_id" => drop(settings.remove("session_token")),
            name if known(name).is_some() || OWN_SETTINGS.contains(&name) => {}
            name => {
                return Err(format!(
                    "there is no option {name:?}; use the name of an AWS_* variable"
                ));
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
        Some((name, _)) => Err(format!(
            "the setting {name} has a control character; remove it"
        )),
        None => Ok(settings),
    }
}

/// Without other credentials, the library asks EC2's metadata service. It reads no profiles, and does
/// not know the variable that forbids this, so it could act under a role that the user did not mean.
fn require_credentials(settings: &BTreeMap<String, String>) -> Result<(), String> {
    let is_true = |name| {
        settings
            .get(name)
            .is_some_and(|it| it.eq_ignore_ascii_case("true"))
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
    Err(
        "there are no credentials for S3; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; for a \
         profile, run: eval \"$(aws configure export-credentials --format env)\""
            .to_owned(),
    )
}
