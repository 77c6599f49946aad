//! Tests that a stopped container's addresses stay with its host, so that the host can boot without the store.

use std::path::Path;

use ipnet::IpNet;
use model::Runtime::{Cni, Podman};
use model::request::EndpointSpec;
use model::view::{HostState, KeptFor};
use model::{Container, ErrorCode, Owner, Runtime};
use testkit::until;
use trunkline_engine::{Error, PoolId, RuntimeEndpoint, RuntimeNetwork};

use crate::assert_error;
use crate::fixture::cluster::{Cluster, Condition, TestHost};
use crate::fixture::{is_memory, spec};

const DUAL_STACK: &[&str] = &["10.9.0.0/24", "fd00:9::/64"];

fn start_as(host: &TestHost, runtime: Runtime, name: &str, ip: Option<&str>) -> Result<Vec<IpNet>, Error> {
    let endpoint = EndpointSpec {
        owner: Some(Owner { runtime, container: name.into(), ifname: "eth0".into() }),
        container: Container { id: Container::field(name), name: Container::field(name), ..Container::default() },
        ip: ip.map(Into::into),
        ..EndpointSpec::default()
    };
    host.attach_as("n", name, endpoint).map(|view| view.addresses)
}

fn start(host: &TestHost, name: &str, ip: Option<&str>) -> Result<Vec<IpNet>, Error> {
    start_as(host, Podman, name, ip)
}

fn start_and_stop(host: &TestHost, name: &str, ip: Option<&str>) -> Vec<IpNet> {
    let addresses = start(host, name, ip).unwrap();
    host.detach("n", name).unwrap();
    addresses
}

fn boot_alone(host: &TestHost) {
    host.power_off();
    host.connection.set(Condition::Disconnected);
    host.start();
}

fn claims(cluster: &Cluster) -> usize {
    cluster.server.store().list("claim/").unwrap().0.len()
}

#[test]
fn containers_get_their_addresses_without_the_store_after_any_kind_of_shutdown() {
    for (driver, options) in
        [("overlay", &[][..]), ("macvlan", &[("parent", "eth0")]), ("ipvlan", &[("parent", "eth0")])]
    {
        let cluster = Cluster::new(2);
        let [a, b] = &cluster.hosts[..] else { unreachable!() };
        a.engine().create_network(&spec(driver, "n", DUAL_STACK, options)).unwrap();
        cluster.await_network("n");
        start_and_stop(a, "job", None);
        let containers = [(Podman, "web", None), (Cni, "db", None), (Podman, "dns", Some("10.9.0.53"))];
        let before = containers.map(|(runtime, name, ip)| start_as(a, runtime, name, ip).unwrap());
        for (round, (is_clean, has_store)) in [(true, true), (false, true), (true, false)].into_iter().enumerate() {
            if !has_store {
                a.disconnect_store();
            }
            for (_, name, _) in containers.iter().filter(|_| is_clean) {
                drop(a.detach("n", name).unwrap());
            }
            a.power_off();
            let newcomer = start(b, &format!("new{round}"), None).unwrap();
            assert!(before.iter().flatten().all(|address| !newcomer.contains(address)), "{driver}");
            // The second boot finds what the first one wrote without the store.
            for _ in 0..2 {
                boot_alone(a);
                for ((runtime, name, ip), addresses) in containers.iter().zip(&before).rev() {
                    assert_eq!(&start_as(a, *runtime, name, *ip).unwrap(), addresses, "{driver} {round} {name}");
                }
            }
            a.reconnect_store();
            until!(a.is_published() && cluster.records().len() == 4 + round);
            cluster.assert_claims();
        }
        until!(a.findings().is_empty());
    }
}

#[test]
fn static_mac_address_stays_with_its_container_without_the_store() {
    const MAC: &str = "02:00:00:00:00:07";
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    host.engine().create_network(&spec("macvlan", "n", DUAL_STACK, &[("parent", "eth0")])).unwrap();
    let start = |name: &str, mac: Option<&str>| {
        let owner = Some(Owner { runtime: Podman, container: name.into(), ifname: "eth0".into() });
        let view =
            host.attach_as("n", name, EndpointSpec { owner, mac_address: mac.map(Into::into), ..Default::default() });
        view.unwrap().mac.unwrap().to_string()
    };
    for (name, mac) in [("owner", Some(MAC)), ("second", Some("02:00:00:00:00:08")), ("third", None)] {
        start(name, mac);
    }
    boot_alone(host);
    for other in ["a", "b"] {
        assert!(!start(other, None).starts_with("02:00:00:00:00:"));
    }
    assert_eq!(start("owner", Some(MAC)), MAC);
}

#[test]
fn docker_container_gets_its_address_without_the_store() {
    const NETWORK: &str = "d0c0000000000000000000000000000000000000000000000000000000000001";
    let pool: PoolId = "10.9.0.0/24".parse().unwrap();
    let subnets = &DUAL_STACK[..1];
    for has_ipam_driver in [true, false] {
        let cluster = Cluster::new(1);
        let host = &cluster.hosts[0];
        cluster.overlay("n", subnets, &[]);
        let spec = spec("overlay", "", subnets, &[]);
        let binding = RuntimeNetwork { id: NETWORK.into(), existing: Some("n".into()), spec, creation: None };
        host.engine().runtimes().bind_network(&binding).unwrap();
        let start = |id: &str| {
            let addr = has_ipam_driver.then(|| host.engine().runtimes().request_address(&pool, None, false).unwrap());
            let request = RuntimeEndpoint { addr: addr.map(|a| a.to_string().parse().unwrap()), ..Default::default() };
            let address = host.engine().runtimes().create_endpoint(NETWORK, id, &request).unwrap().addr.unwrap();
            host.engine().runtimes().join_endpoint(id, Path::new("/run/netns/absent")).unwrap();
            address
        };
        let stop = |id: &str, address: ipnet::Ipv4Net| {
            host.engine().runtimes().delete_endpoint(id).unwrap();
            if has_ipam_driver {
                host.engine().runtimes().release_address(&pool, address.addr().into()).unwrap();
            }
        };
        let job = start("job");
        let web = start("web");
        stop("job", job);
        stop("web", web);
        // Docker must not get this address, although it was in use last.
        let podman = start_as(host, Podman, "db", None).unwrap();
        boot_alone(host);
        // Docker does not say which container starts, and the one that stopped last is the most likely.
        assert_eq!(start("web2"), web, "IPAM driver: {has_ipam_driver}");
        assert_eq!(start_as(host, Podman, "db", None).unwrap(), podman);
        host.reconnect_store();
        until!(host.is_published() && cluster.records().len() == 2);
        cluster.assert_claims();
        until!(host.findings().is_empty());
    }
}

/// When all hosts shut down together, the store can stop at any point of Docker's cleanup.
#[test]
fn docker_container_keeps_its_address_if_the_store_stopped_first() {
    const NETWORK: &str = "d0c0000000000000000000000000000000000000000000000000000000000001";
    let pool: PoolId = "10.9.0.0/24".parse().unwrap();
    let subnets = &DUAL_STACK[..1];
    for (is_response_lost, reboots) in [(false, true), (true, true), (false, false)] {
        let cluster = Cluster::new(1);
        let host = &cluster.hosts[0];
        cluster.overlay("n", subnets, &[]);
        let spec = spec("overlay", "", subnets, &[]);
        host.engine()
            .runtimes()
            .bind_network(&RuntimeNetwork { id: NETWORK.into(), existing: Some("n".into()), spec, creation: None })
            .unwrap();
        let start = |id: &str| {
            let address = host.engine().runtimes().request_container_address(&pool, None, &[]).unwrap();
            let candidates = vec![Container { name: Container::field("web"), ..Container::default() }];
            let request = RuntimeEndpoint { addr: address.to_string().parse().ok(), candidates, ..Default::default() };
            host.engine().runtimes().create_endpoint(NETWORK, id, &request).unwrap();
            address
        };
        let address = start("first");
        cluster.await_sync();
        if is_response_lost {
            host.connection.lose_next_response(true);
        }
        host.engine().runtimes().delete_endpoint("first").unwrap();
        host.connection.set(Condition::Disconnected);
        let _ = host.engine().runtimes().release_address(&pool, address.addr());
        if reboots {
            boot_alone(host);
        }
        host.reconnect_store();
        assert_eq!(start("second"), address, "response lost: {is_response_lost}, reboot: {reboots}");
        cluster.assert_claims();
        until!(host.findings().iter().all(|finding| !finding.contains("claim")));
    }
}

#[test]
fn container_restarts_when_its_attach_discovers_the_outage() {
    let cluster = Cluster::new(1);
    cluster.overlay("n", DUAL_STACK, &[]);
    let host = &cluster.hosts[0];
    let before = start_and_stop(host, "web", None);
    host.connection.set(Condition::Disconnected);
    assert_eq!(start(host, "web", None).unwrap(), before);
    host.reconnect_store();
    until!(host.is_published() && cluster.records().len() == 1);
    cluster.assert_claims();
}

#[test]
fn addresses_follow_a_container_to_another_host_at_the_first_attempt() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", DUAL_STACK, &[]);
    start(b, "other", None).unwrap();

    for (name, ip) in [("web", None), ("dns", Some("10.9.0.53"))] {
        let before = start_and_stop(a, name, ip);
        cluster.await_sync();
        assert_eq!(start(b, name, ip).unwrap(), before, "{name}");
    }
}

#[test]
fn address_moves_only_if_its_host_releases_it_or_is_removed() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", DUAL_STACK, &[]);
    start(b, "other", None).unwrap();
    start_and_stop(a, "dns", Some("10.9.0.53"));
    start_and_stop(a, "db", Some("10.9.0.54"));
    cluster.await_sync();
    until!(start(b, "dns", Some("10.9.0.53")).is_ok());

    boot_alone(a);
    assert_error(&start(a, "dns", Some("10.9.0.53")).unwrap_err(), ErrorCode::StoreUnreachable, &[]);
    let status = || b.engine().hosts().into_iter().find(|host| host.name == "host1").unwrap().status;
    // At first, the host is still registered.
    for _ in 0..2 {
        let error = start(b, "db", Some("10.9.0.54")).unwrap_err();
        assert_error(&error, ErrorCode::AddressInUse, &["stopped container", "cluster remove --force host1"]);
        a.end_lease();
        until!(status() == HostState::Failed);
    }
    a.stop();
    b.engine().remove_host("host1").unwrap();
    until!(start(b, "db", Some("10.9.0.54")).is_ok());
    cluster.assert_claims();
}

#[test]
fn full_pool_takes_the_oldest_address_of_a_host_that_responds() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", &["10.9.0.0/29"], &[]);
    let stopped = ["a1", "a2", "a3", "a4", "a5"].map(|name| start_and_stop(a, name, None));
    assert_eq!(claims(&cluster), 5);
    assert_eq!(start(a, "a6", None).unwrap(), stopped[0]);
    until!(start(b, "b1", None).is_ok());
    assert_eq!(b.local_endpoints()[0].addresses, stopped[1]);

    boot_alone(a);
    assert_error(&start(b, "b2", None).unwrap_err(), ErrorCode::PoolExhausted, &["stopped containers", "host1"]);
    assert_eq!(start(a, "a5", None).unwrap(), stopped[4]);
}

#[test]
fn full_pool_takes_the_address_of_a_job_elsewhere_before_that_of_a_stopped_container() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    *b.lease_ttl.lock().unwrap() = std::time::Duration::from_secs(60);
    b.restart();
    cluster.overlay("n", &["10.9.0.0/29"], &[]);
    for (host, name) in [(a, "web"), (a, "db"), (b, "dns"), (b, "mail")] {
        start_and_stop(host, name, None);
        start_and_stop(host, name, None);
    }
    let job = start_and_stop(b, "job", None);
    cluster.await_sync();

    assert_eq!(start(a, "new", None).unwrap(), job);
    let kept = || b.engine().network("n").unwrap().kept_addresses;
    until!(kept().iter().all(|kept| kept.reason != KeptFor::Releasing));
    let kept = kept();
    let own = kept.iter().filter(|kept| kept.host.is_none()).map(|kept| (kept.name.as_deref(), kept.reason));
    assert_eq!(Vec::from_iter(own), [(Some("dns"), KeptFor::Stopped), (Some("mail"), KeptFor::Stopped)]);
}

#[test]
fn restart_changes_no_claim_and_a_restore_loses_none() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    cluster.overlay("n", DUAL_STACK, &[]);
    let backup = cluster.server.snapshot();
    let addresses = start(host, "web", None).unwrap();
    let before = host.connection.stored("claim/");
    host.detach("n", "web").unwrap();
    start_and_stop(host, "web", None);
    assert_eq!(host.connection.stored("claim/"), before);

    cluster.server.restore(&backup);
    until!(claims(&cluster) == 2 && host.store_reachable());
    boot_alone(host);
    assert_eq!(start(host, "web", None).unwrap(), addresses);
}

#[test]
fn removing_the_container_or_the_network_releases_its_addresses() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", &DUAL_STACK[..1], &[]);
    for (host, name) in [(a, "web"), (a, "db"), (b, "dns")] {
        start_and_stop(host, name, None);
    }
    a.engine().gc(false).unwrap();
    assert_eq!(claims(&cluster), 3);
    a.engine().runtimes().container_removed("web", false);
    until!(claims(&cluster) == 2);
    until!(a.engine().remove_network("n").is_ok());
    cluster.assert_no_leaks();
}

#[test]
fn reservation_ends_after_the_retention_period() {
    let cluster = Cluster::new(1);
    cluster.overlay("n", DUAL_STACK, &[]);
    let host = &cluster.hosts[0];
    let before = start_and_stop(host, "web", None);
    assert_eq!(claims(&cluster), 2);
    *host.address_retention.lock().unwrap() = Some(std::time::Duration::ZERO);
    host.restart();
    until!(claims(&cluster) == 0 && host.local.list("address/").unwrap().0.iter().all(is_memory));
    assert_eq!(start(host, "web", None).unwrap(), before);
}

#[test]
fn failover_network_retains_nothing() {
    let cluster = Cluster::new(1);
    cluster.overlay("n", DUAL_STACK, &[("failover", "true")]);
    start_and_stop(&cluster.hosts[0], "web", None);
    assert_eq!(claims(&cluster), 0);
}

#[test]
fn leased_address_returns_without_store_and_router_and_can_move_to_another_host() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let server = dhcp::fake::Server::new("10.9.0.1/24".parse().unwrap(), [[10, 9, 0, 100].into()]);
    let server = std::sync::Arc::new(std::sync::Mutex::new(server));
    for host in [a, b] {
        let server = server.clone();
        host.kernel.add_machine(&"eth0".parse().unwrap(), move |frame| server.lock().unwrap().respond(frame));
    }
    a.engine().create_network(&spec("macvlan", "n", &[], crate::dhcp::DHCP)).unwrap();
    cluster.await_network("n");
    let before = start_and_stop(a, "web", None);
    assert_eq!(start_and_stop(a, "web", None), before);
    // The lease expires, and the server gives the address to a container on the other host.
    server.lock().unwrap().leases.clear();
    assert_eq!(start_and_stop(b, "db", None), before);
    server.lock().unwrap().silent = true;
    boot_alone(b);
    assert_eq!(start(b, "db", None).unwrap(), before);
    boot_alone(a);
    start(a, "web", None).unwrap_err();
}

#[test]
fn container_that_starts_before_the_dns_server_is_directed_to_it() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    cluster.overlay("n", DUAL_STACK, &[]);
    let servers = |name| host.attach("n", name).unwrap().resolver.servers;
    assert!(servers("without").is_empty());
    drop(host.engine().subscribe_names());
    host.power_off();
    host.start();
    assert!(!servers("early").is_empty());
}
