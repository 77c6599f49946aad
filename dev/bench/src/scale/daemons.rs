//! Measures a growing cluster of real daemons that share one overlay.

use std::io::read_to_string;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use api::{Client, call};
use model::request::{ConnectRequest, EndpointSpec, Target};
use model::{ErrorCode, NetworkSpec};
use testkit::{EtcdServer, Sandbox, StoreServer, TestDaemon};

use super::lab::{Lab, concurrently, cpu_ms, etcd_cpu_ms, wait_until};
use super::results::Results;
use crate::{Error, daemon};

/// A metric that only the hosts of an external store have.
const GOSSIP_MEMBERS: &str = "trunkline_gossip_members{state=\"alive\"}";

const NETWORK: &str = "scale";
/// The number of hosts that run etcd in a managed cluster.
const MEMBERS: usize = 3;

struct Cluster<'l> {
    lab: &'l Lab,
    daemons: Vec<TestDaemon<'l>>,
    /// The external store, or `None` in a managed cluster.
    etcd: Option<EtcdServer<'l>>,
    sandboxes: Vec<Sandbox>,
}

/// Grows a cluster through `sizes`, with two endpoints per host, and measures it at each size.
pub(super) fn measure(sizes: &[usize], idle: Duration, program: &Path, is_managed: bool) -> Result<Results, Error> {
    let lab = Lab::new(sizes.last().copied().unwrap_or_default())?;
    let (etcd, part) = if is_managed { (None, "managed") } else { (Some(lab.start_etcd()?), "daemons") };
    let mut cluster = Cluster { lab: &lab, daemons: Vec::new(), etcd, sandboxes: Vec::new() };
    let mut results = Results::default();
    for &size in sizes {
        eprintln!("Measuring {size} daemons");
        let mut add = |name: &str, value: f64| results.add(&format!("{part}.{name}"), size as f64, value);
        let existing = cluster.daemons.len();
        phase("joining", || cluster.grow(size, program))?;
        phase("attaching", || cluster.attach(existing))?;
        add("rejected_txns_per_concurrent_attach", phase("attaching on all hosts at once", || cluster.measure_race())?);
        phase("converging", || cluster.wait_until_converged())?;
        phase("idling", || cluster.measure_idle(idle, &mut add))?;
        phase("restarting the daemons", || cluster.measure_restart(&mut add))?;
    }
    Ok(results)
}

/// Prints the name of a phase, which can take minutes, and then its duration.
fn phase<T>(name: &str, work: impl FnOnce() -> T) -> T {
    eprint!("  {name}... ");
    let started = Instant::now();
    let result = work();
    eprintln!("{:.1} s", started.elapsed().as_secs_f64());
    result
}

impl Cluster<'_> {
    fn grow(&mut self, size: usize, program: &Path) -> Result<(), Error> {
        let existing = self.daemons.len();
        let store = self.etcd.as_ref().map(StoreServer::url);
        for host in &self.lab.hosts[existing..size] {
            let mut arguments = vec!["--advertise", "eth0", "--host-name", host.name()];
            arguments.extend(store.iter().flat_map(|store| ["--store", store]));
            let daemon = TestDaemon::start_program_with(host, program, &arguments)?;
            match self.daemons.first() {
                _ if store.is_some() => {}
                None => drop(daemon.ok(["cluster", "init", "--encrypted=false"])?),
                Some(voter) => {
                    let role = if self.daemons.len() < MEMBERS { "--member" } else { "--client-only" };
                    daemon.ok(["cluster", "join", &voter.ok(["cluster", "token", "-q", role])?])?;
                }
            }
            self.daemons.push(daemon);
        }
        self.wait_until_converged()?;
        if existing == 0 {
            let name = NETWORK.into();
            let driver = "overlay".into();
            let subnets = vec!["10.9.0.0/16".into()];
            let spec = NetworkSpec { name, driver, subnets, ..NetworkSpec::default() };
            let created = client(&self.daemons[0].socket())?.send(&call::create_network(&spec));
            created.map_err(Error::api("create a network"))?;
        }
        self.await_all("trunkline_networks", 1.0)
    }

    /// Attaches two endpoints on each host from number `first` on.
    fn attach(&mut self, first: usize) -> Result<(), Error> {
        for daemon in self.daemons[first..].iter().flat_map(|daemon| [daemon, daemon]) {
            let sandbox = Sandbox::new()?;
            connect(&daemon.socket(), &sandbox)?;
            self.sandboxes.push(sandbox);
        }
        Ok(())
    }

    /// Attaches a temporary endpoint on all hosts at the same moment, and returns the average number of rejected
    /// transactions. A lost race for an address causes two: the attach and its rollback.
    fn measure_race(&self) -> Result<f64, Error> {
        let with_sandbox = |daemon: &TestDaemon<'_>| Ok((daemon.socket(), Sandbox::new()?));
        let attaches = self.daemons.iter().map(with_sandbox).collect::<Result<Vec<(PathBuf, Sandbox)>, Error>>()?;
        let before = self.average(&["trunkline_store_conflicts_total"])?;
        concurrently(&attaches, |(socket, sandbox)| connect(socket, sandbox))?;
        let conflicts = self.average(&["trunkline_store_conflicts_total"])? - before;
        for (socket, sandbox) in &attaches {
            let request = model::request::DisconnectRequest::from(Target::Path(sandbox.path()));
            client(socket)?.send(&call::disconnect(NETWORK, &request)).map_err(Error::api("detach"))?;
        }
        Ok(conflicts)
    }

    /// Measures an idle period, in which the metrics of every host are scraped twice.
    fn measure_idle(&self, idle: Duration, add: &mut impl FnMut(&str, f64)) -> Result<(), Error> {
        let started = Instant::now();
        let bytes = self.lab.store_bytes()?;
        let cpu = self.average_cpu_ms();
        let etcd_cpu = self.etcd_cpu_ms();
        let members_cpu = total_cpu_ms(self.members());
        let cpu_started = Instant::now();
        std::thread::sleep(idle);
        let seconds = cpu_started.elapsed().as_secs_f64();
        add("cpu_ms_per_s", (self.average_cpu_ms() - cpu) / seconds);
        add("etcd_cpu_ms_per_s", (self.etcd_cpu_ms() - etcd_cpu) / seconds);
        self.add_member_costs((total_cpu_ms(self.members()) - members_cpu) / seconds, add)?;
        let read = self.lab.store_bytes()?.into_iter().zip(bytes).map(|(after, before)| after - before);
        add(
            "store_read_bytes_per_s",
            read.skip(self.members().len()).fold(0.0, f64::max) / started.elapsed().as_secs_f64(),
        );
        add("memory_mib", largest_mib(self.clients().iter().filter_map(TestDaemon::pid))?);
        Ok(())
    }

    /// Adds the CPU time of the members' daemons together, and the memory of the largest daemon and etcd.
    fn add_member_costs(&self, cpu_ms_per_s: f64, add: &mut impl FnMut(&str, f64)) -> Result<(), Error> {
        if self.members().is_empty() {
            return Ok(());
        }

        add("members_cpu_ms_per_s", cpu_ms_per_s);
        add("member_memory_mib", largest_mib(self.members().iter().filter_map(TestDaemon::pid))?);
        add("etcd_memory_mib", largest_mib(self.members().iter().filter_map(etcd_pid))?);
        Ok(())
    }

    /// Kills all daemons, starts them again, and measures the average cost until the cluster has converged.
    fn measure_restart(&mut self, add: &mut impl FnMut(&str, f64)) -> Result<(), Error> {
        for daemon in &mut self.daemons {
            daemon.kill9().map(drop)?;
        }
        let before: f64 = self.lab.store_bytes()?.iter().sum();
        self.daemons.iter_mut().try_for_each(TestDaemon::launch)?;
        self.wait_until_converged()?;
        let read = self.lab.store_bytes()?.iter().sum::<f64>() - before;
        add("restart_read_kb", read / 1000.0 / self.daemons.len() as f64);
        add("restart_cpu_ms", self.average_cpu_ms());
        if !self.members().is_empty() {
            add("members_restart_cpu_ms", total_cpu_ms(self.members()));
        }
        Ok(())
    }

    /// Waits until every host sees all others.
    fn wait_until_converged(&self) -> Result<(), Error> {
        let hosts = self.daemons.len() as f64;
        self.await_all("trunkline_hosts{state=\"alive\"}", hosts)?;
        if !self.has_gossip() {
            return Ok(());
        }
        self.await_all(GOSSIP_MEMBERS, hosts)
    }

    fn has_gossip(&self) -> bool {
        self.daemons.first().is_some_and(|daemon| scrape(daemon, &[GOSSIP_MEMBERS]).is_ok())
    }

    fn await_all(&self, metric: &str, value: f64) -> Result<(), Error> {
        self.daemons.iter().try_for_each(|daemon| {
            let description = format!("{metric} is {value} on {}", daemon.host().name());
            wait_until(&description, || Ok(scrape(daemon, &[metric])? == value))
        })
    }

    fn average(&self, metrics: &[&str]) -> Result<f64, Error> {
        let total: f64 = self.daemons.iter().map(|daemon| scrape(daemon, metrics)).sum::<Result<_, _>>()?;
        Ok(total / self.daemons.len() as f64)
    }

    fn members(&self) -> &[TestDaemon<'_>] {
        let count = if self.etcd.is_some() { 0 } else { MEMBERS.min(self.daemons.len()) };
        &self.daemons[..count]
    }

    /// Returns the hosts that do not run etcd.
    fn clients(&self) -> &[TestDaemon<'_>] {
        &self.daemons[self.members().len()..]
    }

    fn etcd_cpu_ms(&self) -> f64 {
        match &self.etcd {
            Some(etcd) => etcd_cpu_ms(etcd),
            None => self.members().iter().map(|member| cpu_ms(etcd_pid(member))).sum(),
        }
    }

    fn average_cpu_ms(&self) -> f64 {
        total_cpu_ms(self.clients()) / self.clients().len().max(1) as f64
    }
}

fn total_cpu_ms(daemons: &[TestDaemon<'_>]) -> f64 {
    daemons.iter().map(|daemon| cpu_ms(daemon.pid())).sum()
}

fn largest_mib(processes: impl Iterator<Item = u32>) -> Result<f64, Error> {
    let mut largest = 0;
    for process in processes {
        largest = daemon::resident(process)?.max(largest);
    }
    Ok(largest as f64 / 1024.0)
}

fn etcd_pid(member: &TestDaemon<'_>) -> Option<u32> {
    std::fs::read_to_string(member.state_dir().join("store/etcd.pid")).ok()?.trim().parse().ok()
}

fn client(socket: &Path) -> Result<Client, Error> {
    Client::connect(socket).map_err(Error::api("connect to the daemon"))
}

fn connect(socket: &Path, sandbox: &Sandbox) -> Result<(), Error> {
    let endpoint = EndpointSpec { network: NETWORK.into(), ..EndpointSpec::default() };
    let request = ConnectRequest { target: Target::Path(sandbox.path()), endpoint, define: None };
    // When all hosts attach at once, they can starve etcd of CPU time, because it runs on the same machine.
    wait_until("the store accepts an attach", || match client(socket)?.send(&call::connect(NETWORK, &request)) {
        Err(error) if error.code() == ErrorCode::StoreUnreachable => Ok(false),
        result => result.map(|_| true).map_err(Error::api("attach")),
    })
}

/// Returns the sum of a daemon's samples of `metrics`. A name without labels matches all of its samples.
fn scrape(daemon: &TestDaemon<'_>, metrics: &[&str]) -> Result<f64, Error> {
    let response = UnixStream::connect(daemon.socket()).and_then(|stream| api::get(stream, "/metrics"));
    let text = response.and_then(read_to_string).map_err(Error::io("scrape the metrics"))?;
    let is_wanted = |name: &str| metrics.iter().any(|metric| name == *metric || name.split('{').next() == Some(metric));
    let samples = text.lines().filter_map(|line| line.rsplit_once(' ')).filter(|(name, _)| is_wanted(name));
    let sum = samples.filter_map(|(_, value)| value.parse::<f64>().ok()).reduce(|sum, value| sum + value);
    sum.ok_or_else(|| Error::Other(format!("the daemon does not report {}", metrics.join(" or "))))
}
