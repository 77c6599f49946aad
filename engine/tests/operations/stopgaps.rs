//! Tests the address that a container uses while another container has its own.

use ipnet::IpNet;
use model::MacAddr;

use crate::containers::Client::{Cni, Docker26, Docker29, Podman};
use crate::containers::{Client, TestContainer, TestNetwork};
use crate::fixture::cluster::{Cluster, TestHost};

/// A dual-stack network, of which only the IPv4 pool can run out.
const POOL: TestNetwork = TestNetwork {
    name: "n",
    driver: "macvlan",
    subnets: &["10.9.0.0/28", "fd00:9::/64"],
    options: &[("parent", "eth0"), ("mac", "random")],
};
const POOL_SIZE: usize = 13;

/// Starts and stops a container, and returns the addresses that it had.
fn run(host: &TestHost, container: &mut TestContainer) -> (Vec<IpNet>, MacAddr) {
    let addresses = container.start(host).unwrap();
    let endpoint = host.local_endpoints().into_iter().find(|endpoint| endpoint.addresses == addresses).unwrap();
    container.stop(host);
    (addresses, endpoint.mac.unwrap())
}

/// Runs `check` for each runtime, with and without a shared store, after the service `web` has run and stopped.
fn with_stopped_service(check: impl Fn(&TestHost, TestContainer, Client)) {
    for client in [Podman, Cni, Docker26, Docker29] {
        for hosts in [vec![TestHost::standalone()], Cluster::new(1).hosts] {
            POOL.create(&hosts);
            let mut web = TestContainer::new("web", client, POOL);
            assert_eq!(run(&hosts[0], &mut web), run(&hosts[0], &mut web));
            check(&hosts[0], web, client);
        }
    }
}

#[test]
fn stopgap_survives_restarts_while_only_the_ipv4_address_is_lent() {
    with_stopped_service(|host, mut web, client| {
        let home = web.addresses.clone();
        let mut jobs = Vec::from_iter((1..POOL_SIZE).map(|n| TestContainer::new(&format!("job{n}"), Docker29, POOL)));
        for job in &mut jobs {
            job.start(host).unwrap();
        }
        let mut borrower = TestContainer::new("borrower", client, POOL);
        assert_eq!(borrower.start(host).unwrap()[0], home[0], "{client:?}");
        for job in &mut jobs {
            job.stop(host);
            job.remove(host);
        }

        let stopgap = run(host, &mut web);
        assert_eq!(stopgap.0[1], home[1], "{client:?}");
        for _ in 0..3 {
            assert_eq!(run(host, &mut web), stopgap, "{client:?}");
        }
        borrower.stop(host);
        assert_eq!(run(host, &mut web).0, home, "{client:?}");
    });
}

#[test]
fn stopgap_survives_restarts_while_another_container_has_requested_one_address() {
    for (taken, kept) in [(0, 1), (1, 0)] {
        with_stopped_service(|host, mut web, client| {
            let home = web.addresses.clone();
            let mut pinned = TestContainer::new("pinned", client, POOL);
            pinned.static_address = Some(home[taken].addr());
            assert_eq!(pinned.start(host).unwrap()[taken], home[taken], "{client:?}");

            let stopgap = run(host, &mut web);
            assert_eq!(stopgap.0[kept], home[kept], "{client:?}");
            for _ in 0..3 {
                assert_eq!(run(host, &mut web), stopgap, "{client:?}");
            }
            // Unlike a borrower, a container that asked for the address keeps it.
            pinned.stop(host);
            assert_eq!(run(host, &mut web), stopgap, "{client:?}");
        });
    }
}
