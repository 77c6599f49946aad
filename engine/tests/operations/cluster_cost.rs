//! Tests that a host's periodic work reads nothing from the shared store that grows with the cluster.

use kernel::KernelEvent;
use model::NetworkSpec;
use store::Txn;
use testkit::until;

use crate::fixture::cluster::{Cluster, TTL, TestHost};
use crate::fixture::spec;

/// Starts an audit and waits until it has begun.
fn start_audit(host: &TestHost) {
    let before = host.kernel.counts().reads;
    host.kernel.emit(&KernelEvent::Overrun);
    until!(host.kernel.counts().reads > before);
}

/// Covers the cleanup leader, the users of a network, and a bystander.
#[test]
fn idle_hosts_list_no_records() {
    let cluster = Cluster::new(4);
    for (name, subnet) in [("used", "10.9.0.0/24"), ("unused", "10.8.0.0/24")] {
        let overlay = NetworkSpec { internal: true, ..spec("overlay", name, &[subnet], &[]) };
        cluster.hosts[0].engine().create_network(&overlay).unwrap();
        cluster.await_network(name);
    }
    for (n, host) in cluster.hosts[1..].iter().cycle().take(9).enumerate() {
        host.attach("used", &format!("c{n}")).unwrap();
    }
    cluster.converge("used");
    // A host can still be listing the store after its start, so wait for one undisturbed period.
    until("an idle period passes without a listing", || {
        for host in &cluster.hosts {
            host.connection.lists.lock().unwrap().clear();
        }
        for host in &cluster.hosts {
            start_audit(host);
            // A metrics scrape and the gossip service make these calls.
            let engine = host.engine();
            assert_eq!((engine.gauges().networks, engine.cached_hosts().len()), (2, 4));
        }
        std::thread::sleep(TTL);
        cluster.hosts.iter().all(|host| host.connection.lists.lock().unwrap().iter().all(|(_, entries)| *entries < 3))
    });
}

#[test]
fn audit_after_host_removal_releases_orphaned_claims() {
    let (cluster, _) = Cluster::with_two_endpoints();
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let claim = "claim/10.9.0.0_24/10.9.0.99/";
    let store = cluster.server.store();
    store.commit(Txn::new().put(claim, serde_json::json!({"host": "ab".repeat(32)}).to_string())).unwrap();
    b.stop();
    b.end_lease();
    until!(a.engine().force_remove_host(&b.name).is_ok());
    until("an audit releases the claim", || {
        start_audit(a);
        store.get(claim).unwrap().is_none()
    });
}
