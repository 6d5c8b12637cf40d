//! Implements `holder-key make` and `proof`. A holder needs them if its certificates are bound to its
//! own key.

use std::fmt::Display;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use epoch_core::HolderKey;
use serde_json::json;

use crate::args::{Globals, require};
use crate::commands::verify::unverified_claims;
use crate::exit::{CliError, CliResult};
use crate::files;

const BEGIN: &str = "-----BEGIN PRIVATE KEY-----";
const END: &str = "-----END PRIVATE KEY-----";
/// The bytes that precede the 32 bytes of an Ed25519 private key in PKCS#8 (RFC 8410, section 7). This
/// is version 1 of the format, because few libraries read version 2, the one that also holds the public
/// key.
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];
const KEY_FILE_BYTES_MAX: usize = 4_096;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum HolderKeyCommand {
    /// Create a key, and print its thumbprint for `session open --holder-key`.
    Make {
        /// A new file for the key (PKCS#8, PEM), readable only by its owner.
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
}

impl HolderKeyCommand {
    pub(crate) fn run(self, cli: &Globals) -> CliResult {
        let Self::Make { out } = self;
        let secret = random_secret()?;
        let key = HolderKey::from_seed(&secret).map_err(|error| {
            CliError::local(format!("no key was made: {error}"), "try again later")
        })?;
        files::create_secret(&out, "key", &to_pem(&secret))?;
        let thumbprint = key.thumbprint().to_string();
        let file = out.display().to_string();
        let json = json!({ "thumbprint": thumbprint, "jwk": key.public_jwk(), "file": file });
        cli.printer.result(&json, || thumbprint)
    }
}

pub(crate) fn random_secret() -> CliResult<[u8; 32]> {
    let mut secret = [0; 32];
    let filled = aws_lc_rs::rand::fill(&mut secret).ok().map(|()| secret);
    filled.ok_or_else(|| CliError::local("the system has no random bytes", "try again later"))
}

#[derive(Debug, clap::Args)]
pub(crate) struct ProofArgs {
    /// The holder's key, as `holder-key make` wrote it.
    #[arg(long, value_name = "FILE")]
    holder_key: String,
    /// The request's method, such as PUT.
    #[arg(long, value_parser = method)]
    method: String,
    /// The request's URL. Its query is not part of the proof.
    #[arg(long, value_parser = url)]
    url: String,
    /// The certificate sent with the request. `-` reads it from stdin, `@FILE` from a file.
    #[arg(long)]
    certificate: String,
}

fn method(text: &str) -> Result<String, String> {
    let is_valid = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_uppercase());
    require(text.to_owned(), is_valid, "write it as in PUT")
}

fn url(text: &str) -> Result<String, String> {
    let parsed = reqwest::Url::parse(text).map_err(|error| error.to_string())?;
    let is_http = matches!(parsed.scheme(), "http" | "https");
    require(text.to_owned(), is_http, "begin with https:// or http://")
}

impl ProofArgs {
    pub(crate) fn run(self, cli: &Globals) -> CliResult {
        let key = read_key(&self.holder_key)?;
        let certificate = files::read_certificate(&self.certificate)?;
        let thumbprint = key.thumbprint().to_string();
        check_bound_to(&certificate, &thumbprint)?;
        let now_s = epoch_os::clock::unix_ms() / 1_000;
        let jti = uuid::Uuid::new_v4().to_string();
        let proof = key.proof(&self.method, &self.url, &certificate, now_s, &jti);
        let json = json!({ "proof": proof, "thumbprint": thumbprint });
        cli.printer.result(&json, || proof)
    }
}

/// Fails unless the certificate names the key with this thumbprint. Every verifier would refuse a proof
/// by another key.
fn check_bound_to(certificate: &str, thumbprint: &str) -> CliResult {
    let claims = unverified_claims(certificate)
        .ok_or_else(|| CliError::usage("that is not a certificate", "check it"))?;
    let message = match claims["cnf"]["jkt"].as_str() {
        Some(named) if named == thumbprint => return Ok(()),
        Some(named) => format!("the certificate names the key {named}, and this is {thumbprint}"),
        None => "the certificate names no holder's key, so it needs no proof".to_owned(),
    };
    let next_step = "open a session with --holder-key, and use its certificate";
    Err(CliError::usage(message, next_step))
}

fn read_key(given: &str) -> CliResult<HolderKey> {
    let content = files::read_named(given, "key", KEY_FILE_BYTES_MAX)?;
    let refused = |why: &dyn Display| {
        let next_step = "make one with `epochctl holder-key make`";
        CliError::usage(format!("{given} has no holder's key: {why}"), next_step)
    };
    let document =
        from_pem(&content).ok_or_else(|| refused(&"it is not a private key in PEM (PKCS#8)"))?;
    HolderKey::from_pkcs8(&document).map_err(|error| refused(&error))
}

/// Encodes the key as PEM. Its 48 bytes of PKCS#8 make 64 characters, which is exactly one line.
fn to_pem(secret: &[u8; 32]) -> String {
    let body = STANDARD.encode([&PKCS8_PREFIX[..], secret].concat());
    format!("{BEGIN}\n{body}\n{END}\n")
}

fn from_pem(text: &str) -> Option<Vec<u8>> {
    let body = text.trim().strip_circumfix(BEGIN, END)?;
    let body: String = body.split_ascii_whitespace().collect();
    STANDARD.decode(body).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::file_with;

    #[test]
    fn a_key_is_read_as_it_was_written_and_as_openssl_writes_it() {
        let read = |pem: &str| read_key(&file_with(pem).1).map(|key| key.thumbprint());
        let key = HolderKey::from_seed(&[7; 32]).unwrap();
        let pem = to_pem(&[7; 32]);
        assert!(pem.lines().all(|line| line.len() <= 64));
        assert_eq!(read(&pem).unwrap(), key.thumbprint());
        // This key is the example in RFC 8410, section 10.3. `openssl genpkey -algorithm ed25519`
        // writes the same form.
        let openssl = "MC4CAQAwBQYDK2VwBCIEINTuctv5E1hK1bbY8fdp+K06/nwoy/HU++CXqI9EdVhC";
        assert!(read(&format!("{BEGIN}\r\n{openssl}\r\n{END}\r\n")).is_ok());
        for bad in ["", BEGIN, &pem[1..], &format!("{BEGIN}\nAA==\n{END}")] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
