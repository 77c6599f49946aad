//! Attacks by the testbed's router on a cluster, first as a stranger and then as a client.

use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};

use model::MacAddr;
use packet::{Frame, Payload, Transport};
use testkit::{Host, TestDaemon, until};

use super::{ATTEMPT, address, assert_only_last_arrives, create_network, listen, start, under_every_runtime};
use crate::enforcement::frames::udp;
use crate::enforcement::lab::PORT;
use crate::fixtures::testbed::{Container, HOST_ADDRESS, Testbed, connects};

const GUEST: [u8; 4] = [10, 9, 0, 200];

/// Creates a cluster with the overlay `app`, and returns a container on it.
fn found_cluster(bed: &Testbed<'_>) -> Container {
    bed.trunkline("cluster init").unwrap();
    create_network(bed, "app", "overlay", "--subnet=10.9.0.0/24");
    start(bed, "web", "app")
}

/// Makes the router a client, and returns its daemon and a container of its own that has reached `web`.
fn join<'h>(bed: &Testbed<'h>, web: &Container) -> (TestDaemon<'h>, Host) {
    let client = TestDaemon::start_with(bed.router, &["--host-name", "client", "--advertise", "192.168.1.1"]).unwrap();
    let token = bed.trunkline("cluster token -q --client-only").unwrap();
    client.ok(["cluster", "join", &token]).unwrap();

    let guest = Host::new("guest").unwrap();
    let line = format!("network connect --ip {} app {}", IpAddr::from(GUEST), guest.path().display());
    until!(client.cli(line.split(' ')).unwrap().success());
    until!(reaches(&guest, web));
    (client, guest)
}

fn reaches(guest: &Host, web: &Container) -> bool {
    let address = address(web);
    guest.enter(|| connects(address, ATTEMPT)).unwrap()
}

/// Returns the destination port of a UDP datagram.
fn udp_port(frame: &Frame) -> Option<u16> {
    let Payload::Ip(datagram) = &frame.payload else { return None };
    let Transport::Udp { destination, .. } = datagram.transport else { return None };
    Some(destination)
}

#[test]
fn strangers_stay_out() {
    under_every_runtime(|bed| {
        let web = found_cluster(bed);
        let target = address(&web);
        let socket = web.netns.enter(listen).unwrap();
        let host: IpAddr = HOST_ADDRESS.parse().unwrap();

        for port in [7948, 7949] {
            let connect = || TcpStream::connect_timeout(&SocketAddr::new(host, port), ATTEMPT);
            until!(bed.host.enter(connect).unwrap().is_ok());
            assert!(bed.router.enter(connect).unwrap().is_err(), "a stranger reaches etcd's port {port}");
        }

        // A VXLAN packet (RFC 7348, section 5) that the overlay would accept from its tunnel.
        let vni: u32 = bed.trunkline("network inspect -f {{.vni}} app").unwrap().parse().unwrap();
        let mac: MacAddr = web.interface().mac.parse().unwrap();
        let frame = [&mac.0[..], &[2, 0, 0, 0, 0, 9], &udp(GUEST.into(), target, b"injected")].concat();
        let packet = [&[8, 0, 0, 0][..], &(vni << 8).to_be_bytes(), &frame].concat();
        let stranger = bed.router.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
        for port in [4789, 4799] {
            stranger.send_to(&packet, (host, port)).unwrap();
        }

        let wire = bed.host.capture("eth0").unwrap();
        let (client, guest) = join(bed, &web);
        let peer = guest.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
        assert_only_last_arrives(&socket, || drop(peer.send_to(b"last", (target, PORT))));
        until!(wire.count(|frame| udp_port(frame) == Some(4799)) > 0);
        assert_eq!(wire.count(|frame| matches!(udp_port(frame), Some(4789 | PORT))), 0);

        // The runtime cannot remove a network that is in use.
        client.ok(["network", "disconnect", "app", &guest.path().display().to_string()]).unwrap();
        until!(!bed.trunkline("endpoint ls").unwrap().contains("10.9.0.200"));
    });
}

#[test]
fn every_host_is_trusted_with_the_networks() {
    under_every_runtime(|bed| {
        let web = found_cluster(bed);
        let (client, guest) = join(bed, &web);

        let state = std::fs::read_to_string(client.state_dir().join("cluster/state.json")).unwrap();
        assert_eq!(state.matches("BEGIN PRIVATE KEY").count(), 1, "a client has only its own key");

        let file = tempfile::NamedTempFile::new().unwrap();
        let policy = "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: all},
            spec: {containerSelector: {}, ingress: [{}]}}";
        std::fs::write(&file, policy).unwrap();
        for command in [&format!("policy apply -f {}", file.path().display()), "cluster token"] {
            let output = client.cli(command.split(' ')).unwrap();
            assert!(!output.success(), "{command}: {output}");
            bed.trunkline(command).unwrap();
        }

        until!(reaches(&guest, &web));
        bed.trunkline("cluster remove --force client").unwrap();
        until!(!reaches(&guest, &web));
    });
}
