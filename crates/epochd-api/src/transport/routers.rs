//! The HTTP routers of the client and admin listeners.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use epoch_core::Reason;
use epochd_machine::Verb;
use epochd_node::Node;
use tonic::Status;
use tonic::service::Routes;

use super::call::is_grpc;
use crate::auth::access::AccessTarget;
use crate::auth::needs::{Needs, Rpc};
use crate::context::Api;
use crate::error::{ApiError, Result};
use crate::rpcs;

const METRICS: Rpc = Rpc {
    name: "/metrics",
    needs: Needs::Verb(Verb::Metrics),
};

/// Builds the client listener's router. It serves the JSON routes, and the gRPC services in `others`.
pub(crate) fn client_router(node: &Arc<Node>, others: Routes) -> Router {
    rpcs::json_routes()
        .route(rpcs::OPENAPI, axum::routing::get(openapi))
        .method_not_allowed_fallback(no_such_method)
        .with_state(Api::new(node))
        .merge(others.prepare().into_axum_router())
        .fallback(no_such_path)
}

/// Builds the admin listener's router. It serves the metrics, and the web page's routes in `page`.
pub(crate) fn admin_router(node: &Arc<Node>, page: Router<Api>) -> Router {
    Router::new()
        .route(METRICS.name, axum::routing::get(metrics))
        // A waiting node has a metric here. A member answers too, so that its scrape does not fail.
        .route("/metrics/waiting", axum::routing::get(async || ""))
        .merge(page)
        .with_state(Api::new(node))
}

async fn openapi() -> Result<Response> {
    let content_type = [(header::CONTENT_TYPE, "application/json")];
    Ok((content_type, crate::openapi::document()?).into_response())
}

async fn no_such_path(request: Request) -> Response {
    let path = request.uri().path();
    if is_grpc(request.headers()) {
        let why = format!("the method {path} is not offered by this version");
        return Status::from(ApiError::new(Reason::Unimplemented, why)).into_http();
    }
    if path == "/ui" {
        let why = "/ui is on the admin port, by default 7620; `epochctl member list` shows it";
        return ApiError::verbatim(Reason::NotFound, why.to_owned()).into_response();
    }
    ApiError::new(Reason::NotFound, format_args!("there is no {path}")).into_response()
}

async fn no_such_method(method: Method, uri: Uri) -> Response {
    let path = uri.path();
    let why = format!("{method} is not a method of {path}; the Allow header lists its methods");
    ApiError::verbatim(Reason::NotFound, why).problem(StatusCode::METHOD_NOT_ALLOWED)
}

async fn metrics(api: Api) -> Result<String> {
    let caller = api.count_refusal(api.admit(METRICS, AccessTarget::Nothing))?;
    Ok(api.node.render_metrics(caller.as_ref()))
}
