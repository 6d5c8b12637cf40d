//! The page's routes, and the handler of the page itself.

use std::sync::Arc;

use crate::Api;
use askama::Template;
use axum::http::{HeaderName, HeaderValue, Uri, header};
use axum::response::{Html, IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use axum::{Extension, Router, middleware};
use epoch_core::{NodeId, Scope};
use epochd_net::quotas::Quota;
use tokio_util::sync::CancellationToken;

use crate::ui::access::{PAGE, SIGN_IN_PATH};
use crate::ui::content::Content;
use crate::ui::html::{home, refusal, render};
use crate::ui::reading::viewer_name;
use crate::ui::selection::Selection;
use crate::ui::sign_in::{self, SignInCookie, Viewer};
use crate::ui::stream::{self, PageStreams};
use crate::ui::text;

/// The security headers of every reply. No inline or foreign script may run, so even a name that
/// was not escaped properly could do no harm.
const HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    // With `no-referrer`, the page's own forms would have the `Origin` `null`, which is refused.
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

/// The page's routes. `is_tls` says whether the listener has TLS. The page's streams end at `stop`.
pub fn router(node: NodeId, is_tls: bool, stop: CancellationToken) -> Router<Api> {
    macro_rules! asset {
        ($file:literal, $type:literal) => {
            get(async || {
                let content = include_str!(concat!("../../templates/", $file));
                ([(header::CONTENT_TYPE, $type)], content)
            })
        };
    }
    let cookie = SignInCookie::new(node, is_tls);
    let streams = PageStreams {
        quota: Quota::new(stream::STREAMS_MAX),
        stop,
    };
    let to_page = get(async || Redirect::to("../ui"));
    Router::new()
        .route("/", get(async || Redirect::to("ui")))
        .route("/ui/", to_page.clone())
        .route(PAGE.name, get(page))
        .route("/ui/events", get(stream::events))
        .route(SIGN_IN_PATH, to_page.post(sign_in::sign_in))
        .route("/ui/sign-out", post(sign_in::sign_out))
        .route("/ui/ui.css", asset!("ui.css", "text/css; charset=utf-8"))
        .route(
            "/ui/ui.js",
            asset!("ui.js", "text/javascript; charset=utf-8"),
        )
        .route("/ui/icon.svg", asset!("icon.svg", "image/svg+xml"))
        .route_layer(Extension(Arc::new(cookie)))
        .route_layer(Extension(Arc::new(streams)))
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
    home: &'static str,
    /// The viewer's name; empty in a cluster without permissions.
    viewer: String,
    can_sign_out: bool,
    /// The query of the stream's URL.
    query: String,
    /// Rendered HTML.
    content: String,
    /// The scope to name in the title.
    scope: Option<Scope>,
}

async fn page(Viewer { api, signed_out }: Viewer, uri: Uri) -> Response {
    let rendering = async {
        let selection = Selection::of(&uri)?;
        let (caller, mut content) = Content::admit(&api, selection.clone()).await?;
        api.reserve_large_reply().await?;
        render(&Page {
            node: api.node.id,
            home: home(&uri),
            viewer: viewer_name(caller.as_ref()),
            can_sign_out: signed_out.is_some(),
            query: selection.query(),
            content: content.render(&api).await?,
            scope: selection.scope,
        })
    };
    match api.count_refusal(rendering.await) {
        Ok(html) => Html(html).into_response(),
        Err(error) => refusal(&api, &uri, error),
    }
}
