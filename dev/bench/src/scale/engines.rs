//! Measures a growing cluster of engines that run in this process, each with a fake kernel and an in-memory local
//! store. They use the real etcd client and a real etcd server, but no gossip.

use std::fmt::Display;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::{Engine, EngineConfig, HostConfig};
use ipnet::{IpNet, Ipv4Net};
use kernel::fake::FakeKernel;
use model::NetworkSpec;
use model::request::{ConnectRequest, EndpointSpec, Target};
use model::view::{HostState, StoreState};
use store::{Options, Redb, Store};
use tempfile::TempDir;
use testkit::{EtcdServer, Host, StoreServer};

use super::lab::{Lab, concurrently, etcd_cpu_ms, underlay_address, wait_until};
use super::results::Results;
use crate::Error;
use crate::daemon::own_cpu;

/// Number of hosts that share each overlay.
const HOSTS_PER_NETWORK: usize = 5;
/// Number of threads that attach endpoints.
const WORKERS: usize = 4;

/// The state of a host that outlives its engine.
struct Machine {
    number: usize,
    kernel: Arc<FakeKernel>,
    local: Arc<dyn Store>,
    run_dir: TempDir,
}

struct Cluster<'l> {
    lab: &'l Lab,
    members: Vec<(Arc<Engine>, Machine)>,
    etcd: EtcdServer<'l>,
}

/// Grows a cluster through `sizes`, with `endpoints` on each host, and measures it at each size.
pub(super) fn measure(sizes: &[usize], endpoints: usize, idle: Duration) -> Result<Results, Error> {
    let lab = Lab::new(sizes.last().copied().unwrap_or_default())?;
    let mut cluster = Cluster { lab: &lab, members: Vec::new(), etcd: lab.start_etcd()? };
    let mut results = Results::default();
    for &size in sizes {
        eprintln!("Measuring {size} engines with {} endpoints", size * endpoints);
        let mut add = |name: &str, value: f64| results.add(&format!("engines.{name}"), size as f64, value);
        let existing = cluster.members.len();
        cluster.grow(size)?;
        cluster.attach(existing, endpoints)?;
        add("endpoints", cluster.members.iter().map(|(engine, _)| engine.gauges().endpoints as f64).sum());
        cluster.measure_idle(idle, &mut add)?;
        add("restart_read_kb", cluster.measure_restart()? / 1000.0);
    }
    // Each engine takes a moment to notice the request, so stop them together.
    concurrently(&cluster.members, |(engine, _)| {
        engine.stop();
        Ok(())
    })?;
    Ok(results)
}

impl Machine {
    fn new(number: usize) -> Result<Self, Error> {
        let kernel = FakeKernel::new();
        kernel.add_physical("eth0");
        kernel.add_host_address("eth0", IpNet::V4(Ipv4Net::new_assert(underlay_address(number), 30)));
        kernel.add_namespace(Path::new("/proc/thread-self/ns/net"));
        let local = Arc::new(Redb::in_memory().map_err(failed("open a local store"))?);
        let run_dir =
            TempDir::with_prefix_in(testkit::unique_name(), "/dev/shm").map_err(Error::io("create a directory"))?;
        Ok(Self { number, kernel: Arc::new(kernel), local, run_dir })
    }

    /// Starts an engine whose store connection originates from `host`.
    fn start(&self, host: &Host, url: &str) -> Result<Arc<Engine>, Error> {
        let address = url.parse().map_err(failed("parse the store's address"))?;
        let shared = host.enter(|| store::open(&address, &Options::default()))?.map_err(failed("open the store"))?;
        let vtep = Some(underlay_address(self.number).into());
        let host = HostConfig { name: host.name().to_owned(), vtep, gossip: None };
        let config = EngineConfig { shared: Some(shared), host, ..EngineConfig::new(self.run_dir.path()) };
        Engine::open(config, self.kernel.clone(), Arc::clone(&self.local)).map_err(failed("start an engine"))
    }

    fn network(&self) -> String {
        format!("net{}", self.number / HOSTS_PER_NETWORK)
    }
}

impl Cluster<'_> {
    fn grow(&mut self, size: usize) -> Result<(), Error> {
        for number in self.members.len()..size {
            let machine = Machine::new(number)?;
            let engine = machine.start(&self.lab.hosts[number], &self.etcd.url())?;
            if number.is_multiple_of(HOSTS_PER_NETWORK) {
                let first = Ipv4Addr::new(10, 0, 0, 0).to_bits() + (number / HOSTS_PER_NETWORK * 1024) as u32;
                let subnets = vec![format!("{}/22", Ipv4Addr::from_bits(first))];
                let name = machine.network();
                let driver = "overlay".into();
                let spec = NetworkSpec { name, driver, subnets, internal: true, ..NetworkSpec::default() };
                wait_until("the store is reachable", || Ok(is_connected(&engine)))?;
                engine.create_network(&spec).map_err(failed("create a network"))?;
            }
            self.members.push((engine, machine));
        }
        self.wait_until_converged()
    }

    /// Attaches `count` endpoints on each host from number `first` on.
    fn attach(&self, first: usize, count: usize) -> Result<(), Error> {
        let new = &self.members[first..];
        let shares: Vec<_> = new.chunks(new.len().div_ceil(WORKERS)).collect();
        concurrently(&shares, |share| {
            for (engine, machine) in *share {
                for n in 0..count {
                    let path = PathBuf::from(format!("/run/netns/c{n}"));
                    machine.kernel.add_namespace(&path);
                    let endpoint = EndpointSpec::default();
                    let request = ConnectRequest { target: Target::Path(path), endpoint, define: None };
                    engine.connect(&machine.network(), &request).map_err(failed("attach"))?;
                }
            }
            Ok(())
        })?;
        self.wait_until_converged()
    }

    fn measure_idle(&self, idle: Duration, add: &mut impl FnMut(&str, f64)) -> Result<(), Error> {
        let started = Instant::now();
        let bytes = self.lab.store_bytes()?;
        let cpu = own_cpu();
        let etcd_cpu = etcd_cpu_ms(&self.etcd);
        std::thread::sleep(idle);
        let seconds = started.elapsed().as_secs_f64();
        add("cpu_ms_per_s", own_cpu().saturating_sub(cpu).as_secs_f64() * 1000.0 / seconds / self.members.len() as f64);
        add("etcd_cpu_ms_per_s", (etcd_cpu_ms(&self.etcd) - etcd_cpu) / seconds);
        // A metrics scrape makes this call.
        self.members.iter().for_each(|(engine, _)| _ = engine.gauges());
        let read = self.lab.store_bytes()?.into_iter().zip(bytes).map(|(after, before)| after - before);
        add("store_read_bytes_per_s", read.fold(0.0, f64::max) / started.elapsed().as_secs_f64());
        Ok(())
    }

    /// Restarts the first engine, and returns the bytes that it reads from the store until it is idle again.
    fn measure_restart(&mut self) -> Result<f64, Error> {
        /// More than an idle engine reads between two polls, and less than a listing.
        const IDLE_BYTES: f64 = 2000.0;
        let (engine, machine) = &mut self.members[0];
        engine.stop();
        let before = self.lab.store_bytes()?[0];
        *engine = machine.start(&self.lab.hosts[0], &self.etcd.url())?;
        let mut latest = before;
        wait_until("the restarted engine is idle", || {
            std::thread::sleep(Duration::from_secs(1));
            let previous = std::mem::replace(&mut latest, self.lab.store_bytes()?[0]);
            Ok(latest - previous < IDLE_BYTES)
        })?;
        Ok(latest - before)
    }

    /// Waits until every engine knows all hosts and its own network.
    fn wait_until_converged(&self) -> Result<(), Error> {
        for (engine, machine) in &self.members {
            let alive = || engine.cached_hosts().iter().filter(|host| host.status == HostState::Alive).count();
            wait_until(&format!("h{} is up to date", machine.number), || {
                Ok(is_connected(engine) && alive() == self.members.len() && engine.peers(&machine.network()).is_ok())
            })?;
        }
        Ok(())
    }
}

fn is_connected(engine: &Engine) -> bool {
    matches!(engine.store_state(), StoreState::Reachable { .. })
}

fn failed<E: Display>(what: &'static str) -> impl FnOnce(E) -> Error {
    move |error| Error::Other(format!("failed to {what}: {error}"))
}
