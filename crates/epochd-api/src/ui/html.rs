//! Renders templates, and turns errors into pages.

use crate::{Api, ApiError, Credential, Result};
use askama::Template;
use axum::http::{StatusCode, Uri, header};
use axum::response::{Html, IntoResponse as _, Response};
use epoch_core::{NodeId, Reason};
use epoch_proto::http_status;

use crate::ui::access::{PAGE, SIGN_IN_PATH};
use crate::ui::selection::Selection;

/// The overview page's URL, relative to the request's URL.
pub(crate) fn home(uri: &Uri) -> &'static str {
    if uri.path() == PAGE.name {
        "ui"
    } else {
        "../ui"
    }
}

#[derive(Template)]
#[template(path = "refusal.html")]
struct RefusalPage {
    node: NodeId,
    home: &'static str,
    /// The error to show. `None` on a first visit, when the viewer has done nothing wrong.
    why: Option<String>,
    /// Whether another token would help.
    asks_for_token: bool,
    /// Whether the viewer has yet to sign in.
    is_signing_in: bool,
    /// The URL query of the page to show after signing in.
    query: String,
}

/// Renders an error as a page. The page includes the sign-in form if signing in would help.
pub(crate) fn refusal(api: &Api, uri: &Uri, error: ApiError) -> Response {
    let is_unknown = error.reason == Reason::Unauthenticated;
    let is_first_visit = is_unknown && api.credential == Credential::None;
    let is_signing_in = is_unknown || uri.path() == SIGN_IN_PATH;
    let page = RefusalPage {
        node: api.node.id,
        home: home(uri),
        why: (!is_first_visit).then_some(error.message),
        asks_for_token: is_signing_in || error.reason == Reason::PermissionDenied,
        is_signing_in,
        query: Selection::of(uri).unwrap_or_default().query(),
    };
    let code = StatusCode::from_u16(http_status(error.reason));
    let code = code.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let challenge = is_unknown.then_some([(header::WWW_AUTHENTICATE, "Bearer")]);
    (code, challenge, render(&page).map(Html)).into_response()
}

pub(crate) fn render(template: &impl Template) -> Result<String> {
    let html = template.render();
    html.map_err(|error| ApiError::new(Reason::Internal, error))
}
