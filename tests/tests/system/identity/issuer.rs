//! This module defines an issuer on loopback, whose answers a test can change.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::signer::JwtSigner;

pub(super) const DISCOVERY: &str = "/.well-known/openid-configuration";
pub(super) const KEYS: &str = "/keys";

#[derive(Clone)]
pub(super) struct LocalIssuer {
    pub(super) url: String,
    /// The issuer's self-signed certificate, as PEM.
    pub(super) ca: String,
    /// The complete replies, by path. A request for any other path hangs until that path has a
    /// reply.
    replies: watch::Sender<BTreeMap<&'static str, String>>,
    heads: watch::Sender<Vec<String>>,
}

impl LocalIssuer {
    pub(super) async fn start(is_tls: bool) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let tls = rustls::ServerConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth();
        let tls = TlsAcceptor::from(Arc::new(
            tls.with_single_cert(vec![own.cert.der().clone()], key)?,
        ));
        let scheme = if is_tls { "https" } else { "http" };
        let issuer = Self {
            url: format!("{scheme}://{}", listener.local_addr()?),
            ca: own.cert.pem(),
            replies: watch::Sender::default(),
            heads: watch::Sender::default(),
        };
        let serving = issuer.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (issuer, tls) = (serving.clone(), tls.clone());
                tokio::spawn(async move {
                    match is_tls {
                        true => issuer.serve(tls.accept(stream).await?).await,
                        false => issuer.serve(stream).await,
                    }
                });
            }
        });
        Ok(issuer)
    }

    async fn serve(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<()> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await?.into());
        }
        self.heads.send_modify(|heads| heads.push(head.clone()));
        let path = head.split(' ').nth(1).unwrap_or_default();
        let mut replies = self.replies.subscribe();
        let reply = replies.wait_for(|all| all.contains_key(path)).await?[path].clone();
        stream.write_all(reply.as_bytes()).await?;
        Ok(stream.shutdown().await?)
    }

    /// Sets the reply for `path`. In `status`, header lines may follow the status.
    pub(super) fn answer(&self, path: &'static str, status: &str, body: &Value) {
        let reply = format!("HTTP/1.1 {status}\r\nconnection: close\r\n\r\n{body}");
        self.replies
            .send_modify(|all| drop(all.insert(path, reply)));
    }

    pub(super) fn publish(&self, keys: &[&JwtSigner]) {
        let keys: Vec<_> = keys.iter().map(|key| key.jwk()).collect();
        self.answer(KEYS, "200 OK", &json!({"keys": keys}));
        let document = json!({"issuer": self.url, "jwks_uri": format!("{}{KEYS}", self.url)});
        self.answer(DISCOVERY, "200 OK", &document);
    }

    pub(super) fn hang(&self) {
        self.replies.send_modify(BTreeMap::clear);
    }

    /// How many requests had this text in their head.
    pub(super) fn requests(&self, with: &str) -> usize {
        self.heads
            .borrow()
            .iter()
            .filter(|head| head.contains(with))
            .count()
    }
}
