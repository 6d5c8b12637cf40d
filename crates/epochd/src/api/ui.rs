//! The page `/ui` on the admin listener: this node's view of the cluster, read-only.
//!
//! The node renders all HTML, from `templates/`. The page's stream sends the same HTML once a second,
//! however much has changed, and `ui.js` patches it in. So a viewer costs the same on a busy cluster
//! as on an idle one, and nothing runs while nobody looks.
//!
//! - [`sign_in`]: how a browser presents a token.
//! - [`selection`]: which scopes the viewer asks for, and may read.
//! - [`overview`] and [`handovers`]: what the page shows.
//! - [`stream`]: the server-sent events.

mod handovers;
mod overview;
mod selection;
mod sign_in;
mod stream;
mod text;

use std::sync::Arc;

use askama::Template;
use axum::http::{HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Extension, Router, middleware};
use epoch_core::{NodeId, Reason};
use epoch_proto::http_status;
use tokio_util::sync::CancellationToken;

use self::overview::Overview;
use self::selection::Selection;
use self::sign_in::{SignInCookie, Viewer};
use super::access::{AccessTarget, Needs};
use super::rpcs::Rpc;
use super::{Api, ApiError, Credential, Result};
use crate::quotas::Quota;

/// The page needs what Status needs. Each part of it then shows only what the viewer may read.
const PAGE: Rpc = Rpc {
    name: "/ui",
    needs: Needs::AnyPermission,
};

/// On every reply. Nothing inline and nothing from elsewhere may run, so a name that escaped its
/// escaping would still do nothing.
const HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store"),
];

/// What the page's handlers share.
#[derive(Debug)]
struct Ui {
    cookie: SignInCookie,
    streams: Quota,
    stop: CancellationToken,
}

pub(super) fn router(node: NodeId, is_tls: bool, stop: CancellationToken) -> Router<Api> {
    macro_rules! asset {
        ($file:literal, $type:literal) => {
            get(async || {
                let content = include_str!(concat!("../../templates/", $file));
                ([(header::CONTENT_TYPE, $type)], content)
            })
        };
    }
    let ui = Ui {
        cookie: SignInCookie::new(node, is_tls),
        streams: Quota::new(stream::STREAMS_MAX),
        stop,
    };
    let to_page = get(async || Redirect::to(PAGE.name));
    Router::new()
        .route("/", to_page.clone())
        .route("/ui/", to_page.clone())
        .route(PAGE.name, get(page))
        .route("/ui/events", get(stream::events))
        .route("/ui/sign-in", to_page.post(sign_in::sign_in))
        .route("/ui/sign-out", post(sign_in::sign_out))
        .route("/ui/ui.css", asset!("ui.css", "text/css; charset=utf-8"))
        .route(
            "/ui/ui.js",
            asset!("ui.js", "text/javascript; charset=utf-8"),
        )
        .route("/ui/icon.svg", asset!("icon.svg", "image/svg+xml"))
        .route_layer(Extension(Arc::new(ui)))
        .route_layer(middleware::map_response(async |mut reply: Response| {
            let headers = HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value)));
            reply.headers_mut().extend(headers);
            reply
        }))
}

#[derive(Template)]
#[template(path = "page.html")]
struct Page {
    node: NodeId,
    /// `None` in a cluster without permissions.
    principal: Option<String>,
    can_sign_out: bool,
    /// For the stream's URL.
    query: String,
    /// Rendered HTML.
    overview: String,
}

async fn page(Viewer { api, has_cookie }: Viewer, uri: Uri) -> Response {
    let rendering = async {
        let selection = Selection::of(&uri)?;
        let caller = api.admit_locally(PAGE, AccessTarget::Nothing).await?;
        api.reserve_large_reply().await?;
        render(&Page {
            node: api.node.id,
            principal: caller.map(|who| text::name(who.as_str())),
            can_sign_out: has_cookie,
            query: selection.query(),
            overview: render(&Overview::read(&api, &selection).await?)?,
        })
    };
    match api.count_refusal(rendering.await) {
        Ok(html) => Html(html).into_response(),
        Err(error) => refusal(&api, &uri, error),
    }
}

#[derive(Template)]
#[template(path = "refusal.html")]
struct RefusalPage {
    node: NodeId,
    /// `None` for a first visit, which is no mistake.
    why: Option<String>,
    /// Whether another token would help.
    asks_for_token: bool,
    /// What to show after signing in.
    query: String,
}

/// An error as a page, with the sign-in form if that would help.
fn refusal(api: &Api, uri: &Uri, error: ApiError) -> Response {
    let is_unknown = error.reason == Reason::Unauthenticated;
    let is_first_visit = is_unknown && api.credential == Credential::None;
    let page = RefusalPage {
        node: api.node.id,
        why: (!is_first_visit).then_some(error.message),
        asks_for_token: is_unknown || error.reason == Reason::PermissionDenied,
        query: Selection::of(uri).unwrap_or_default().query(),
    };
    let code = StatusCode::from_u16(http_status(error.reason));
    let code = code.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let challenge = is_unknown.then_some([(header::WWW_AUTHENTICATE, "Bearer")]);
    (code, challenge, render(&page).map(Html)).into_response()
}

fn render(template: &impl Template) -> Result<String> {
    let html = template.render();
    html.map_err(|error| ApiError::new(Reason::Internal, error))
}
