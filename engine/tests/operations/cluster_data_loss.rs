//! Tests that running containers stay connected when the shared store loses records.

use model::request::EndpointSpec;
use testkit::until;

use crate::fixture::audit::audit;
use crate::fixture::cluster::{Cluster, TestHost};

const NET: &[&str] = &["10.9.0.0/24"];

/// The data plane state of each host: local endpoint IDs, the number of links deleted so far, and peer entries.
type DataPlane = Vec<(Vec<model::EndpointId>, u64, Option<std::collections::BTreeSet<plan::PeerEntry>>)>;

fn data_plane(hosts: &[TestHost]) -> DataPlane {
    let one = |h: &TestHost| {
        (h.local_endpoints().into_iter().map(|e| e.id).collect(), h.kernel.counts().links_deleted, h.peers("n"))
    };
    hosts.iter().map(one).collect()
}

fn await_recovery(cluster: &Cluster, records: usize) {
    until!("all records are restored", cluster.records().len() == records);
    until!("all hosts converge", cluster.differences("n").is_empty());
    for host in &cluster.hosts {
        until!("check reports no findings", host.findings().is_empty());
    }
    cluster.assert_claims();
}

fn three_host_cluster() -> Cluster {
    let cluster = Cluster::new(3);
    cluster.overlay("n", NET, &[]);
    for (host, sandbox) in cluster.hosts.iter().zip(["c0", "d0", "e0"]) {
        host.attach("n", sandbox).unwrap();
    }
    cluster.converge("n");
    cluster
}

/// The store is restored from a backup while one daemon is stopped. That host's containers keep their addresses,
/// because other hosts on the network restore the records.
#[test]
fn peers_restore_records_of_stopped_host() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    let copy = cluster.server.snapshot();
    a.attach("n", "a0").unwrap();
    let d0 = b.attach("n", "d0").unwrap();
    cluster.converge("n");
    b.stop();
    cluster.server.restore(&copy);
    until!("the record of d0 is restored", cluster.records().iter().any(|e| e.id == d0.id));
    let requested = EndpointSpec { ip: Some(d0.addresses[0].addr().to_string()), ..EndpointSpec::default() };
    until!("attach succeeds again", a.attach("n", "c0").is_ok());
    assert!(a.attach_as("n", "thief", requested).is_err());
    b.start();
    assert_eq!((b.local_endpoints().len(), b.links_in("d0").len()), (1, 2));
    await_recovery(&cluster, 3);
}

#[test]
fn manually_deleted_records_are_restored() {
    // Each case lists the key prefixes to delete. The empty prefix deletes everything.
    for prefixes in [
        &["endpoint/"][..],
        &["claim/"],
        &["endpoint-name/", "endpoint/"],
        &["endpoint/", "endpoint-name/", "claim/"],
        &["network/"],
        &["network/", "network-name/", "vni/"],
        &["known-host/"],
        &["host/"],
        &["host/", "known-host/"],
        &[""],
    ] {
        let cluster = three_host_cluster();
        let before = data_plane(&cluster.hosts);
        cluster.server.delete(prefixes);
        await_recovery(&cluster, 3);
        until!("the peer tables are restored", data_plane(&cluster.hosts) == before);
        until("all hosts report each other as alive", || {
            cluster.hosts.iter().all(|h| {
                let all = h.engine().hosts();
                all.len() == 3 && all.iter().all(|x| x.status == model::view::HostState::Alive)
            })
        });
        // Attach and teardown still work after recovery.
        let d1 = cluster.hosts[1].attach("n", "d1").unwrap_or_else(|e| panic!("{prefixes:?}: {e}"));
        cluster.converge("n");
        assert!(cluster.hosts[0].has_peer("n", &d1));
        for host in &cluster.hosts {
            for endpoint in host.local_endpoints() {
                host.engine().disconnect("n", &model::request::Target::Path(endpoint.path)).unwrap();
            }
        }
        until("all hosts observe the removal", || cluster.hosts.iter().all(|h| h.engine().endpoints().is_empty()));
        cluster.hosts[2].engine().remove_network("n").unwrap();
        until("all hosts observe the removal", || cluster.hosts.iter().all(|h| !h.has_network("n")));
        cluster.assert_no_leaks();
    }
}

#[test]
fn hosts_repopulate_empty_replacement_store() {
    for restart in [false, true] {
        let cluster = three_host_cluster();
        let before = data_plane(&cluster.hosts);
        if restart {
            cluster.hosts[1].stop();
        }
        cluster.server.replace();
        if restart {
            cluster.hosts[1].start();
        }
        await_recovery(&cluster, 3);
        // A host that recovers late is missing from the other hosts' peer tables until then.
        until!("the peer tables are restored", data_plane(&cluster.hosts) == before);
        let d1 = cluster.hosts[1].attach("n", "d1").unwrap();
        cluster.converge("n");
        assert!(cluster.hosts[0].has_peer("n", &d1));
    }
}

#[test]
fn host_restores_records_deleted_while_it_was_offline() {
    for down in [false, true] {
        let cluster = three_host_cluster();
        let b = &cluster.hosts[1];
        if down {
            b.stop();
        } else {
            b.disconnect_store();
        }
        let deleted = b.kernel.counts().links_deleted;
        let keys = cluster.server.keys();
        let record = cluster.records().into_iter().find(|r| r.locator == Some(b.vtep)).unwrap();
        let address = format!("/{}/", record.ep_iface.addr.unwrap().addr());
        let related =
            |k: &&String| k.contains(record.id.as_str()) || k.contains(record.name.as_str()) || k.ends_with(&address);
        let related: Vec<&str> = keys.iter().filter(related).map(String::as_str).collect();
        assert_eq!(related.len(), 3);
        cluster.server.delete(&related);
        until!("another host observes the deletion", cluster.hosts[0].engine().endpoints().len() == 2);
        if down {
            b.start();
        } else {
            b.reconnect_store();
        }
        await_recovery(&cluster, 3);
        assert_eq!((b.kernel.counts().links_deleted, b.links_in("d0").len()), (deleted, 2));
    }
}

#[test]
fn newer_endpoint_is_detached_when_an_address_was_assigned_twice() {
    let cluster = three_host_cluster();
    let [a, b, _] = &cluster.hosts[..] else { unreachable!() };
    let d0 = b.local_endpoints().remove(0);
    b.stop();
    let id = d0.id.to_string();
    let name = d0.name.clone();
    let address = format!("/{}/", d0.addresses[0].addr());
    let keys = cluster.server.keys();
    let related = |k: &&String| k.contains(&id) || k.contains(&name) || k.ends_with(&address);
    cluster.server.delete(&keys.iter().filter(related).map(String::as_str).collect::<Vec<_>>());
    until!("host a observes the change", a.engine().endpoints().len() == 2);
    let requested = EndpointSpec { ip: Some(d0.addresses[0].addr().to_string()), ..EndpointSpec::default() };
    a.attach_as("n", "c1", requested).unwrap();
    b.start();
    until!("the newer endpoint is detached", a.local_endpoints().len() == 1 && a.links_in("c1").is_empty());
    assert!(audit(&a.engine()).iter().any(|found| found.code == model::FindingCode::EndpointEvicted));
    a.kernel.destroy_namespace(&a.kernel_namespace("c1").unwrap());
    await_recovery(&cluster, 3);
    assert!(cluster.hosts[2].has_peer("n", &d0));
    assert!(b.links_in("d0").len() == 2);
    // If only the name was taken, the endpoint stays attached under a different name.
    let e0 = cluster.hosts[2].local_endpoints().remove(0);
    let keys = cluster.server.keys();
    let related = |k: &&String| k.contains(e0.id.as_str()) || k.contains(&e0.name);
    let requested = EndpointSpec { name: e0.name.clone(), ..EndpointSpec::default() };
    cluster.hosts[2].stop();
    cluster.server.delete(&keys.iter().filter(related).map(String::as_str).collect::<Vec<_>>());
    until!("host a observes the change", a.engine().endpoints().len() == 2);
    a.attach_as("n", "c2", requested).unwrap();
    cluster.hosts[2].start();
    await_recovery(&cluster, 4);
    assert_eq!(cluster.hosts[2].links_in("e0").len(), 2);
}
