//! Tests that a container gets its addresses back at the first attempt, despite outages, crashes and short jobs.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use store::Txn;
use testkit::until;
use trunkline_engine::transfer;

use crate::containers::Client::{Cni, Docker26, Docker29, Podman};
use crate::containers::{self, Call, Client, START, STOP, TestContainer, TestNetwork};
use crate::fixture::cluster::{Cluster, Responder, Server, TestHost};
use crate::fixture::spec;

/// A dual-stack network with 13 IPv4 addresses.
const POOL: TestNetwork = TestNetwork {
    name: "n",
    driver: "macvlan",
    subnets: &["10.9.0.0/28", "fd00:9::/64"],
    options: &[("parent", "eth0")],
};
const DHCP: TestNetwork = TestNetwork { subnets: &["10.9.0.0/28"], options: crate::dhcp::DHCP, ..POOL };

/// One way to run the container `web`.
#[derive(Debug, Clone, Copy)]
struct Case {
    client: Client,
    is_static: bool,
    is_standalone: bool,
}

impl Case {
    fn all(clients: &[Client]) -> Vec<Self> {
        let mut cases = Vec::new();
        for &client in clients {
            for (is_static, is_standalone) in [(false, false), (true, false), (false, true), (true, true)] {
                cases.push(Self { client, is_static, is_standalone });
            }
        }
        cases
    }

    /// Returns one host on which `web` is running, and its addresses.
    fn start(self, network: TestNetwork) -> (TestHost, TestContainer, Vec<IpNet>) {
        let hosts = if self.is_standalone { vec![TestHost::standalone()] } else { Cluster::new(1).hosts };
        create_lan(&hosts, network);
        let host = hosts.into_iter().next().unwrap();

        let mut web = TestContainer::new("web", self.client, network);
        web.static_address = self.is_static.then_some([10, 9, 0, 7].into());
        let addresses = web.start(&host).unwrap();
        (host, web, addresses)
    }
}

/// Creates `network` on a LAN whose DHCP server has the whole subnet as its pool.
fn create_lan(hosts: &[TestHost], network: TestNetwork) {
    let subnet: ipnet::Ipv4Net = network.subnets[0].parse().unwrap();
    let router = ipnet::Ipv4Net::new(Ipv4Addr::new(10, 9, 0, 1), subnet.prefix_len()).unwrap();
    let server = Mutex::new(dhcp::fake::Server::new(router, subnet.hosts().skip(1)));
    let server: Responder = Arc::new(move |frame| server.lock().unwrap().respond(frame));
    if network.uses_dhcp() {
        for host in hosts {
            host.add_dhcp_server(&server);
        }
    }
    network.create(hosts);
}

/// Starts `container` once, and describes the failure unless it gets the addresses that it had `before`.
fn restart(host: &TestHost, container: &mut TestContainer, before: &[IpNet], case: &str) -> Option<String> {
    match container.start(host) {
        Ok(after) if after == before => None,
        Ok(after) => Some(format!("{case}: moved from {before:?} to {after:?}")),
        Err(error) => Some(format!("{case}: {error}")),
    }
}

#[track_caller]
fn assert_none(failures: &[String]) {
    assert!(failures.is_empty(), "{} cases failed:\n{}", failures.len(), failures.join("\n"));
}

/// Gives `request` time to overtake a paused write. It is equally correct if it waits for that write.
fn let_overtake<T>(request: &ScopedJoinHandle<'_, T>) {
    let started = Instant::now();
    until!(request.is_finished() || started.elapsed() > Duration::from_millis(200));
}

fn run_jobs(host: &TestHost, client: Client, network: TestNetwork, count: usize) -> Result<(), String> {
    for number in 0..count {
        let mut job = TestContainer::new(&format!("job{number}"), client, network);
        job.start(host).map_err(|error| format!("{client:?}: {}: {error}", job.name))?;
        job.stop(host);
        job.remove(host);
    }
    Ok(())
}

fn start_while_the_store_returns(network: TestNetwork) {
    let mut failures = Vec::new();
    for case in Case::all(&[Podman, Cni, Docker26, Docker29]).into_iter().filter(|case| !case.is_standalone) {
        let (host, mut web, before) = case.start(network);
        until!(!host.connection.stored("endpoint/").is_empty());
        host.disconnect_store();
        web.stop(&host);

        host.shared_writes.pause_next("endpoint/");
        host.reconnect_store();
        until("the host reports the stop to the store", || host.shared_writes.is_paused());
        thread::scope(|scope| {
            let start = scope.spawn(|| restart(&host, &mut web, &before, &format!("{case:?}")));
            let_overtake(&start);
            host.shared_writes.resume();
            failures.extend(start.join().unwrap());
        });
    }
    assert_none(&failures);
}

#[test]
fn address_is_kept_while_the_store_returns() {
    start_while_the_store_returns(POOL);
}

#[test]
fn lease_is_kept_while_the_store_returns() {
    start_while_the_store_returns(DHCP);
}

fn interrupt_docker_restart(network: TestNetwork, interrupt: fn(&TestHost)) {
    let calls = [STOP, START].concat();
    let mut failures = Vec::new();
    for case in Case::all(&[Docker26, Docker29]) {
        for (index, &last) in calls.iter().enumerate() {
            let (host, mut web, before) = case.start(network);
            for &call in &calls[..=index] {
                web.call(&host, call).unwrap();
            }

            interrupt(&host);
            containers::activate_docker(&host);
            web.clean_up_after(&host, last);
            failures.extend(restart(&host, &mut web, &before, &format!("{case:?} after {last:?}")));
        }
    }
    assert_none(&failures);
}

fn cut_power(host: &TestHost) {
    let is_standalone = host.engine().watched_revision().is_none();
    host.power_off();
    if is_standalone { host.restart_standalone() } else { host.start() }
}

#[test]
fn address_is_kept_if_docker_dies_after_any_call() {
    interrupt_docker_restart(POOL, |_| {});
}

#[test]
fn lease_is_kept_if_docker_dies_after_any_call() {
    interrupt_docker_restart(DHCP, |_| {});
}

#[test]
fn address_is_kept_if_the_power_fails_after_any_docker_call() {
    interrupt_docker_restart(POOL, cut_power);
}

#[test]
fn lease_is_kept_if_the_power_fails_after_any_docker_call() {
    interrupt_docker_restart(DHCP, cut_power);
}

/// After a crash, Docker releases the address of a dead container while the daemon is still removing its endpoint.
fn release_during_teardown(network: TestNetwork) {
    let mut failures = Vec::new();
    for case in Case::all(&[Docker26, Docker29]) {
        let (host, mut web, before) = case.start(network);
        thread::scope(|scope| {
            scope.spawn(|| {
                host.local_writes.pause_this_thread();
                web.clone().call(&host, Call::DeleteEndpoint).unwrap();
            });
            until("the teardown writes a record", || host.local_writes.is_paused());
            let_overtake(&scope.spawn(|| web.clone().call(&host, Call::ReleaseAddress).unwrap()));
            host.local_writes.resume();
        });
        failures.extend(restart(&host, &mut web, &before, &format!("{case:?}")));
    }
    assert_none(&failures);
}

#[test]
fn address_is_kept_if_docker_releases_it_during_the_teardown() {
    release_during_teardown(POOL);
}

#[test]
fn lease_is_kept_if_docker_releases_it_during_the_teardown() {
    release_during_teardown(DHCP);
}

#[test]
fn late_release_does_not_end_the_offer_for_the_next_container() {
    let (host, mut web, before) = Case { client: Docker29, is_static: false, is_standalone: false }.start(POOL);
    web.stop(&host);
    host.disconnect_store();
    let mut borrower = TestContainer::new("borrower", Docker29, POOL);
    borrower.start(&host).unwrap();

    borrower.call(&host, Call::DeleteEndpoint).unwrap();
    web.call(&host, Call::RequestAddress).unwrap();
    borrower.call(&host, Call::ReleaseAddress).unwrap();

    TestContainer::new("job", Docker29, POOL).start(&host).unwrap_err();
    web.call(&host, Call::CreateEndpoint).unwrap();
    assert_eq!(web.addresses, before);
}

fn restart_on_a_full_disk(network: TestNetwork) {
    let mut failures = Vec::new();
    for case in Case::all(&[Podman, Cni, Docker26, Docker29]) {
        let (host, mut web, before) = case.start(network);
        host.local_writes.fail_all();
        web.stop(&host);
        web.start(&host).unwrap_err();

        host.local_writes.resume();
        failures.extend(restart(&host, &mut web, &before, &format!("{case:?}")));
    }
    assert_none(&failures);
}

#[test]
fn address_is_kept_if_the_disk_is_full_during_a_restart() {
    restart_on_a_full_disk(POOL);
}

#[test]
fn lease_is_kept_if_the_disk_is_full_during_a_restart() {
    restart_on_a_full_disk(DHCP);
}

fn run_jobs_while_stopped(network: TestNetwork) {
    let mut failures = Vec::new();
    for case in Case::all(&[Podman, Cni, Docker26, Docker29]) {
        let (host, mut web, before) = case.start(network);
        web.stop(&host);
        if !web.is_docker() {
            // These runtimes report no removals, so only its return distinguishes the container from a job.
            web.start(&host).unwrap();
            web.stop(&host);
        }

        failures.extend(run_jobs(&host, case.client, network, 20).err());
        failures.extend(restart(&host, &mut web, &before, &format!("{case:?}")));
    }
    assert_none(&failures);
}

#[test]
fn address_is_kept_while_more_jobs_run_than_the_pool_holds() {
    run_jobs_while_stopped(POOL);
}

#[test]
fn lease_is_kept_while_more_jobs_run_than_the_pool_holds() {
    run_jobs_while_stopped(DHCP);
}

/// Starts and removes `web`, and returns its addresses.
fn run_and_remove(host: &TestHost, web: &mut TestContainer) -> Vec<IpNet> {
    // A second run distinguishes the container from a job, whatever its runtime.
    for _ in 0..2 {
        web.start(host).unwrap();
        web.stop(host);
    }
    host.engine().runtimes().container_removed(&web.name, false);
    web.addresses.clone()
}

/// Runs more jobs than the pool holds, and then occupies all addresses but one.
fn crowd(host: &TestHost, client: Client, network: TestNetwork) {
    run_jobs(host, client, network, 20).unwrap();
    for number in 0..12 {
        TestContainer::new(&format!("busy{number}"), client, network).start(host).unwrap();
    }
}

#[test]
fn removed_container_outranks_jobs_on_any_host() {
    let mut failures = Vec::new();
    for (client, job_client, job_host) in [(Docker29, Docker29, 0), (Docker26, Podman, 0), (Docker29, Cni, 1)] {
        let cluster = Cluster::new(2);
        create_lan(&cluster.hosts, POOL);
        let mut web = TestContainer::new("web", client, POOL);
        let before = run_and_remove(&cluster.hosts[0], &mut web);
        cluster.await_sync();

        crowd(&cluster.hosts[job_host], job_client, POOL);
        failures.extend(restart(&cluster.hosts[0], &mut web, &before, &format!("{client:?}, {job_client:?}")));
    }
    assert_none(&failures);
}

#[test]
fn container_of_a_removed_network_outranks_jobs_on_another_network() {
    let other = TestNetwork { name: "other", ..POOL };
    let mut failures = Vec::new();
    for client in [Podman, Cni] {
        let host = &TestHost::standalone();
        host.engine().create_network(&spec(POOL.driver, POOL.name, POOL.subnets, POOL.options)).unwrap();
        let mut web = TestContainer::new("web", client, POOL);
        let before = run_and_remove(host, &mut web);
        host.engine().remove_network(POOL.name).unwrap();
        host.stop();
        host.restart_standalone();

        host.engine().create_network(&spec(other.driver, other.name, other.subnets, other.options)).unwrap();
        crowd(host, Podman, other);
        host.engine().create_network(&spec(POOL.driver, POOL.name, POOL.subnets, POOL.options)).unwrap();
        let listed = host.engine().network(POOL.name).unwrap().remembered_addresses;
        assert_eq!(Vec::from_iter(listed.iter().map(|kept| kept.name.as_deref())), [Some("web"); 2]);
        failures.extend(restart(host, &mut web, &before, &format!("{client:?}")));
    }
    assert_none(&failures);
}

#[test]
fn job_does_not_get_the_lease_of_a_removed_container() {
    let (host, mut web, before) = Case { client: Docker29, is_static: false, is_standalone: true }.start(DHCP);
    web.stop(&host);
    host.engine().runtimes().container_removed("web", false);

    let mut job = TestContainer::new("job", Docker29, DHCP);
    assert_ne!(job.start(&host).unwrap(), before, "the server offers its lowest free address");
    assert_eq!(web.start(&host).unwrap(), before);
}

fn start_newcomer_during_an_outage(network: TestNetwork) {
    let mut failures = Vec::new();
    for client in [Podman, Cni, Docker26, Docker29] {
        let (host, mut web, before) = Case { client, is_static: false, is_standalone: false }.start(network);
        let mac = || host.local_endpoints()[0].mac;
        let own_mac = mac();
        web.stop(&host);
        host.disconnect_store();

        let mut newcomer = TestContainer::new("newcomer", client, network);
        let taken = newcomer.start(&host).unwrap();
        assert_eq!(taken != before, network.uses_dhcp(), "{client:?}: only a lease needs no loan");
        assert_ne!(mac(), own_mac, "{client:?}");
        host.reconnect_store();
        until!(host.is_published() && host.store_reachable());
        let claims = host.connection.stored("claim/");
        assert!(claims.iter().any(|claim| claim.key.ends_with(&format!("/{}/", taken[0].addr()))), "{client:?}");

        newcomer.stop(&host);
        failures.extend(restart(&host, &mut web, &before, &format!("{client:?}")));
        assert_eq!(mac(), own_mac, "{client:?}");
    }
    assert_none(&failures);
}

#[test]
fn address_is_only_lent_during_an_outage() {
    start_newcomer_during_an_outage(TestNetwork { options: &[("parent", "eth0"), ("mac", "random")], ..POOL });
}

#[test]
fn newcomer_gets_its_own_lease_during_an_outage() {
    start_newcomer_during_an_outage(DHCP);
}

fn switch_off_after_jobs(network: TestNetwork) {
    let network = TestNetwork { subnets: &["10.9.0.0/26"], ..network };
    let mut failures = Vec::new();
    for client in [Podman, Cni, Docker26, Docker29] {
        let cluster = Cluster::new(2);
        let [runner, other] = &cluster.hosts[..] else { unreachable!() };
        create_lan(&cluster.hosts, network);
        failures.extend(run_jobs(runner, client, network, 70).err());
        runner.power_off();

        // A host that ran one container at a time must leave at least half of the pool.
        for number in 0..30 {
            if let Err(error) = TestContainer::new(&format!("web{number}"), client, network).start(other) {
                failures.push(format!("{client:?}: web{number}: {error}"));
                break;
            }
        }
    }
    assert_none(&failures);
}

#[test]
fn finished_jobs_leave_addresses_for_other_hosts() {
    switch_off_after_jobs(POOL);
}

#[test]
fn finished_jobs_leave_leases_for_other_hosts() {
    switch_off_after_jobs(DHCP);
}

/// The local record would let the host use the address after a boot without the store.
#[test]
fn joining_host_forgets_a_kept_address_that_another_host_has() {
    let (host, mut web, before) = Case { client: Podman, is_static: false, is_standalone: true }.start(POOL);
    web.stop(&host);
    host.stop();

    let (claims, _) = host.local.list("claim/").unwrap();
    assert_eq!(claims.len(), before.len());
    let other = Cluster::new(1);
    let claim = serde_json::json!({ "host": transfer::host_id(&*other.hosts[0].local).unwrap() });
    let shared = Server::from_snapshot(&[], 0).store();
    shared.commit(Txn::new().put(&claims[0].key, claim.to_string())).unwrap();

    transfer::to_cluster(&*host.local, &*shared).unwrap();

    let (records, _) = host.local.list("address/").unwrap();
    let kept: Vec<String> = records.into_iter().map(|record| record.key).collect();
    assert_eq!(kept, [claims[1].key.replace("claim/", "address/")]);
}

/// If its request for an IPv6 address fails, Docker never releases the IPv4 address that it got just before.
#[test]
fn static_request_gets_an_address_that_docker_has_abandoned() {
    for case in Case::all(&[Docker26, Docker29]).into_iter().filter(|case| !case.is_static) {
        let (host, _, _) = case.start(POOL);
        let mut container = TestContainer::new("pinned", case.client, POOL);
        container.call(&host, Call::RequestAddress).unwrap();
        let abandoned = container.addresses[0];

        container.static_address = Some(abandoned.addr());
        assert_eq!(container.start(&host).unwrap()[0], abandoned, "{case:?}");
    }
}
