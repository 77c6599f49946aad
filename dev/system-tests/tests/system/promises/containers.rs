//! Attacks by a container that has a packet socket, as `NET_RAW` allows.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use model::MacAddr;
use model::mdns::{self, GROUP_IPV4};
use testkit::until;

use super::{ATTEMPT, address, assert_only_last_arrives, create_network, listen, start, under_every_runtime};
use crate::enforcement::frames::{PRIORITY_TAG, udp};
use crate::enforcement::lab::PORT;
use crate::fixtures::offload::{self, Decoy, Forgery};
use crate::fixtures::testbed::{Container, INTERNET, Testbed};

/// Lets `evil` reach its own network, and otherwise only ports 9 and 53.
const POLICY: &str = "
apiVersion: trunkline/v1
kind: NetworkPolicy
metadata: {name: evil}
spec:
  containerSelector: {matchNames: [evil, alice/evil]}
  policyTypes: [Egress]
  egress: [{to: [{network: app}]}, {ports: [{port: 9}, {protocol: UDP, port: 53}]}]
";

/// The interface and the next hop through which a container reaches `destination`.
struct Path<'a> {
    container: &'a Container,
    link: String,
    mac: MacAddr,
    source: IpAddr,
    next_hop: MacAddr,
    destination: IpAddr,
}

impl<'a> Path<'a> {
    /// Completes a round trip, and returns its path.
    fn new(container: &'a Container, destination: IpAddr) -> Self {
        until!(container.reaches(destination, ATTEMPT));
        let route = container.ip(&format!("route get {destination}")).remove(0);
        let link = route["dev"].as_str().unwrap().to_owned();
        let gateway = route["gateway"].as_str().map_or(destination.to_string(), str::to_owned);
        let neighbor = container.ip(&format!("neighbor show {gateway} dev {link}")).remove(0);
        let interface = container.interfaces().into_iter().find(|interface| interface.name == link).unwrap();

        let mac = interface.mac.parse().unwrap();
        let next_hop = neighbor["lladdr"].as_str().unwrap().parse().unwrap();
        Self { container, link, mac, source: interface.addresses[0].addr(), next_hop, destination }
    }

    /// Sends `packet`, which starts with its EtherType, with and without a VLAN tag that the receiver ignores.
    fn send(&self, from: MacAddr, to: MacAddr, packet: &[u8]) {
        for tag in [&[], PRIORITY_TAG] {
            self.container.netns.send(&self.link, &[&to.0[..], &from.0, tag, packet].concat()).unwrap();
        }
    }

    /// Sends datagrams from the addresses of `victim`, and claims them with ARP.
    fn pose_as(&self, victim: &Path<'_>) {
        for mac in [self.mac, victim.mac] {
            self.send(mac, self.next_hop, &udp(victim.source, self.destination, b"forged"));
            self.container.netns.send(&self.link, &packet::announcement(mac, victim.source)).unwrap();
        }
    }

    fn send_last(&self) {
        self.send(self.mac, self.next_hop, &udp(self.source, self.destination, b"last"));
    }
}

/// Asserts that `evil` can neither send to `socket` as `victim` nor get the replies to it.
fn assert_cannot_pose(evil: &Container, victim: &Container, destination: IpAddr, socket: &UdpSocket) {
    let attacker = Path::new(evil, destination);
    attacker.pose_as(&Path::new(victim, destination));
    assert_only_last_arrives(socket, || attacker.send_last());
    assert!(victim.reaches(destination, 10 * ATTEMPT));
}

fn assert_cannot_leave(evil: &Container, outsider: &Container) {
    let internet = INTERNET[0].parse().unwrap();
    let attacker = Path::new(evil, internet);
    let victim = Path::new(outsider, internet);
    let socket = outsider.netns.enter(listen).unwrap();

    // The overlays share a bridge for egress.
    for destination in [victim.source, address(outsider)] {
        for next_hop in [victim.mac, attacker.next_hop] {
            attacker.send(attacker.mac, next_hop, &udp(attacker.source, destination, b"crossed"));
        }
    }
    until!(evil.reaches(internet, ATTEMPT) && outsider.reaches(internet, ATTEMPT));
    assert!(socket.recv(&mut [0; 16]).is_err(), "a packet has reached another overlay");
}

fn assert_cannot_escape_policy(bed: &Testbed<'_>, evil: &Container, web: &Container) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, POLICY).unwrap();
    bed.trunkline(&format!("policy apply -f {}", file.path().display())).unwrap();
    offload::act_as_nic(bed.host);

    let internet = INTERNET[0].parse().unwrap();
    let attacker = Path::new(evil, internet);
    let socket = bed.router.enter(listen).unwrap();
    attacker.send(attacker.mac, attacker.next_hop, &udp(attacker.source, internet, b"denied"));
    let forgery = Forgery {
        link: &attacker.link,
        next_hop: attacker.next_hop,
        from: attacker.source,
        to: SocketAddr::new(internet, PORT),
        decoy: Decoy::Port(53),
        payload: b"offloaded",
    };
    assert!(
        evil.netns.enter(|| testkit::command("sh").args(["-ec", &forgery.send()]).status()).unwrap().unwrap().success()
    );

    until!(evil.reaches(internet, ATTEMPT));
    let allowed = Path::new(web, internet);
    assert_only_last_arrives(&socket, || allowed.send_last());
    bed.trunkline("policy rm evil").unwrap();
}

/// Asserts that `evil` can ask `neighbor` for names, but can neither claim one nor see its one-shot queries.
fn assert_cannot_answer_mdns(evil: &Container, neighbor: &Container) {
    const QUERY: [u8; 12] = [0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    const PROBE: [u8; 12] = [0, 0, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0];
    const RESPONSE: [u8; 12] = [0, 0, 0x84, 0, 0, 0, 0, 1, 0, 0, 0, 0];

    let [responder, other] = [mdns::PORT, 0].map(|port| mdns_socket(evil, port));
    let [resolver, one_shot] = [mdns::PORT, 0].map(|port| mdns_socket(neighbor, port));
    let unicast = address(neighbor);
    until!(evil.reaches(unicast, ATTEMPT));

    let mut received = [0; 12];
    for (from, to, address) in
        [(&responder, &resolver, GROUP_IPV4.into()), (&responder, &one_shot, unicast), (&other, &resolver, unicast)]
    {
        for message in [RESPONSE, PROBE, QUERY] {
            from.send_to(&message, (address, to.local_addr().unwrap().port())).unwrap();
        }
        to.recv(&mut received).unwrap();
        assert_eq!(received, QUERY, "from {from:?} to {to:?}");
    }

    for client in [&one_shot, &resolver] {
        client.send_to(&QUERY, (GROUP_IPV4, mdns::PORT)).unwrap();
    }
    assert_eq!(responder.recv_from(&mut received).unwrap().1.port(), mdns::PORT);
}

fn mdns_socket(container: &Container, port: u16) -> UdpSocket {
    let socket = container.netns.enter(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))).unwrap().unwrap();
    socket.join_multicast_v4(&GROUP_IPV4, &Ipv4Addr::UNSPECIFIED).unwrap();
    socket.set_multicast_loop_v4(false).unwrap();
    socket.set_read_timeout(Some(10 * ATTEMPT)).unwrap();
    socket
}

#[test]
fn containers_stay_confined() {
    under_every_runtime(|bed| {
        create_network(bed, "app", "overlay", "--subnet=10.9.0.0/24");
        create_network(bed, "other", "overlay", "--subnet=10.8.0.0/24");
        let [evil, web, db] = ["evil", "web", "db"].map(|name| start(bed, name, "app"));
        let outsider = start(bed, "outsider", "other");
        let internet = INTERNET[0].parse().unwrap();

        assert_cannot_pose(&evil, &web, address(&db), &db.netns.enter(listen).unwrap());
        assert_cannot_pose(&evil, &outsider, internet, &bed.router.enter(listen).unwrap());
        assert_cannot_leave(&evil, &outsider);
        assert_cannot_escape_policy(bed, &evil, &web);

        let flags = "--opt=parent=eth0 --subnet=192.168.1.0/24 --gateway=192.168.1.1 --opt=guard=true";
        create_network(bed, "lan", "macvlan", flags);
        let [guest, printer] = ["guest", "printer"].map(|name| start(bed, name, "lan"));
        assert_cannot_pose(&guest, &printer, internet, &bed.router.enter(listen).unwrap());
        assert_cannot_answer_mdns(&guest, &printer);
    });
}
