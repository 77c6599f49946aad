//! What callers are told while the daemon cannot start. The service manager keeps its sockets open and starts it again
//! and again. Without an answer whoever calls would wait as long: Docker for ever when it starts, and with it every
//! container of the host.

use crate::answer::json;
use crate::listen;
use crate::serve::{Limits, Server};
use crate::service::Signals;
use axum::Router;
use axum::http::StatusCode;
use model::ErrorCode;
use serde::Serialize;
use std::time::Duration;
use tokio::sync::watch;

/// How long callers are answered before the next start is tried.
const TIME: Duration = Duration::from_secs(5);

/// An error in the words of the API, and in those of Docker's plugins.
#[derive(Clone, Serialize)]
struct Refusal {
    #[serde(flatten)]
    api: api::ErrorBody,
    #[serde(rename = "Err")]
    docker: String,
}

/// Tells the callers on the sockets that the service manager has passed why there is no daemon, for a while. Returns at
/// once if none were passed.
pub fn refuse(reason: &str) {
    let Ok(passed) = listen::inherited() else { return };
    let line = format!("the daemon failed to start: {}", reason.replace(char::is_control, " "));
    let code = ErrorCode::DaemonFailed;
    let refusal = Refusal { api: api::ErrorBody::new(code, &line), docker: code.annotate(&line) };
    let routes = Router::new().fallback(async move || json(StatusCode::SERVICE_UNAVAILABLE, &refusal));
    let api = passed.api.map(|socket| (socket.listener, Limits::API));
    let public = passed.public.map(|socket| (socket.listener, Limits::PUBLIC));
    let docker = passed.docker.into_values().map(|listener| (listener, Limits::DOCKER));
    let all = api.into_iter().chain(public).chain(docker).map(|(listener, limits)| (listener, routes.clone(), limits));
    let all: Vec<_> = all.collect();
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return };
    if all.is_empty() {
        return;
    }
    runtime.block_on(async {
        let (stop, stopping) = watch::channel(false);
        let served = Server::start(all, stopping).and_then(|server| Ok((server, Signals::new()?)));
        let Ok((server, mut signals)) = served else { return };
        let _ = tokio::time::timeout(TIME, signals.next()).await;
        stop.send_replace(true);
        server.ended().await;
    });
}
