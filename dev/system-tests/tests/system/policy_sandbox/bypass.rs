//! The rules in a macvlan sandbox resist `CAP_NET_RAW`, and follow peers, policies and repairs.

use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};

use rustix::net::{AddressFamily, SendFlags, SocketType, ipproto};
use testkit::until;

use super::{
    ALLOWED, DENIED, LAN, OVERLAY, POLICY, apply, count_leaks, create_network, is_answered, leaks, reaches, run_in,
};
use crate::fixtures::offload::{self, Decoy, Forgery};
use crate::fixtures::testbed::{Container, Runtime, Testbed};

const ROUTER: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 1);
const DB: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 50);
const OTHER: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 51);

/// Allows only egress to the peers with the label `app=web`.
const EGRESS_TO_WEB: &str = "
apiVersion: trunkline/v1
kind: NetworkPolicy
metadata: {name: db}
spec:
  containerSelector: {matchLabels: {app: db}}
  policyTypes: [Egress]
  egress: [{to: [{containerSelector: {matchLabels: {app: web}}}]}]
";

fn start(bed: &Testbed<'_>, name: &str, flags: &str) -> Container {
    bed.runtime.start(name, "lan", &[flags.to_owned()]).unwrap();
    bed.runtime.container(name)
}

/// Builds an IPv4 packet with an empty UDP datagram.
fn datagram((source, from): (Ipv4Addr, u16), (destination, to): (Ipv4Addr, u16)) -> Vec<u8> {
    let mut header =
        [&[0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0][..], &source.octets(), &destination.octets()].concat();
    let sum: u32 = header.chunks(2).map(|word| u32::from(u16::from_be_bytes([word[0], word[1]]))).sum();
    header[10..12].copy_from_slice(&(!(sum % 0xffff) as u16).to_be_bytes());
    [&header[..], &from.to_be_bytes(), &to.to_be_bytes(), &[0, 8, 0, 0]].concat()
}

fn send_raw(container: &Container, source: (Ipv4Addr, u16), destination: (Ipv4Addr, u16)) {
    let send = || {
        let socket = rustix::net::socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::RAW)).unwrap();
        let to = SocketAddrV4::new(destination.0, 0);
        // The call fails if the packet is dropped.
        let _ = rustix::net::sendto(socket, &datagram(source, destination), SendFlags::empty(), &to);
    };
    container.netns.enter(send).unwrap();
}

fn send_frame(container: &Container, tag: &[u8], source_port: u16) {
    let packet = datagram((DB, source_port), (ROUTER, DENIED));
    let _ = container.netns.send("eth0", &[&[0xff; 6][..], &[2; 6], tag, &[8, 0], &packet].concat());
}

#[test]
fn raw_and_packet_sockets_cannot_bypass_egress_rules() {
    type Attack = (&'static str, fn(&Container));
    let attacks: [Attack; 6] = [
        ("packet socket", |db| send_frame(db, &[], 4000)),
        ("packet socket with a VLAN 0 tag", |db| send_frame(db, &[0x81, 0, 0, 0], 4000)),
        ("packet socket with the port of a DHCP client", |db| send_frame(db, &[], 68)),
        ("raw socket", |db| send_raw(db, (DB, 4001), (ROUTER, DENIED))),
        ("forged source", |db| send_raw(db, (OTHER, 4002), (ROUTER, DENIED))),
        ("reply to a request forged on loopback", |db| {
            send_raw(db, (ROUTER, DENIED), (DB, 4003));
            let _ = db.netns.enter(|| UdpSocket::bind((DB, 4003)).unwrap().send_to(b"x", (ROUTER, DENIED))).unwrap();
        }),
    ];
    Testbed::run(Runtime::Run, |bed| {
        create_network(bed, "lan", "macvlan", LAN);
        count_leaks(bed);
        let db = start(bed, "db", &format!("--label=app=db --ip={DB}"));
        let allowed = format!("[{{ports: [{{port: {ALLOWED}}}]}}]");
        apply(bed, &format!("{}  egress: {allowed}\n", EGRESS_TO_WEB.split("  egress:").next().unwrap()));
        for (name, attack) in attacks {
            attack(&db);
            // The connection takes the same path, so it arrives later.
            until!(reaches(&db, ROUTER, ALLOWED));
            assert_eq!(leaks(bed), 0, "{name}");
        }
        assert!(bed.trunkline("check").unwrap().contains("policy_unguarded"));

        // Even where a rule allows everything, the source address must be the container's.
        apply(bed, &format!("{}  egress: [{{}}]\n", EGRESS_TO_WEB.split("  egress:").next().unwrap()));
        send_raw(&db, (OTHER, 4004), (ROUTER, DENIED));
        until!(reaches(&db, ROUTER, ALLOWED));
        assert_eq!(leaks(bed), 0, "forged source");

        bed.trunkline("policy rm db").unwrap();
        assert_eq!(run_in(&db, "nft list tables"), "");
        for (name, attack) in attacks {
            let before = leaks(bed);
            attack(&db);
            testkit::until(&format!("the {name} works without a policy"), || leaks(bed) > before);
        }
    });
}

#[test]
fn checksum_offload_cannot_bypass_the_rules_of_an_egress_bridge() {
    for (runtime, bridge) in [(Runtime::Docker, "docker_gwbridge"), (Runtime::Run, "trunkline-gw")] {
        Testbed::run(runtime, |bed| {
            create_network(bed, "lan", "overlay", OVERLAY);
            count_leaks(bed);
            offload::act_as_nic(bed.host);
            apply(bed, POLICY);
            let db = start(bed, "db", "--label=app=db");
            until!(reaches(&db, ROUTER, ALLOWED));

            let route = run_in(&db, &format!("ip route get {ROUTER}"));
            let field = |name| route.split(' ').skip_while(|word| *word != name).nth(1).unwrap();
            let forgery = Forgery {
                link: field("dev"),
                next_hop: bed.host.mac(bridge).unwrap(),
                from: field("src").parse().unwrap(),
                to: (ROUTER, DENIED).into(),
                decoy: Decoy::Port(ALLOWED),
                payload: b"xx",
            };
            run_in(&db, &forgery.send());
            until!(reaches(&db, ROUTER, ALLOWED));
            assert_eq!(leaks(bed), 0, "{bridge}");

            // The port filter drops the forgery even without a policy, so the host shows that it would work.
            let next_hop = bed.router.mac("eth0").unwrap();
            let from = crate::fixtures::testbed::HOST_ADDRESS.parse().unwrap();
            let unfiltered = Forgery { link: "eth0", next_hop, from, ..forgery };
            bed.host.run("sh", ["-ec", &unfiltered.send()]).unwrap();
            until!(leaks(bed) > 0);

            bed.trunkline("policy rm db").unwrap();
            until!(reaches(&db, ROUTER, DENIED));
        });
    }
}

#[test]
fn rules_follow_peers_and_return_after_repairs() {
    Testbed::run(Runtime::Run, |bed| {
        create_network(bed, "lan", "macvlan", &format!("{LAN} --subnet=fd00:1::/64 --gateway=fd00:1::1"));
        apply(bed, EGRESS_TO_WEB);
        let rule = "ip6 daddr ff02::/16 icmpv6 type nd-neighbor-advert counter";
        let chain = format!("chain received {{ type filter hook ingress device eth0 priority 0; {rule}; }}");
        bed.router.run("nft", [format!("table netdev announced {{ {chain}; }}")]).unwrap();
        let db = start(bed, "db", &format!("--label=app=db --ip={DB} --ip6=fd00:1::50"));
        until!(!bed.router.run("nft", ["list table netdev announced"]).unwrap().stdout.contains("packets 0"));
        let peer = format!("--ip={OTHER} --ip6=fd00:1::51");
        start(bed, "web", &format!("--label=app=web {peer}"));
        until!(reaches(&db, OTHER, DENIED) && reaches(&db, "fd00:1::51", DENIED));
        bed.runtime.remove("web").unwrap();
        let unlabeled = start(bed, "unlabeled", &peer);
        until!(reaches(&unlabeled, DB, DENIED) && reaches(&unlabeled, "fd00:1::50", DENIED));
        assert!(!reaches(&db, OTHER, DENIED));
        assert!(!reaches(&db, "fd00:1::51", DENIED));

        apply(bed, POLICY);
        count_leaks(bed);
        let is_enforced = || {
            let from_router = |port| bed.router.enter(|| is_answered(DB, port)).unwrap();
            until!(reaches(&db, ROUTER, ALLOWED) && from_router(ALLOWED));
            send_frame(&db, &[], 4000);
            !reaches(&db, ROUTER, DENIED) && !from_router(DENIED) && leaks(bed) == 0
        };
        assert!(is_enforced());
        run_in(&db, "nft list ruleset >/dev/null; ip link delete eth0");
        assert!(is_enforced(), "after the interface was re-created");

        bed.runtime.disconnect("db", "lan").unwrap();
        assert_eq!(run_in(&db, "nft list tables"), "");
    });
}

/// Drops the capabilities of the current thread, and tries each way to send from [`OTHER`].
fn forge_without_capabilities() {
    rustix::thread::set_thread_uid(rustix::thread::Uid::from_raw(65534)).unwrap();
    for family in [AddressFamily::INET, AddressFamily::INET6, AddressFamily::PACKET] {
        let raw = rustix::net::socket(family, SocketType::RAW, Some(ipproto::RAW));
        assert_eq!(raw.unwrap_err(), rustix::io::Errno::PERM);
    }

    for source in [DB, OTHER] {
        let socket = rustix::net::socket(AddressFamily::INET, SocketType::DGRAM, None).unwrap();
        rustix::net::sockopt::set_ip_freebind(&socket, true).unwrap();
        rustix::net::bind(&socket, &SocketAddrV4::new(source, 0)).unwrap();
        let sent = UdpSocket::from(socket).send_to(b"x", (ROUTER, DENIED));
        assert_eq!(sent.is_ok(), source == DB, "{source}");
    }
}

#[test]
fn container_without_capabilities_cannot_forge_a_mac_or_ipv4_address() {
    Testbed::run(Runtime::Run, |bed| {
        create_network(bed, "lan", "macvlan", LAN);
        let db = start(bed, "db", &format!("--ip={DB}"));
        db.netns.enter(|| std::thread::spawn(forge_without_capabilities).join().unwrap()).unwrap();
    });
}
