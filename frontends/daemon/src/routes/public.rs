//! The read-only routes for unprivileged clients.

use std::sync::Arc;
use std::time::Duration;

use api::path;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::get;

use crate::app::App;
use crate::http::redact::{Redact, permission_denied};
use crate::http::response::ApiError;
use crate::http::{listing_cache, response};
use crate::routes::handlers;

/// Lifetime of the cached status. Computing the status is expensive, and any user can request it in a loop.
const STATUS_TTL: Duration = Duration::from_secs(1);

/// Serializes the requests on a listener, so that its handlers use at most one CPU.
type RequestLock = Arc<tokio::sync::Mutex<()>>;

async fn serialize_requests(State(lock): State<RequestLock>, request: Request, next: Next) -> Response {
    let _guard = lock.lock().await;
    next.run(request).await
}

/// Returns the router for the public socket. All routes that are not listed return 403 Forbidden.
pub(crate) fn routes(app: App) -> Router {
    // Viewers wait for other hosts, so their requests bypass the lock.
    crate::routes::viewer::unlock(routes_with_lock(app.clone(), RequestLock::default()), app)
}

fn routes_with_lock(app: App, lock: RequestLock) -> Router {
    let app = App { public: Some(Arc::default()), ..app };
    let mut listings = Router::new()
        .route(path::NETWORKS, get(handlers::networks))
        .route(path::NETWORK, get(handlers::network))
        .route(path::ENDPOINTS, get(handlers::endpoints))
        .route(path::NAMES, get(handlers::names));
    if app.is_clustered() {
        listings = listings.route_layer(from_fn_with_state(Arc::default(), listing_cache::serve));
    }

    listings
        .route(path::OPENAPI, get(handlers::openapi))
        .route(path::VERSION, get(handlers::version))
        .route(path::STATUS, get(status))
        .route(path::TOPOLOGY, get(crate::diagnosis::topology::for_public))
        .route(path::METRICS, get(handlers::metrics))
        .route(path::STATS, get(crate::diagnosis::stats::get))
        .fallback(async || permission_denied())
        .method_not_allowed_fallback(async || permission_denied())
        .layer(from_fn_with_state(lock, serialize_requests))
        .with_state(app)
}

/// Returns the router for the unauthenticated TCP metrics listener, which handles one request at a time.
pub(crate) fn metrics_routes(app: App) -> Router {
    Router::new()
        .route(path::METRICS, get(handlers::metrics))
        .fallback(async || {
            ApiError::new(StatusCode::NOT_FOUND, format!("not found; hint: this port serves only {}", path::METRICS))
        })
        .layer(from_fn_with_state(RequestLock::default(), serialize_requests))
        .with_state(app)
}

async fn status(State(app): State<App>) -> Result<Response, ApiError> {
    let Some(cache) = &app.public else { return Err(permission_denied()) };
    let status = cache.get(0, || {
        crate::diagnosis::doctor::audit(&app);
        (app.engine.status().redact(), STATUS_TTL)
    });
    Ok(response::json(StatusCode::OK, &status))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use axum::body::Body;
    use engine::{Engine, EngineConfig};
    use hyper::service::Service;
    use hyper_util::service::TowerToHyperService;
    use kernel::fake::FakeKernel;

    use super::*;

    #[test]
    fn public_requests_run_one_at_a_time() {
        let directory = tempfile::tempdir().unwrap();
        let store = store::Redb::in_memory().unwrap();
        let settings = EngineConfig::new(directory.path());
        let kernel = FakeKernel::new();
        kernel.add_namespace("/proc/thread-self/ns/net".as_ref());
        let engine = Engine::open(settings, Arc::new(kernel), Arc::new(store)).unwrap();
        let (_stop, stopping) = tokio::sync::watch::channel(false);
        let app = App::new(engine, stopping);
        let lock = RequestLock::default();
        let routes = TowerToHyperService::new(routes_with_lock(app, Arc::clone(&lock)));
        let mut context = Context::from_waker(Waker::noop());
        for path in
            ["/metrics", "/v1/version", "/v1/status", "/v1/networks", "/v1/networks/lan", "/v1/endpoints", "/v1/x"]
        {
            let mut response = pin!(routes.call(Request::get(path).body(Body::empty()).unwrap()));
            let guard = lock.try_lock().unwrap();
            assert!(response.as_mut().poll(&mut context).is_pending(), "{path} did not wait for the lock");
            drop(guard);
            assert!(matches!(response.as_mut().poll(&mut context), Poll::Ready(Ok(_))), "{path}");
        }
    }
}
