use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use kernel::{Kernel, Netns, SandboxPath};
use model::request::{ConnectRequest, EndpointSpec, SandboxRequest, Target};
use model::{Endpoint, EndpointId, EndpointInterface, Name, Network, NetworkSpec, Owner, Runtime};
use parking_lot::Mutex;
use store::Store;

use crate::Error;
use crate::context::Context;
use crate::diagnosis::check::audit_host;
use crate::docker::create_network::RuntimeNetwork;
use crate::docker::handoff::{RuntimeEndpoint, host_attachment};
use crate::endpoints::attach::commit::roll_back;
use crate::endpoints::attach::reserve::{Attempt, reserve};
use crate::endpoints::attach::shortage::Shortage;
use crate::endpoints::attach::{HandoffRequest, Workload};
use crate::endpoints::permission::Caller;
use crate::managers::Manager;
use crate::registry::Registry;
use crate::request::EndpointRequest;
use crate::testing::test_host::TestHost;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Hook {
    Reserve,
    Setup,
    Activate,
    Teardown,
}

/// A manager that fails in one hook, and tracks the endpoints that it has set up and not torn down.
#[derive(Default)]
struct FailingManager {
    fail_in: Mutex<Option<Hook>>,
    active: Mutex<BTreeSet<EndpointId>>,
}

impl FailingManager {
    fn run(&self, hook: Hook) -> Result<(), Error> {
        if *self.fail_in.lock() == Some(hook) { Err(Error::Forbidden("denied by policy".into())) } else { Ok(()) }
    }
}

impl Manager for FailingManager {
    fn reserve(&self, _: &Registry, _: &Network, _: &mut Endpoint) -> Result<(), Error> {
        self.run(Hook::Reserve)
    }

    fn setup(&self, _: &Context, _: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.active.lock().insert(endpoint.id.clone());
        self.run(Hook::Setup)
    }

    fn activate(&self, _: &Context, _: &Network, _: &Endpoint) -> Result<(), Error> {
        self.run(Hook::Activate)
    }

    fn teardown(&self, _: &Context, _: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.active.lock().remove(&endpoint.id);
        self.run(Hook::Teardown)
    }
}

/// Attaches to network `n` through the API call that `runtime` uses. `None` selects `trunkline run`.
fn attach_as(host: &TestHost, runtime: Option<Runtime>, sandbox: &SandboxPath) -> Result<(), Error> {
    let endpoint = EndpointSpec { network: "n".into(), ..EndpointSpec::default() };
    match runtime {
        Some(Runtime::Docker) => {
            host.engine.runtimes().create_endpoint("bound", "container", &RuntimeEndpoint::default()).map(drop)
        }
        Some(runtime) => {
            let owner = Some(Owner { runtime, container: "container".into(), ifname: "eth0".into() });
            let request = ConnectRequest {
                target: Target::Path(sandbox.path.clone()),
                endpoint: EndpointSpec { owner, ..endpoint },
                define: None,
            };
            host.engine.connect("n", &request).map(drop)
        }
        None => {
            let request =
                SandboxRequest { pid: std::process::id(), endpoints: vec![endpoint], ..SandboxRequest::default() };
            host.engine.create_sandbox(Caller::ROOT, &request).map(drop)
        }
    }
}

#[test]
fn failing_manager_rejects_attach_cleanly_for_every_runtime() {
    let networks: [(_, &[_]); 2] =
        [("macvlan", &[("parent", "eth0"), ("dns", "true"), ("host_access", "true")]), ("overlay", &[])];
    for (driver, options) in networks {
        for runtime in [Some(Runtime::Docker), Some(Runtime::Podman), Some(Runtime::Cni), None] {
            let mut host = TestHost::new();
            let manager = Arc::new(FailingManager::default());
            host.add_manager(manager.clone());
            host.network(driver, "n", options);
            let spec = NetworkSpec { driver: driver.into(), ..NetworkSpec::default() };
            let binding = RuntimeNetwork { id: "bound".into(), existing: Some("n".into()), spec, creation: None };
            host.engine.runtimes().bind_network(&binding).unwrap();
            let sandbox = host.kernel.add_namespace(Path::new(&format!("/proc/{}/ns/net", std::process::id())));
            let snapshot = || {
                let mut keys: Vec<_> = host.store.list("").unwrap().0.into_iter().map(|entry| entry.key).collect();
                // The egress subnet is chosen once per host and is meant to outlive its endpoints.
                keys.retain(|key| key != "egress/");
                let links = host.kernel.observe(&Netns::Sandbox(sandbox.clone()), None).unwrap();
                (keys, links, host.created_links(), host.namespaces(), host.engine.network("n").unwrap())
            };
            let before = snapshot();
            for hook in [Hook::Reserve, Hook::Setup, Hook::Activate] {
                let case = format!("{driver}, {runtime:?}, {hook:?}");
                *manager.fail_in.lock() = Some(hook);
                assert_eq!(attach_as(&host, runtime, &sandbox).unwrap_err().to_string(), "denied by policy", "{case}");
                assert_eq!(snapshot(), before, "{case}");
                assert_eq!(audit_host(&host.engine.cx, &host.engine.managers).unwrap(), [], "{case}");
                assert!(manager.active.lock().is_empty(), "{case}");
            }
            *manager.fail_in.lock() = None;
            attach_as(&host, runtime, &sandbox).unwrap();
            assert_eq!(manager.active.lock().len(), 1);
        }
    }
}

#[test]
fn handoff_rollback_removes_overlay_namespace_after_last_detach() {
    let host = TestHost::new();
    let network = host.network("overlay", "n", &[]);
    let endpoint = host.attach(&network, "a");
    let id = EndpointId::from_entropy([7; 32]);
    let assigned = EndpointInterface::default();
    let handoff = Some(HandoffRequest {
        network: "bound".into(),
        name: Name::of_endpoint(&id),
        assigned,
        sysctls: String::new(),
        is_named: false,
        lease: None,
        has_dns_servers: false,
    });
    let workload =
        Workload { request: EndpointRequest::default(), namespace: host_attachment(&host.engine.cx), handoff };
    let attempt = Attempt { priority: 0, shortage: &Shortage::new() };
    let reservation = reserve(
        &host.engine.cx,
        &host.engine.managers,
        &network.id,
        &id,
        &workload,
        EndpointRequest::default(),
        attempt,
    )
    .unwrap();
    host.detach(&endpoint);
    assert_eq!(host.namespaces(), 1);
    roll_back(&host.engine.cx, &host.engine.managers, &workload, &reservation).unwrap();
    assert_eq!(host.namespaces(), 0);
}

#[test]
fn teardown_continues_after_a_manager_fails() {
    let mut host = TestHost::new();
    let manager = Arc::new(FailingManager::default());
    host.add_manager(manager.clone());
    let endpoint = host.attach(&host.network("overlay", "n", &[]), "a");
    *manager.fail_in.lock() = Some(Hook::Teardown);
    let detached = crate::endpoints::detach::lock_and_detach(&host.engine.cx, &host.engine.managers, &endpoint.id);
    assert!(detached.is_err());
    assert_eq!(host.namespaces(), 0);
}
