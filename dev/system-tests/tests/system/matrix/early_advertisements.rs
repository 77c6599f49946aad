//! Tests that a container ignores the router from its first moment, and not only once it has been configured.

use testkit::{Process, until};

use super::router_addresses::{Home, PREFIX, address_from_router};
use crate::fixtures::testbed::{Driver, Runtime, Testbed};

/// Advertises a default route and a prefix (RFC 4861, sections 4.2 and 4.6.2), so often that one arrives between any
/// two steps of a container's start.
const ADVERTISE: &str = r#"
import socket, struct, sys, time
header = struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 1800, 0, 0)
prefix = struct.pack("!BBBBIII", 3, 4, 64, 0xc0, 86400, 14400, 0) + socket.inet_pton(socket.AF_INET6, sys.argv[1])
s = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
s.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
while True:
    s.sendto(header + prefix, ("ff02::1", 0, 0, socket.if_nametoindex("eth0")))
    time.sleep(0.0001)
"#;

fn run(runtime: Runtime) {
    Testbed::run(runtime, |bed| {
        let home = Home::new(bed);
        home.create_network("closed", Driver::Trunkline("macvlan"), "addressless", "accept_ra=false");
        home.create_network("open", Driver::Trunkline("macvlan"), "IPv4", "accept_ra=true");
        let advertise = bed.router.command("python3", ["-c", ADVERTISE, PREFIX.trim_end_matches("/64")]);
        let _router = Process::spawn(bed.router, advertise).unwrap();

        for name in ["c1", "c2", "c3", "c4", "c5"] {
            bed.runtime.start(name, "closed", &[]).unwrap();
            let container = bed.runtime.container(name);
            // The link-local address appears when Trunkline enables IPv6, which under Docker can be after the start.
            let read = |file| container.netns.enter(|| std::fs::read_to_string(file)).unwrap().unwrap();
            until!(read("/proc/thread-self/net/if_inet6").contains("eth0"));
            assert_eq!(address_from_router(&container), None, "{name}");
        }

        bed.runtime.start("witness", "open", &[]).unwrap();
        until!(address_from_router(&bed.runtime.container("witness")).is_some());
    });
}

#[test]
fn docker_container_ignores_the_router_while_it_starts() {
    run(Runtime::Docker);
}

#[test]
fn podman_container_ignores_the_router_while_it_starts() {
    run(Runtime::Podman);
}

#[test]
fn cni_container_ignores_the_router_while_it_starts() {
    run(Runtime::Cni);
}
