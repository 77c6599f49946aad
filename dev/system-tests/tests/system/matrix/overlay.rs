//! Scenarios for overlays. Traffic between hosts does not depend on the runtime, and is covered by `runtimes::`.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};

use testkit::{until, wait_for};

use super::scene::{ATTEMPT, Outcome, Scene, ensure};
use crate::fixtures::testbed::{Container, HOST_ADDRESS, INTERNET, connects};
use crate::multicast::fixture::{join, send};

const SUBNET: &str = "--subnet=10.9.0.0/24";

pub(super) fn egress(scene: &Scene<'_>) -> Outcome {
    scene.network("app", "overlay", &format!("{SUBNET} --opt=peers=lazy"))?;
    let web = scene.start("web", "app", "")?;
    let db = scene.start("db", "app", "")?;
    web.assert_reaches(db.address());
    web.assert_reaches(INTERNET[0]);
    let network = scene.trunkline("network inspect app")?;
    ensure!(network.contains(r#""peers": "lazy""#), "the network is {network}");
    Ok(())
}

pub(super) fn host_access(scene: &Scene<'_>) -> Outcome {
    scene.network("app", "overlay", &format!("{SUBNET} --opt=host_access=true"))?;
    let web = scene.start("web", "app", "")?;
    let address = web.address();
    let host = scene.trunkline("network inspect app")?;
    let host: serde_json::Value = serde_json::from_str(&host).unwrap();
    until!(scene.host.enter(|| connects(address, ATTEMPT)).unwrap());
    // Trunkline's web port stands for all closed ports.
    let _listeners = scene.host.enter(|| [9679, 9680].map(|port| TcpListener::bind(("0.0.0.0", port)).unwrap()));
    for host in [host[0]["host_addresses"][0].as_str().unwrap(), HOST_ADDRESS] {
        let connect = |port| TcpStream::connect_timeout(&SocketAddr::new(host.parse().unwrap(), port), ATTEMPT).is_ok();
        until!(web.netns.enter(|| connect(9679)).unwrap());
        ensure!(!web.netns.enter(|| connect(9680)).unwrap(), "the web port is open on {host}");
    }
    Ok(())
}

pub(super) fn encrypted(scene: &Scene<'_>) -> Outcome {
    scene.network("app", "overlay", &format!("{SUBNET} --opt=encrypted="))?;
    let web = scene.start("web", "app", "")?;
    let db = scene.start("db", "app", "")?;
    web.assert_reaches(db.address());
    web.assert_reaches(INTERNET[0]);
    let netns = scene.trunkline("network inspect -f {{.netns}} app")?;
    let link = scene.host.run("nsenter", [&format!("--net={netns}"), "ip", "-d", "link", "show", "vxlan0"]).unwrap();
    ensure!(link.stdout.contains("local fd74:726b:7767:"), "VXLAN does not use the tunnel: {link}");
    Ok(())
}

/// The router simulates the other host, and receives the container's ARP request in a VXLAN packet.
pub(super) fn static_peers(scene: &Scene<'_>) -> Outcome {
    for (peers, port) in [("--opt=remote=192.168.1.1", 4790), ("--opt=group=239.1.1.1 --opt=parent=eth0", 4791)] {
        let socket = scene.router.enter(|| UdpSocket::bind(("0.0.0.0", port))).unwrap().unwrap();
        socket.join_multicast_v4(&Ipv4Addr::new(239, 1, 1, 1), &Ipv4Addr::new(192, 168, 1, 1)).unwrap();
        socket.set_read_timeout(Some(ATTEMPT)).unwrap();
        scene.network("app", "overlay", &format!("{SUBNET} {peers} --opt=vxlanid_list=77 --opt=vxlan_port={port}"))?;
        let web = scene.start("web", "app", "--publish=8080:80")?;
        web.assert_reaches(INTERNET[0]);
        assert_port_is_published(scene, &web);

        let mut header = [0; 8];
        wait_for("a VXLAN packet arrives", || {
            web.reaches("10.9.0.200".parse().unwrap(), ATTEMPT / 100);
            socket.recv(&mut header).ok()
        });
        // The VNI is in bytes 4 to 6 (RFC 7348 section 5).
        ensure!(header[4..7] == [0, 0, 77], "the VXLAN header is {header:?}");
        scene.reset();
    }

    // A named gateway is a router behind the tunnel, even at the address that runtimes choose by default.
    let flags = format!("{SUBNET} --gateway=10.9.0.1 --opt=remote=192.168.1.1 --opt=vxlanid_list=77");
    scene.network("app", "overlay", &flags)?;
    let route = scene.start("web", "app", "")?.route_to(INTERNET[0]);
    ensure!(route["gateway"] == "10.9.0.1", "the route to the internet is {route}");
    scene.reset();
    Ok(())
}

/// weaveworks/weave#92 and #1741: sockets that select no interface use the overlay, unless its routes are turned off.
pub(super) fn multicast(scene: &Scene<'_>) -> Outcome {
    let assert_delivers = |from: &Container, to: &Container, destination: &str| {
        let destination = destination.parse().unwrap();
        let socket = to.netns.enter(|| join(destination, 5000)).unwrap();
        until!({
            from.netns.enter(|| send(destination, 5000, b"x")).unwrap();
            socket.recv(&mut [0]).is_ok()
        });
    };
    scene.network("app", "overlay", &format!("{SUBNET} --subnet=fd00:9::/64 --opt=multicast=true"))?;
    let web = scene.start("web", "app", "")?;
    let db = scene.start("db", "app", "")?;
    for destination in &["239.1.1.1", "255.255.255.255", "ff05::9"] {
        assert_delivers(&web, &db, destination);
    }

    scene.network("other", "overlay", "--subnet=10.8.0.0/24 --opt=multicast=true")?;
    let cache = scene.start("cache", "other", "")?;
    scene.runtime.connect("web", "other")?;
    scene.runtime.disconnect("web", "app")?;
    assert_delivers(&web, &cache, "239.1.1.1");

    scene.network("manual", "overlay", "--subnet=10.7.0.0/24 --opt=multicast=true --opt=multicast_route=false")?;
    let routes = scene.start("tool", "manual", "")?.route("224.0.0.0/4");
    ensure!(routes.is_null() && !db.route("224.0.0.0/4").is_null(), "the multicast route is {routes}");
    Ok(())
}

pub(super) fn published_ports(scene: &Scene<'_>) -> Outcome {
    scene.network("app", "overlay", SUBNET)?;
    let web = scene.start("web", "app", "--publish=8080:80")?;
    assert_port_is_published(scene, &web);
    Ok(())
}

/// Asserts that the host's port 8080 leads to port 80 of `web`.
fn assert_port_is_published(scene: &Scene<'_>, web: &Container) {
    let listener = web.netns.enter(|| TcpListener::bind("0.0.0.0:80")).unwrap().unwrap();
    listener.set_nonblocking(true).unwrap();
    let published = format!("{HOST_ADDRESS}:8080").parse().unwrap();
    let connect = || TcpStream::connect_timeout(&published, ATTEMPT);
    let _client = wait_for("the router connects", || scene.router.enter(connect).unwrap().ok());
    until!(listener.accept().is_ok());
}

/// Two containers send a datagram from an address that is not theirs, and only the router's may arrive.
pub(super) fn routers(scene: &Scene<'_>) -> Outcome {
    scene.network("app", "overlay", &format!("{SUBNET} --opt=routers=10.9.0.77"))?;
    let db = scene.start("db", "app", "")?;
    let socket = db.netns.enter(|| UdpSocket::bind("0.0.0.0:5000")).unwrap().unwrap();
    socket.set_read_timeout(Some(ATTEMPT)).unwrap();
    let destination = db.address();
    for (name, own, foreign) in [("web", "10.9.0.78", "10.9.0.178"), ("vpn", "10.9.0.77", "10.9.0.177")] {
        let sender = scene.start(name, "app", &format!("--ip={own}"))?;
        sender.assert_reaches(destination);
        sender.ip(&format!("address add {foreign}/32 dev lo"));
        sender.netns.enter(|| UdpSocket::bind((foreign, 0))?.send_to(b"hello", (destination, 5000))).unwrap().unwrap();
    }
    let (_, source) = wait_for("a datagram arrives", || socket.recv_from(&mut [0; 8]).ok());
    ensure!(source.ip().to_string() == "10.9.0.177", "a datagram from {source} arrived");
    Ok(())
}
