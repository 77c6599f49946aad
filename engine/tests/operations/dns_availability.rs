//! Tests what the DNS server learns about failed hosts and unhealthy containers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use model::ErrorCode;
use model::dns::{Availability, DnsUpdate};
use model::view::HostState;
use testkit::until;
use trunkline_engine::{Caller, DnsSubscriber};

use crate::assert_error;
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::queries;

/// Follows one endpoint as the DNS server does.
struct Follower {
    subscriber: DnsSubscriber,
    endpoint: model::EndpointId,
    latest: Option<Availability>,
}

impl Follower {
    fn new(host: &TestHost, endpoint: &model::view::EndpointView) -> Self {
        Self { subscriber: host.engine().subscribe_names(), endpoint: endpoint.id.clone(), latest: None }
    }

    fn availability(&mut self) -> Availability {
        for update in self.subscriber.next(Duration::ZERO).unwrap() {
            match update {
                DnsUpdate::Endpoint(record) if record.id == self.endpoint => self.latest = Some(record.availability),
                DnsUpdate::EndpointGone(id) => assert_ne!(id, self.endpoint),
                _ => {}
            }
        }
        self.latest.unwrap()
    }
}

#[test]
fn failed_host_is_avoided_across_restarts_until_it_returns() {
    let (cluster, remote) = Cluster::with_two_endpoints();
    let [observer, other] = &cluster.hosts[..] else { unreachable!() };
    let mut follower = Follower::new(observer, &remote);
    assert_eq!(follower.availability(), Availability::Ready);
    other.stop();
    other.end_lease();
    until!(follower.availability() == Availability::HostDown);
    drop(follower);
    observer.restart();
    let mut follower = Follower::new(observer, &remote);
    assert_eq!(follower.availability(), Availability::HostDown);
    other.start();
    until!(follower.availability() == Availability::Ready);
}

/// The store may have run on the host that failed.
#[test]
fn host_is_avoided_during_store_outage_only_if_it_is_silent() {
    let (cluster, remote) = Cluster::with_two_endpoints();
    let [observer, other] = &cluster.hosts[..] else { unreachable!() };
    let connections = queries::connect(observer, &[other]);
    let state = || {
        let view = observer.engine().cached_hosts().into_iter().find(|host| !host.this).unwrap();
        (Follower::new(observer, &remote).availability(), view.status)
    };
    observer.disconnect_store();
    let before = connections.pings.load(Ordering::SeqCst);
    until!(connections.pings.load(Ordering::SeqCst) >= before + 2);
    assert_eq!(state(), (Availability::Ready, HostState::Alive));

    for (daemon_responds, answers_probes, expected) in [
        (false, false, (Availability::HostDown, HostState::Unknown)),
        (false, true, (Availability::Ready, HostState::Alive)),
        (false, false, (Availability::HostDown, HostState::Unknown)),
        (true, false, (Availability::Ready, HostState::Alive)),
    ] {
        observer.kernel.set_answering(other.vtep, answers_probes);
        connections.is_cut.store(!daemon_responds, Ordering::SeqCst);
        until!(state() == expected);
        assert!(observer.has_peer("n", &remote), "an outage must not interrupt traffic");
    }
}

#[test]
fn readiness_survives_outage_and_restart() {
    let (cluster, endpoint) = Cluster::with_two_endpoints();
    let [observer, owner] = &cluster.hosts[..] else { unreachable!() };
    observer.kernel.set_answering(owner.vtep, true);
    let set_ready = |host: &TestHost, ready| host.engine().set_ready(Caller::ROOT, &endpoint.name, ready);
    assert_error(&set_ready(observer, false).unwrap_err(), ErrorCode::EndpointNotFound, &["container's host"]);
    let mut follower = Follower::new(observer, &endpoint);
    for (ready, expected, restarts) in [(false, Availability::NotReady, true), (true, Availability::Ready, false)] {
        owner.disconnect_store();
        set_ready(owner, ready).unwrap();
        if restarts {
            owner.restart();
        }
        assert_eq!(Follower::new(owner, &endpoint).availability(), expected);
        owner.reconnect_store();
        until!(follower.availability() == expected);
    }
}

#[test]
fn flapping_readiness_is_written_in_batches() {
    const CHANGES: u64 = 1001;
    let (cluster, endpoint) = Cluster::with_two_endpoints();
    let revision = || cluster.server.store().list("").unwrap().1;
    let before = revision();
    for change in 0..CHANGES {
        cluster.hosts[1].engine().set_ready(Caller::ROOT, &endpoint.name, change % 2 == 1).unwrap();
    }
    until!(cluster.records().iter().any(|record| record.not_ready));
    assert!(revision() - before < CHANGES / 4, "{} writes", revision() - before);
}
