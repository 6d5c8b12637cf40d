//! How a browser presents a token: once in a form, and from then on in a cookie.
//!
//! Browsers send a cookie to every port of its host. So the cookie holds no token, only the token's
//! hash, encrypted with a key that this process alone has. The cookie opens this node's page and
//! nothing else, and the hash is checked at each use like any token's.

use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use axum::Extension;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_core::{NodeId, Reason};
use epochd_api::{AccessTarget, Api, ApiError, Credential, JsonBody, Result};
use epochd_login::WorkloadToken;
use epochd_login::token_hash::hash_of_token;
use epochd_machine::TokenHash;
use serde::Deserialize;

use crate::access::PAGE;
use crate::html::refusal;
use crate::selection::Selection;

/// Makes and reads this node's cookie.
pub(crate) struct SignInCookie {
    /// The cookie's name. It includes the node's id, because nodes on one host share the browser's
    /// cookies.
    name: String,
    is_tls: bool,
    key: [u8; 32],
}

impl std::fmt::Debug for SignInCookie {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SignInCookie").finish_non_exhaustive()
    }
}

impl SignInCookie {
    pub(crate) fn new(node: NodeId, is_tls: bool) -> Self {
        Self {
            name: format!("epochd-ui-{node}"),
            is_tls,
            key: rand::random(),
        }
    }

    fn cipher(&self) -> Option<RandomizedNonceKey> {
        RandomizedNonceKey::new(&AES_256_GCM, &self.key).ok()
    }

    /// Builds a `Set-Cookie` value. `SameSite=Lax` lets a link in an alert open the page, which is
    /// safe because the page is read-only. There is no `Path`, so the browser limits the cookie to
    /// the sign-in form's folder: `/ui`, after any prefix that a proxy adds.
    fn header(&self, value: &str) -> String {
        let secure = if self.is_tls { "; Secure" } else { "" };
        let name = &self.name;
        format!("{name}={value}; HttpOnly; SameSite=Lax{secure}")
    }

    fn seal(&self, hash: &TokenHash) -> Option<String> {
        let cipher = self.cipher()?;
        let mut sealed = hash.0.to_vec();
        let nonce = cipher.seal_in_place_append_tag(Aad::empty(), &mut sealed);
        let bytes = [nonce.ok()?.as_ref().as_slice(), &sealed].concat();
        Some(self.header(&URL_SAFE_NO_PAD.encode(bytes)))
    }

    /// Decrypts the token's hash from the request's cookie. Returns `None` if there is no valid
    /// cookie, which includes a cookie from an earlier process.
    fn open(&self, headers: &HeaderMap) -> Option<TokenHash> {
        let lines = headers.get_all(header::COOKIE).iter();
        // Work on bytes, because another program's cookie in the same line may not be ASCII.
        let mut cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        cookies.find_map(|cookie| {
            let value = cookie.trim_ascii().strip_prefix(self.name.as_bytes())?;
            let mut bytes = URL_SAFE_NO_PAD.decode(value.strip_prefix(b"=")?).ok()?;
            let (nonce, sealed) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let hash = self.cipher()?.open_in_place(nonce, Aad::empty(), sealed);
            hash.ok()?.try_into().ok().map(TokenHash)
        })
    }
}

/// The caller of the page. An `Authorization` header overrides the cookie, which overrides a client
/// certificate.
pub(crate) struct Viewer {
    pub(crate) api: Api,
    pub(crate) has_cookie: bool,
}

impl FromRequestParts<Api> for Viewer {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(
        parts: &mut Parts,
        api: &Api,
    ) -> std::result::Result<Self, Self::Rejection> {
        let mut api = api.for_caller(&parts.extensions);
        let sign_in_cookie = parts.extensions.get::<Arc<SignInCookie>>();
        let hash = sign_in_cookie.and_then(|cookie| cookie.open(&parts.headers));
        let hash = hash.filter(|_| !parts.headers.contains_key(header::AUTHORIZATION));
        if let Some(hash) = hash {
            api.credential = Credential::Token(hash);
        }
        let has_cookie = hash.is_some();
        Ok(Self { api, has_cookie })
    }
}

pub(crate) async fn sign_in(
    mut api: Api,
    Extension(sign_in_cookie): Extension<Arc<SignInCookie>>,
    uri: Uri,
    headers: HeaderMap,
    body: JsonBody,
) -> Response {
    let signing_in = async {
        check_own_form(&headers)?;
        let token = token_in(&body)?;
        let hash = hash_of_token(token.trim());
        if WorkloadToken::is_jwt(token.trim()) && api.node.state.read().token(&hash).is_none() {
            let why = "this form takes no JWT; send it in the Authorization header, or sign in \
                       with a token from `epochctl permission token add`";
            return Err(ApiError::verbatim(Reason::Unauthenticated, why.to_owned()));
        }
        api.credential = Credential::Token(hash);
        api.admit_locally(PAGE, AccessTarget::Nothing).await?;
        let failed = || ApiError::new(Reason::Internal, "the cookie cannot be encrypted");
        let cookie = sign_in_cookie.seal(&hash).ok_or_else(failed)?;
        Ok(to_page(cookie, &Selection::of(&uri)?))
    };
    let reply = signing_in.await;
    let reply = api.count_refusal(reply);
    reply.unwrap_or_else(|error| refusal(&api, &uri, error))
}

pub(crate) async fn sign_out(
    Extension(sign_in_cookie): Extension<Arc<SignInCookie>>,
    headers: HeaderMap,
) -> Result<Response> {
    check_own_form(&headers)?;
    let expired = sign_in_cookie.header("") + "; Max-Age=0";
    Ok(to_page(expired, &Selection::default()))
}

fn to_page(cookie: String, selection: &Selection) -> Response {
    let page = Redirect::to(&format!("../ui{}", selection.query()));
    ([(header::SET_COOKIE, cookie)], page).into_response()
}

/// Refuses a form that was submitted from another site. Otherwise that site could sign a viewer
/// out, or sign them in as someone else.
fn check_own_form(headers: &HeaderMap) -> Result<()> {
    match headers.get("sec-fetch-site") {
        Some(site) if site != "same-origin" => Err(ApiError::verbatim(
            Reason::PermissionDenied,
            "another site sent this form; use the one on this node's page".to_owned(),
        )),
        _ => Ok(()),
    }
}

/// Returns the token in a form's body, which is encoded like a URL query.
fn token_in(body: &JsonBody) -> Result<String> {
    #[derive(Deserialize)]
    struct Form {
        token: String,
    }
    let uri = Uri::try_from([b"/?", body.bytes()?.trim_ascii()].concat()).ok();
    let form = uri.and_then(|uri| epochd_api::query::<Form>(&uri).ok());
    let malformed = || ApiError::field("token", "send it as a form field, URL-encoded");
    form.map(|form| form.token).ok_or_else(malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cookie_opens_only_unchanged_and_in_the_process_that_made_it() {
        let own = SignInCookie::new(1, true);
        let hash = hash_of_token("secret");
        let set = own.seal(&hash).unwrap();
        assert!(set.ends_with("; HttpOnly; SameSite=Lax; Secure"), "{set}");
        let pair = set.split(';').next().unwrap();
        let sent = |line: String| {
            HeaderMap::from_iter([(header::COOKIE, line.into_bytes().try_into().unwrap())])
        };
        let among_others = sent(format!("a=é; epochd-ui-1=old; {pair}; b"));
        assert_eq!(own.open(&among_others), Some(hash));
        assert_eq!(SignInCookie::new(1, true).open(&among_others), None);
        assert_eq!(own.open(&sent(pair.replace('=', "=AAAA"))), None);
    }
}
