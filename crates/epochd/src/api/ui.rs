//! The page `/ui` on the admin listener: this node's view of the cluster, read-only.
//!
//! The node renders all HTML, from `templates/`. The page's stream sends the same HTML once a second,
//! however much has changed, and `ui.js` patches it in. So a viewer costs the same on a busy cluster
//! as on an idle one, and nothing runs while nobody looks. All URLs are relative, so that a proxy may
//! add a path prefix.
//!
//! - [`sign_in`]: how a browser presents a token.
//! - [`selection`]: which scopes the viewer asks for, and may read.
//! - [`overview`] and [`handovers`]: what the page shows of the cluster.
//! - [`scope`] and [`timeline`]: what it shows of one scope.
//! - [`stream`]: the server-sent events.

mod handovers;
mod overview;
mod scope;
mod selection;
mod sign_in;
mod stream;
mod text;
mod timeline;

use std::sync::Arc;

use askama::Template;
use axum::http::{HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Extension, Router, middleware};
use epoch_core::{NodeId, Principal, Reason, Scope};
use epoch_machine::Verb;
use epoch_proto::http_status;
use tokio_util::sync::CancellationToken;

use self::overview::Overview;
use self::scope::ScopePage;
use self::selection::Selection;
use self::sign_in::{SignInCookie, Viewer};
use self::timeline::Timeline;
use super::access::{AccessTarget, Needs};
use super::rpcs::Rpc;
use super::{Api, ApiError, Credential, Result};
use crate::quotas::Quota;

/// The page needs what Status needs. Each part of it then shows only what the viewer may read.
const PAGE: Rpc = Rpc {
    name: "/ui",
    needs: Needs::AnyPermission,
};

const SCOPE_PAGE: Rpc = Rpc {
    needs: Needs::Verb(Verb::Read),
    ..PAGE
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
    let to_page = get(async || Redirect::to("../ui"));
    Router::new()
        .route("/", get(async || Redirect::to("ui")))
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

/// The part of a page that its stream keeps current.
enum Content {
    Overview(Selection),
    Scope(Scope, Box<Timeline>),
}

impl Content {
    /// Also returns the viewer's principal.
    async fn admit(api: &Api, selection: Selection) -> Result<(Option<Principal>, Self)> {
        let Some(scope) = selection.scope else {
            let caller = api.admit_locally(PAGE, AccessTarget::Nothing).await?;
            return Ok((caller, Self::Overview(selection)));
        };
        let target = AccessTarget::Scope(&scope);
        let caller = api.admit_locally(SCOPE_PAGE, target).await?;
        let timeline = Timeline::new(&api.node.watches, &scope, selection.page);
        Ok((caller, Self::Scope(scope, Box::new(timeline))))
    }

    async fn render(&mut self, api: &Api) -> Result<String> {
        match self {
            Self::Overview(selection) => render(&Overview::read(api, selection).await?),
            Self::Scope(scope, timeline) => render(&ScopePage::read(api, scope, timeline).await?),
        }
    }
}

/// The page's URL, relative to the request's.
fn home(uri: &Uri) -> &'static str {
    if uri.path() == PAGE.name {
        "ui"
    } else {
        "../ui"
    }
}

#[derive(Template)]
#[template(path = "page.html")]
struct Page {
    node: NodeId,
    home: &'static str,
    /// `None` in a cluster without permissions.
    principal: Option<String>,
    can_sign_out: bool,
    /// For the stream's URL.
    query: String,
    /// Rendered HTML.
    content: String,
    /// For the title.
    scope: Option<Scope>,
}

async fn page(Viewer { api, has_cookie }: Viewer, uri: Uri) -> Response {
    let rendering = async {
        let selection = Selection::of(&uri)?;
        let (caller, mut content) = Content::admit(&api, selection.clone()).await?;
        api.reserve_large_reply().await?;
        render(&Page {
            node: api.node.id,
            home: home(&uri),
            principal: caller.map(|who| text::name(who.as_str())),
            can_sign_out: has_cookie,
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

#[derive(Template)]
#[template(path = "refusal.html")]
struct RefusalPage {
    node: NodeId,
    home: &'static str,
    /// `None` for a first visit, which is no mistake.
    why: Option<String>,
    /// Whether another token would help.
    asks_for_token: bool,
    /// Whether the viewer has yet to sign in.
    is_unknown: bool,
    /// What to show after signing in.
    query: String,
}

/// An error as a page, with the sign-in form if that would help.
fn refusal(api: &Api, uri: &Uri, error: ApiError) -> Response {
    let is_unknown = error.reason == Reason::Unauthenticated;
    let is_first_visit = is_unknown && api.credential == Credential::None;
    let page = RefusalPage {
        node: api.node.id,
        home: home(uri),
        why: (!is_first_visit).then_some(error.message),
        asks_for_token: is_unknown || error.reason == Reason::PermissionDenied,
        is_unknown,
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
