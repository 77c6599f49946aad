//! Entry points for fuzzing the request parsers and the API's access control. Requires the `fuzzing` feature.

use std::io;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use engine::{Caller, Engine};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use model::rootless::Account;
use serde::de::DeserializeOwned;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

use crate::app::App;
use crate::http::body;
use crate::http::response::ApiError;
use crate::routes;
use crate::routes::{public, rootless};

/// Returns the error message with control characters replaced, as they are in a response.
fn error_line(error: ApiError) -> String {
    error.message.replace(char::is_control, " ")
}

/// Parses a JSON request body.
///
/// # Errors
/// Returns the error message that a client would receive.
pub fn body<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    body::parse(bytes).map_err(error_line)
}

/// Parses a query string that may contain the `known` boolean parameters, and returns those that are true.
///
/// # Errors
/// Returns the error message that a client would receive.
pub fn query(text: &str, known: &[&'static str]) -> Result<Vec<&'static str>, String> {
    let found = body::query(Some(text), known).map_err(error_line)?;
    let mut enabled = Vec::new();
    for key in known {
        if body::flag(&found, key).map_err(error_line)? {
            enabled.push(*key);
        }
    }
    Ok(enabled)
}

/// An in-process client that calls the API as a non-root user.
#[derive(Debug)]
pub struct UnprivilegedClient {
    runtime: Runtime,
    api: TowerToHyperService<Router>,
    public: TowerToHyperService<Router>,
    rootless: TowerToHyperService<Router>,
    /// Keeps event streams open until the client is dropped.
    _stop: watch::Sender<bool>,
}

impl UnprivilegedClient {
    /// Creates a client for `engine`.
    ///
    /// # Errors
    /// Fails if the tokio runtime cannot be created.
    pub fn new(engine: Arc<Engine>) -> io::Result<Self> {
        let (stop, stopping) = watch::channel(false);
        let app = App::new(engine, stopping);
        Ok(Self {
            runtime: Builder::new_current_thread().enable_all().build()?,
            api: TowerToHyperService::new(routes::api(app.clone())),
            rootless: TowerToHyperService::new(rootless::routes(app.clone(), |uid| {
                Ok(Account { uid, ..Account::default() })
            })),
            public: TowerToHyperService::new(public::routes(app)),
            _stop: stop,
        })
    }

    /// Sends a request to the API socket's router as the user ID `member`, or to the public router if `member` is
    /// `None`. Returns the response's status and body, or `None` if the method or path is malformed.
    pub fn request(&self, member: Option<u32>, method: &str, path: &str, body: &[u8]) -> Option<(u16, Vec<u8>)> {
        let service = if member.is_some() { &self.api } else { &self.public };
        self.send(service, member.unwrap_or(u32::MAX), method, path, body)
    }

    /// Works like [`Self::request`], for the router of rootless Podman and a user who has neither a name nor groups.
    pub fn request_rootless(&self, uid: u32, method: &str, path: &str, body: &[u8]) -> Option<(u16, Vec<u8>)> {
        self.send(&self.rootless, uid, method, path, body)
    }

    fn send(
        &self,
        service: &TowerToHyperService<Router>,
        uid: u32,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Option<(u16, Vec<u8>)> {
        let request =
            Request::builder().method(method).uri(path).extension(Caller { uid }).body(Body::from(body.to_vec()));
        self.runtime.block_on(async {
            let response = service.call(request.ok()?).await.ok()?;
            let status = response.status().as_u16();
            Some((status, to_bytes(response.into_body(), usize::MAX).await.ok()?.to_vec()))
        })
    }
}
