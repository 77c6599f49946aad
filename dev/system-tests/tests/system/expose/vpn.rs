//! Tests applications that share the network of a VPN container.

use std::net::SocketAddr;

use testkit::until;

use super::{Server, VISITOR, leaks};
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::exchange::tcp;

/// A tunnel whose peer is gone.
const TUNNEL: &str =
    "ip link add wg0 up type veth peer name far; ip link set far up; ip address add 10.64.0.2/32 dev wg0";

/// The ways in which VPN clients take over a container, each on top of those before it.
const CLIENTS: [(&str, &str); 4] = [
    ("no default route", "ip route del default"),
    ("a blackhole", "ip route add blackhole default"),
    (
        "wg-quick",
        "ip route add default dev wg0 table 51820; echo 1 >/proc/sys/net/ipv4/conf/all/src_valid_mark
         ip rule add not fwmark 51820 table 51820; ip rule add table main suppress_prefixlength 0",
    ),
    (
        "Gluetun, with the rule from the guide",
        "ip route add default via 172.17.0.1 table 200; ip rule add pref 100 from 172.17.0.0/16 lookup 200
         for chain in INPUT OUTPUT; do
             iptables-nft -P $chain DROP; iptables-nft -A $chain -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
         done
         iptables-nft -A INPUT -i lan+ -j ACCEPT",
    ),
];

#[test]
fn applications_behind_a_vpn_get_their_own_urls_and_cannot_bypass_it() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    let vpn = server.run("vpn", "--cap-add NET_ADMIN -p 8080:8080 -p 8989:8989 -p 7000:7000/udp");
    server.run("torrent", "--network container:vpn --label trunkline.port=8080");
    server.run("series", "--network container:vpn");
    server.node.ok("expose torrent");
    server.node.ok("expose series --port 8989");
    let [torrent, series] = ["torrent", "series"].map(|name| server.resolve(name));
    assert_eq!(tcp(&server.laptop, SocketAddr::new(torrent, 8989), &vpn.netns, 8989), None);

    server.shell(&vpn, TUNNEL);
    for (client, script) in CLIENTS {
        server.shell(&vpn, script);
        for (address, port) in [(torrent, 8080), (series, 8989)] {
            let url = SocketAddr::new(address, 80);
            until(&format!("{url} opens with {client}"), || tcp(&server.laptop, url, &vpn.netns, port).is_some());
        }
        server.assert_silent(&vpn, torrent);
    }

    assert_eq!(server.shell(&vpn, "ip -6 address show scope global"), "");

    server.shell(&vpn, "nft flush ruleset");
    assert!(!leaks(&vpn, torrent, &server.visitor, VISITOR));

    // The sidecars keep the old namespace alive, and with it the interfaces that have their addresses.
    drop(vpn);
    server.node.docker("restart -t 0 vpn");
    let vpn = server.container("vpn");
    until!(tcp(&server.laptop, SocketAddr::new(torrent, 80), &vpn.netns, 8080).is_some());
}
