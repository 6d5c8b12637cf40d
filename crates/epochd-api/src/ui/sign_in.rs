//! How a browser presents a token: once in a form, and from then on by a cookie.
//!
//! Browsers send a cookie to every port of its host. So the cookie holds no token, only the secret
//! of a [sign-in](crate::ui::sign_ins). That secret opens this node's page and nothing else.

use std::sync::Arc;

use crate::{AccessTarget, Api, ApiError, JsonBody, Result};
use axum::Extension;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri, header};
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use epoch_core::NodeId;
use serde::Deserialize;
use tokio_util::sync::CancellationToken;

use crate::ui::access::PAGE;
use crate::ui::html::refusal;
use crate::ui::selection::Selection;
use crate::ui::sign_ins::SignIns;

/// A cookie's name is this and the node's id, because nodes on one host share the browser's cookies.
const COOKIE_PREFIX: &str = "epochd-ui-";
/// The most cookies of nodes that are read from one request. Each costs a search of the sign-ins.
const COOKIES_MAX: usize = 64;

/// This node's cookie, and the sign-ins that it can name.
#[derive(Debug)]
pub(crate) struct SignInCookie {
    name: String,
    is_tls: bool,
    sign_ins: SignIns,
}

impl SignInCookie {
    pub(crate) fn new(node: NodeId, is_tls: bool) -> Self {
        Self {
            name: format!("{COOKIE_PREFIX}{node}"),
            is_tls,
            sign_ins: SignIns::default(),
        }
    }

    /// Builds a `Set-Cookie` value. `SameSite=Lax` lets a link in an alert open the page, which is
    /// safe because the page is read-only. There is no `Path`, so the browser limits the cookie to
    /// the sign-in form's folder: `/ui`, after any prefix that a proxy adds.
    fn header(&self, name: &str, value: &str) -> String {
        let secure = if self.is_tls { "; Secure" } else { "" };
        format!("{name}={value}; HttpOnly; SameSite=Lax{secure}")
    }

    /// Ends the sign-ins that a request has at this node.
    fn end_sign_ins(&self, headers: &HeaderMap) {
        cookies(headers).for_each(|(_, secret)| self.sign_ins.end(secret));
    }
}

/// Returns the name and value of each cookie that any node has set.
fn cookies(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    let lines = headers.get_all(header::COOKIE).iter();
    // Work on bytes, because another program's cookie in the same line may not be UTF-8.
    let all = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let of_nodes = all.filter_map(|cookie| {
        let (name, value) = str::from_utf8(cookie).ok()?.trim().split_once('=')?;
        let node = name.strip_prefix(COOKIE_PREFIX)?.parse::<NodeId>();
        node.is_ok().then_some((name, value))
    });
    of_nodes.take(COOKIES_MAX)
}

/// The caller of the page. An `Authorization` header overrides the cookie, which overrides a client
/// certificate.
pub(crate) struct Viewer {
    pub(crate) api: Api,
    /// If the viewer is signed in, this is cancelled when the sign-in ends.
    pub(crate) signed_out: Option<CancellationToken>,
}

impl FromRequestParts<Api> for Viewer {
    type Rejection = !;

    async fn from_request_parts(
        parts: &mut Parts,
        api: &Api,
    ) -> std::result::Result<Self, Self::Rejection> {
        let mut api = api.for_caller(&parts.extensions);
        let mut signed_out = None;
        if !parts.headers.contains_key(header::AUTHORIZATION)
            && let Some(cookie) = parts.extensions.get::<Arc<SignInCookie>>()
            && let Some(sign_in) =
                cookies(&parts.headers).find_map(|(_, secret)| cookie.sign_ins.find(secret))
        {
            api.credential = sign_in.credential;
            signed_out = Some(sign_in.ended);
        }
        Ok(Self { api, signed_out })
    }
}

/// Begins a sign-in, which replaces the one that the browser had at this node.
pub(crate) async fn sign_in(
    mut api: Api,
    Extension(cookie): Extension<Arc<SignInCookie>>,
    uri: Uri,
    headers: HeaderMap,
    body: JsonBody,
) -> Response {
    let signing_in = async {
        let selection = Selection::of(&uri)?;
        api.present_token(token_in(&body)?.trim()).await;
        let principal = api.admit_locally(PAGE, AccessTarget::Nothing).await?;
        cookie.end_sign_ins(&headers);
        let secret = cookie.sign_ins.begin(principal, api.credential.clone());
        let set = [(header::SET_COOKIE, cookie.header(&cookie.name, &secret))];
        Ok((set, to_page(&selection)).into_response())
    };
    let reply = signing_in.await;
    let reply = api.count_refusal(reply);
    reply.unwrap_or_else(|error| refusal(&api, &uri, error))
}

/// Ends the browser's sign-in. The browser also drops its cookies of other nodes, which a load
/// balancer could otherwise lead the next user to.
pub(crate) async fn sign_out(
    Extension(cookie): Extension<Arc<SignInCookie>>,
    headers: HeaderMap,
) -> Response {
    cookie.end_sign_ins(&headers);
    let expired = cookies(&headers)
        .map(|(name, _)| (header::SET_COOKIE, cookie.header(name, "") + "; Max-Age=0"));
    (AppendHeaders(expired), to_page(&Selection::default())).into_response()
}

fn to_page(selection: &Selection) -> Redirect {
    Redirect::to(&format!("../ui{}", selection.query()))
}

/// Returns the token in a form's body, which is encoded like a URL query.
fn token_in(body: &JsonBody) -> Result<String> {
    #[derive(Deserialize)]
    struct Form {
        token: String,
    }
    let uri = Uri::try_from([b"/?", body.bytes()?.trim_ascii()].concat()).ok();
    let form = uri.and_then(|uri| crate::query::<Form>(&uri).ok());
    let malformed = || ApiError::field("token", "send it as a form field, URL-encoded");
    form.map(|form| form.token).ok_or_else(malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_cookies_are_found_among_other_programs() {
        let line = b"a=\xe9; epochd-ui-1=x; b; epochd-ui-theme=dark;epochd-ui-22=y".to_vec();
        let headers = HeaderMap::from_iter([(header::COOKIE, line.try_into().unwrap())]);
        let found: Vec<_> = cookies(&headers).collect();
        assert_eq!(found, [("epochd-ui-1", "x"), ("epochd-ui-22", "y")]);
    }
}
