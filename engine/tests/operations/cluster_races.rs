//! Tests hosts that race for the same resource: only one wins, and the losers leak nothing.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use model::ErrorCode;
use model::request::EndpointSpec;
use testkit::until;
use trunkline_engine::Kind;

use crate::assert_error;
use crate::fixture::cluster::{Cluster, Condition, TestHost};
use crate::fixture::spec;

/// Calls `run` on all hosts concurrently and returns the results in host order.
fn concurrently<T: Send>(cluster: &Cluster, run: impl Fn(usize, &TestHost) -> T + Sync) -> Vec<T> {
    let barrier = std::sync::Barrier::new(cluster.hosts.len());
    thread::scope(|scope| {
        let start = |(n, host)| {
            let run = &run;
            let barrier = &barrier;
            scope.spawn(move || {
                barrier.wait();
                run(n, host)
            })
        };
        let all: Vec<_> = cluster.hosts.iter().enumerate().map(start).collect();
        all.into_iter().map(|t| t.join().unwrap()).collect()
    })
}

#[test]
fn concurrent_attaches_fill_pool_without_duplicates() {
    let cluster = Cluster::new(4);
    // A /26 has 62 usable addresses. The gateway and 21 auxiliary addresses leave exactly 40.
    let aux = (42..=62).map(|n| (format!("x{n}"), format!("10.9.0.{n}"))).collect();
    let mut request = spec("overlay", "n", &["10.9.0.0/26"], &[]);
    request.aux_addresses = aux;
    cluster.hosts[0].engine().create_network(&request).unwrap();
    cluster.await_network("n");
    let results = concurrently(&cluster, |n, host| {
        thread::scope(|scope| {
            let all: Vec<_> = (0..10).map(|k| scope.spawn(move || host.attach("n", &format!("c{n}-{k}")))).collect();
            all.into_iter().map(|t| t.join().unwrap()).collect::<Vec<_>>()
        })
    });
    let all: Vec<_> = results.into_iter().flatten().map(|e| e.map_err(|e| e.to_string())).collect();
    let failed: Vec<_> = all.iter().filter_map(|e| e.as_ref().err()).collect();
    assert!(failed.is_empty(), "{failed:?}");
    let addresses: BTreeSet<_> = all.iter().flatten().map(|e| e.addresses[0]).collect();
    assert_eq!(addresses.len(), 40);
    cluster.converge("n");
    cluster.assert_claims();
    let error = cluster.hosts[1].attach("n", "more").unwrap_err();
    assert_eq!(error.kind(), Kind::Conflict, "{error}");
    for host in &cluster.hosts {
        assert_eq!((host.local_endpoints().len(), host.findings(), host.intents()), (10, vec![], 0), "{}", host.name);
    }
    // Detach and reattach all endpoints concurrently.
    for _ in 0..2 {
        concurrently(&cluster, |n, host| (0..10).for_each(|k| drop(host.detach("n", &format!("c{n}-{k}")).unwrap())));
        cluster.assert_claims();
        cluster.converge("n");
        concurrently(&cluster, |n, host| (0..10).for_each(|k| drop(host.attach("n", &format!("c{n}-{k}")).unwrap())));
        cluster.assert_claims();
        cluster.converge("n");
    }
    concurrently(&cluster, |n, host| (0..10).for_each(|k| drop(host.detach("n", &format!("c{n}-{k}")).unwrap())));
    cluster.converge("n");
    cluster.hosts[3].engine().remove_network("n").unwrap();
    until("all hosts observe the removal", || cluster.hosts.iter().all(|h| !h.has_network("n")));
    cluster.assert_no_leaks();
}

/// If the losers all tried the next address, they would lose up to 24 * 23 / 2 races in total.
#[test]
fn lost_races_per_attach_do_not_grow_with_hosts() {
    let cluster = Cluster::new(24);
    cluster.overlay("n", &["10.9.0.0/16"], &[]);
    for host in &cluster.hosts {
        host.connection.set(Condition::Slow(Duration::from_millis(50)));
    }
    let addresses = concurrently(&cluster, |_, host| host.attach("n", "c").unwrap().addresses[0]);
    assert_eq!(BTreeSet::from_iter(addresses).len(), 24);
    let lost: usize = cluster.hosts.iter().map(|host| host.connection.lost_races.load(Ordering::SeqCst)).sum();
    assert!((1..=2 * 24).contains(&lost), "{lost} lost races");
    cluster.assert_claims();
}

#[test]
fn contended_address_or_name_has_one_winner() {
    let cluster = Cluster::new(3);
    cluster.overlay("n", &["10.9.0.0/24"], &[]);
    for round in 0..10 {
        let requested = EndpointSpec { ip: Some("10.9.0.77".into()), ..EndpointSpec::default() };
        let results = concurrently(&cluster, |_, host| host.attach_as("n", &format!("c{round}"), requested.clone()));
        let losers: Vec<_> = results.iter().filter_map(|g| g.as_ref().err()).collect();
        assert_eq!(losers.len(), 2);
        for error in losers {
            assert_error(error, ErrorCode::AddressInUse, &["10.9.0.77"]);
        }
        cluster.assert_claims();
        cluster.converge("n");
        for (host, results) in cluster.hosts.iter().zip(&results) {
            assert_eq!(host.links_in(&format!("c{round}")).len(), if results.is_ok() { 2 } else { 0 });
            assert_eq!(host.namespaces(), usize::from(results.is_ok()));
            if results.is_ok() {
                host.detach("n", &format!("c{round}")).unwrap();
            }
        }
        cluster.converge("n");
        let requested = EndpointSpec { name: "web".into(), ..EndpointSpec::default() };
        let results = concurrently(&cluster, |_, host| host.attach_as("n", &format!("w{round}"), requested.clone()));
        assert_eq!(results.iter().filter(|g| g.is_ok()).count(), 1);
        for error in results.iter().filter_map(|g| g.as_ref().err()) {
            assert_error(error, ErrorCode::EndpointExists, &["web"]);
        }
        for (host, _) in cluster.hosts.iter().zip(&results).filter(|(_, g)| g.is_ok()) {
            host.detach("n", &format!("w{round}")).unwrap();
        }
        cluster.converge("n");
    }
    cluster.assert_claims();
    for host in &cluster.hosts {
        assert_eq!((host.findings(), host.intents()), (vec![], 0));
    }
}

#[test]
fn concurrently_created_networks_have_unique_names_subnets_and_vnis() {
    let cluster = Cluster::new(3);
    let engine = |host: &TestHost, request| host.engine().create_network(&request);
    // All hosts request the same network name.
    let results =
        concurrently(&cluster, |n, host| engine(host, spec("overlay", "same", &[&format!("10.{n}.0.0/16")], &[])));
    assert_eq!(results.iter().filter(|g| g.is_ok()).count(), 1);
    for error in results.iter().filter_map(|g| g.as_ref().err()) {
        assert_error(error, ErrorCode::NetworkExists, &["same"]);
    }
    cluster.await_network("same");
    cluster.hosts[0].engine().remove_network("same").unwrap();
    until("all hosts observe the removal", || cluster.hosts.iter().all(|h| !h.has_network("same")));
    // The hosts request overlapping subnets.
    let results = concurrently(&cluster, |n, host| {
        engine(host, spec("overlay", &format!("n{n}"), &[&format!("10.9.0.0/{}", 20 + n)], &[]))
    });
    assert_eq!(results.iter().filter(|g| g.is_ok()).count(), 1);
    for error in results.iter().filter_map(|g| g.as_ref().err()) {
        assert_error(error, ErrorCode::SubnetOverlap, &[]);
    }
    // All hosts request the same VNI.
    let vni = [("com.docker.network.driver.overlay.vxlanid_list", "777")];
    let results = concurrently(&cluster, |n, host| {
        engine(host, spec("overlay", &format!("v{n}"), &[&format!("10.{}.0.0/24", 100 + n)], &vni))
    });
    assert_eq!(results.iter().filter(|g| g.is_ok()).count(), 1);
    for error in results.iter().filter_map(|g| g.as_ref().err()) {
        assert_error(error, ErrorCode::VniInUse, &["777"]);
    }
    // With automatic allocation, every network gets a distinct subnet and VNI.
    let results = concurrently(&cluster, |n, host| {
        (0..5).map(|k| engine(host, spec("overlay", &format!("d{n}-{k}"), &[], &[])).is_ok()).collect::<Vec<_>>()
    });
    assert!(results.into_iter().flatten().all(|ok| ok));
    until("all hosts report the same status for a and b", || {
        cluster.hosts.iter().all(|h| h.engine().networks().len() == 17)
    });
    let networks = cluster.hosts[0].engine().networks();
    let vnis: BTreeSet<_> = networks.iter().map(|n| n.vni).collect();
    let subnets: BTreeSet<_> = networks.iter().map(|n| n.subnets[0].subnet.prefix).collect();
    assert_eq!((vnis.len(), subnets.len()), (17, 17));
    for host in &cluster.hosts {
        assert_eq!((host.findings(), host.intents()), (vec![], 0));
    }
    for network in networks {
        cluster.hosts[1].engine().remove_network(&network.name).unwrap();
    }
    until("all hosts observe the removal", || cluster.hosts.iter().all(|h| h.engine().networks().is_empty()));
    cluster.assert_no_leaks();
}

#[test]
fn racing_network_removal_and_attach_never_both_succeed() {
    let cluster = Cluster::new(2);
    for round in 0..20 {
        let name = format!("n{round}");
        cluster.overlay(&name, &["10.9.0.0/24"], &[]);
        let results = concurrently(&cluster, |n, host| match n {
            0 => host.engine().remove_network(&name).map(drop),
            _ => host.attach(&name, "c").map(drop),
        });
        match (&results[0], &results[1]) {
            (Err(removal), Ok(())) => {
                assert_error(removal, ErrorCode::NetworkInUse, &[]);
                cluster.converge(&name);
                cluster.hosts[1].detach(&name, "c").unwrap();
                until!("the first host observes the detach", cluster.hosts[0].engine().endpoints().is_empty());
                cluster.hosts[0].engine().remove_network(&name).unwrap();
            }
            (Ok(()), Err(_)) => {}
            // Both can fail: the removal sees the new endpoint, and the attach sees the deletion marker.
            (Err(_), Err(_)) => {
                until!("the network can be removed", cluster.hosts[0].engine().remove_network(&name).is_ok());
            }
            (Ok(()), Ok(())) => panic!("both the removal and the attach succeeded"),
        }
        until("all hosts observe the removal", || cluster.hosts.iter().all(|h| !h.has_network(&name)));
        cluster.assert_no_leaks();
    }
}
