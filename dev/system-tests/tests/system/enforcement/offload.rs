//! Tests that the filters of an overlay judge a packet as it is after checksum offload.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use rustix::net::{AddressFamily, SocketType, ipproto};
use testkit::{Host, Ping, until};

use super::lab::{Inbox, Lab, at, ip};
use crate::fixtures::cluster::assert_no_packet_loss;
use crate::fixtures::offload::{self, Decoy, Forgery};
use crate::fixtures::test_kernel::TestKernel;

/// Runs `test` with the container `web`, and with a VTEP that has the addresses 10.9.0.9 and fd09::9.
fn with_remote_peer(test: impl FnOnce(&Lab<'_>, &Host, &Host)) {
    Lab::run_standalone("--internal -o remote=192.168.56.7 -o vxlanid_list=900 -o mtu=1300", |lab| {
        let peer = &lab.underlay.store;
        ip(peer, "link add vx up type vxlan id 900 dstport 4789 local 192.168.56.7 remote 192.168.56.11");
        peer.add_address("vx", "10.9.0.9/24").unwrap();
        peer.add_address("vx", "fd09::9/64").unwrap();
        offload::act_as_nic(&lab.underlay.hosts[0]);
        test(lab, &lab.container(0, "web", (9, 10)), peer);
    });
}

/// Sends `length` bytes from `web` to the peer's [`Inbox`], and completes a round trip on the same path.
fn forge(kernel: TestKernel, web: &Host, peer: &Host, from: &str, decoy: Decoy, length: usize) {
    let to = if from.contains(':') { "fd09::9" } else { "10.9.0.9" };
    let payload = &vec![b'x'; length];
    let next_hop = peer.mac("vx").unwrap();
    let forgery = Forgery { link: "eth0", next_hop, from: from.parse().unwrap(), to: at(to), decoy, payload };
    kernel.assert_attack_ran(&web.output("sh", ["-ec", &forgery.send()]).unwrap());
    until!(peer.output("ping", ["-c", "1", "-W", "5", "10.9.0.10"]).unwrap().success());
}

/// Asserts that a checksum in the IP header cannot give a packet another container's address.
pub(crate) fn assert_source_cannot_be_replaced(kernel: TestKernel) {
    with_remote_peer(|_, web, peer| {
        let inbox = Inbox::new(peer);
        forge(kernel, web, peer, "10.9.0.12", Decoy::Source(10), 2);
        forge(kernel, web, peer, "fd09::12", Decoy::Source(0x10), 2);
        assert_eq!(inbox.take(), [""; 0]);
    });
}

#[test]
fn source_cannot_be_replaced() {
    assert_source_cannot_be_replaced(TestKernel::Any);
}

/// Asserts that a checksum cannot take a packet past a policy, also after updates of the network.
pub(crate) fn assert_port_cannot_be_replaced(kernel: TestKernel) {
    with_remote_peer(|lab, web, peer| {
        let inbox = Inbox::new(peer);
        lab.apply("web", "policyTypes: [Egress], egress: [{ports: [{protocol: UDP, port: 53}]}]");

        // The IPv4 packet fills the MTU.
        let assert_stopped = |mtu: usize| {
            forge(kernel, web, peer, "10.9.0.10", Decoy::Port(53), mtu - 30);
            forge(kernel, web, peer, "fd09::10", Decoy::Port(53), 2);
            assert_eq!(inbox.take(), [""; 0]);
        };
        assert_stopped(1300);

        lab.ok(0, "network update -o mtu=1400 net");
        assert_stopped(1400);
        lab.ok(0, "network update -o egress_rate=10mbit net");
        assert_stopped(1400);

        // Without the port filter, the same frame passes the policy. The daemon may restore the filter at any time.
        if kernel == TestKernel::Debian {
            until!({
                lab.inside(0, "net", "nft delete table bridge trunkline");
                lab.inside(0, "net", "tc qdisc del dev veth0 clsact");
                forge(kernel, web, peer, "10.9.0.10", Decoy::Port(53), 2);
                !inbox.take().is_empty()
            });
        }
    });
}

#[test]
fn port_cannot_be_replaced_after_updates() {
    assert_port_cannot_be_replaced(TestKernel::Any);
}

/// Uploads enough data from `client` to `address` on `server` that segmentation offload must be used.
fn assert_large_frames_arrive(client: &Host, server: &Host, address: &str) {
    // TCP batches a millisecond's worth of data, which on a slow machine is only the minimum of two segments.
    // BBR would ignore a higher minimum.
    client.sysctl("net/ipv4/tcp_congestion_control", "reno").unwrap();
    client.sysctl("net/ipv4/tcp_min_tso_segs", "8").unwrap();

    let capture = server.capture("eth0").unwrap();
    let listener = server.enter(|| TcpListener::bind((address, 0))).unwrap().unwrap();
    let sender = client.enter(|| TcpStream::connect(listener.local_addr().unwrap())).unwrap().unwrap();
    assert_upload_arrives(sender, &listener);
    until!(capture.count(|frame| frame.length > 3000) > 0);
}

/// Sends 256 KiB, in messages that fit into SCTP's send buffer.
fn assert_upload_arrives(mut sender: TcpStream, listener: &TcpListener) {
    let mut receiver = listener.accept().unwrap().0;
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for message in vec![1_u8; 1 << 18].chunks(1 << 15) {
                sender.write_all(message).unwrap();
            }
        });
        assert_eq!(receiver.read_to_end(&mut Vec::new()).unwrap(), 1 << 18);
    });
}

/// Asserts that the port filter leaves SCTP's batches intact, in which each buffer is one segment.
pub(crate) fn assert_sctp_batches_arrive() {
    Lab::run_standalone("--internal", |lab| {
        let web = lab.container(0, "web", (9, 10));
        let db = lab.container(0, "db", (9, 11));
        let open = || rustix::net::socket(AddressFamily::INET, SocketType::STREAM, Some(ipproto::SCTP)).unwrap();
        let address = SocketAddr::from(([10, 9, 0, 11], 5000));

        let listener = db.enter(open).unwrap();
        rustix::net::bind(&listener, &address).unwrap();
        rustix::net::listen(&listener, 1).unwrap();
        let sender = web.enter(open).unwrap();
        rustix::net::connect(&sender, &address).unwrap();
        assert_upload_arrives(TcpStream::from(sender), &TcpListener::from(listener));
    });
}

/// Asserts that ordinary traffic keeps its offloads, and that a forged frame neither passes the filter nor skips it.
fn assert_only_honest_offloads_pass(kernel: TestKernel, web: &Host, db: &Host) {
    for address in ["10.9.0.11", "fd09::11"] {
        assert_large_frames_arrive(web, db, address);
    }

    let batch = "import socket; s = socket.socket(type=socket.SOCK_DGRAM); s.setsockopt(socket.SOL_UDP, 103, 1)
s.sendto(b'abc', ('10.9.0.11', 5000))";
    let inbox = Inbox::new(db);
    let capture = db.capture("eth0").unwrap();
    let next_hop = db.mac("eth0").unwrap();
    let from = [10, 9, 0, 10].into();
    let forgery = Forgery { link: "eth0", next_hop, from, to: at("10.9.0.11"), decoy: Decoy::Port(53), payload: b"xx" };
    for command in [forgery.send(), forgery.send_past_tc()] {
        kernel.assert_attack_ran(&web.output("sh", ["-ec", &command]).unwrap());
    }
    web.run("python3", ["-c", batch]).unwrap();
    let mut received = Vec::new();
    until!({
        received.extend(inbox.take());
        received == ["a", "b", "c"]
    });

    let count = |port| {
        capture.count(|frame| {
            let packet::Payload::Ip(datagram) = &frame.payload else { return false };
            matches!(datagram.transport, packet::Transport::Udp { destination, .. } if destination == port)
        })
    };
    until!(count(5000) > 0);

    // Nothing writes the checksum within a host, so a forged frame would still have its decoy. However, a kernel that
    // corrects the checksum's position makes the frame an honest one for that port.
    if kernel == TestKernel::Debian {
        assert_eq!(count(53), 0);
    }
}

/// Runs the port filter with the kernel's BTF, and then replaces it with the version for a kernel that has none.
///
/// The overlay is created with `flags`. Each of the `tunnels` is a link type, with which the containers build a
/// tunnel of their own.
pub(crate) fn assert_filter_works_with_and_without_btf(kernel: TestKernel, flags: &str, tunnels: &[&str]) {
    Lab::run_standalone(flags, |lab| {
        let web = lab.container(0, "web", (9, 10));
        let db = lab.container(0, "db", (9, 11));
        for (n, kind) in tunnels.iter().enumerate() {
            for (container, own, other) in [(&web, 10, 11), (&db, 11, 10)] {
                ip(container, &format!("link add own{n} up type {kind} remote 10.9.0.{other} dev eth0"));
                container.add_address(&format!("own{n}"), &format!("172.30.{n}.{own}/24")).unwrap();
            }
            assert_large_frames_arrive(&web, &db, &format!("172.30.{n}.11"));
        }
        assert_only_honest_offloads_pass(kernel, &web, &db);

        let filter = |lab: &Lab<'_>| lab.inside(0, "net", "tc filter show dev veth0 ingress").stdout;
        let before = filter(lab);
        let mut stream = Ping::start(&web, "10.9.0.11", 600).unwrap();
        assert!(stream.wait_for(3));
        lab.daemons[0].kill9().unwrap();
        lab.underlay.hosts[0].run("mount", ["-t", "tmpfs", "none", "/sys/kernel/btf"]).unwrap();
        lab.daemons[0].launch().unwrap();
        until!(filter(lab) != before && lab.cli(0, "check").success());
        assert_no_packet_loss(stream);
        assert_only_honest_offloads_pass(kernel, &web, &db);

        // A port without its filter is closed until the daemon repairs it.
        let netns = format!("--net={}", lab.ok(0, "network inspect -f {{.netns}} net"));
        let reaches = || web.output("ping", ["-c", "1", "-W", "1", "10.9.0.11"]).unwrap().success();
        lab.daemons[0].kill9().unwrap();
        lab.underlay.hosts[0].run("nsenter", [&netns, "tc", "qdisc", "del", "dev", "veth0", "clsact"]).unwrap();
        assert!(!reaches());
        lab.daemons[0].launch().unwrap();
        until!(reaches());
    });
}

#[test]
fn filter_works_with_and_without_btf() {
    assert_filter_works_with_and_without_btf(TestKernel::Any, "", &["vxlan id 5 dstport 8472"]);
}
