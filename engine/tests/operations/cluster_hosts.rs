//! Tests host failure detection, recovery, removal and gossip.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use model::request::EndpointSpec;
use model::view::{Finding, HostState};
use model::{ErrorCode, FindingCode, HostId};
use testkit::until;
use trunkline_engine::{Gossip, Kind, StoreMonitor};

use crate::assert_error;
use crate::fixture::audit::audit;
use crate::fixture::cluster::{Cluster, Condition, TTL, TestHost};
use crate::fixture::queries;

const NET: &[&str] = &["10.9.0.0/24"];

/// Returns whether host `observer` considers the lease of host `target` expired.
fn is_missing(observer: &TestHost, target: &TestHost) -> bool {
    matches!(status(observer, target), Some(HostState::Unknown | HostState::Failed))
}

fn status(observer: &TestHost, target: &TestHost) -> Option<HostState> {
    observer.engine().hosts().into_iter().find(|h| h.name == target.name).map(|h| h.status)
}

/// A fake gossip layer that records events.
#[derive(Debug, Default, Clone)]
struct FakeGossip {
    sent: Arc<Mutex<Vec<String>>>,
}

impl Gossip for FakeGossip {
    fn user_event(&self, name: &str, payload: &[u8]) {
        self.sent.lock().unwrap().push(format!("{name}|{}", String::from_utf8_lossy(payload)));
    }
}

#[test]
fn host_fails_only_when_lease_daemon_and_probe_all_fail() {
    let (cluster, d0) = Cluster::with_two_endpoints();
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let connections = queries::connect(a, &[b]);
    b.disconnect_store();
    b.end_lease();
    until!("b is unknown", status(a, b) == Some(HostState::Unknown));
    std::thread::sleep(TTL * 3);
    assert!(status(a, b) == Some(HostState::Unknown), "the daemon of b still responds");
    assert!(a.has_peer("n", &d0), "the daemon of b still responds");

    a.kernel.set_answering(b.vtep, true);
    // A probe that began earlier must not find both paths closed.
    std::thread::sleep(TTL);
    connections.is_cut.store(true, Ordering::SeqCst);
    b.stop();
    b.connection.set(Condition::Healthy);
    std::thread::sleep(TTL * 2);
    assert!(status(a, b) == Some(HostState::Unknown), "b still responds to probes");
    assert!(a.has_peer("n", &d0), "b still responds to probes");
    a.kernel.set_answering(b.vtep, false);
    until!("b is failed", status(a, b) == Some(HostState::Failed));
    until!(a.peers("n").unwrap().is_empty());
    // The VTEP responds again, as it would after a brief partition with the containers still running.
    a.kernel.set_answering(b.vtep, true);
    let error = a.engine().remove_host(&b.name).unwrap_err();
    assert_error(&error, ErrorCode::HostActive, &["cluster remove --force"]);
    until!("the peer entries of b are restored", a.has_peer("n", &d0) && status(a, b) == Some(HostState::Unknown));
    a.kernel.set_answering(b.vtep, false);
    until!("b is failed again", status(a, b) == Some(HostState::Failed));
    let found = audit(&a.engine());
    assert!(found.iter().any(|found| found.code == FindingCode::HostUnreachable && found.name == b.name), "{found:?}");
    let error = a.engine().remove_network("n").unwrap_err();
    assert_error(
        &error,
        ErrorCode::NetworkInUse,
        &[&format!("`trunkline cluster remove --force {}`", b.name), d0.name.as_str()],
    );
    // The address of the failed host's endpoint stays claimed.
    let requested = EndpointSpec { ip: Some(d0.addresses[0].addr().to_string()), ..EndpointSpec::default() };
    assert_eq!(a.attach_as("n", "c1", requested).unwrap_err().kind(), Kind::Conflict);
    cluster.assert_claims();
    b.start();
    until!("b is alive again", status(a, b) == Some(HostState::Alive) && a.has_peer("n", &d0));
    cluster.converge("n");
}

/// A healthy managed store whose only member is this host.
#[derive(Debug)]
struct OnlyMember;

impl StoreMonitor for OnlyMember {
    fn local_findings(&self) -> Vec<Finding> {
        Vec::new()
    }

    fn findings(&self) -> Vec<Finding> {
        Vec::new()
    }

    fn lost_voters(&self) -> Vec<HostId> {
        Vec::new()
    }

    fn nat(&self) -> Option<std::net::IpAddr> {
        None
    }

    fn is_removed(&self) -> bool {
        false
    }

    fn is_client(&self) -> bool {
        false
    }

    fn is_member(&self, _: &HostId) -> bool {
        false
    }
}

#[test]
fn silent_client_is_a_fault_only_if_it_has_containers() {
    let cluster = Cluster::new(3);
    let [member, server, laptop] = &cluster.hosts[..] else { unreachable!() };
    member.stop();
    *member.store_monitor.lock().unwrap() = Some(Arc::new(OnlyMember));
    member.start();
    until!(member.store_reachable());
    cluster.overlay("n", NET, &[]);
    server.attach("n", "db").unwrap();
    until!(server.is_published());

    for host in [server, laptop] {
        host.stop();
        host.end_lease();
    }
    until!(status(member, server) == Some(HostState::Failed) && status(member, laptop) == Some(HostState::Stopped));
    let found = audit(&member.engine());
    assert_eq!(Vec::from_iter(found.iter().map(|finding| &finding.name)), [&server.name]);
}

#[test]
fn clean_shutdown_is_a_fault_only_for_hosts_that_shared_a_network() {
    let cluster = Cluster::new(3);
    let [user, bystander, laptop] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    user.attach("n", "web").unwrap();
    let shut_down = |began| {
        let engine = laptop.engine();
        until!(laptop.store_reachable() && laptop.is_published());
        engine.stop();
        engine.record_shutdown(began);
        drop(engine);
        laptop.stop();
        laptop.end_lease();
    };
    let reports = |host: &TestHost| audit(&host.engine()).iter().any(|found| found.name == laptop.name);

    shut_down(None);
    for host in [user, bystander] {
        until!(status(host, laptop) == Some(HostState::Stopped));
    }
    std::thread::sleep(TTL * 2);
    assert_eq!((status(user, laptop), reports(user)), (Some(HostState::Stopped), false));

    laptop.start();
    until!(status(user, laptop) == Some(HostState::Alive));
    until!(laptop.attach("n", "db").is_ok());
    shut_down(Some(model::Timestamp(0)));
    until!(status(user, laptop) == Some(HostState::Failed) && reports(user));
    until!(status(bystander, laptop) == Some(HostState::Stopped));
    assert!(!reports(bystander));

    // A container that outlives its daemon matters to every host.
    laptop.start();
    until!(status(bystander, laptop) == Some(HostState::Alive));
    shut_down(None);
    until!(status(bystander, laptop) == Some(HostState::Failed) && reports(bystander));
}

#[test]
fn endpoint_that_restarts_without_the_store_is_announced() {
    let (cluster, old) = Cluster::with_two_endpoints();
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    queries::connect(a, &[b]);
    queries::connect(b, &[a]);
    b.disconnect_store();
    b.detach("n", "d0").unwrap();

    let ip = Some(old.addresses[0].addr().to_string());
    let restarted = EndpointSpec { ip, mac_address: Some("02:00:00:00:00:01".into()), ..EndpointSpec::default() };
    let new = b.attach_as("n", "d0", restarted).unwrap();
    until!(a.has_peer("n", &new));

    // The event arrives after the reply, and the store returns to only one of the hosts.
    a.disconnect_store();
    let name = format!("jl {} {} {}", b.vtep, new.network_id, new.id);
    let join = format!("join {} 255.255.255.0 {}\n1000 7", new.addresses[0].addr(), new.mac.unwrap());
    a.engine().handle_gossip_event(&name, join.as_bytes());
    a.reconnect_store();
    assert!(a.has_peer("n", &new));

    b.detach("n", "d0").unwrap();
    until!(!a.has_peer("n", &new));

    b.reconnect_store();
    until!(a.peers("n").unwrap().is_empty());
}

#[test]
fn hosts_get_time_to_reregister_after_outage() {
    let (cluster, d0) = Cluster::with_two_endpoints();
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    // The observer's TTL is the time that it gives to others, which must not run out on a busy machine.
    *a.lease_ttl.lock().unwrap() = Duration::from_secs(600);
    a.restart();

    // An outage that outlasts a host's lease must not mark it as failed.
    a.disconnect_store();
    b.disconnect_store();
    // `check` reports the outage immediately.
    assert!(audit(&a.engine()).iter().any(|found| found.code == FindingCode::StoreUnreachable));
    b.end_lease();
    assert!(a.has_peer("n", &d0));
    a.reconnect_store();
    until!(is_missing(a, b));
    // The observer judges the other hosts once a second.
    std::thread::sleep(Duration::from_secs(2));
    assert!(a.has_peer("n", &d0), "peers must be kept for one lease TTL after reconnecting");
    b.reconnect_store();
    until!(!is_missing(a, b));
    assert!(a.has_peer("n", &d0));
    let failed = a.engine().events_since(model::Timestamp(0)).into_iter().filter(|e| e.action == "failed").count();
    assert_eq!(failed, 0);
    until!("both hosts are alive", status(a, b) == Some(HostState::Alive) && status(b, a) == Some(HostState::Alive));
}

#[test]
fn removed_host_loses_claims_and_detaches_on_return() {
    let cluster = Cluster::new(3);
    let [a, b, c] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    a.attach("n", "c0").unwrap();
    let d0 = b.attach("n", "d0").unwrap();
    let error = a.engine().remove_host(&b.name).unwrap_err();
    assert_error(&error, ErrorCode::HostActive, &["alive"]);
    // Stop only the daemon on b. Its container keeps running.
    a.kernel.set_answering(b.vtep, true);
    b.stop();
    b.end_lease();
    until!("b is unknown", status(a, b) == Some(HostState::Unknown));
    let error = a.engine().remove_host(&b.name).unwrap_err();
    assert_error(&error, ErrorCode::HostActive, &["cluster remove --force"]);
    a.engine().force_remove_host(&b.name).unwrap();
    until("all hosts remove b and its endpoint", || {
        cluster.records().len() == 1
            && [a, c].iter().all(|h| h.engine().endpoints().len() == 1 && status(h, b).is_none())
    });
    cluster.assert_claims();
    let requested = EndpointSpec { ip: Some(d0.addresses[0].addr().to_string()), ..EndpointSpec::default() };
    let e0 = c.attach_as("n", "e0", requested).unwrap();
    assert_eq!(b.links_in("d0").len(), 2, "a stopped host should keep its links");
    b.start();
    until("host b releases its endpoints", || {
        b.links_in("d0").is_empty() && b.local_endpoints().is_empty() && b.namespaces() == 0
    });
    cluster.converge("n");
    assert!(a.has_peer("n", &e0));
    cluster.assert_claims();
    // The container is reported for as long as it runs without its interface, even after a restart of the daemon.
    b.restart();
    let codes = || audit(&b.engine()).iter().map(|finding| finding.code).collect::<Vec<_>>();
    until!("check reports the container", codes() == [model::FindingCode::EndpointEvicted]);
    b.kernel.destroy_namespace(&d0.namespace);
    until("check reports no findings", || cluster.hosts.iter().all(|h| h.findings().is_empty()));
    b.engine().gc(false).unwrap();
    assert_eq!(b.local.list("evicted/").unwrap().0, []);
    // Remove b again, this time while it is disconnected from the store.
    b.attach("n", "d1").unwrap();
    b.disconnect_store();
    b.end_lease();
    until("b is missing", || is_missing(a, b));
    a.engine().force_remove_host(&b.name).unwrap();
    b.reconnect_store();
    until!("host b releases its endpoints", b.links_in("d1").is_empty() && b.local_endpoints().is_empty());
    until!("b is alive again", status(a, b) == Some(HostState::Alive));
    cluster.converge("n");
    cluster.assert_claims();
    let has_removal_record = || cluster.server.keys().iter().any(|k| k.starts_with("removed-host/"));
    until("the removal record is deleted", || !has_removal_record());
    // An endpoint attached after the removal survives a restart.
    b.attach("n", "d2").unwrap();
    cluster.converge("n");
    b.restart();
    assert_eq!((b.local_endpoints().len(), b.links_in("d2").len()), (1, 2));
    cluster.converge("n");
}

#[test]
fn stale_removal_record_from_backup_is_ignored() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    b.attach("n", "d0").unwrap();
    b.stop();
    b.end_lease();
    until("b is missing", || is_missing(a, b));
    a.engine().force_remove_host(&b.name).unwrap();
    let copy = cluster.server.snapshot();
    assert!(copy.iter().any(|e| e.key.starts_with("removed-host/")));
    b.start();
    until!("host b releases its endpoints", b.local_endpoints().is_empty());
    b.attach("n", "d1").unwrap();
    cluster.converge("n");
    let deleted = b.kernel.counts().links_deleted;
    cluster.server.restore(&copy);
    until!("the record of d1 is restored", cluster.records().len() == 1);
    let has_removal_record = || cluster.server.keys().iter().any(|k| k.starts_with("removed-host/"));
    until("the removal record is deleted", || !has_removal_record());
    cluster.converge("n");
    cluster.assert_claims();
    assert_eq!((b.links_in("d1").len(), b.kernel.counts().links_deleted), (2, deleted));
}

/// An attach right after startup can precede lease registration, but the host record must already exist.
#[test]
fn host_is_recorded_before_its_first_endpoint() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    for _ in 0..10 {
        b.stop();
        cluster.server.delete(&["known-host/", "host/"]);
        b.start();
        let id = b.attach("n", "d0").unwrap().host;
        assert!(cluster.server.keys().contains(&format!("known-host/{id}/")));
        b.detach("n", "d0").unwrap();
    }
    until("all hosts report the same status for a and b", || {
        cluster.hosts.iter().all(|h| status(h, a) == status(h, b))
    });
}

#[test]
fn lazy_overlay_programs_peers_on_demand() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[("peers", "lazy")]);
    a.attach("n", "c0").unwrap();
    let d0 = b.attach("n", "d0").unwrap();
    let d1 = b.attach("n", "d1").unwrap();
    until!("host a observes the change", a.engine().endpoints().len() == 3);
    let overlay_netns = a.overlay_netns("n").unwrap();
    assert!(a.peers("n").unwrap().is_empty());
    let link = "vxlan0".parse().unwrap();
    let miss =
        |address: &str| a.kernel.miss(&overlay_netns.id, &link, kernel::MissTarget::Address(address.parse().unwrap()));
    miss(&d0.addresses[0].addr().to_string());
    until("d0 is resolved", || a.has_peer("n", &d0));
    assert_eq!(a.peers("n").unwrap().len(), 2, "only d0 should be programmed");
    a.kernel.miss(&overlay_netns.id, &link, kernel::MissTarget::Mac(d1.mac.unwrap()));
    until!("d1's MAC is resolved", a.peers("n").unwrap().len() == 3);
    assert_eq!(a.findings(), [""; 0]);
    b.detach("n", "d0").unwrap();
    until!("the entries of d0 are removed", a.peers("n").unwrap().len() == 1);
    // A host that is cut off from the store learns of new endpoints from their own hosts.
    let connections = queries::connect(a, &[b]);
    miss("10.9.0.99");
    miss(&d1.addresses[0].addr().to_string());
    until!(a.has_peer("n", &d1));
    assert_eq!(connections.lookups.load(Ordering::SeqCst), 0, "a host with the store needs no lookup");
    a.disconnect_store();
    let new = b.attach("n", "d2").unwrap();
    until("the reply is programmed", || {
        // The kernel repeats a miss.
        miss(&new.addresses[0].addr().to_string());
        a.has_peer("n", &new)
    });
    b.detach("n", "d2").unwrap();
    until!(!a.has_peer("n", &new));
    a.reconnect_store();
    assert!(a.has_peer("n", &d1));
}

#[test]
fn gossip_events_apply_only_during_outage() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    let gossip = FakeGossip::default();
    a.engine().attach_gossip(Box::new(gossip.clone()));
    let c0 = a.attach("n", "c0").unwrap();
    let d0 = b.attach("n", "d0").unwrap();
    cluster.converge("n");
    let address = c0.addresses[0].addr();
    let mac = c0.mac.unwrap();
    let name = format!("jl {} {} {}", a.vtep, c0.network_id, c0.id);
    let sent = |action: &str| {
        let sent = gossip.sent.lock().unwrap().last().unwrap().clone();
        let (event, freshness) = sent.split_once('\n').unwrap();
        assert_eq!(event, format!("{name}|{action} {address} 255.255.255.0 {mac}"));
        freshness.to_owned()
    };
    let first = sent("join");
    let new = "f".repeat(64);
    let join = format!("jl {} {} {new}", b.vtep, c0.network_id);
    let deliver = |payload: &str| a.engine().handle_gossip_event(&join, payload.as_bytes());
    deliver("join 10.9.0.50 255.255.255.0 02:42:0a:09:00:32\n1000 7");
    assert_eq!(a.peers("n").unwrap().len(), 2, "gossip must be ignored while the store is reachable");
    a.disconnect_store();
    deliver("join 10.9.0.50 255.255.255.0 02:42:0a:09:00:32\n1000 7");
    assert_eq!(a.peers("n").unwrap().len(), 4);
    let left = format!("jl {} {} {}", b.vtep, d0.network_id, d0.id);
    let gone = format!("leave {} 255.255.255.0 {}\n1000 8", d0.addresses[0].addr(), d0.mac.unwrap());
    a.engine().handle_gossip_event(&left, gone.as_bytes());
    assert!(!a.has_peer("n", &d0));
    a.reconnect_store();
    cluster.converge("n");
    a.detach("n", "c0").unwrap();
    let numbers = [first, sent("leave")].map(|text| text.split_once(' ').unwrap().1.parse::<u64>().unwrap());
    assert!(numbers[0] < numbers[1]);
    b.connection.set(Condition::Healthy);
}

/// During a store outage, replayed gossip events and events that name the wrong host must be ignored.
#[test]
fn replayed_and_spoofed_gossip_events_are_ignored() {
    let cluster = Cluster::new(3);
    let [a, b, c] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    let gossip = FakeGossip::default();
    b.engine().attach_gossip(Box::new(gossip.clone()));
    a.attach("n", "here").unwrap();
    let requested = || EndpointSpec { ip: Some("10.9.0.9".into()), ..EndpointSpec::default() };
    // An address moves from b to c.
    b.attach_as("n", "moved", requested()).unwrap();
    cluster.converge("n");
    b.detach("n", "moved").unwrap();
    until!("the address is free", c.attach_as("n", "moved", requested()).is_ok());
    let d0 = b.attach("n", "d0").unwrap();
    cluster.converge("n");
    let recorded = gossip.sent.lock().unwrap().clone();
    assert_eq!(recorded.len(), 3);
    let before = a.peers("n").unwrap();
    a.disconnect_store();
    let deliver = |event: &str| {
        let (name, payload) = event.split_once('|').unwrap();
        a.engine().handle_gossip_event(name, payload.as_bytes());
    };
    for event in recorded.iter().chain(recorded.iter().rev()) {
        deliver(event);
        assert_eq!(a.peers("n").unwrap(), before, "{event}");
    }
    let address = d0.addresses[0].addr();
    let mac = d0.mac.unwrap();
    for vtep in ["192.0.2.66".to_owned(), c.vtep.to_string()] {
        let name = format!("jl {vtep} {} {}", d0.network_id, d0.id);
        deliver(&format!("{name}|join {address} 255.255.255.0 {mac}\n1000 {}", u64::MAX));
        deliver(&format!("{name}|leave {address} 255.255.255.0 {mac}\n1000 {}", u64::MAX));
        assert_eq!(a.peers("n").unwrap(), before, "events from the wrong VTEP {vtep} must be ignored");
    }
    // A join that arrives after a newer leave is ignored.
    let new = format!("jl {} {} {}", b.vtep, d0.network_id, "f".repeat(64));
    deliver(&format!("{new}|leave 10.9.0.50 255.255.255.0 02:42:0a:09:00:32\n1000 8"));
    deliver(&format!("{new}|join 10.9.0.50 255.255.255.0 02:42:0a:09:00:32\n1000 7"));
    assert_eq!(a.peers("n").unwrap(), before);
    deliver(&format!("{new}|join 10.9.0.50 255.255.255.0 02:42:0a:09:00:32\n1000 9"));
    assert_eq!(a.peers("n").unwrap().len(), before.len() + 2);
    a.reconnect_store();
    until!("gossip-only peers are pruned", a.peers("n").unwrap() == before);
}

/// All hosts use the key that the first host generates, even after an offline restart. A deleted key is regenerated.
#[test]
fn hosts_share_one_gossip_key() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let same = || a.engine().gossip_key().is_some() && a.engine().gossip_key() == b.engine().gossip_key();
    until("both hosts have the same key", same);
    let key = a.engine().gossip_key();
    b.disconnect_store();
    b.restart();
    assert_eq!(b.engine().gossip_key(), key, "the key should load from the cached snapshot");
    b.reconnect_store();
    cluster.server.store().commit(store::Txn::new().delete("gossip-key/")).unwrap();
    until("both hosts have a new key", || same() && a.engine().gossip_key() != key);
}

#[test]
fn host_removal_rotates_gossip_key_on_all_remaining_hosts() {
    let cluster = Cluster::new(4);
    let [a, offline, stopped, removed] = &cluster.hosts[..] else { unreachable!() };
    let old = a.engine().gossip_key();
    assert!(a.engine().force_remove_host(&removed.name).is_err());
    removed.disconnect_store();
    offline.disconnect_store();
    stopped.stop();
    for host in [offline, stopped, removed] {
        host.end_lease();
    }
    until!(is_missing(a, removed));
    assert_eq!(a.engine().gossip_key(), old, "a rejected removal must not rotate the key");
    a.engine().force_remove_host(&removed.name).unwrap();
    until!(a.engine().gossip_key() != old);
    offline.reconnect_store();
    stopped.start();
    let new = a.engine().gossip_key();
    until!([offline, stopped].iter().all(|host| host.engine().gossip_key() == new));
    assert!(new.is_some());
    assert!(removed.engine().gossip_key() == old);
}

#[test]
fn moved_address_converges_to_latest_revision() {
    let cluster = Cluster::new(3);
    let [a, b, c] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    a.attach("n", "c0").unwrap();
    let requested = || EndpointSpec {
        ip: Some("10.9.0.9".into()),
        mac_address: Some("02:42:00:00:00:09".into()),
        ..EndpointSpec::default()
    };
    b.attach_as("n", "m", requested()).unwrap();
    for round in 0..20 {
        let (from, to) = if round % 2 == 0 { (b, c) } else { (c, b) };
        from.detach("n", "m").unwrap();
        until!("the address is free", to.attach_as("n", "m", requested()).is_ok());
    }
    cluster.converge("n");
    a.engine().gc(false).unwrap();
    assert_eq!(a.findings(), [""; 0]);
}

/// A host's VTEP address can change, for example after a DHCP renewal. Its containers must remain reachable.
#[test]
fn peers_are_updated_when_vtep_address_changes() {
    let (mut cluster, d0) = Cluster::with_two_endpoints();
    let before = cluster.hosts[1].kernel.counts().links_deleted;
    cluster.hosts[1].stop();
    let vtep: std::net::IpAddr = [192, 168, 56, 77].into();
    cluster.hosts[1].kernel.add_host_address("eth0", ipnet::IpNet::new(vtep, 24).unwrap());
    cluster.hosts[1].vtep = vtep;
    cluster.hosts[1].start();
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let moved = model::view::EndpointView { locator: Some(vtep), ..d0.clone() };
    until("the peer entries use the new VTEP", || a.has_peer("n", &moved));
    assert!(!a.has_peer("n", &d0));
    assert!(a.engine().endpoints().iter().any(|e| e.id == d0.id && e.locator == Some(vtep)));
    until("the endpoint record has the new VTEP", || {
        cluster.records().iter().any(|r| r.id == d0.id && r.locator == Some(vtep))
    });
    cluster.converge("n");
    cluster.assert_claims();
    // The new VTEP address is still used after a restart during a store outage.
    a.connection.set(crate::fixture::cluster::Condition::Disconnected);
    a.restart();
    assert!(a.has_peer("n", &moved));
    assert_eq!((b.local_endpoints().len(), b.links_in("d0").len()), (1, 2));
    assert!(b.kernel.counts().links_deleted <= before + 1, "only the VXLAN device may be re-created");
}
