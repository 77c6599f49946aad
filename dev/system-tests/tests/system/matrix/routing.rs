//! Scenarios for routes and reachability.

use std::net::{Ipv4Addr, UdpSocket};

use testkit::{DhcpServer, Host, until};

use super::scene::{ATTEMPT, DHCP, IPV6, LAN, Outcome, Scene, ensure};
use crate::fixtures::testbed::{HOST_ADDRESS, INTERNET, Runtime, connects};
use crate::multicast::fixture::send;

const DEFAULT: &str = "0.0.0.0/0";

pub(super) fn ipv6(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(&format!("{LAN} {IPV6}"), "")?;
    for address in &INTERNET {
        web.assert_reaches(address);
    }
    Ok(())
}

pub(super) fn gateway_outside_subnet(scene: &Scene<'_>) -> Outcome {
    let web =
        scene.start_on_lan("--opt=parent=eth0 --opt=onlink=true --subnet=192.168.3.0/24 --gateway=192.168.1.1", "")?;
    ensure!(web.route(DEFAULT)["gateway"] == "192.168.1.1", "routes are {:?}", web.routes());
    web.assert_reaches(INTERNET[0]);
    Ok(())
}

pub(super) fn static_routes(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(&format!("{LAN} --route=203.0.113.0/24,192.168.1.254"), "")?;
    let gateways = ["203.0.113.0/24", DEFAULT].map(|destination| web.route(destination)["gateway"].clone());
    ensure!(gateways == ["192.168.1.254", "192.168.1.1"], "routes are {:?}", web.routes());
    Ok(())
}

pub(super) fn metric(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(&format!("{LAN} --opt=metric=50"), "")?;
    ensure!(web.route(DEFAULT)["metric"] == 50, "routes are {:?}", web.routes());
    Ok(())
}

pub(super) fn no_default_route(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(&format!("{LAN} --opt=no_default_route=true"), "")?;
    ensure!(web.route(DEFAULT).is_null(), "routes are {:?}", web.routes());
    web.assert_reaches("192.168.1.1");
    Ok(())
}

pub(super) fn internal(scene: &Scene<'_>) -> Outcome {
    // The host's default route would supply a gateway if the network were not internal.
    let web = scene.start_on_lan("--opt=parent=eth0 --subnet=192.168.1.0/24 --internal", "")?;
    ensure!(web.route(DEFAULT).is_null() && web.interfaces().len() == 1, "routes are {:?}", web.routes());
    web.assert_reaches(scene.start("db", "lan", "")?.address());
    Ok(())
}

pub(super) fn second_network(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(LAN, "")?;
    scene.network("other", "macvlan", "--opt=parent=eth2 --subnet=192.168.2.0/24 --gateway=192.168.2.1")?;
    scene.runtime.connect("web", "other")?;
    // Podman's own drivers prefer the network that was connected last.
    let preferred =
        if matches!(scene.kind, Runtime::Podman | Runtime::Rootless) { "192.168.2.1" } else { "192.168.1.1" };
    ensure!(web.route(DEFAULT)["gateway"] == preferred, "routes after connecting are {:?}", web.routes());
    scene.runtime.disconnect("web", "lan")?;
    ensure!(web.route(DEFAULT)["gateway"] == "192.168.2.1", "routes after disconnecting are {:?}", web.routes());
    ensure!(web.interfaces().len() == 1, "interfaces are {:?}", web.interfaces());
    web.assert_reaches(INTERNET[0]);
    Ok(())
}

/// The overlay's egress bridge has the default route, as a runtime's own bridge network would.
pub(super) fn discovery(scene: &Scene<'_>) -> Outcome {
    scene.network("backend", "overlay", "--subnet=10.9.0.0/24")?;
    // The parents share a switch, so probes would be answered by both of the container's interfaces.
    scene.network("iot", "macvlan", "--opt=parent=eth2 --opt=probe=false --subnet=192.168.2.0/24 --internal")?;
    scene.network("lan", "macvlan", &format!("{LAN} --opt=probe=false"))?;
    scene.network("app", "overlay", "--subnet=10.8.0.0/24 --opt=multicast=true")?;
    let web = scene.start("web", "backend", "")?;
    let group = Ipv4Addr::new(224, 0, 0, 251);
    let device = scene.router.enter(|| UdpSocket::bind((group, 5353))).unwrap().unwrap();
    device.join_multicast_v4(&group, &Ipv4Addr::new(192, 168, 1, 1)).unwrap();
    device.set_read_timeout(Some(ATTEMPT)).unwrap();
    scene.runtime.connect("web", "iot")?;
    let query = dns_core::mdns::one_shot_query("printer", false).unwrap();
    until!({
        web.netns.enter(|| send(group.into(), 5353, &query)).unwrap();
        device.recv(&mut [0]).is_ok()
    });
    let sends_from = |prefix: &str| {
        let routes = ["239.255.255.250", "255.255.255.255"].map(|destination| web.route_to(destination));
        routes.iter().all(|route| route["prefsrc"].as_str().unwrap().starts_with(prefix))
    };
    scene.runtime.connect("web", "lan")?;
    until!(sends_from("192.168.1."));
    scene.runtime.connect("web", "app")?;
    until!(sends_from("10.8.0."));
    scene.runtime.disconnect("web", "app")?;
    until!(sends_from("192.168.1."));
    scene.trunkline("network update --opt=multicast_route=false lan")?;
    until!(sends_from("192.168.2."));
    Ok(())
}

pub(super) fn host_access(scene: &Scene<'_>) -> Outcome {
    reaches_host(scene, LAN)
}

pub(super) fn dhcp_host_access(scene: &Scene<'_>) -> Outcome {
    reaches_host(scene, DHCP)
}

fn reaches_host(scene: &Scene<'_>, flags: &str) -> Outcome {
    let web = scene.start_on_lan(&format!("{flags} --opt=host_access=true"), "")?;
    let address = web.address();
    until!(scene.host.enter(|| connects(address, ATTEMPT)).unwrap());
    web.assert_reaches(HOST_ADDRESS);
    Ok(())
}

/// A second server, on its own link, sends a classless static route.
pub(super) fn lease_routes(scene: &Scene<'_>) -> Outcome {
    let server = Host::new("server").unwrap();
    scene.host.wire("eth3", &server, "eth0").unwrap();
    server.add_address("eth0", "192.168.4.1/24").unwrap();
    let routes = "--dhcp-option=option:classless-static-route,10.8.0.0/16,192.168.4.8,0.0.0.0/0,192.168.4.1";
    let _dhcp = DhcpServer::dnsmasq(&server, "192.168.4.100,192.168.4.110,1h", &[routes]).unwrap();
    for is_enabled in [true, false] {
        let web =
            scene.start_on_lan(&format!("--opt=parent=eth3 --opt=dhcp=true --opt=dhcp_routes={is_enabled}"), "")?;
        let has_route = web.route("10.8.0.0/16")["gateway"] == "192.168.4.8";
        ensure!(has_route == is_enabled && !web.route(DEFAULT).is_null(), "routes are {:?}", web.routes());
        scene.reset();
    }
    Ok(())
}
