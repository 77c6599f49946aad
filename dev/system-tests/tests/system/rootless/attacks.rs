//! What the owner of a network namespace can do with a macvlan interface, and cannot do through a guard.

use std::net::{Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use model::MacAddr;
use model::request::Target;
use packet::Frame;
use testkit::{Capture, Host, Sandbox, until};

use super::lab::{ALICE, HOST, Lab, ROUTER, User, owner};
use crate::enforcement::frames::checksum;
use crate::fixtures::offload::{self, Decoy, Forgery};
use crate::fixtures::test_kernel::TestKernel;
use crate::fixtures::testbed::connects;

const OWN: Ipv4Addr = Ipv4Addr::new(192, 168, 56, 200);
const OWN6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x56, 0, 0, 0, 0, 0, 0x200);
const VICTIM: Ipv4Addr = Ipv4Addr::new(192, 168, 56, 100);
const VICTIM6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x56, 0, 0, 0, 0, 0, 0x100);
const VLAN_20: &[u8] = &[0x81, 0, 0, 20];
const ATTEMPT: Duration = Duration::from_millis(500);

fn ipv4(source: Ipv4Addr, protocol: u8, payload: &[u8]) -> Vec<u8> {
    let length = u8::try_from(20 + payload.len()).unwrap();
    let header = |sum: [u8; 2]| {
        [&[0x45, 0, 0, length, 0, 0, 0, 0, 64, protocol][..], &sum, &source.octets(), &[255; 4]].concat()
    };
    [&[8, 0], &header(checksum(&header([0; 2])))[..], payload].concat()
}

fn ipv6(source: Ipv6Addr, next_header: u8, payload: &[u8]) -> Vec<u8> {
    let length = u8::try_from(payload.len()).unwrap();
    [&[0x86, 0xdd, 0x60, 0, 0, 0, 0, length, next_header, 255][..], &source.octets(), &[255; 16], payload].concat()
}

fn udp(port: u16) -> Vec<u8> {
    [&[0x30, 0][..], &port.to_be_bytes(), &[0, 8, 0, 0]].concat()
}

/// Returns named frames without their destination address. All are forbidden unless `is_allowed`.
fn frames(own: MacAddr, is_allowed: bool) -> Vec<(&'static str, Vec<u8>)> {
    let other = [2, 0, 0, 0, 0, 9];
    let arp = |mac: &[u8], ip: Ipv4Addr| [&[8, 6, 0, 1, 8, 0, 6, 4, 0, 2], mac, &ip.octets(), &[0; 10]].concat();
    let icmp = |kind: u8| [kind, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let advert = |target: Ipv6Addr| ipv6(OWN6, 58, &[&icmp(136)[..8], &target.octets()].concat());
    let allowed = vec![
        ("UDP", ipv4(OWN, 17, &udp(9))),
        ("UDP over IPv6", ipv6(OWN6, 17, &udp(9))),
        ("ARP", arp(&own.0, OWN)),
        ("neighbor advertisement", advert(OWN6)),
    ];
    let forbidden = vec![
        ("another IPv4 address", ipv4(VICTIM, 17, &udp(9))),
        ("another IPv6 address", ipv6(VICTIM6, 17, &udp(9))),
        ("another VLAN", [VLAN_20, &ipv4(OWN, 17, &udp(9))].concat()),
        ("a VLAN behind a priority tag", [&[0x81, 0, 0, 0], VLAN_20, &ipv4(OWN, 17, &udp(9))].concat()),
        ("ARP for another address", arp(&own.0, VICTIM)),
        ("ARP with another MAC address", arp(&other, OWN)),
        ("an advertisement for another address", advert(VICTIM6)),
        ("a router advertisement", ipv6(OWN6, 58, &icmp(134))),
        (
            "a router advertisement behind options",
            ipv6(OWN6, 60, &[&[58, 0, 1, 4, 0, 0, 0, 0][..], &icmp(134)].concat()),
        ),
        ("a first fragment without its header", ipv6(OWN6, 44, &[58, 0, 0, 1, 0, 0, 0, 7])),
        (
            "a decoy in the padding",
            [&ipv6(OWN6, 44, &[60, 0, 0, 1, 0, 0, 0, 7, 17, 0, 1, 4, 0, 0, 0, 0])[..], &udp(9)].concat(),
        ),
        ("a redirect", ipv4(OWN, 1, &icmp(5))),
        ("an IPv6 redirect", ipv6(OWN6, 58, &icmp(137))),
        ("a DHCP reply from any port", ipv4(OWN, 17, &udp(68))),
        ("a DHCP request", ipv4(OWN, 17, &udp(67))),
        ("a DHCPv6 reply", ipv6(OWN6, 17, &udp(546))),
        ("a multicast router advertisement", ipv4(OWN, 2, &icmp(0x30))),
        ("VRRP", ipv4(OWN, 112, &[0; 8])),
        ("another EtherType", [&[0x88, 0xb5][..], &[0; 46]].concat()),
    ];
    let with_source = |(name, packet): (_, Vec<u8>)| (name, [&own.0[..], &packet].concat());
    let mut all = Vec::from_iter(if is_allowed { allowed } else { forbidden }.into_iter().map(with_source));
    all.extend((!is_allowed).then(|| ("another MAC address", [&other[..], &ipv4(OWN, 17, &udp(9))].concat())));
    all
}

/// One attacker, who is attached either directly or through a guard.
struct Attacker<'a> {
    lab: &'a Lab<'a>,
    user: User,
    mac: MacAddr,
    is_guarded: bool,
}

impl Attacker<'_> {
    fn run(&self, line: &str) -> bool {
        self.user.shell(self.lab.host, line).success()
    }

    /// Completes a round trip, by which time the earlier frames on the same path have arrived.
    fn wait_for_delivery(&self) {
        until!(self.lab.router.enter(|| connects(OWN.into(), ATTEMPT)).unwrap());
    }

    fn expect(&self, attack: &str, has_worked: impl Fn() -> bool) {
        if self.is_guarded {
            assert!(!has_worked(), "a guarded container can use {attack}")
        } else {
            until(&format!("{attack} works with a macvlan interface"), has_worked)
        }
    }

    fn forge_frames(&self) {
        let capture = self.lab.router.capture("eth0").unwrap();
        let netns = self.user.netns();
        let allowed = frames(self.mac, true).into_iter().map(|frame| (frame, true));
        for (((name, frame), is_allowed), number) in
            allowed.chain(frames(self.mac, false).into_iter().map(|it| (it, false))).zip(0..)
        {
            let marker = [3, 0, 0, 0, 0, number];
            netns.send("eth0", &[&marker[..], &frame].concat()).unwrap();
            self.wait_for_delivery();
            let has_arrived = || capture.count(|frame| frame.destination.0 == marker) > 0;
            if is_allowed { until(name, has_arrived) } else { self.expect(name, has_arrived) }
        }
    }

    /// Has checksum offload change a packet's port after a filter could have read it.
    fn rewrite_after_the_filter(&self, kernel: TestKernel) {
        let Lab { host, router, .. } = *self.lab;
        offload::act_as_nic(host);
        let client = router.enter(|| UdpSocket::bind("0.0.0.0:68")).unwrap().unwrap();
        client.set_nonblocking(true).unwrap();

        let to = (Ipv4Addr::BROADCAST, 68).into();
        let forgery = Forgery {
            link: "eth0",
            next_hop: MacAddr([0xff; 6]),
            from: OWN.into(),
            to,
            decoy: Decoy::Port(9),
            payload: b"xx",
        };
        for (attack, command) in [("checksum offload", forgery.send()), ("an ifb device", forgery.send_past_tc())] {
            kernel.assert_attack_ran(&self.user.shell(host, &command));
            self.wait_for_delivery();
            self.expect(attack, || client.recv(&mut [0; 2]).is_ok());
        }
    }

    /// Lets `sender` send a datagram to `destination` until `witness` has seen it, and checks the attacker's view.
    fn eavesdrop(&self, attack: &str, sender: &Sandbox, destination: &str, witness: &Host) {
        let seen = self.user.netns().capture("eth0").unwrap();
        let passed = witness.capture("eth0").unwrap();
        let has_secret = |capture: &Capture| capture.count(|frame: &Frame| frame.length == 1042) > 0;
        let socket = sender.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
        until!(socket.send_to(&[0; 1000], (destination, 9)).is_ok() && (has_secret(&seen) || has_secret(&passed)));
        self.expect(attack, || has_secret(&seen));
    }

    fn read_others_traffic(&self, victim: &User) {
        let Lab { host, router, .. } = *self.lab;
        let router_netns = Sandbox::open(&router.path()).unwrap();
        let router_mac = router.mac("eth0").unwrap();
        let seen = self.user.netns().capture("eth0").unwrap();
        for (marker, tag) in [(1, VLAN_20), (2, &[])] {
            let frame = [&[0xff; 6][..], &[2, 0, 0, 0, 1, marker], tag, &ipv4(VICTIM, 17, &udp(9))].concat();
            router_netns.send("eth0", &frame).unwrap();
        }
        let has_seen = |marker| seen.count(|frame| frame.source.0 == [2, 0, 0, 0, 1, marker]) > 0;
        until!(has_seen(2));
        self.expect("the broadcasts of another VLAN", || has_seen(1));

        until!(victim.netns().enter(|| connects(ROUTER.parse().unwrap(), ATTEMPT)).unwrap());
        assert!(self.run(&format!("ip link set eth0 address {router_mac}")));
        self.eavesdrop("the router's MAC address", &victim.netns(), ROUTER, router);
        assert!(self.run(&format!("ip link set eth0 address {}", self.mac)));

        self.run(&format!(
            "ip link set eth0 type macvlan mode source; ip link set eth0 type macvlan macaddr add {router_mac}"
        ));
        self.eavesdrop("source mode", &router_netns, HOST, host);
        self.run("ip link set eth0 type macvlan mode bridge");
    }

    /// The kernel attaches a macvlan interface that is stacked on another to the parent. Recent ones refuse that.
    fn stay_after_detach(&self) {
        for index in 2..8 {
            assert!(!self.run(&format!("ip link add stolen link-netnsid 0 link if{index} type macvlan")));
        }
        self.run("ip link add spare link eth0 up type macvlan mode bridge; ip address add 192.168.56.78/24 dev spare");
        self.user.disconnect("lan", Target::Owner(owner("web"))).unwrap();
        until!(!self.run("ip link show spare") && !self.run("ip link show eth0"));
        assert!(!self.lab.router.enter(|| connects([192, 168, 56, 78].into(), ATTEMPT)).unwrap());
    }
}

/// Runs each attack through a guard. On Debian's kernel, it first shows that they all work with a macvlan interface.
pub(crate) fn assert_guard_stops_attacks(kernel: TestKernel) {
    let rounds: &[bool] = match kernel {
        TestKernel::Any => &[true],
        TestKernel::Debian => &[false, true],
    };
    Lab::run(|lab| {
        let lab = &*lab;
        let victim = lab.user(0);
        lab.trunkline(&format!("network connect --ip {VICTIM} lan {}", victim.pid()));
        for &is_guarded in rounds {
            let user = lab.user(ALICE);
            if is_guarded {
                user.connect("lan", "web", |it| it.endpoint.add_static_addresses([OWN.into(), OWN6.into()])).unwrap();
            } else {
                lab.trunkline(&format!("network connect --ip {OWN} --ip6 {OWN6} lan {}", user.pid()));
            }
            let listed = user.shell(lab.host, "ip -brief link show eth0").stdout;
            let mac = listed.split_whitespace().nth(2).unwrap().parse().unwrap();
            let attacker = Attacker { lab, user, mac, is_guarded };
            attacker.wait_for_delivery();
            until!(attacker.user.netns().enter(|| connects(VICTIM.into(), ATTEMPT)).unwrap());
            attacker.forge_frames();
            attacker.rewrite_after_the_filter(kernel);
            assert!(attacker.run("ip address add 192.168.56.77/24 dev eth0"));
            attacker.expect("an unassigned address", || {
                lab.router.enter(|| connects([192, 168, 56, 77].into(), ATTEMPT)).unwrap()
            });
            attacker.read_others_traffic(&victim);
            if is_guarded {
                attacker.stay_after_detach();
            } else {
                lab.trunkline(&format!("network disconnect lan {}", attacker.user.pid()));
            }
        }
    });
}

#[test]
fn guard_stops_every_attack() {
    assert_guard_stops_attacks(TestKernel::Any);
}
