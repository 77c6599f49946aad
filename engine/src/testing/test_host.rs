//! An engine on an in-memory kernel and store. It starts no background threads unless a test asks for them, so tests
//! reproduce races by calling the steps of those threads in a fixed order.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kernel::fake::FakeKernel;
use kernel::{Kernel, Netns, SandboxPath};
use model::request::{ConnectRequest, EndpointSpec, Target};
use model::view::Finding;
use model::{Endpoint, Network, NetworkSpec, Timestamp};
use store::Store;
use store::fake::FaultyStore;

use crate::api::Engine;
use crate::config::EngineConfig;
use crate::docker::create_network::RuntimeNetwork;
use crate::docker::handoff::RuntimeEndpoint;
use crate::endpoints::detach;
use crate::interfaces::namespaces;
use crate::managers::Manager;
use crate::managers::board::outcome::Outcome;
use crate::managers::board::test_names::{CONFIGURATION, RECORDS};
use crate::schema::CLAIMS;
use crate::system::Clock;
use crate::{Error, start};

/// Returns the keys of all address claims in `store`.
pub(crate) fn claims(store: &dyn Store) -> Result<Vec<String>, Error> {
    let (entries, _) = store.list(CLAIMS).map_err(Error::store("list", CLAIMS))?;
    Ok(entries.into_iter().map(|e| e.key).collect())
}

pub(crate) struct TestHost {
    pub(crate) engine: Arc<Engine>,
    pub(crate) kernel: Arc<FakeKernel>,
    pub(crate) store: Arc<FaultyStore>,
    run_dir: tempfile::TempDir,
    config: EngineConfig,
    has_threads: bool,
    /// Whether the Docker plugin is enabled after the next restart.
    pub(crate) serves_docker: bool,
}

impl TestHost {
    /// Creates a host without background threads.
    pub(crate) fn new() -> Self {
        Self::create(false)
    }

    /// Creates a host whose background threads run, also after a restart.
    pub(crate) fn with_threads() -> Self {
        Self::create(true)
    }

    fn create(has_threads: bool) -> Self {
        let kernel = Arc::new(FakeKernel::new());
        kernel.add_physical("eth0");
        kernel.add_namespace(Path::new("/proc/thread-self/ns/net"));
        let run_dir = tempfile::tempdir().unwrap();
        let store = Arc::new(FaultyStore::new(Arc::new(store::Redb::in_memory().unwrap())));

        let mut config = EngineConfig::new(run_dir.path());
        config.host.vtep = Some([192, 168, 56, 11].into());
        // Tests trigger audits explicitly, and no grace period may end because a test is slow.
        config.audit_interval = Duration::from_hours(1);
        config.runtime_grace_period = Duration::from_hours(1);
        config.dns_grace_period = Duration::from_hours(1);
        // The DHCP threads sleep until a time on the clock, so they need one that passes by itself.
        if !has_threads {
            config.clock = stepping_clock();
        }

        let engine = open(&config, &kernel, &store, Vec::new(), has_threads);
        Self { engine, kernel, store, run_dir, config, has_threads, serves_docker: true }
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.config.clock.now()
    }

    /// Returns the settings for the next restart.
    fn next_config(&self) -> EngineConfig {
        let docker_relay_lock = (!self.serves_docker).then(|| self.run_dir.path().join("relay"));
        EngineConfig { docker_relay_lock, ..self.config.clone() }
    }

    fn reopen(&mut self, config: &EngineConfig, extra: Vec<Arc<dyn Manager>>) {
        self.engine = open(config, &self.kernel, &self.store, extra, self.has_threads);
    }

    /// Restarts the engine with the same kernel and store.
    pub(crate) fn restart(&mut self) {
        self.engine.stop();
        self.store.reset();
        self.reopen(&self.next_config(), Vec::new());
    }

    /// Restarts the engine so that container runtimes have no time for their next call.
    pub(crate) fn restart_without_grace(&mut self) {
        self.engine.stop();
        self.reopen(&EngineConfig { runtime_grace_period: Duration::ZERO, ..self.next_config() }, Vec::new());
    }

    /// Restarts the engine with an empty store.
    pub(crate) fn lose_store(&mut self) {
        self.replace_store(store::Redb::in_memory().unwrap());
    }

    /// Returns a snapshot of the store's current contents.
    pub(crate) fn copy_of_store(&self) -> store::Redb {
        let mut records = Vec::new();
        let copy = store::Redb::in_memory().unwrap();
        store::transfer::export(self.store.as_ref(), "", |_| false, &mut records).unwrap();
        store::transfer::import(&copy, store::transfer::ImportMode::Empty, records.as_slice()).unwrap();
        copy
    }

    /// Restarts the engine with `store` in place of its current store.
    pub(crate) fn replace_store(&mut self, store: store::Redb) {
        self.engine.stop();
        self.store = Arc::new(FaultyStore::new(Arc::new(store)));
        self.reopen(&self.next_config(), Vec::new());
    }

    pub(crate) fn network(&self, driver: &str, name: &str, options: &[(&str, &str)]) -> Network {
        let spec = NetworkSpec {
            name: name.into(),
            driver: driver.into(),
            subnets: vec!["10.9.0.0/24".into()],
            options: options.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect(),
            ..NetworkSpec::default()
        };
        self.engine.create_network(&spec).unwrap();
        self.engine.cx.registry.lock().network(name).unwrap().clone()
    }

    /// Attaches a new sandbox.
    pub(crate) fn attach(&self, network: &Network, sandbox: &str) -> Endpoint {
        let SandboxPath { path, .. } = self.kernel.add_namespace(&Path::new("/run/netns").join(sandbox));
        let request = ConnectRequest { target: Target::Path(path), endpoint: EndpointSpec::default(), define: None };
        let view = self.engine.connect(network.name.as_str(), &request).unwrap();
        self.engine.cx.registry.lock().endpoints.get(&view.id).unwrap().clone()
    }

    /// Creates a Docker endpoint on `network` and returns its Docker ID.
    pub(crate) fn attach_docker(&self, network: &Network) -> String {
        let [id, endpoint] = ["d", "e"].map(|digit| digit.repeat(64));
        let spec = NetworkSpec { driver: network.settings.driver.kind().to_string(), ..NetworkSpec::default() };
        let request = RuntimeNetwork { id: id.clone(), existing: Some(network.name.to_string()), spec, creation: None };
        self.engine.runtimes().bind_network(&request).unwrap();
        self.engine.runtimes().create_endpoint(&id, &endpoint, &RuntimeEndpoint::default()).unwrap();
        endpoint
    }

    /// Records both audits on the board, as the first stages of `trunkline check` do, and returns its findings.
    pub(crate) fn audit(&self) -> Vec<Finding> {
        let diagnosis = self.engine.diagnosis();
        diagnosis.record(RECORDS, "", Instant::now(), Outcome::Audited(diagnosis.audit_records().unwrap()));
        diagnosis.record(CONFIGURATION, "", Instant::now(), Outcome::Audited(diagnosis.audit_host().unwrap()));
        diagnosis.findings()
    }

    pub(crate) fn detach(&self, endpoint: &Endpoint) {
        detach::lock_and_detach(&self.engine.cx, &self.engine.managers, &endpoint.id).unwrap();
    }

    /// Returns the IP addresses configured on an endpoint's interface.
    pub(crate) fn addresses(&self, endpoint: &Endpoint) -> Vec<String> {
        let tag = plan::LinkTag::of(endpoint.id.as_str());
        let observed = self.kernel.observe(&namespaces::netns_of(&endpoint.attachment), Some(&[tag])).unwrap();
        observed.iter().flat_map(|link| &link.addresses).map(ToString::to_string).collect()
    }

    /// Returns the names of the interfaces that the engine created in the host namespace.
    pub(crate) fn created_links(&self) -> Vec<String> {
        let observed = self.kernel.observe(&Netns::Host, None).unwrap();
        observed.into_iter().map(|link| link.info.name).filter(|name| name != "lo" && name != "eth0").collect()
    }

    /// Returns the number of network namespaces that the engine has mounted.
    pub(crate) fn namespaces(&self) -> usize {
        self.kernel.namespaces(&self.run_dir.path().join("netns")).unwrap().len()
    }

    /// Restarts the engine with an additional manager.
    pub(crate) fn add_manager(&mut self, manager: Arc<dyn Manager>) {
        self.engine.stop();
        self.reopen(&self.next_config(), vec![manager]);
    }
}

fn open(
    config: &EngineConfig,
    kernel: &Arc<FakeKernel>,
    store: &Arc<FaultyStore>,
    extra: Vec<Arc<dyn Manager>>,
    has_threads: bool,
) -> Arc<Engine> {
    let (wiring, managers) = start::load_engine(config, kernel.clone(), store.clone(), extra).unwrap();
    let cx = Arc::clone(&wiring.cx);
    if has_threads {
        start::start_threads(wiring, &managers).unwrap();
    }
    Arc::new(Engine { cx, managers })
}

/// Returns a clock that advances by a millisecond whenever it is read, however long a test takes.
fn stepping_clock() -> Clock {
    let next = AtomicU64::new(Clock::default().now().0);
    Clock::new(move || Timestamp(next.fetch_add(1, Ordering::SeqCst)))
}

impl Drop for TestHost {
    fn drop(&mut self) {
        self.engine.stop();
    }
}
