//! Tests that networks on one subnet get their own ranges if Docker creates them at the same time.

use testkit::until;

use super::MACVLAN;
use crate::fixtures::docker::{DockerHost, lan};

/// Each network's name, and the last byte of the first address in its range.
const NETWORKS: [(&str, u8); 4] = [("one", 16), ("two", 32), ("three", 48), ("four", 64)];

#[test]
fn concurrent_networks_get_their_own_ranges() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    for _ in 0..3 {
        let mut children = Vec::new();
        for (name, first) in NETWORKS {
            let addresses = format!("--subnet 192.168.1.0/24 --gateway 192.168.1.254 --ip-range 192.168.1.{first}/29");
            let create = format!("{MACVLAN} {addresses} -o parent=eth0 -o name={name} {name}");
            children.push(host.spawn(node.dockerd.client(create.split(' '))).unwrap());
        }
        for mut child in children {
            assert!(child.wait().unwrap().success(), "{}", node.daemon.log());
        }

        for (name, first) in NETWORKS {
            until!(node.inspect(name).to_string().contains(&format!("192.168.1.{first}/29")));
        }
        node.docker("network rm one two three");
        let addresses = node.docker("run --rm --net four busybox ip address show eth0");
        assert!((64..72).any(|last| addresses.contains(&format!("192.168.1.{last}/24"))), "{addresses}");
        node.docker("network rm four");
    }

    // Docker 20.10 does not reveal which pools are a network's until it lists that network.
    let log = node.daemon.log();
    assert!(node.dockerd.version().unwrap() < 26 || !log.contains("corrected the IP ranges"), "{log}");
}
