//! Tests applications that share the network of a VPN container.

use std::net::SocketAddr;

use testkit::until;

use super::{DESCRIBE, Server};
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::exchange::tcp;

/// Gluetun's rules, with a tunnel whose peer is gone.
const GLUETUN: &str = "
    ip link add wg0 up type veth peer name far; ip link set far up; ip address add 10.64.0.2/32 dev wg0
    ip route add default dev wg0 table 51820; ip rule add pref 101 not fwmark 51820 table 51820
    ip route add default via 172.17.0.1 dev eth0 onlink table 200; ip rule add pref 100 from 172.17.0.0/16 lookup 200
    for chain in INPUT OUTPUT; do
        iptables-nft -P $chain DROP; iptables-nft -A $chain -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
    done
    iptables-nft -A INPUT -i eth0 -d 172.17.0.0/16 -j ACCEPT";

#[test]
fn applications_behind_a_vpn_get_their_own_urls_without_an_edit() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    let vpn = server.run("vpn", "--cap-add NET_ADMIN -p 8080:8080 -p 8989:8989");
    server.shell(&vpn, GLUETUN);
    server.run("torrent", "--network container:vpn --label trunkline.port=8080");
    server.run("series", "--network container:vpn");
    let untouched = server.shell(&vpn, DESCRIBE);

    server.node.ok("expose series --port 8989");
    assert!(server.node.ok("expose --all").contains("`sudo trunkline expose --undo torrent`"));
    let [torrent, series] = ["torrent", "series"].map(|name| server.resolve(name));
    for (address, port) in [(torrent, 8080), (series, 8989)] {
        until!(tcp(&server.laptop, SocketAddr::new(address, 80), &vpn.netns, port).is_some());
    }
    assert_eq!(server.shell(&vpn, DESCRIBE), untouched);

    server.node.ok("expose --undo series");
    assert!(!server.node.ok("expose --all").contains("vpn.local"));
    assert_eq!(tcp(&server.laptop, SocketAddr::new(torrent, 8989), &vpn.netns, 8989), None);
}
