//! Tests who reaches a container that has a public IPv6 address, as one table of the ways to name a port.

use std::net::SocketAddr;

use testkit::{DhcpServer, Sandbox, until, until_eq, wait_for};

use super::router_addresses::{PREFIX, add_internet, address_from_router};
use super::scene::{LAN, Scene};
use crate::fixtures::exchange::tcp;
use crate::fixtures::testbed::{Runtime, Testbed};

/// The clients that reach a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Open {
    Nobody,
    Lan,
    Everyone,
}

/// The mappings, the port to which a client connects, the container's port behind it, and who gets there.
type Row = (&'static str, u16, u16, Open);

const ROWS: [Row; 6] = [
    // The web port, which is named by a label or an option.
    ("", 80, 8096, Open::Lan),
    ("", 8096, 8096, Open::Lan),
    ("8010:9010", 8010, 9010, Open::Everyone),
    ("[::]:8020:9020", 8020, 9020, Open::Everyone),
    ("192.168.1.250:9030:9030", 9030, 9030, Open::Lan),
    ("127.0.0.1:9040:9040", 9040, 9040, Open::Nobody),
];

/// Podman removes `0.0.0.0` from a mapping before it calls a plugin, and accepts only the addresses of the host.
const ROWS_WITHOUT_PODMAN: [Row; 3] = [
    ("0.0.0.0:8050:9050", 8050, 9050, Open::Lan),
    ("192.168.1.77:8060:9060", 8060, 9060, Open::Lan),
    ("0.0.0.0:8070:9070 [::]:8070:9070", 8070, 9070, Open::Everyone),
];

fn container_flags(runtime: Runtime, rows: &[Row]) -> String {
    let mut flags = match runtime {
        Runtime::Docker => "--ip=192.168.1.77 --label=trunkline.port=8096".to_owned(),
        Runtime::Podman => "--network=lan:ip=192.168.1.77,web_port=8096".to_owned(),
        _ => "--ip=192.168.1.77 --web-port=8096".to_owned(),
    };
    for mapping in rows.iter().flat_map(|(mappings, ..)| mappings.split_whitespace()) {
        flags += &format!(" --publish={mapping}");
    }
    flags
}

fn run(runtime: Runtime) {
    let mut rows = ROWS.to_vec();
    if runtime != Runtime::Podman {
        rows.extend(ROWS_WITHOUT_PODMAN);
    }

    Testbed::run(runtime, |bed| {
        let internet = add_internet(bed.router);
        let _radvd = DhcpServer::radvd_with_prefix(bed.router, PREFIX).unwrap();
        let network = format!("{LAN} --opt=accept_ra=true");
        let web = Scene::new(bed).start_on_lan(&network, &container_flags(runtime, &rows)).unwrap();
        let public = wait_for("a public address", || address_from_router(&web));

        let [lan, internet] = [bed.router, &internet].map(|host| Sandbox::open(&host.path()).unwrap());
        let reaches = |client, address, port, own| tcp(client, SocketAddr::new(address, port), &web.netns, own);
        until!(reaches(&internet, public, 8010, 9010).is_some());
        until!(reaches(&lan, public, 80, 8096).is_some());

        let mut published = Vec::new();
        for &(mappings, port, own, expected) in &rows {
            for (client, address, is_open) in [
                (&lan, web.address(), expected != Open::Nobody),
                (&lan, public, expected != Open::Nobody),
                (&internet, public, expected == Open::Everyone),
            ] {
                let what = format!("port {port} of {address} is open to {expected:?} with {mappings:?}");
                until(&what, || reaches(client, address, port, own).is_some() == is_open);
            }
            if expected == Open::Everyone {
                published.push(port.to_string());
            }
        }

        until_eq("the ports that status lists for the internet", &Some(published.join(", ")), || {
            let status = bed.daemon.cli(["status"]).unwrap().stdout;
            let (_, rest) = status.split_once("internet (IPv6): ")?;
            rest.split([';', '\n']).next().map(str::to_owned)
        });
    });
}

#[test]
fn docker_opens_only_ports_that_are_published_for_ipv6() {
    run(Runtime::Docker);
}

#[test]
fn podman_opens_only_ports_that_are_published_for_ipv6() {
    run(Runtime::Podman);
}

#[test]
fn cni_opens_only_ports_that_are_published_for_ipv6() {
    run(Runtime::Cni);
}
