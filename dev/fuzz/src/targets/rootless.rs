//! Checks that requests on the rootless socket stay within the caller's grant.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ::daemon::fuzzing::UnprivilegedClient;
use ::engine::{Engine, EngineConfig};
use ::kernel::fake::FakeKernel;
use model::request::Target;
use model::rootless::user_path;
use model::view::EndpointView;
use store::Redb;
use tempfile::TempDir;

use super::temp_dir;

pub(super) const DICTIONARY: &[&[u8]] = &[
    b"POST /v1/networks/",
    b"/connect",
    b"/disconnect",
    b"/proc/1/task/1/root/",
    b"\"target\":",
    b"\"define\":",
    b"\"owner\":",
    b"\"namespace\":",
    b"\"rootless\":false",
    b"\"mac_address\":",
    b"\"secondary_ips\":",
    b"\"ip\":",
    b"\"options\":",
    b"\"labels\":",
    b"\"publish\":",
    b"\"routes\":",
];

/// The user who sends the input, one who has a container, and one without a grant.
const ALICE: u32 = 1000;
const BOB: u32 = 1001;
const EVE: u32 = 1002;
const QUOTA: usize = 2;

const GRANTS: &str = r#"[{"network": "lan", "users": ["1000", "1001"], "max_endpoints": 2}]"#;
const BOBS_REQUEST: &str = r#"{"target": {"path": "/proc/1/task/1/root/b"}, "endpoint": {"container": {"name": "web"},
    "owner": {"runtime": "podman", "container": "b", "ifname": "eth0"}}}"#;

struct Fixture {
    engine: Arc<Engine>,
    client: UnprivilegedClient,
    _directory: TempDir,
}

thread_local! {
    static FIXTURE: Option<Fixture> = fixture();
}

/// Creates the networks `lan` and `private`, namespaces of each user and of root, and one endpoint for Bob.
fn fixture() -> Option<Fixture> {
    let directory = temp_dir()?;
    let kernel = Arc::new(FakeKernel::new());
    kernel.add_namespace(Path::new("/proc/thread-self/ns/net"));
    for (name, uid) in [("a", ALICE), ("a2", ALICE), ("a3", ALICE), ("b", BOB), ("r", 0)] {
        kernel.add_user_namespace(&user_path(1, Path::new(name)), uid);
    }
    let audit_interval = Duration::from_hours(1);
    let rootless = serde_json::from_str(GRANTS).ok()?;
    let config = EngineConfig { audit_interval, rootless, ..EngineConfig::new(directory.path()) };
    let engine = Engine::open(config, kernel.clone(), Arc::new(Redb::in_memory().ok()?)).ok()?;
    for (n, name) in ["lan", "private"].into_iter().enumerate() {
        kernel.add_physical(&format!("eth{n}"));
        let subnet = format!("10.1.{n}.0/24");
        let parent = format!("eth{n}");
        let spec = serde_json::json!({"name": name, "subnets": [subnet], "options": {"parent": parent}});
        engine.create_network(&serde_json::from_value(spec).ok()?).ok()?;
    }
    let client = UnprivilegedClient::new(Arc::clone(&engine)).ok()?;
    let (status, _) = client.request_rootless(BOB, "POST", "/v1/networks/lan/connect", BOBS_REQUEST.as_bytes())?;
    (status == 200).then_some(Fixture { engine, client, _directory: directory })
}

/// Fuzzes the rootless socket. The input is requests, separated by empty lines: `METHOD PATH`, a newline and the body.
pub(super) fn request(input: &[u8]) {
    FIXTURE.with(|fixture| {
        assert!(fixture.is_some(), "failed to start the test engine");
        let Some(Fixture { engine, client, .. }) = fixture else { return };
        let is_bobs = |endpoint: &EndpointView| endpoint.namespace.user == Some(BOB);
        let split = || -> (Vec<_>, Vec<_>) { engine.endpoints().into_iter().partition(is_bobs) };
        let (before, _) = split();
        for text in String::from_utf8_lossy(input).split("\n\n") {
            let (head, body) = text.split_once('\n').unwrap_or((text, ""));
            let (method, path) = head.split_once(' ').unwrap_or(("GET", head));
            let refused = client.request_rootless(EVE, method, path, body.as_bytes());
            assert!(refused.is_none_or(|(status, _)| status >= 400), "{head} succeeded without a grant");
            client.request_rootless(ALICE, method, path, body.as_bytes());
            let (bobs, others) = split();
            assert!(bobs == before, "{head} exceeded its grant");
            assert!(others.len() <= QUOTA, "{head} exceeded its grant");
            assert!(engine.networks().len() == 2, "{head} exceeded its grant");
            for it in others {
                let is_own = it.namespace.user == Some(ALICE) && it.container.rootless && it.name.starts_with("1000/");
                let is_plain = it.network == "lan" && it.addresses.len() == 1 && it.labels.is_empty();
                assert!(is_own, "{head} created {it:?}");
                assert!(is_plain, "{head} created {it:?}");
            }
        }
        for endpoint in split().1 {
            assert!(engine.disconnect("lan", &Target::Sandbox(endpoint.id.to_string())).is_ok());
        }
    });
}
