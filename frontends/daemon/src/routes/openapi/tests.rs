//! Checks the OpenAPI document against the routers and against the copy in the user guide.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode, header};
use axum::response::Response;
use engine::{Caller, Engine, EngineConfig};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use kernel::fake::FakeKernel;
use serde_json::Value;
use tempfile::TempDir;

use super::DOCUMENT;
use crate::app::App;
use crate::routes;
use crate::routes::public;

fn document() -> Value {
    serde_json::from_str(&DOCUMENT).unwrap()
}

/// Returns the method, path and definition of every documented operation.
fn operations() -> Vec<(String, String, Value)> {
    let mut operations = Vec::new();
    for (path, methods) in document()["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            operations.push((method.to_uppercase(), path.clone(), operation.clone()));
        }
    }
    operations
}

fn test_app() -> (TempDir, App) {
    let directory = tempfile::tempdir().unwrap();
    let kernel = FakeKernel::new();
    kernel.add_namespace("/proc/thread-self/ns/net".as_ref());
    let store = store::Redb::in_memory().unwrap();
    let engine = Engine::open(EngineConfig::new(directory.path()), Arc::new(kernel), Arc::new(store)).unwrap();
    let (_, stopping) = tokio::sync::watch::channel(false);
    (directory, App::new(engine, stopping))
}

async fn send(router: &Router, method: &str, path: &str) -> Response {
    let request = Request::builder().method(method).uri(path.replace("{reference}", "missing")).extension(Caller::ROOT);
    TowerToHyperService::new(router.clone()).call(request.body(Body::empty()).unwrap()).await.unwrap()
}

async fn text(response: Response) -> String {
    String::from_utf8(to_bytes(response.into_body(), usize::MAX).await.unwrap().to_vec()).unwrap()
}

fn references(value: &Value) -> Vec<&str> {
    match value {
        Value::Object(object) => object.values().flat_map(references).chain(value["$ref"].as_str()).collect(),
        Value::Array(items) => items.iter().flat_map(references).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn openapi_file_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/openapi.json");
    if std::env::var_os("UPDATE_DOCS").is_some_and(|value| value == "1") {
        std::fs::write(&path, &*DOCUMENT).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).is_ok_and(|text| text == *DOCUMENT),
        "docs/reference/openapi.json is out of date; run `UPDATE_DOCS=1 cargo test -p trunkline-daemon openapi`"
    );
}

#[test]
fn openapi_references_resolve() {
    let document = document();
    let references = references(&document);
    assert!(references.contains(&"#/components/schemas/ErrorCode"));
    for reference in references {
        assert!(document.pointer(reference.strip_prefix('#').unwrap()).is_some(), "{reference}");
    }
}

#[tokio::test]
async fn openapi_operations_match_the_router() {
    let (_directory, app) = test_app();
    let router = routes::api(app);
    let mut routed = BTreeSet::new();
    for (path, _) in routes::paths() {
        // No route supports TRACE, so the response lists the allowed methods.
        let response = send(&router, "TRACE", path).await;
        let methods = response.headers()[header::ALLOW].to_str().unwrap().split(',');
        routed.extend(methods.filter(|method| *method != "HEAD").map(|method| format!("{method} {path}")));
    }
    let documented: BTreeSet<_> = operations().iter().map(|(method, path, _)| format!("{method} {path}")).collect();
    assert_eq!(documented, routed);
}

#[tokio::test]
async fn openapi_parameters_match_the_handlers() {
    let (_directory, app) = test_app();
    let router = routes::api(app);
    for (method, path, operation) in operations() {
        let documented = |location: &str| -> Vec<&str> {
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            parameters.filter(|p| p["in"] == location).map(|p| p["name"].as_str().unwrap()).collect()
        };
        let placeholders: Vec<_> = path.split(['{', '}']).skip(1).step_by(2).collect();
        assert_eq!(documented("path"), placeholders, "{method} {path}");

        // A handler that has query parameters lists them when it rejects an unknown one.
        let body = text(send(&router, &method, &format!("{path}?unknown")).await).await;
        let supported = body.split_once("(supported: ").map_or("", |(_, rest)| rest.split_once(')').unwrap().0);
        assert_eq!(documented("query").join(", "), supported, "{method} {path}");
    }
}

#[tokio::test]
async fn openapi_public_flags_match_the_public_router() {
    let (_directory, app) = test_app();
    let router = public::routes(app);
    for (method, path, operation) in operations() {
        let allowed = send(&router, &method, &path).await.status() != StatusCode::FORBIDDEN;
        assert_eq!(operation["x-public"], allowed, "{method} {path}");
    }
}

#[tokio::test]
async fn openapi_is_served_on_both_sockets() {
    let (_directory, app) = test_app();
    for router in [routes::api(app.clone()), public::routes(app)] {
        let response = send(&router, "GET", api::path::OPENAPI).await;
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(response.headers()[header::CONTENT_TYPE], "application/json");
        assert_eq!(text(response).await, *DOCUMENT);
    }
}

#[tokio::test]
async fn unknown_path_hints_at_openapi() {
    let (_directory, app) = test_app();
    let body = text(send(&routes::api(app), "GET", "/v1").await).await;
    let error: api::ErrorBody = serde_json::from_str(&body).unwrap();
    assert_eq!(error.code, model::ErrorCode::UnknownRoute);
    assert!(error.hint.unwrap().contains(api::path::OPENAPI));
}
