//! Tests that no store disaster costs a running container its address or gives that address to a second container.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use model::request::EndpointSpec;
use model::view::EndpointView;
use model::{ErrorCode, FindingCode};
use store::{Entry, Txn};
use testkit::until;
use trunkline_engine::{Gossip, RuntimeEndpoint, RuntimeNetwork, promote_store};

use crate::assert_error;
use crate::fixture::audit::audit;
use crate::fixture::cluster::{Cluster, Condition, Server, TestHost};
use crate::fixture::{queries, spec};

const NET: &[&str] = &["10.9.0.0/24"];

#[derive(Debug, Clone, Copy)]
enum Disaster {
    Snapshot,
    BumpedSnapshot,
    CopiedKeys,
    Wipe,
}

impl Disaster {
    const ALL: [Self; 4] = [Self::Snapshot, Self::BumpedSnapshot, Self::CopiedKeys, Self::Wipe];

    fn strike(self, cluster: &Cluster, backup: &[Entry]) {
        match self {
            Self::Snapshot => drop(cluster.server.swap(Server::from_snapshot(backup, 0).store())),
            Self::BumpedSnapshot => drop(cluster.server.swap(Server::from_snapshot(backup, 200).store())),
            Self::CopiedKeys => cluster.server.restore(backup),
            Self::Wipe => cluster.server.replace(),
        }
    }
}

/// The name and payload of a gossip event.
type UserEvent = (String, Vec<u8>);

/// Records the events that a host broadcasts.
#[derive(Debug, Default, Clone)]
struct Recorder(Arc<Mutex<Vec<UserEvent>>>);

impl Gossip for Recorder {
    fn user_event(&self, name: &str, payload: &[u8]) {
        self.0.lock().unwrap().push((name.into(), payload.into()));
    }
}

fn state(host: &TestHost) -> &'static str {
    host.engine().store_state().name()
}

fn codes(host: &TestHost) -> Vec<FindingCode> {
    audit(&host.engine()).into_iter().map(|found| found.code).collect()
}

fn await_epoch(host: &TestHost, number: u64) {
    let is_open = || host.engine().store_epoch().is_some_and(|e| e.number == number) && state(host) == "reachable";
    until(&format!("{} is in epoch {number}", host.name), is_open);
}

/// Waits until `host` has saved what it knows about the store's last write.
fn await_last_write(cluster: &Cluster, host: &TestHost) {
    let last = cluster.server.store().get("last-write/").unwrap().unwrap().revision;
    until("the host knows the last write", || {
        let known = host.local.get("known-epoch/").unwrap().unwrap().value;
        serde_json::from_slice::<serde_json::Value>(&known).unwrap()["progress"]["last_write"] == last
    });
}

fn at(address: &EndpointView) -> EndpointSpec {
    EndpointSpec { ip: Some(address.addresses[0].addr().to_string()), ..EndpointSpec::default() }
}

/// Attaches as soon as the store is usable. Hosts list the store again whenever the epoch's keys change.
fn attach(host: &TestHost, sandbox: &str, endpoint: &EndpointSpec) -> EndpointView {
    testkit::until_ok("the attach succeeds", || host.attach_as("n", sandbox, endpoint.clone()))
}

/// Starts `c0` on the first of two hosts, which then misses a `disaster` that loses the container's records.
///
/// The second host has written nothing since the backup and does not use the network, so it cannot restore them.
fn forget_container(cluster: &Cluster, disaster: Disaster) -> EndpointView {
    let [owner, other] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    let backup = cluster.server.snapshot();
    let running = owner.attach("n", "c0").unwrap();
    await_last_write(cluster, other);
    owner.disconnect_store();
    disaster.strike(cluster, &backup);

    await_epoch(other, 2);
    assert_eq!(cluster.records(), [], "{disaster:?}: the store must have lost the container");
    assert_eq!(other.engine().endpoints(), [], "{disaster:?}: the other host must not know the container");
    running
}

fn assert_healthy(cluster: &Cluster, running: &[&EndpointView]) {
    let mut expected: Vec<_> = running.iter().map(|endpoint| (endpoint.id.clone(), endpoint.name.clone())).collect();
    expected.sort();
    until("the store lists exactly the running endpoints", || {
        cluster.records().into_iter().map(|record| (record.id, record.name.to_string())).eq(expected.iter().cloned())
    });
    for host in &cluster.hosts {
        until(&format!("{} has no findings", host.name), || host.findings().is_empty());
    }
    until!("all hosts converge", cluster.differences("n").is_empty());
    cluster.assert_claims();
}

#[test]
fn address_of_late_host_is_not_allocated_again() {
    for disaster in Disaster::ALL {
        let cluster = Cluster::new(2);
        let [owner, other] = &cluster.hosts[..] else { unreachable!() };
        let running = forget_container(&cluster, disaster);
        let new = attach(other, "d0", &EndpointSpec::default());
        assert_ne!(new.addresses, running.addresses, "{disaster:?}");
        let epoch = other.engine().status().store_epoch.unwrap();
        assert!(epoch.number == 2, "{disaster:?}: {epoch:?}");
        assert!(epoch.restored.is_some(), "{disaster:?}: {epoch:?}");
        assert!(epoch.late_hosts == 1, "{disaster:?}: {epoch:?}");
        assert!(codes(other).contains(&FindingCode::HostNotResynced), "{disaster:?}");
        queries::connect(other, &[owner]);
        let error = other.attach_as("n", "thief", at(&running)).unwrap_err();
        assert_error(&error, ErrorCode::AddressInUse, &[&owner.name]);
        owner.reconnect_store();
        assert_healthy(&cluster, &[&running, &new]);
    }
}

#[test]
fn restore_is_detected_by_hosts_that_were_stopped() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    let backup = cluster.server.snapshot();
    let running = a.attach("n", "c0").unwrap();
    a.engine().create_network(&spec("overlay", "newer", &["10.10.0.0/24"], &[])).unwrap();
    // This host knows of no write after the backup, and hides the restore by writing.
    b.stop();
    b.local.commit(Txn::new().delete("known-epoch/").delete("cache-revision/")).unwrap();
    a.stop();
    Disaster::BumpedSnapshot.strike(&cluster, &backup);
    b.start();
    let unaware = attach(b, "d0", &EndpointSpec { ip: Some("10.9.0.99".into()), ..EndpointSpec::default() });
    a.start();
    await_epoch(a, 2);
    assert_healthy(&cluster, &[&running, &unaware]);
    cluster.await_network("newer");
}

#[test]
fn hosts_wait_for_host_that_joined_after_backup() {
    let mut cluster = Cluster::new(1);
    cluster.overlay("n", NET, &[]);
    let local = cluster.hosts[0].attach("n", "c0").unwrap();
    let backup = cluster.server.snapshot();
    cluster.hosts.push(TestHost::named("new-host", 2, &cluster.server));
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    // A host that has neither a lease nor a responding VTEP would rightly count as failed.
    a.kernel.set_answering(b.vtep, true);
    let remote = attach(b, "d0", &EndpointSpec::default());
    until!("host a knows the new host", a.has_peer("n", &remote) && a.engine().hosts().len() == 2);
    await_last_write(&cluster, a);
    b.disconnect_store();
    Disaster::BumpedSnapshot.strike(&cluster, &backup);
    until("the hold ends", || {
        assert!(a.has_peer("n", &remote), "traffic must continue");
        a.engine().store_epoch().unwrap().late_hosts == 1 && state(a) == "reachable"
    });
    assert_error(&a.attach_as("n", "thief", at(&remote)).unwrap_err(), ErrorCode::AddressInUse, &["new-host"]);
    b.reconnect_store();
    assert_healthy(&cluster, &[&local, &remote]);
}

#[test]
fn attach_waits_for_hold_to_end() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    *a.store_startup_timeout.lock().unwrap() = Duration::from_secs(600);
    a.restart();
    cluster.overlay("n", NET, &[]);
    let backup = cluster.server.snapshot();
    a.attach("n", "c0").unwrap();
    b.stop();
    Disaster::BumpedSnapshot.strike(&cluster, &backup);
    // The host has not noticed the restore yet, so only the transaction's conditions can stop this attach.
    a.attach("n", "c1").unwrap();
    assert_eq!(a.engine().store_epoch().map(|epoch| (epoch.number, epoch.late_hosts)), Some((2, 1)));
}

/// An attach adds its network to the open watch. If that still led to the replaced store, the host would learn of
/// containers that the restore has lost, which no real server can tell it.
#[test]
fn watch_on_a_replaced_store_delivers_nothing() {
    let cluster = Cluster::new(1);
    let before = cluster.server.store().list("").unwrap().1;
    cluster.server.store().commit(Txn::new().put("lost/", "")).unwrap();
    let mut watch = cluster.hosts[0].shared_store().watch("other/", Some(before)).unwrap();

    cluster.server.replace();
    watch.scope().unwrap().add("lost/", before);
    assert!(watch.recv_timeout(Duration::from_millis(100)).unwrap().is_none_or(|batch| batch.events.is_empty()));
}

#[test]
fn older_container_keeps_address_that_was_assigned_twice() {
    let cluster = Cluster::new(2);
    let [owner, other] = &cluster.hosts[..] else { unreachable!() };
    let running = forget_container(&cluster, Disaster::Snapshot);
    attach(other, "d0", &at(&running));
    owner.reconnect_store();
    until!("the newer container is disconnected", other.links_in("d0").is_empty());
    assert!(codes(other).contains(&FindingCode::EndpointEvicted));
    other.kernel.destroy_namespace(&other.kernel_namespace("d0").unwrap());
    assert_healthy(&cluster, &[&running]);
    assert_eq!(owner.links_in("c0").len(), 2);
}

/// The daemon is killed during a detach, after it released the address but before it deleted its local copy.
#[test]
fn interrupted_detach_does_not_displace_running_container() {
    let cluster = Cluster::new(2);
    let [previous, owner] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    let old = previous.attach("n", "old").unwrap();
    let copy = previous.local.list("cache/endpoint/").unwrap().0.remove(0);
    previous.detach("n", "old").unwrap();
    previous.stop();
    previous.local.commit(Txn::new().put(copy.key, copy.value)).unwrap();
    let running = attach(owner, "new", &at(&old));
    previous.start();
    assert_healthy(&cluster, &[&running]);
}

/// The backup assigns the address and the name to an older container, which was removed afterward.
#[test]
fn record_from_backup_does_not_displace_running_container() {
    let cluster = Cluster::new(2);
    let [previous, owner] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    let web = EndpointSpec { name: "web".into(), ip: Some("10.9.0.7".into()), ..EndpointSpec::default() };
    previous.attach_as("n", "old", web.clone()).unwrap();
    let backup = cluster.server.snapshot();
    previous.detach("n", "old").unwrap();
    let running = attach(owner, "new", &web);
    previous.disconnect_store();
    Disaster::Snapshot.strike(&cluster, &backup);
    await_epoch(owner, 2);
    previous.reconnect_store();
    assert_healthy(&cluster, &[&running]);
}

#[test]
fn network_from_backup_gives_way_to_its_successor() {
    let cluster = Cluster::new(1);
    let a = &cluster.hosts[0];
    cluster.overlay("n", NET, &[]);
    let backup = cluster.server.snapshot();
    a.engine().remove_network("n").unwrap();
    cluster.overlay("n", NET, &[]);
    let running = a.attach("n", "c0").unwrap();
    a.stop();
    Disaster::Snapshot.strike(&cluster, &backup);
    a.start();
    assert_healthy(&cluster, &[&running]);
}

#[test]
fn same_backup_can_be_restored_twice() {
    for disaster in Disaster::ALL {
        let cluster = Cluster::new(1);
        let a = &cluster.hosts[0];
        cluster.overlay("n", NET, &[]);
        let backup = cluster.server.snapshot();
        let running = [2, 3].map(|epoch| {
            let running = attach(a, &format!("c{epoch}"), &EndpointSpec::default());
            disaster.strike(&cluster, &backup);
            await_epoch(a, epoch);
            running
        });
        assert_healthy(&cluster, &running.each_ref());
    }
}

#[test]
fn old_store_is_refused_until_it_is_promoted() {
    let cluster = Cluster::new(2);
    let [moved, left_behind] = &cluster.hosts[..] else { unreachable!() };
    let gossip = Recorder::default();
    moved.engine().attach_gossip(Box::new(gossip.clone()));
    cluster.overlay("n", NET, &[]);
    let first = left_behind.attach("n", "d0").unwrap();
    // The copy lacks nothing, like that of an etcd learner, so only the promotion starts a new epoch.
    let copy = Server::from_snapshot(&cluster.server.snapshot(), 0).store();
    promote_store(&*copy).unwrap();
    let old = cluster.server.store();
    *left_behind.connection.diverted.lock().unwrap() = Some(Arc::clone(&old));
    moved.disconnect_store();
    cluster.server.swap(copy);
    moved.reconnect_store();
    let second = attach(moved, "c0", &EndpointSpec::default());

    let announcement = gossip.0.lock().unwrap().iter().find(|(name, _)| name == "store-epoch").cloned().unwrap();
    for ignored in ["", "1 2", "0 2 5", "x y z"] {
        left_behind.engine().handle_gossip_event(&announcement.0, ignored.as_bytes());
        assert_eq!(state(left_behind), "reachable", "{ignored:?}");
    }
    left_behind.engine().handle_gossip_event(&announcement.0, &announcement.1);
    *moved.connection.diverted.lock().unwrap() = Some(Arc::clone(&old));
    for restart in [false, true] {
        for host in &cluster.hosts {
            restart.then(|| host.restart());
            until!("the host refuses the old store", state(host) == "stale");
            assert_error(&host.attach("n", "new").unwrap_err(), ErrorCode::StoreStale, &["epoch 1", "epoch 2"]);
            assert!(codes(host).contains(&FindingCode::StoreStale));
            assert_eq!(host.local_endpoints().len(), 1);
        }
    }
    assert_eq!(old.list("endpoint/").unwrap().0.len(), 1);

    promote_store(&*old).unwrap();
    cluster.server.swap(old);
    for host in &cluster.hosts {
        await_epoch(host, 3);
    }
    moved.engine().handle_gossip_event(&announcement.0, &announcement.1);
    assert_healthy(&cluster, &[&first, &second]);
}

#[test]
fn full_store_is_reported_and_allows_detaches() {
    let (cluster, remote) = Cluster::with_two_endpoints();
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    a.connection.set(Condition::Uncompacted);
    assert!(codes(a).contains(&FindingCode::StoreNotCompacted));

    for host in &cluster.hosts {
        host.connection.set(Condition::Full);
    }
    for sandbox in ["first", "second"] {
        assert_error(&a.attach("n", sandbox).unwrap_err(), ErrorCode::StoreFull, &["compact", "defrag", "disarm"]);
    }
    // The other host has not tried to write.
    assert!(codes(b).contains(&FindingCode::StoreFull));
    assert_eq!(b.engine().status().store_state.name(), "full");
    a.detach("n", "c0").unwrap();
    let reused = a.attach("n", "c1").unwrap();
    assert!(a.has_peer("n", &remote));
    for host in &cluster.hosts {
        host.connection.set(Condition::Healthy);
    }
    assert_healthy(&cluster, &[&remote, &reused]);
}

#[test]
fn attach_is_retried_after_lost_response() {
    let cluster = Cluster::new(1);
    let a = &cluster.hosts[0];
    *a.store_startup_timeout.lock().unwrap() = Duration::from_secs(600);
    a.restart();
    cluster.overlay("n", NET, &[]);
    let network = "d0c0".repeat(16);
    let pool = NET[0].parse().unwrap();
    let binding = RuntimeNetwork {
        id: network.clone(),
        existing: Some("n".into()),
        spec: spec("overlay", "", NET, &[]),
        creation: None,
    };
    a.engine().runtimes().bind_network(&binding).unwrap();
    for (takes_effect, last) in [(false, 10), (true, 20)] {
        let during_election = |operation: &(dyn Fn() + Sync)| {
            until!("the store is reachable", state(a) == "reachable");
            a.connection.lose_next_response(takes_effect);
            std::thread::scope(|scope| {
                let running = scope.spawn(operation);
                until!("the response is lost", state(a) == "unreachable" || running.is_finished());
                a.connection.set(Condition::Healthy);
            });
        };
        let name = format!("web{last}");
        let ip = Some(format!("10.9.0.{last}"));
        let endpoint = EndpointSpec { name: name.clone(), ip, ..EndpointSpec::default() };
        during_election(&|| drop(a.attach_as("n", &name, endpoint.clone()).unwrap()));
        let address: ipnet::Ipv4Net = format!("10.9.0.{}/24", last + 1).parse().unwrap();
        during_election(&|| {
            a.engine().runtimes().request_address(&pool, Some(address.addr().into()), false).unwrap();
        });
        let endpoint = RuntimeEndpoint { addr: Some(address), ..RuntimeEndpoint::default() };
        during_election(&|| drop(a.engine().runtimes().create_endpoint(&network, &name, &endpoint).unwrap()));
    }
    assert_eq!((cluster.records().len(), a.local_endpoints().len()), (4, 4));
    cluster.assert_claims();
}

#[test]
fn gossip_events_do_not_lengthen_outage_reason() {
    let (cluster, remote) = Cluster::with_two_endpoints();
    let a = &cluster.hosts[0];
    a.connection.set_health_error(Some("no leader"));
    a.connection.set(Condition::Hangs(Duration::from_secs(600)));
    let name = format!("jl {} {} {}", remote.locator.unwrap(), remote.network_id, remote.id);
    let errors = [1, 2].map(|number| {
        let payload = format!("join 10.9.0.9 255.255.255.0 02:42:0a:09:00:09\n1 {number}");
        a.engine().handle_gossip_event(&name, payload.as_bytes());
        a.attach("n", "c1").unwrap_err().to_string()
    });
    a.connection.set(Condition::Healthy);
    assert_eq!(errors[0], errors[1]);
}
