//! Tests what a client of a managed cluster can do to the other hosts.

mod fields;
mod variants;

use std::sync::atomic::Ordering;
use std::time::Duration;

use model::request::EndpointSpec;
use model::view::EndpointView;
use model::{Container, EndpointId, HostId, Owner, Runtime};
use plan::PeerEntry;
use store::Txn;
use testkit::until;
use trunkline_engine::{AnnouncedEndpoint, HostReply, commit_for, transfer};

use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::{queries, spec};

const PLAIN: (&str, &str) = ("encrypted", "false");
const HOST_ACCESS: (&str, &str) = ("host_access", "true");
const CHOSEN_MAC: &str = "02:00:00:00:00:01";

/// Starts two members and, as the last host, a client.
fn managed_cluster() -> Cluster {
    let mut cluster = Cluster::new(0);
    for n in 1..=3 {
        let host = TestHost::stopped(&format!("host{n}"), n, &cluster.server);
        host.is_managed.store(true, Ordering::SeqCst);
        *host.lease_ttl.lock().unwrap() = Duration::from_hours(1);
        if n == 3 {
            *host.connection.client.lock().unwrap() = Some(id(&host));
        }
        host.start();
        cluster.hosts.push(host);
        cluster.await_sync();
    }
    cluster
}

fn id(host: &TestHost) -> HostId {
    transfer::host_id(&*host.local).unwrap()
}

/// Attaches the container `name`, whose IPv4 address is `ip`.
fn attach(host: &TestHost, network: &str, name: &str, ip: &str, mac: Option<&str>) -> EndpointView {
    let endpoint = EndpointSpec {
        name: name.into(),
        owner: Some(Owner { runtime: Runtime::Podman, container: name.into(), ifname: "eth0".into() }),
        container: Container { name: Container::field(name), ..Container::default() },
        ip: Some(ip.into()),
        mac_address: mac.map(String::from),
        ..EndpointSpec::default()
    };
    host.attach_as(network, name, endpoint).unwrap()
}

#[test]
fn restart_on_a_client_changes_no_claim_and_leaks_nothing() {
    let cluster = managed_cluster();
    let client = &cluster.hosts[2];
    cluster.overlay("n", &["10.9.0.0/24", "fd00:9::/64"], &[PLAIN]);
    attach(client, "n", "web", "10.9.0.66", Some(CHOSEN_MAC));
    let claims = client.connection.stored("claim/");
    client.detach("n", "web").unwrap();
    assert_eq!(client.connection.stored("sticky/").len(), 1);
    attach(client, "n", "web", "10.9.0.66", Some(CHOSEN_MAC));
    assert_eq!(client.connection.stored("claim/"), claims);

    client.disconnect_store();
    client.detach("n", "web").unwrap();
    attach(client, "n", "web", "10.9.0.66", Some(CHOSEN_MAC));
    client.reconnect_store();
    until!(client.is_published());
    assert_eq!(client.local_endpoints().len(), 1);

    client.detach("n", "web").unwrap();
    assert_eq!(client.connection.stored("claim-users/"), []);
    assert_eq!(client.connection.stored("endpoint-mac/"), []);
}

#[test]
fn host_joins_the_overlay_of_a_client_only_by_using_it() {
    let cluster = managed_cluster();
    let [user, bystander, client] = &cluster.hosts[..] else { panic!() };
    client.engine().create_network(&spec("overlay", "trap", &["10.50.0.0/24"], &[HOST_ACCESS])).unwrap();
    cluster.await_network("trap");
    let link = format!("tl-{}", user.engine().network("trap").unwrap().id.short());

    user.attach("trap", "guest").unwrap();
    until!(user.host_links().contains(&link));
    bystander.restart();
    cluster.await_sync();
    assert!(client.host_links().contains(&link));
    assert_eq!(bystander.host_links(), ["eth0", "lo"]);
    assert!(!bystander.findings().concat().contains("trap"));
    assert!(bystander.engine().networks_of_client(&id(client)).concat().contains("trap"));
}

#[test]
fn client_cannot_take_the_key_or_the_name_of_another_host() {
    let cluster = managed_cluster();
    let [member, _, client] = &cluster.hosts[..] else { panic!() };
    cluster.overlay("n", &["10.9.0.0/24"], &[]);
    member.attach("n", "web").unwrap();

    let store = cluster.server.store();
    for kind in ["encryption/host", "host", "known-host"] {
        let original = store.get(&format!("{kind}/{}/", id(member))).unwrap().unwrap();
        let copy = String::from_utf8(original.value).unwrap().replace(id(member).as_str(), id(client).as_str());
        let outcome = commit_for(
            &*store,
            &id(client),
            &Txn::new().put(format!("{kind}/{}/", id(client)), copy),
            &parking_lot::Mutex::default(),
        );
        assert!(matches!(outcome, Err(store::Error::Denied(_))), "{kind}: {outcome:?}");
    }
}

#[test]
fn announcements_do_not_override_the_store() {
    let cluster = managed_cluster();
    let [observer, member, client] = &cluster.hosts[..] else { panic!() };
    cluster.overlay("n", &["10.9.0.0/24"], &[PLAIN]);
    attach(observer, "n", "local", "10.9.0.10", None);
    let victim = attach(member, "n", "running", "10.9.0.11", Some(CHOSEN_MAC));
    attach(client, "n", "own", "10.9.0.13", None);
    attach(member, "n", "stopped", "10.9.0.12", None);
    member.detach("n", "stopped").unwrap();
    cluster.converge("n");
    cluster.await_sync();
    observer.disconnect_store();

    let before = observer.peers("n").unwrap();
    let own = EndpointId::on(&id(client), [1; 32]);
    let invented = EndpointId::on(&id(member), [1; 32]);
    let announce = |id: &EndpointId, address: u8, mac: &str| AnnouncedEndpoint {
        id: id.clone(),
        network: victim.network_id.clone(),
        addresses: vec![[10, 9, 0, address].into()],
        mac: mac.parse().unwrap(),
    };
    let connections = queries::connect(observer, &[client]);
    for (round, forged) in (100..).zip([
        announce(&own, 11, "02:00:00:00:00:66"),
        announce(&own, 10, "02:00:00:00:00:66"),
        announce(&own, 12, "02:00:00:00:00:66"),
        announce(&own, 1, "02:00:00:00:00:66"),
        announce(&own, 66, CHOSEN_MAC),
        announce(&own, 66, "02:42:0a:09:00:0c"),
        announce(&invented, 66, "02:00:00:00:00:66"),
        announce(&victim.id, 66, "02:00:00:00:00:66"),
    ]) {
        // The arrival of a valid endpoint shows that the reply was applied.
        let valid = announce(&EndpointId::on(&id(client), [2; 32]), round, "02:00:00:00:00:77");
        let address = valid.addresses[0];
        *connections.forged.lock().unwrap() = Some(HostReply::Endpoints(vec![forged.clone(), valid]));
        until("only the valid endpoint is added", || {
            let added = &observer.peers("n").unwrap() ^ &before;
            let is_valid =
                |entry: &PeerEntry| matches!(entry, PeerEntry::Neighbor { address: at, .. } if *at == address);
            added.len() == 2 && added.iter().any(is_valid)
        });
        assert!(observer.has_peer("n", &victim), "{forged:?}");
    }
}
