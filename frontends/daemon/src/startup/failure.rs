//! Reports a startup failure to clients.
//!
//! systemd keeps the sockets open while it restarts a failing daemon, so clients would otherwise wait
//! without learning why.

use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use model::ErrorCode;
use tokio::sync::watch;

use crate::http::response;
use crate::http::serve::{Limits, Server};
use crate::system::listen;
use crate::system::process::Signals;

/// Time to serve the error before exiting, so that systemd can restart the daemon.
const SERVE_DURATION: Duration = Duration::from_secs(5);

/// Responds to all requests on the inherited sockets with a 503 error that contains `reason`, for five seconds or until
/// SIGTERM or SIGINT. Returns immediately if systemd passed no sockets.
pub fn serve_startup_error(reason: &str) {
    let Ok(inherited) = listen::inherited() else { return };

    let line = format!("the daemon failed to start: {}", reason.replace(char::is_control, " "));
    let body = api::ErrorBody::new(ErrorCode::DaemonFailed, &line);
    let routes = Router::new().fallback(async move || response::json(StatusCode::SERVICE_UNAVAILABLE, &body));

    let mut listeners = Vec::new();
    if let Some(api) = inherited.api {
        listeners.push((api.listener, routes.clone(), Limits::API));
    }
    if let Some(public) = inherited.public {
        listeners.push((public.listener, routes.clone(), Limits::PUBLIC));
    }
    if listeners.is_empty() {
        return;
    }

    let Ok(runtime) = Server::runtime() else { return };
    runtime.block_on(async {
        let (stop, stopping) = watch::channel(false);
        let Ok(server) = Server::start(listeners, stopping) else { return };
        let Ok(mut signals) = Signals::new() else { return };

        let _ = tokio::time::timeout(SERVE_DURATION, signals.next()).await;
        stop.send_replace(true);
        server.join().await;
    });
}
