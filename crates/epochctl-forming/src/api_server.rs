//! Calls to the Kubernetes API server, as the service account of this process's pod.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, io};

use reqwest::{Certificate, Client, RequestBuilder, StatusCode, redirect};
use serde_json::Value;

/// Where the kubelet mounts the pod's credentials.
const ACCOUNT_FOLDER: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The time-out of a request. It allows for an admission webhook, which may take 30 s.
const REQUEST_WITHIN: Duration = Duration::from_secs(40);

/// Why a call got no answer. After a failed request, a write's outcome is unknown.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// The environment names no API server.
    #[error(
        "keys in Kubernetes work only in a pod, and {0} is not set. Elsewhere, give --keys a folder"
    )]
    OutsidePod(&'static str),
    /// A file of the service account is unreadable.
    #[error("{} cannot be read: the pod needs automountServiceAccountToken", file.display())]
    Account {
        /// The file.
        file: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The API server gave no usable answer.
    #[error("the call to the Kubernetes API server failed; check that this pod can reach it")]
    Request(#[from] reqwest::Error),
}

/// The API server, and the pod's namespace.
#[derive(Debug)]
pub(crate) struct ApiServer {
    /// The scheme, host and port.
    pub(crate) origin: String,
    pub(crate) namespace: String,
    pub(crate) token_file: PathBuf,
    pub(crate) client: Client,
}

impl ApiServer {
    pub(crate) fn in_pod() -> Result<Self, ApiError> {
        let variable = |name| env::var(name).ok().ok_or(ApiError::OutsidePod(name));
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let account = Path::new(ACCOUNT_FOLDER);
        let namespace = read_account_file(&account.join("namespace"))?;
        let ca = read_account_file(&account.join("ca.crt"))?;
        let client = Client::builder()
            .user_agent(concat!("epochctl/", env!("CARGO_PKG_VERSION")))
            .tls_certs_only(Certificate::from_pem_bundle(ca.as_bytes())?)
            .redirect(redirect::Policy::none())
            .no_proxy()
            .timeout(REQUEST_WITHIN)
            .build()?;
        Ok(Self {
            origin: origin(&host, &port),
            namespace,
            token_file: account.join("token"),
            client,
        })
    }

    /// The URL of `path` in the pod's namespace. `group` is `api/v1` or the like.
    pub(crate) fn url(&self, group: &str, path: &str) -> String {
        let (origin, namespace) = (&self.origin, &self.namespace);
        format!("{origin}/{group}/namespaces/{namespace}/{path}")
    }

    /// Sends a request. An answer that is not JSON, such as a proxy's error page, becomes `null`.
    pub(crate) async fn send(
        &self,
        request: RequestBuilder,
    ) -> Result<(StatusCode, Value), ApiError> {
        // Read the token for each request, because the kubelet replaces it.
        let token = read_account_file(&self.token_file)?;
        let response = request.bearer_auth(token).send().await?;
        let status = response.status();
        let body = response.bytes().await?;
        Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
    }
}

fn origin(host: &str, port: &str) -> String {
    if host.contains(':') {
        format!("https://[{host}]:{port}")
    } else {
        format!("https://{host}:{port}")
    }
}

fn read_account_file(file: &Path) -> Result<String, ApiError> {
    let text = fs::read_to_string(file).map_err(|source| ApiError::Account {
        file: file.to_owned(),
        source,
    })?;
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_ipv6_address_gets_brackets() {
        assert_eq!(super::origin("::1", "443"), "https://[::1]:443");
    }
}
