//! The routes that a viewer token unlocks on the public socket.
//!
//! `trunkline web` passes the browser's token on, and the daemon verifies it, so the web server holds no privilege. A
//! request with a token can reach only the routes in [`routes`], none of which changes anything or captures packets.

mod token;

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::path;
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use model::ErrorCode;
pub(crate) use token::issue as issue_token;
use tokio::sync::Mutex;

use crate::app::App;
use crate::http::document::Document;
use crate::http::response::ApiError;
use crate::routes;

/// The only form of the statistics that viewers can request, so that all of them share one sample.
const CLUSTER_STATS: &str = "/v1/stats?all=true";

/// Minimum lifetime of the cached statistics.
const STATS_INTERVAL: Duration = Duration::from_millis(1500);

/// The size of the statistics that extends their lifetime by one millisecond, about 1 s per 250 endpoints.
const STATS_BYTES_PER_MILLISECOND: usize = 80;

/// The state of the viewers' routes.
#[derive(Debug)]
struct Viewers {
    /// The privileged router, to which permitted requests are forwarded.
    api: Router,
    /// The latest statistics and their expiry.
    stats: Mutex<Option<(Instant, Document)>>,
    /// Held during an `explain`, so that viewers cannot use up the capacity that root needs.
    explaining: Mutex<()>,
}

/// Sends the requests that have an `Authorization` header to the viewers' routes, and all others to `public`.
pub(crate) fn unlock(public: Router, app: App) -> Router {
    public.layer(from_fn_with_state((app.clone(), routes(app)), authorize))
}

fn routes(app: App) -> Router {
    let viewers = Viewers { api: routes::api(app.clone()), stats: Mutex::default(), explaining: Mutex::default() };
    Router::new()
        .route(path::TOPOLOGY, get(crate::diagnosis::topology::for_viewer).with_state(app))
        .route(path::STATS, get(stats))
        .route(path::EXPLAIN, post(explain))
        .fallback(async || read_only())
        .method_not_allowed_fallback(async || read_only())
        .with_state(Arc::new(viewers))
}

fn read_only() -> ApiError {
    let message = "permission denied; hint: a viewer token allows only the topology, the statistics and `explain`";
    ApiError::new(StatusCode::FORBIDDEN, message)
}

async fn authorize(State((app, viewers)): State<(App, Router)>, request: Request, next: Next) -> Response {
    let Some(credentials) = request.headers().get(header::AUTHORIZATION) else { return next.run(request).await };
    if let Some(offered) = credentials.as_bytes().strip_prefix(b"Bearer ")
        && token::is_valid(&app, offered)
    {
        return forward(&viewers, request).await;
    }

    let message = "the viewer token is wrong or has been replaced; hint: run `sudo trunkline web token`";
    let error = ApiError::new(StatusCode::UNAUTHORIZED, message).with_code(ErrorCode::PermissionDenied);
    ([(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))], error).into_response()
}

async fn forward(router: &Router, request: Request) -> Response {
    let Ok(response) = TowerToHyperService::new(router.clone()).call(request).await;
    response
}

async fn stats(State(viewers): State<Arc<Viewers>>, headers: HeaderMap) -> Response {
    let mut cached = viewers.stats.lock().await;
    if let Some((expires, document)) = cached.as_ref()
        && Instant::now() < *expires
    {
        return document.clone().respond(&headers);
    }

    let mut request = Request::new(Body::empty());
    *request.uri_mut() = Uri::from_static(CLUSTER_STATS);
    let response = forward(&viewers.api, request).await;
    if !response.status().is_success() {
        return response;
    }
    let Ok(body) = to_bytes(response.into_body(), usize::MAX).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };

    let lifetime = STATS_INTERVAL + Duration::from_millis((body.len() / STATS_BYTES_PER_MILLISECOND) as u64);
    let document = Document::new(body);
    *cached = Some((Instant::now() + lifetime, document.clone()));
    document.respond(&headers)
}

async fn explain(State(viewers): State<Arc<Viewers>>, request: Request) -> Result<Response, ApiError> {
    let _guard = viewers.explaining.try_lock().map_err(|_| {
        let message = "another viewer's `explain` is running; hint: try again in a few seconds";
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message).with_code(ErrorCode::Busy)
    })?;
    Ok(forward(&viewers.api, request).await)
}
