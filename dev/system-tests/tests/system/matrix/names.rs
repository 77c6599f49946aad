//! Scenarios for hostnames and DNS.

use std::net::TcpListener;

use testkit::until;

use super::scene::{DHCP, IPV6, LAN, Outcome, Scene};
use crate::fixtures::mdns::{self, Avahi};
use crate::fixtures::testbed::{EXTERNAL_NAME, Runtime};

pub(super) fn dhcp_hostname(scene: &Scene<'_>) -> Outcome {
    let address = scene.start_on_lan(DHCP, "")?.address();
    let name = if scene.kind == Runtime::Rootless { "alice-web" } else { "web" };
    until!(scene.dhcp.leases().contains(&format!(" {address} {name} ")));
    Ok(())
}

pub(super) fn lease_dns(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(DHCP, "")?;
    // Docker's resolv.conf does not show the server, so take the host's away instead.
    let host_resolver = |verb| scene.router.run("ip", ["address", verb, "192.168.1.253/24", "dev", "eth0"]).unwrap();
    host_resolver("delete");
    until!(!web.resolve(EXTERNAL_NAME).is_empty());
    host_resolver("add");
    Ok(())
}

pub(super) fn container_names(scene: &Scene<'_>) -> Outcome {
    resolves_names(scene, "macvlan", &format!("{LAN} --opt=dns=true"))?;
    scene.reset();
    resolves_names(scene, "overlay", "--subnet=10.9.0.0/24")
}

pub(super) fn local_names(scene: &Scene<'_>) -> Outcome {
    let printer = Avahi::start(&scene.router.path(), "printer");
    let web = scene.start_on_lan(&format!("{LAN} {IPV6} --opt=mdns=true"), "--network-alias=shop")?;
    let user = if scene.kind == Runtime::Rootless { "alice-" } else { "" };
    let addresses = web.interface().addresses;
    for (family, address) in ["IPV4", "IPV6"].into_iter().zip(addresses) {
        until!(printer.resolve(family, &format!("{user}web.local")) == Some(address.addr()));
    }
    until!(mdns::ask(scene.router, "192.168.1.1", &format!("{user}shop")) == [web.address()]);
    until!(!web.resolve("printer.local").is_empty());
    let _server = web.netns.enter(|| TcpListener::bind("[::]:8080").unwrap()).unwrap();
    until!(scene.trunkline(&format!("explain {user}web.local:8080")).is_ok());
    until!(scene.trunkline("check -v").is_ok_and(|report| report.contains(".local")));
    Ok(())
}

fn resolves_names(scene: &Scene<'_>, driver: &'static str, flags: &str) -> Outcome {
    scene.network("lan", driver, flags)?;
    let db = scene.start("db", "lan", "--network-alias=postgres")?.address();
    let web = scene.start("web", "lan", "")?;
    for name in ["db", "postgres", "db.lan.internal"] {
        until(&format!("{name} resolves"), || web.resolve(name).contains(&db));
    }
    until!(!web.resolve(EXTERNAL_NAME).is_empty());
    Ok(())
}
