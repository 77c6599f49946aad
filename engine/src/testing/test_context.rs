//! A context on an in-memory kernel and store, for testing a manager without an engine or background threads.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use ipnet::Ipv4Net;
use kernel::fake::FakeKernel;
use model::{Attachment, Endpoint, EndpointId, EndpointInterface, MacAddr, Name, Network, NetworkId, NetworkSpec};
use store::Txn;

use crate::config::EngineConfig;
use crate::context::Context;
use crate::networks::create::draft_network;
use crate::registry::phase::Phase;
use crate::request::EndpointRequest;
use crate::schema;
use crate::start::wire;
use crate::system::entropy;

pub(crate) struct TestContext {
    pub(crate) cx: Arc<Context>,
    pub(crate) kernel: Arc<FakeKernel>,
    _run_dir: tempfile::TempDir,
}

impl TestContext {
    /// Creates a standalone host with the interface `eth0`.
    pub(crate) fn new() -> Self {
        let kernel = Arc::new(FakeKernel::new());
        let run_dir = tempfile::tempdir().unwrap();
        kernel.add_physical("eth0");
        kernel.add_namespace(Path::new("/proc/thread-self/ns/net"));
        let mut config = EngineConfig::new(run_dir.path());
        config.host.vtep = Some([192, 168, 56, 11].into());
        let cx = wire(&config, kernel.clone(), Arc::new(store::Redb::in_memory().unwrap()), Vec::new()).unwrap().cx;
        Self { cx, kernel, _run_dir: run_dir }
    }

    /// Adds the network `n` with the subnet 10.9.0.0/24 to the registry and the store.
    pub(crate) fn add_network(&self, driver: &str, options: &[(&str, &str)]) -> Network {
        let cx = &self.cx;
        let spec = NetworkSpec {
            name: "n".into(),
            driver: driver.into(),
            subnets: vec!["10.9.0.0/24".into()],
            options: options.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect(),
            ..NetworkSpec::default()
        };
        let network = draft_network(cx, NetworkId::from_entropy(entropy().unwrap()), &spec, spec.resolve().unwrap())
            .unwrap()
            .network;
        cx.store.commit(schema::put_network(&network, None)).unwrap();
        cx.registry.lock().networks.enter(&network.id, Phase::Ready);
        network
    }

    /// Returns an unregistered endpoint with the address 10.9.0.`host`, in a new namespace.
    pub(crate) fn endpoint(&self, network: &Network, host: u8) -> Endpoint {
        let id = EndpointId::from_entropy(entropy().unwrap());
        let address = Ipv4Addr::new(10, 9, 0, host);
        let sandbox = self.kernel.add_namespace(Path::new(&format!("/run/netns/{host}")));
        let attachment = Attachment { path: sandbox.path, namespace: sandbox.id, process: None, sandbox: None };
        let interface = EndpointInterface {
            addr: Ipv4Net::new(address, 24).ok(),
            addrv6: None,
            secondary: Vec::new(),
            mac: Some(MacAddr::from_ipv4(address)),
        };
        let name = Name::of_endpoint(&id);
        EndpointRequest::default().into_endpoint(id, name, network, &self.cx, interface, attachment)
    }

    /// Adds `endpoint` to the registry and the store.
    pub(crate) fn register(&self, endpoint: &Endpoint) {
        let commit = self.cx.store.commit(Txn::new().put(schema::endpoint_key(endpoint), schema::json(endpoint)));
        let mut registry = self.cx.registry.lock();
        registry.add_endpoint(endpoint, Phase::Ready);
        registry.endpoints.set_written(&endpoint.id, commit.unwrap().revision);
    }

    /// Removes `endpoint` from the registry.
    pub(crate) fn unregister(&self, endpoint: &Endpoint) {
        self.cx.registry.lock().remove_endpoint(&endpoint.id);
    }
}
