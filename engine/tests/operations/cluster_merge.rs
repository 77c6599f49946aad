//! Tests that a joining host's DHCP network merges with the cluster's while its containers run.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use model::ErrorCode;
use store::{Layer, Pending, Store, Txn};
use testkit::until;
use trunkline_engine::transfer;

use crate::assert_error;
use crate::containers::Client::Podman;
use crate::containers::{TestContainer, TestNetwork};
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;

const LAN: TestNetwork =
    TestNetwork { name: "lan", driver: "macvlan", subnets: &["10.9.0.0/24"], options: crate::dhcp::DHCP };

/// Creates `lan` on a new NIC, whose router leases the addresses from `10.9.SUBNET.FIRST` on.
fn set_up(host: &TestHost, nic: &str, [subnet, first]: [u8; 2], options: &[(&str, &str)]) {
    let pool = (first..first + 9).map(|last| [10, 9, subnet, last].into());
    let mut server = dhcp::fake::Server::new(format!("10.9.{subnet}.1/24").parse().unwrap(), pool);
    host.kernel.add_physical(nic);
    host.kernel.add_host_address(nic, format!("10.9.{subnet}.{}/24", first - 1).parse().unwrap());
    host.kernel.add_machine(&nic.parse().unwrap(), move |frame| server.respond(frame));

    let options = [&[("parent", nic), ("dhcp", "true"), ("host_access", "true"), ("dns", "true")], options].concat();
    host.engine().create_network(&spec("macvlan", "lan", &[], &options)).unwrap();
}

/// Returns a cluster with a container at 10.9.0.100, and a standalone host whose NIC has another name.
fn two_hosts(pool: [u8; 2], options: &[(&str, &str)]) -> (Cluster, TestHost) {
    let cluster = Cluster::new(1);
    set_up(&cluster.hosts[0], "eno1", [0, 100], &[]);
    cluster.hosts[0].attach("lan", "first").unwrap();

    let host = TestHost::stopped("host2", 2, &cluster.server);
    host.restart_standalone();
    set_up(&host, "enp3s0", pool, options);
    (cluster, host)
}

/// Fails all writes after the given number.
#[derive(Debug, Clone)]
struct Crash(Arc<AtomicUsize>);

impl Layer for Crash {
    fn submit(&self, store: &Arc<dyn Store>, txn: Txn) -> Pending {
        if self.0.load(Ordering::SeqCst) == 0 {
            return Pending::ready(Err(store::Error::Full { reason: "crashed".into() }));
        }
        self.0.fetch_sub(1, Ordering::SeqCst);
        store.submit(txn)
    }
}

#[test]
fn containers_and_leases_survive_a_crash_at_every_write() {
    for writes in 0.. {
        // The host is a client on another LAN, which takes the most steps.
        let (cluster, host) = two_hosts([1, 100], &[]);
        let running = TestContainer::new("running", Podman, LAN).start(&host).unwrap();
        let mut stopped = TestContainer::new("stopped", Podman, LAN);
        let kept = stopped.start(&host).unwrap();
        stopped.stop(&host);
        let old = host.engine().network("lan").unwrap().id;
        host.stop();
        *host.connection.client.lock().unwrap() = Some(transfer::host_id(&*host.local).unwrap());

        let crash = Crash(Arc::new(AtomicUsize::new(writes)));
        let local = crash.clone().wrap(Arc::clone(&host.local));
        let is_complete = transfer::to_cluster(&*local, &*crash.wrap(host.shared_store())).is_ok();
        // A join that has failed leaves the host standalone, whereas a crash repeats it at once.
        if writes % 2 == 0 {
            host.restart_standalone();
            assert_eq!((host.local_endpoints().len(), host.findings()), (1, vec![]), "after {writes} writes");
            host.stop();
        }
        transfer::to_cluster(&*host.local, &*host.shared_store()).unwrap();
        host.start();

        let network = host.engine().network("lan").unwrap();
        assert_eq!(network.id, cluster.hosts[0].engine().network("lan").unwrap().id);
        assert_eq!(host.host_links(), ["enp3s0", "eth0", "lo", &plan::host_access_name(&network.id)]);
        assert_eq!(host.namespaces(), 1);
        assert_eq!(host.local_endpoints()[0].addresses, running);
        assert!(host.local_endpoints()[0].lease.is_some());
        assert_eq!(stopped.start(&host).unwrap(), kept);
        testkit::until_eq("check passes", &[""; 0], || host.findings());
        assert!(host.local.list("").unwrap().0.iter().all(|entry| !entry.key.contains(old.as_str())));
        if is_complete {
            break;
        }
    }
}

#[test]
fn host_that_leaves_keeps_the_network_for_its_stopped_containers() {
    let (cluster, host) = two_hosts([0, 200], &[]);
    let mut web = TestContainer::new("web", Podman, LAN);
    let addresses = web.start(&host).unwrap();
    host.stop();
    transfer::to_cluster(&*host.local, &*cluster.server.store()).unwrap();
    host.start();
    until!(cluster.hosts[0].engine().network("lan").unwrap().endpoints.len() == 2);

    web.stop(&host);
    host.stop();
    transfer::to_standalone(&*host.local, false).unwrap();
    host.restart_standalone();
    assert_eq!(web.start(&host).unwrap(), addresses);
}

#[test]
fn differences_are_named_in_advance_and_change_nothing() {
    for (pool, options, reason) in [
        ([0, 200], &[("mtu", "1400")][..], "option mtu is 1400 on this host and unset in the cluster"),
        ([0, 100], &[], "address 10.9.0.100 is in use in the cluster; hint: stop"),
    ] {
        let (cluster, host) = two_hosts(pool, options);
        host.attach("lan", "web").unwrap();
        host.stop();
        let before = host.local.list("").unwrap();

        let shared = cluster.server.store();
        let checked = transfer::check(&*host.local, &transfer::checked_records(&*shared).unwrap());
        for outcome in [checked, transfer::to_cluster(&*host.local, &*shared)] {
            assert_error(&outcome.unwrap_err(), ErrorCode::StoreConflict, &[reason]);
        }
        assert_eq!((host.local.list("").unwrap(), cluster.records().len()), (before, 1));
    }
}
