//! Attacks by an overlay container that has `CAP_NET_ADMIN` in its own user namespace.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};

use testkit::until;

use super::lab::{ALICE, Lab, ROUTER, User};
use crate::fixtures::offload::{self, Decoy, Forgery};
use crate::fixtures::test_kernel::TestKernel;

fn attach(lab: &Lab<'_>, uid: u32) -> User {
    let user = lab.user(uid);
    lab.trunkline(&format!("network connect app {}", user.pid()));
    user
}

fn run(lab: &Lab<'_>, user: &User, line: &str) -> String {
    let output = user.shell(lab.host, line);
    assert!(output.success(), "{output}");
    output.stdout
}

fn egress_address(lab: &Lab<'_>, user: &User) -> IpAddr {
    let listed = run(lab, user, "ip -4 -brief address show eth1");
    listed.split([' ', '/']).find_map(|word| word.parse().ok()).unwrap()
}

/// Sends enough data to the router for segmentation offload to be used.
fn upload(lab: &Lab<'_>, user: &User) {
    let listener = lab.router.enter(|| TcpListener::bind((ROUTER, 0))).unwrap().unwrap();
    let mut client = user.netns().enter(|| TcpStream::connect(listener.local_addr().unwrap())).unwrap().unwrap();
    let mut server = listener.accept().unwrap().0;
    std::thread::scope(|scope| {
        scope.spawn(move || client.write_all(&vec![1; 1 << 20]).unwrap());
        assert_eq!(server.read_to_end(&mut Vec::new()).unwrap(), 1 << 20);
    });
}

/// Asserts that neither checksum offload nor an ifb device takes a packet to a port that egress must not reach.
pub(crate) fn assert_egress_rules_cannot_be_skipped(kernel: TestKernel) {
    Lab::run(|lab| {
        lab.trunkline("network create -d overlay --subnet 10.9.0.0/24 app");
        offload::act_as_nic(lab.host);
        let to = SocketAddr::new(ROUTER.parse().unwrap(), 4789);
        let closed = lab.router.enter(|| UdpSocket::bind(to)).unwrap().unwrap();
        closed.set_nonblocking(true).unwrap();
        // With br_netfilter, reassembly (priority -400) and connection tracking precede the bridge's own tc filter.
        let count = "table ip test { chain c { type filter hook prerouting priority -401; udp sport 5555 counter; }; }";
        lab.host.run("nft", [count]).unwrap();

        for uid in [ALICE, 0] {
            let user = attach(lab, uid);
            run(lab, &user, "ping -c 1 -W 20 10.9.0.1");
            let next_hop = lab.host.mac("trunkline-gw").unwrap();
            let from = egress_address(lab, &user);
            let forgery = Forgery { link: "eth1", next_hop, from, to, decoy: Decoy::Port(53), payload: b"xx" };
            for command in [forgery.send(), forgery.send_past_tc()] {
                kernel.assert_attack_ran(&user.shell(lab.host, &command));
            }
            upload(lab, &user);
            assert!(closed.recv(&mut [0; 2]).is_err(), "user {uid}");

            // A kernel that corrects the checksum's position makes this an honest packet for port 53, which may pass.
            if kernel == TestKernel::Debian {
                let seen = lab.host.run("nft", ["list table ip test"]).unwrap().stdout;
                assert!(seen.contains("counter packets 0 "), "user {uid}: {seen}");
            }

            // A container that hides its interfaces still loses them.
            lab.trunkline("check");
            run(lab, &user, "ip link set eth1 group 0");
            lab.trunkline(&format!("network disconnect app {}", user.pid()));
            assert!(!run(lab, &user, "ip -brief link").contains("eth"));
        }
        until!(!lab.host.run("ip", ["link"]).unwrap().stdout.contains(": tl"));
    });
}

#[test]
fn own_ifb_device_does_not_skip_the_egress_rules() {
    assert_egress_rules_cannot_be_skipped(TestKernel::Any);
}

#[test]
fn forged_interfaces_are_not_adopted() {
    Lab::run(|lab| {
        lab.trunkline("network create -d overlay --subnet 10.9.0.0/24 app");
        let user = attach(lab, 0);
        let forge = format!(
            "touch /mnt/inner; unshare -n mount --bind /proc/self/ns/net /mnt/inner
             ip link add one group 1001 type veth peer name a netns /mnt/inner
             ip link add two group 1003 type veth peer name b netns /mnt/inner
             ip link set one alias 'trunkline endpoint 0123456789ab network other'
             ip link set two alias 'trunkline egress of endpoint 0123456789ab network other'
             ip address add 203.0.113.10/32 dev one; ip address add {}/16 dev two",
            egress_address(lab, &user)
        );
        run(lab, &user, &forge);
        lab.daemon.kill9().unwrap();
        lab.daemon.launch().unwrap();

        let routes = lab.host.run("ip", ["route"]).unwrap().stdout;
        assert!(!routes.contains("203.0.113.10"), "{routes}");
        lab.trunkline("check");
    });
}
