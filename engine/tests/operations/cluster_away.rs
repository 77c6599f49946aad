//! The shared store is away, hangs, loses answers, or comes back as an older copy of itself.

use crate::assert_error;
use crate::rig::cluster::{Cluster, Condition};
use crate::rig::spec;
use lab::until;
use model::ErrorCode;
use model::request::EndpointSpec;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use trunkline_engine::{EngineEndpoint, EngineNetwork, Error, Kind, PoolId};

const NET: &[&str] = &["10.9.0.0/24"];

#[test]
fn what_runs_is_untouched_and_a_detach_is_settled_later() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    a.attach("n", "c0").unwrap();
    a.attach("n", "c1").unwrap();
    let d0 = b.attach("n", "d0").unwrap();
    cluster.converge("n");
    a.cut();
    assert!(a.has_peer("n", &d0) && a.links_in("c0").len() == 2);
    let error = a.attach("n", "c2").unwrap_err();
    assert_error(&error, ErrorCode::StoreUnreachable, &[]);
    assert!(a.engine().create_network(&spec("overlay", "m", &[], &[])).is_err());
    assert!(a.links_in("c2").is_empty());
    a.detach("n", "c0").unwrap();
    assert!(a.links_in("c0").is_empty());
    assert_eq!(b.engine().endpoints().len(), 3, "the store was not told yet");
    a.heal();
    cluster.converge("n");
    until("b has heard", || b.engine().endpoints().len() == 2);
    cluster.assert_claims();
    until("all is in order", || a.findings().is_empty());
    // The address is free again.
    let wish = EndpointSpec { ip: Some("10.9.0.2".into()), ..EndpointSpec::default() };
    b.attach_as("n", "d1", wish).unwrap();
    cluster.converge("n");
}

/// An engine starts its containers once, after a boot, and the store may be the last to come.
#[test]
fn after_a_boot_an_attach_waits_for_the_store() {
    let cluster = Cluster::new(1);
    let a = &cluster.hosts[0];
    cluster.overlay("n", NET, &[]);
    let on = EngineNetwork { id: "d0c0".repeat(16), existing: Some("n".into()), spec: spec("overlay", "", NET, &[]) };
    a.engine().bind_network(model::EngineKind::Docker, &on).unwrap();
    a.stop();
    a.line.set(Condition::Cut);
    *a.late_store.lock().unwrap() = Duration::from_secs(60);
    a.start();
    let (engine, pool) = (a.engine(), "10.9.0.0/24".parse().unwrap());
    std::thread::scope(|scope| {
        let attached = scope.spawn(|| a.attach("n", "c0"));
        let claimed = scope.spawn(|| engine.request_address(model::EngineKind::Docker, &pool, None, false));
        std::thread::sleep(Duration::from_millis(100));
        assert!(!attached.is_finished() && !claimed.is_finished());
        a.line.set(Condition::Fine);
        attached.join().unwrap().unwrap();
        claimed.join().unwrap().unwrap();
    });
    // Later, who wants something of a store that is away is told at once.
    a.cut();
    assert_eq!(a.attach("n", "c1").unwrap_err().kind(), Kind::Unavailable);
}

#[test]
fn an_address_that_this_host_holds_is_used_without_the_store() {
    for (restart_away, restart_back, again) in
        [(false, false, false), (true, false, false), (false, true, false), (true, true, true), (false, false, true)]
    {
        let case = format!("restart while away {restart_away}, while it is back {restart_back}, detached {again}");
        let cluster = Cluster::new(2);
        let [a, b] = &cluster.hosts[..] else { unreachable!() };
        cluster.overlay("n", NET, &[]);
        let c0 = a.attach("n", "c0").unwrap();
        b.attach("n", "d0").unwrap();
        cluster.converge("n");
        a.cut();
        a.detach("n", "c0").unwrap();
        if restart_away {
            a.restart();
        }
        let c1 = a.attach("n", "c1").unwrap_or_else(|e| panic!("{case}: {e}"));
        assert_eq!(c1.addresses, c0.addresses, "{case}");
        assert!(a.attach("n", "c2").is_err(), "{case}: there is but one");
        if restart_away {
            a.restart();
            assert_eq!(a.own().len(), 1, "{case}");
        }
        if again {
            a.detach("n", "c1").unwrap();
        }
        if restart_back {
            a.stop();
            a.line.set(Condition::Fine);
            a.start();
        } else {
            a.heal();
        }
        let left = usize::from(!again);
        until("the store has been told", || cluster.records().len() == 1 + left);
        cluster.converge("n");
        cluster.assert_claims();
        assert_eq!(a.own().len(), left, "{case}");
        assert_eq!(a.links_in("c1").len(), 2 * left, "{case}");
        until("the outbox is empty", || {
            !a.local.list("outbox/").unwrap().0.iter().any(|e| e.key.starts_with("outbox/"))
        });
        until("all is in order", || a.findings().is_empty() && a.intents() == 0);
        if !again {
            a.detach("n", "c1").unwrap();
        }
        cluster.converge("n");
        cluster.assert_claims();
        b.detach("n", "d0").unwrap();
        until("all have heard", || cluster.hosts.iter().all(|h| h.engine().endpoints().is_empty()));
        b.engine().remove_network("n").unwrap();
        until("all have heard", || !a.knows("n"));
        cluster.assert_bare();
    }
}

/// Two networks of one LAN share its addresses: what one of them has back from before is not the other's.
#[test]
fn an_address_that_was_used_without_the_store_is_free_afterwards() {
    let cluster = Cluster::new(1);
    let a = &cluster.hosts[0];
    let networks = ["lan", "beside"];
    for network in networks {
        a.engine().create_network(&spec("macvlan", network, NET, &[("parent", "eth0")])).unwrap();
    }
    let fixed = |last: usize| EndpointSpec { ip: Some(format!("10.9.0.{}", 50 + last)), ..EndpointSpec::default() };
    let each = |act: &dyn Fn(usize, &str)| networks.iter().enumerate().for_each(|(n, network)| act(n, network));
    let attach = |n: usize, network: &str| drop(a.attach_as(network, network, fixed(n)).unwrap());
    let detach = |_: usize, network: &str| drop(a.detach(network, network).unwrap());
    each(&attach);
    a.cut();
    each(&detach);
    each(&attach);
    a.restart();
    each(&detach);
    each(&attach);
    a.heal();
    until("the store has been told", || a.local.list("outbox/").unwrap().0.is_empty());
    cluster.assert_claims();
    for _ in 0..2 {
        each(&detach);
        each(&attach);
    }
}

/// Containers are made anew while the store is away, and have each other's names and addresses afterwards.
#[test]
fn what_was_made_anew_while_the_store_was_away_keeps_its_network() {
    for restart in [false, true] {
        let cluster = Cluster::new(2);
        let [a, b] = &cluster.hosts[..] else { unreachable!() };
        cluster.overlay("n", NET, &[]);
        let names = ["t0", "t1", "t2", "t3", "t4"];
        let named = |name: &str| EndpointSpec { name: name.into(), ..EndpointSpec::default() };
        let before: Vec<_> = names.iter().map(|name| a.attach_as("n", name, named(name)).unwrap()).collect();
        cluster.converge("n");
        a.cut();
        names.iter().for_each(|name| drop(a.detach("n", name).unwrap()));
        // One gets back what it had, others exchange addresses, and one has a name that was never there.
        let same = a.attach_as("n", "t2", named("t2")).unwrap();
        assert_eq!(same.addresses, before[2].addresses);
        for (name, had) in [("t0", 3), ("t3", 1), ("t1", 0), ("new", 4)] {
            let ip = Some(before[had].addresses[0].addr().to_string());
            a.attach_as("n", name, EndpointSpec { ip, ..named(name) }).unwrap();
        }
        // Meanwhile another host takes a name that is free as far as it knows.
        b.attach_as("n", "elsewhere", named("new")).unwrap();
        let (links, own) = (a.kernel.counts().links_deleted, a.own().len());
        if restart {
            a.restart();
        }
        a.heal();
        until("the store has received everything", || a.local.list("outbox/").unwrap().0.is_empty());
        cluster.converge("n");
        cluster.assert_claims();
        assert_eq!((a.kernel.counts().links_deleted, a.own().len()), (links, own), "restart {restart}");
        let names = || -> std::collections::BTreeSet<String> {
            a.own().into_iter().map(|e| e.name).filter(|name| !name.starts_with("ep-")).collect()
        };
        let kept = ["t0", "t1", "t2", "t3"].map(str::to_owned).into();
        until("the fifth name is another host's", || names() == kept);
        until("all is in order", || a.findings().is_empty() && a.intents() == 0);
        // A name that has just become free can be used at once.
        a.cut();
        a.detach("n", "t1").unwrap();
        a.heal();
        a.attach_as("n", "again", named("t1")).unwrap();
        cluster.converge("n");
    }
}

/// After a power cut Docker starts its containers before the store answers: it cleans up what it had, and asks for an
/// address before it names the endpoint. It does not try again.
#[test]
fn docker_starts_its_containers_without_the_store() {
    use model::EngineKind::Docker;
    const NETWORK: &str = "d0c0000000000000000000000000000000000000000000000000000000000001";
    let pool: PoolId = "10.9.0.0/24".parse().unwrap();
    let sandbox = Path::new("/run/netns/absent");
    for restart in [false, true] {
        let cluster = Cluster::new(2);
        let [a, b] = &cluster.hosts[..] else { unreachable!() };
        cluster.overlay("n", NET, &[]);
        let on = EngineNetwork { id: NETWORK.into(), existing: Some("n".into()), spec: spec("overlay", "", NET, &[]) };
        a.engine().bind_network(Docker, &on).unwrap();
        let start = |container: &str| {
            let address = a.engine().request_address(Docker, &pool, None, false)?;
            if restart {
                a.restart();
            }
            let ipnet::IpNet::V4(addr) = address else { unreachable!() };
            let wish = EngineEndpoint { addr: Some(addr), ..EngineEndpoint::default() };
            a.engine().create_endpoint(Docker, NETWORK, container, &wish)?;
            a.engine().join_endpoint(Docker, container, sandbox)?;
            Ok::<_, Error>(address.addr())
        };
        let clean_up = |container: &str, address| {
            a.engine().leave_endpoint(Docker, container).unwrap();
            a.engine().delete_endpoint(Docker, container).unwrap();
            a.engine().release_address(&pool, address).unwrap();
        };
        let had = [start("first").unwrap(), start("second").unwrap()];
        cluster.converge("n");
        a.cut();
        for (container, address) in ["first", "second"].into_iter().zip(had) {
            clean_up(container, address);
        }
        let has = [start("third").unwrap(), start("fourth").unwrap()];
        let sorted = |mut addresses: [IpAddr; 2]| {
            addresses.sort();
            addresses
        };
        assert_eq!(sorted(has), sorted(had), "restart {restart}");
        assert_eq!(start("fifth").unwrap_err().kind(), Kind::Unavailable, "there are but two");
        // One that an engine asked for, and then did not use, is free for anybody on this host.
        clean_up("fourth", has[1]);
        let spare = a.engine().request_address(Docker, &pool, None, false).unwrap();
        assert!(a.attach("n", "c").is_err(), "its engine has it");
        a.engine().release_address(&pool, spare.addr()).unwrap();
        assert_eq!(a.attach("n", "c").unwrap().addresses, [spare]);
        a.heal();
        until("the store has received everything", || a.local.list("outbox/").unwrap().0.is_empty());
        cluster.converge("n");
        cluster.assert_claims();
        assert_eq!(a.own().len(), 2);
        until("all is in order", || a.findings().is_empty() && a.intents() == 0);
        a.detach("n", "c").unwrap();
        clean_up("third", has[0]);
        until("nobody has an address", || b.engine().endpoints().is_empty());
        a.engine().unbind_network(Docker, NETWORK).unwrap();
        b.engine().remove_network("n").unwrap();
        until("all have heard", || !a.knows("n"));
        cluster.assert_bare();
    }
}

/// The addresses that this host holds may be a machine's on the LAN by then.
#[test]
fn a_machine_that_took_an_address_while_the_store_was_away_keeps_it() {
    let cluster = Cluster::new(1);
    let a = &cluster.hosts[0];
    a.engine().create_network(&spec("macvlan", "n", NET, &[("parent", "eth0")])).unwrap();
    let [c0, c1] = ["c0", "c1"].map(|container| a.attach("n", container).unwrap().addresses[0].addr());
    a.cut();
    a.detach("n", "c0").unwrap();
    a.detach("n", "c1").unwrap();
    a.kernel.add_neighbour(&"eth0".parse().unwrap(), c0, "02:00:00:00:00:05".parse().unwrap());
    let wish = EndpointSpec { ip: Some(c0.to_string()), ..EndpointSpec::default() };
    let error = a.attach_as("n", "c2", wish.clone()).unwrap_err();
    assert_error(&error, ErrorCode::AddressInUse, &["02:00:00:00:00:05"]);
    assert_eq!(a.attach("n", "c3").unwrap().addresses[0].addr(), c1);
    assert_eq!(a.attach("n", "c4").unwrap_err().kind(), Kind::Unavailable);
    a.kernel.remove_neighbour(&"eth0".parse().unwrap(), c0);
    assert_eq!(a.attach_as("n", "c2", wish).unwrap().addresses[0].addr(), c0);
}

/// Docker's container with a lease: its server gives it the same address again, which is nobody else's.
#[test]
fn a_leased_address_is_the_containers_own_while_the_store_is_away() {
    use model::EngineKind::Docker;
    let cluster = Cluster::new(1);
    let (a, network) = (&cluster.hosts[0], "d0c0".repeat(16));
    let pool = (100..104).map(|last| [192, 0, 2, last].into());
    let server = Arc::new(Mutex::new(dhcp::fake::Server::new("192.0.2.1/24".parse().unwrap(), pool)));
    let behind = Arc::clone(&server);
    a.kernel.add_machine(&"eth0".parse().unwrap(), move |frame| behind.lock().unwrap().answer(frame));
    let lan = spec("macvlan", "n", &[], &[("parent", "eth0"), ("dhcp", "true")]);
    a.engine().bind_network(Docker, &EngineNetwork { id: network.clone(), existing: None, spec: lan }).unwrap();
    let wish = EngineEndpoint { mac: "02:00:00:00:00:07".parse().ok(), ..EngineEndpoint::default() };
    let had = a.engine().create_endpoint(Docker, &network, "c", &wish).unwrap();
    let any = EngineEndpoint::default();
    let other = a.engine().create_endpoint(Docker, &network, "d", &any).unwrap();
    a.cut();
    for restart in [false, true] {
        a.engine().delete_endpoint(Docker, "c").unwrap();
        if restart {
            a.restart();
        }
        assert_eq!(a.engine().create_endpoint(Docker, &network, "c", &wish).unwrap(), had, "restart {restart}");
    }
    // Docker's containers have another identifier at each start, and no MAC address of their own.
    a.engine().delete_endpoint(Docker, "d").unwrap();
    assert_eq!(a.engine().create_endpoint(Docker, &network, "e", &any).unwrap(), other);
    assert!(!format!("{:?}", server.lock().unwrap().heard).contains("Decline"));
}

/// `docker run --ip`: after a power cut the address is there for its container, whichever starts first, while the store
/// is away and at once after its return.
#[test]
fn an_address_that_was_asked_for_by_name_waits_for_its_container() {
    use model::EngineKind::Docker;
    let network = "d0c0".repeat(16);
    let pool: PoolId = "10.9.0.0/24".parse().unwrap();
    for back in [false, true] {
        let cluster = Cluster::new(1);
        let a = &cluster.hosts[0];
        cluster.overlay("n", NET, &[]);
        let on = EngineNetwork { id: network.clone(), existing: Some("n".into()), spec: spec("overlay", "", NET, &[]) };
        a.engine().bind_network(Docker, &on).unwrap();
        let start = |container: &str, ip: Option<&str>| {
            let address = a.engine().request_address(Docker, &pool, ip.map(|ip| ip.parse().unwrap()), false)?;
            let ipnet::IpNet::V4(addr) = address else { unreachable!() };
            let wish = EngineEndpoint { addr: Some(addr), ..EngineEndpoint::default() };
            a.engine().create_endpoint(Docker, &network, container, &wish)?;
            Ok::<_, Error>(address.addr().to_string())
        };
        let fixed = ["10.9.0.20", "10.9.0.21", "10.9.0.22"];
        let had = start("any", None).unwrap();
        for ip in fixed {
            start(ip, Some(ip)).unwrap();
        }
        a.cut();
        for (container, ip) in fixed.iter().zip(fixed).chain([(&"any", had.as_str())]) {
            a.engine().delete_endpoint(Docker, container).unwrap();
            a.engine().release_address(&pool, ip.parse().unwrap()).unwrap();
        }
        assert_eq!(start("new", None).unwrap(), had);
        assert_eq!(start("another", None).unwrap_err().kind(), Kind::Unavailable);
        assert!(a.attach("n", "c").is_err());
        if back {
            a.heal();
        }
        for ip in fixed {
            assert_eq!(start(&format!("new{ip}"), Some(ip)).unwrap(), ip, "back {back}");
        }
    }
}

/// The store has received a successor, but its answer was lost; and the successor has left itself since.
#[test]
fn a_successor_whose_arrival_was_not_answered_is_succeeded_in_turn() {
    for restart in [false, true] {
        let cluster = Cluster::new(1);
        let a = &cluster.hosts[0];
        cluster.overlay("n", NET, &[]);
        let first = a.attach("n", "c0").unwrap();
        a.cut();
        a.detach("n", "c0").unwrap();
        a.attach("n", "c1").unwrap();
        a.line.lose_next(true);
        a.line.set(Condition::Fine);
        let second = || cluster.records().iter().any(|r| r.id != first.id);
        until("it has taken effect, and nobody knows", || second() && !a.reaches());
        a.detach("n", "c1").unwrap();
        if restart {
            a.restart();
        }
        let last = a.attach("n", "c2").unwrap();
        assert_eq!(last.addresses, first.addresses);
        a.heal();
        until("the store has received everything", || a.local.list("outbox/").unwrap().0.is_empty());
        cluster.converge("n");
        cluster.assert_claims();
        assert!(a.own().iter().any(|e| e.id == last.id) && a.links_in("c2").len() == 2, "restart {restart}");
        until("all is in order", || a.findings().is_empty() && a.intents() == 0);
    }
}

#[test]
fn a_lost_answer_leaks_nothing_either_way() {
    for takes_effect in [false, true] {
        for detach in [false, true] {
            let case = format!("takes effect {takes_effect}, detach {detach}");
            let cluster = Cluster::new(2);
            let [a, b] = &cluster.hosts[..] else { unreachable!() };
            cluster.overlay("n", NET, &[]);
            b.attach("n", "d0").unwrap();
            if detach {
                a.attach("n", "c0").unwrap();
            }
            cluster.converge("n");
            a.line.lose_next(takes_effect);
            if detach {
                a.detach("n", "c0").unwrap_or_else(|e| panic!("{case}: {e}"));
            } else {
                let error = a.attach("n", "c0").unwrap_err();
                assert_eq!(error.kind(), Kind::Unavailable, "{case}: {error}");
                assert_error(&error, ErrorCode::StoreUnreachable, &["network n:", "commit"]);
            }
            assert!(a.links_in("c0").is_empty(), "{case}");
            // What may be nobody's, or another's by now, is not to be used.
            assert!(a.attach("n", "c1").is_err(), "{case}");
            a.heal();
            until("only d0 is left", || cluster.records().len() == 1);
            cluster.converge("n");
            cluster.assert_claims();
            until("all is in order", || a.findings().is_empty() && a.intents() == 0);
            assert_eq!(a.namespaces(), 0, "{case}");
            a.attach("n", "c2").unwrap();
            cluster.converge("n");
        }
    }
}

#[test]
fn a_lost_answer_to_a_network() {
    for takes_effect in [false, true] {
        let cluster = Cluster::new(2);
        let [a, b] = &cluster.hosts[..] else { unreachable!() };
        a.line.lose_next(takes_effect);
        a.engine().create_network(&spec("overlay", "n", NET, &[])).unwrap_err();
        a.heal();
        until("it is undone", || a.intents() == 0 && cluster.server.keys().iter().all(|k| !k.starts_with("network")));
        b.engine().create_network(&spec("overlay", "n", NET, &[])).unwrap();
        cluster.await_network("n");
        b.attach("n", "d0").unwrap();
        a.attach("n", "c0").unwrap();
        cluster.converge("n");
    }
}

#[test]
fn the_daemon_starts_with_its_last_view_while_the_store_is_away() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    a.attach("n", "c0").unwrap();
    a.attach("n", "c1").unwrap();
    let d0 = b.attach("n", "d0").unwrap();
    cluster.converge("n");
    a.detach("n", "c1").unwrap();
    // The view is written a moment later.
    until("it is kept", || a.local.list("view/endpoint/").unwrap().0.len() == 2);
    a.line.set(Condition::Cut);
    let before = a.kernel.counts();
    a.restart();
    assert!(a.knows("n") && a.own().len() == 1);
    assert!(a.has_peer("n", &d0) && a.links_in("c0").len() == 2 && a.links_in("c1").is_empty());
    assert_eq!(a.kernel.counts().links_deleted, before.links_deleted);
    let d1 = b.attach("n", "d1").unwrap();
    assert!(!a.has_peer("n", &d1));
    a.heal();
    cluster.converge("n");
    assert!(a.has_peer("n", &d1));
    until("all is in order", || a.findings().is_empty());
}

#[test]
fn a_store_that_hangs_does_not_block_what_is_local() {
    let (cluster, d0) = Cluster::with_n();
    let [a, _] = &cluster.hosts[..] else { unreachable!() };
    a.line.set(Condition::Hangs(Duration::from_secs(2)));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| a.attach("n", "c1"));
        std::thread::sleep(Duration::from_millis(100));
        let begun = Instant::now();
        assert_eq!(a.engine().networks().len(), 1);
        assert_eq!(a.engine().endpoints().len(), 3 - 1);
        let seat = a.seat("n").unwrap();
        a.kernel.remove_peer_entry(&seat.id, &crate::rig::cluster::neighbour_key(&d0));
        until("a deleted entry comes back", || a.has_peer("n", &d0));
        assert!(begun.elapsed() < Duration::from_millis(1500), "{:?}", begun.elapsed());
        let error = waiting.join().unwrap().unwrap_err();
        assert_error(&error, ErrorCode::StoreUnreachable, &["network n:", "timed out"]);
    });
    let begun = Instant::now();
    assert!(a.attach("n", "c1").is_err());
    a.detach("n", "c0").unwrap();
    assert!(begun.elapsed() < Duration::from_millis(500), "known to be away: {:?}", begun.elapsed());
    a.line.set(Condition::Slow(Duration::from_millis(20)));
    until("settled", || cluster.records().len() == 1);
    a.attach("n", "c3").unwrap();
    cluster.converge("n");
    cluster.assert_claims();
    until("all is in order", || a.findings().is_empty() && a.intents() == 0);
}

#[test]
fn an_older_copy_of_the_store_is_brought_up_to_date_by_its_hosts() {
    let cluster = Cluster::new(3);
    let [a, b, c] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    cluster.overlay("old", &["10.10.0.0/24"], &[]);
    a.attach("n", "c0").unwrap();
    a.attach("n", "gone").unwrap();
    b.attach("n", "d0").unwrap();
    cluster.converge("n");
    let copy = cluster.server.snapshot();
    // Since then: some leave, some come, a network goes, another comes, with the same subnet.
    a.detach("n", "gone").unwrap();
    c.engine().remove_network("old").unwrap();
    until("all have heard", || cluster.hosts.iter().all(|h| !h.knows("old")));
    cluster.overlay("new", &["10.10.0.0/24"], &[]);
    b.attach("new", "d1").unwrap();
    c.attach("new", "e0").unwrap();
    c.attach("n", "e1").unwrap();
    for network in ["n", "new"] {
        cluster.converge(network);
    }
    let before = cluster.records().len();
    let peers: Vec<_> = cluster.hosts.iter().map(|h| h.peers("n")).collect();
    cluster.server.restore(&copy);
    until("every host has asserted its records", || cluster.records().len() == before);
    until("all agree", || {
        cluster.server.keys().iter().filter(|k| k.starts_with("network/")).count() == 2
            && cluster.differences("n").is_empty()
            && cluster.differences("new").is_empty()
    });
    assert_eq!(cluster.hosts.iter().map(|h| h.peers("n")).collect::<Vec<_>>(), peers);
    cluster.assert_claims();
    until("all hosts are registered", || {
        cluster.hosts.iter().all(|h| h.engine().hosts().iter().all(|x| x.status == model::view::HostState::Alive))
    });
    b.attach("n", "d9").unwrap();
    a.attach("new", "c9").unwrap();
    for network in ["n", "new"] {
        cluster.converge(network);
    }
    for host in &cluster.hosts {
        until("all is in order", || host.findings().is_empty());
    }
}

#[test]
fn what_the_backend_knows_needs_no_operation_to_time_out() {
    let cluster = Cluster::new(1);
    let a = &cluster.hosts[0];
    cluster.overlay("n", NET, &[]);
    a.attach("n", "c0").unwrap();
    a.line.set(Condition::Hangs(Duration::from_secs(3)));
    a.line.probes_say(Some("192.168.56.2:2379: connection refused"));
    let begun = Instant::now();
    let attach = a.attach("n", "c1").unwrap_err();
    let create = a.engine().create_network(&spec("overlay", "m", &[], &[])).unwrap_err();
    for (name, error) in [("n", attach), ("m", create)] {
        assert_error(
            &error,
            ErrorCode::StoreUnreachable,
            &[&format!("network {name}:"), "192.168.56.2:2379: connection refused"],
        );
    }
    a.detach("n", "c0").unwrap();
    assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
    a.line.probes_say(None);
    a.line.set(Condition::Fine);
    until("the store has heard of the detach", || cluster.records().is_empty());
    until("it is in use again", || a.attach("n", "c1").is_ok());
    cluster.converge("n");
}
