//! Scenarios for what can be reached at, and through, a container's own address.

use std::net::{SocketAddr, TcpListener, TcpStream};

use testkit::{Host, Sandbox, until, wait_for};

use super::scene::{ATTEMPT, IPV6, LAN, Outcome, Scene, ensure};
use crate::fixtures::exchange::{tcp, udp};
use crate::fixtures::testbed::Runtime;

/// Names the container's port behind 8080.
const POLICY: &str = "
apiVersion: trunkline/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  containerSelector: {matchNames: [web, alice/web]}
  ingress: [{ports: [{port: 8096}]}]
";

pub(super) fn on_macvlan(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(LAN, "--publish=8080:8096")?;
    let [listener, _other] =
        [8096, 8097].map(|port| web.netns.enter(|| TcpListener::bind(("0.0.0.0", port))).unwrap().unwrap());
    let connect = |port| {
        let at = SocketAddr::new(web.address(), port);
        scene.router.enter(|| TcpStream::connect_timeout(&at, ATTEMPT)).unwrap().ok()
    };

    let client = wait_for("the router connects", || connect(8080));
    let (_server, seen) = listener.accept().unwrap();
    ensure!(seen.ip() == client.local_addr().unwrap().ip(), "the container sees the client as {seen}");
    until!(connect(8097).is_some());

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, POLICY).unwrap();
    scene.trunkline(&format!("policy apply -f {}", file.path().display()))?;
    until!(connect(8097).is_none());
    until!(connect(8080).is_some());
    until!(connect(8096).is_some());
    scene.trunkline("policy rm web")?;
    Ok(())
}

/// Docker and CNI runtimes send an entry for each port.
pub(super) fn large_range(scene: &Scene<'_>) -> Outcome {
    // The first range is the default of Asterisk. CNI's entries are shorter, so it takes more to make a large request.
    let range = if scene.kind == Runtime::Cni { "10000-50000" } else { "10000-20000" };
    let web = scene.start_on_lan(LAN, &format!("--publish={range}:{range}/udp --publish=60000:5060/udp"))?;
    let router = Sandbox::open(&scene.router.path()).unwrap();
    for (published, target) in [(20_000, 20_000), (60_000, 5060)] {
        until!(udp(&router, SocketAddr::new(web.address(), published), &web.netns, target).is_some());
    }
    Ok(())
}

pub(super) fn web_port(scene: &Scene<'_>) -> Outcome {
    let flags = match scene.kind {
        Runtime::Docker | Runtime::Run => "--label=trunkline.port=8096",
        Runtime::Podman | Runtime::Rootless => "--network=lan:web_port=8096",
        Runtime::Cni => "--web-port=8096",
    };
    let _proxy = scene.host.enter(|| TcpListener::bind("0.0.0.0:80")).unwrap().unwrap();
    let web = scene.start_on_lan(LAN, flags)?;
    let router = Sandbox::open(&scene.router.path()).unwrap();
    until!(tcp(&router, SocketAddr::new(web.address(), 80), &web.netns, 8096).is_some());
    Ok(())
}

pub(super) fn private(scene: &Scene<'_>) -> Outcome {
    let ports = "--publish=127.0.0.1:15432:5432 --publish=127.0.0.1:5300:5300/udp --publish=8080:8096";
    let web = scene.start_on_lan(&format!("{LAN} {IPV6}"), ports)?;
    let router = Sandbox::open(&scene.router.path()).unwrap();
    for address in web.interface().addresses {
        let at = |port| SocketAddr::new(address.addr(), port);
        until!(tcp(&router, at(8080), &web.netns, 8096).is_some());
        ensure!(tcp(&router, at(5432), &web.netns, 5432).is_none(), "the TCP port is open at {address}");
        ensure!(udp(&router, at(5300), &web.netns, 5300).is_none(), "the UDP port is open at {address}");
        until!(udp(&router, at(5432), &web.netns, 5432).is_some());
        until!(tcp(&web.netns, at(5432), &web.netns, 5432).is_some());
    }
    Ok(())
}

pub(super) fn no_routing(scene: &Scene<'_>) -> Outcome {
    let backend = Host::new("backend").unwrap();
    scene.host.wire("backend0", &backend, "eth0").unwrap();
    backend.add_address("eth0", "10.7.0.200/24").unwrap();
    scene.network("iot", "macvlan", "--opt=parent=backend0 --subnet=10.7.0.0/24 --internal")?;
    let web = scene.start_on_lan(LAN, "")?;
    scene.runtime.connect("web", "iot")?;
    let forward = || testkit::command("sysctl").args(["-qw", "net.ipv4.ip_forward=1"]).status();
    assert!(web.netns.enter(forward).unwrap().unwrap().success());

    let laptop = Host::joined("laptop", scene.switch, "192.168.1.222/24").unwrap();
    for (host, interface) in [&laptop, &backend].into_iter().zip(web.interfaces()) {
        host.add_route("0.0.0.0/0", &interface.addresses[0].addr().to_string()).unwrap();
    }
    web.assert_reaches("192.168.1.222");
    web.assert_reaches("10.7.0.200");

    let [client, server] = [&laptop, &backend].map(|host| Sandbox::open(&host.path()).unwrap());
    let is_routed = tcp(&client, "10.7.0.200:80".parse().unwrap(), &server, 80).is_some();
    drop(web);
    scene.reset();
    ensure!(!is_routed, "the container routes");
    Ok(())
}
