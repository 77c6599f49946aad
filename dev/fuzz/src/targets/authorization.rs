//! Checks that API requests from non-root users cannot read root-only data or affect root's processes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ::daemon::fuzzing::UnprivilegedClient;
use ::engine::{Caller, Engine, EngineConfig};
use ::kernel::fake::FakeKernel;
use model::SandboxStatus;
use model::request::{EndpointSpec, SandboxRequest};
use store::Redb;
use tempfile::TempDir;

use super::temp_dir;

/// A marker placed in root-only data: a command line, a label and the run directory path.
const SECRET: &str = "hunter2";

/// The UID of a user in the API socket's group.
const MEMBER: u32 = 12345;

struct Fixture {
    engine: Arc<Engine>,
    unprivileged: UnprivilegedClient,
    _directory: TempDir,
}

thread_local! {
    static FIXTURE: Option<Fixture> = fixture();
}

/// Creates an engine with one network and one sandbox owned by root.
fn fixture() -> Option<Fixture> {
    let directory = temp_dir()?;
    let kernel = Arc::new(FakeKernel::new());
    kernel.add_namespace(Path::new("/proc/thread-self/ns/net"));
    kernel.add_physical("eth0");
    let pid = std::process::id();
    kernel.add_namespace(Path::new(&format!("/proc/{pid}/ns/net")));
    let run_dir = directory.path().join(SECRET);
    std::fs::create_dir(&run_dir).ok()?;
    let config = EngineConfig { audit_interval: Duration::from_hours(1), ..EngineConfig::new(&run_dir) };
    let engine = Engine::open(config, kernel, Arc::new(Redb::in_memory().ok()?)).ok()?;
    let network = format!(
        r#"{{"name": "lan", "subnets": ["10.1.0.0/24"], "options": {{"parent": "eth0"}},
            "labels": {{"owner": "{SECRET}"}}}}"#
    );
    engine.create_network(&serde_json::from_str(&network).ok()?).ok()?;
    let request = SandboxRequest {
        name: "job".into(),
        pid,
        endpoints: vec![EndpointSpec { network: "lan".into(), ..EndpointSpec::default() }],
        command: vec![SECRET.into()],
        ..SandboxRequest::default()
    };
    engine.create_sandbox(Caller::ROOT, &request).ok()?;
    Some(Fixture { unprivileged: UnprivilegedClient::new(Arc::clone(&engine)).ok()?, engine, _directory: directory })
}

/// Fuzzes API authorization. The input is `METHOD PATH`, a newline and the request body.
pub(super) fn request(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let (head, body) = text.split_once('\n').unwrap_or((&text, ""));
    let (method, path) = head.split_once(' ').unwrap_or(("GET", head));
    // Skip streaming requests, which never finish.
    if path.contains("follow") {
        return;
    }
    FIXTURE.with(|fixture| {
        assert!(fixture.is_some(), "failed to start the test engine");
        let Some(fixture) = fixture else { return };
        if let Some((status, response)) = fixture.unprivileged.request(None, method, path, body.as_bytes()) {
            assert!(!String::from_utf8_lossy(&response).contains(SECRET), "{head} leaked root-only data");
            assert!(status != 200 || method == "GET" || method == "HEAD", "{head} succeeded without authorization");
        }
        fixture.unprivileged.request(Some(MEMBER), method, path, body.as_bytes());
        let job = fixture.engine.sandbox("job");
        let intact = job.is_ok_and(|job| job.status == SandboxStatus::Running && job.endpoints.len() == 1);
        assert!(intact, "{head} affected a process owned by root");
    });
}
