//! Requests of users who are not root: they learn nothing that is not for them, and do nothing to root's processes.

use super::temporary;
use ::daemon::fuzzing::Others;
use ::engine::{Caller, Engine, EngineConfig};
use ::kernel::fake::FakeKernel;
use model::SandboxStatus;
use model::request::{EndpointSpec, SandboxRequest};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use store::Redb;
use tempfile::TempDir;

/// Stands in what is root's alone: a command, a label, and the paths of the run directory.
const SECRET: &str = "hunter2";

/// A member of the API socket's group.
const MEMBER: u32 = 12345;

struct Site {
    engine: Arc<Engine>,
    others: Others,
    _place: TempDir,
}

thread_local! {
    static SITE: Option<Site> = site();
}

/// An engine with a process of root's on a network.
fn site() -> Option<Site> {
    let place = temporary()?;
    let kernel = Arc::new(FakeKernel::new());
    kernel.add_namespace(Path::new("/proc/thread-self/ns/net"));
    kernel.add_physical("eth0");
    let pid = std::process::id();
    kernel.add_namespace(Path::new(&format!("/proc/{pid}/ns/net")));
    let run_dir = place.path().join(SECRET);
    std::fs::create_dir(&run_dir).ok()?;
    let config = EngineConfig { audit_every: Duration::from_secs(3600), ..EngineConfig::new(&run_dir) };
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
    Some(Site { others: Others::new(Arc::clone(&engine)).ok()?, engine, _place: place })
}

/// `METHOD PATH`, a line's end, and the body.
pub(super) fn request(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let (head, body) = text.split_once('\n').unwrap_or((&text, ""));
    let (method, path) = head.split_once(' ').unwrap_or(("GET", head));
    // An answer without an end has none here either.
    if path.contains("follow") {
        return;
    }
    SITE.with(|site| {
        assert!(site.is_some(), "failed to start the test engine");
        let Some(site) = site else { return };
        if let Some((status, answer)) = site.others.ask(None, method, path, body.as_bytes()) {
            assert!(!String::from_utf8_lossy(&answer).contains(SECRET), "{head} leaked root-only data");
            assert!(status != 200 || method == "GET" || method == "HEAD", "{head} succeeded without authorization");
        }
        site.others.ask(Some(MEMBER), method, path, body.as_bytes());
        let job = site.engine.sandbox("job");
        let there = job.is_ok_and(|job| job.status == SandboxStatus::Running && job.endpoints.len() == 1);
        assert!(there, "{head} affected a process owned by root");
    });
}
