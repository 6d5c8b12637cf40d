//! An issuer's private key.

use anyhow::Result;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{self as aws, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaKeyPair};
use base64::Engine as _;
use serde_json::{Value, json};

use super::changed;

enum PrivateJwk {
    Rsa(RsaKeyPair, &'static dyn aws::RsaEncoding),
    Ecdsa(EcdsaKeyPair, &'static str),
    Ed25519(Ed25519KeyPair),
}

pub(super) struct JwtSigner {
    header: Value,
    key: PrivateJwk,
}

pub(super) fn encoded(bytes: impl AsRef<[u8]>) -> String {
    base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes)
}

pub(super) fn unsigned(header: &Value, claims: &Value) -> String {
    [header, claims]
        .map(|part| encoded(part.to_string()))
        .join(".")
}

impl JwtSigner {
    pub(super) fn new(algorithm: &str, id: &str) -> Result<Self> {
        let rsa =
            |padding| RsaKeyPair::generate(KeySize::Rsa2048).map(|it| PrivateJwk::Rsa(it, padding));
        let ecdsa = |how, curve| EcdsaKeyPair::generate(how).map(|it| PrivateJwk::Ecdsa(it, curve));
        let key = match algorithm {
            "RS256" => rsa(&aws::RSA_PKCS1_SHA256)?,
            "PS384" => rsa(&aws::RSA_PSS_SHA384)?,
            "ES256" => ecdsa(&aws::ECDSA_P256_SHA256_FIXED_SIGNING, "P-256")?,
            "ES384" => ecdsa(&aws::ECDSA_P384_SHA384_FIXED_SIGNING, "P-384")?,
            "ES512" => ecdsa(&aws::ECDSA_P521_SHA512_FIXED_SIGNING, "P-521")?,
            _ => PrivateJwk::Ed25519(Ed25519KeyPair::generate()?),
        };
        let header = json!({"alg": algorithm, "kid": id});
        Ok(Self { header, key })
    }

    pub(super) fn public(&self) -> &[u8] {
        match &self.key {
            PrivateJwk::Rsa(key, _) => key.public_key().as_ref(),
            PrivateJwk::Ecdsa(key, _) => key.public_key().as_ref(),
            PrivateJwk::Ed25519(key) => key.public_key().as_ref(),
        }
    }

    /// The public key as a JWK. It has no `alg`, and has a certificate that the node need not read.
    pub(super) fn jwk(&self) -> Value {
        let public = self.public();
        let jwk = match &self.key {
            // These bytes of the DER key are the modulus, including its sign byte.
            PrivateJwk::Rsa(..) => {
                json!({"kty": "RSA", "n": encoded(&public[8..265]), "e": "AQAB"})
            }
            PrivateJwk::Ecdsa(_, curve) => {
                let (x, y) = public[1..].split_at(public.len() / 2);
                json!({"kty": "EC", "crv": curve, "x": encoded(x), "y": encoded(y)})
            }
            PrivateJwk::Ed25519(_) => json!({"kty": "OKP", "crv": "Ed25519", "x": encoded(public)}),
        };
        changed(jwk, json!({"kid": self.header["kid"], "x5c": ["AAAA"]}))
    }

    pub(super) fn sign(&self, header_changes: Value, claims: &Value) -> Result<String> {
        let text = unsigned(&changed(self.header.clone(), header_changes), claims);
        let (bytes, random) = (text.as_bytes(), SystemRandom::new());
        let signature = match &self.key {
            PrivateJwk::Rsa(key, padding) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(*padding, &random, bytes, &mut signature)?;
                encoded(signature)
            }
            PrivateJwk::Ecdsa(key, _) => encoded(key.sign(&random, bytes)?),
            PrivateJwk::Ed25519(key) => encoded(key.sign(bytes)),
        };
        Ok(format!("{text}.{signature}"))
    }
}
