//! A project that was written for a private bridge, and gets its URLs from `trunkline expose --all`.
//!
//! A second server runs the same project, and must never answer in place of the first.

use std::net::IpAddr;

use super::namesakes::send;
use super::plan::Project;
use super::server::Server;
use super::verify::IPV4;
use crate::fixtures::dual_stack::Requests;
use crate::fixtures::recipes::RESOLVED;
use crate::lifecycle::verify::require;

pub(super) const PROJECT: Project = "films";

/// The names on the LAN, each with its port on the host.
pub(super) const SERVICES: [(&str, u16); 2] = [("films", 8096), ("torrent", 9091)];

/// The VPN is down, so its kill switch leaves only the LAN.
const FILE: &str = "
x-service: &service { image: busybox, restart: unless-stopped, stop_signal: SIGKILL }
services:
  app:
    <<: *service
    command: [sh, -c, 'echo films > /index.html; httpd -h / -p 81; httpd -f -h / -p 8096']
    ports: ['8096:8096']
  vpn:
    <<: *service
    cap_add: [NET_ADMIN]
    command:
      - sh
      - -ec
      - set -- $$(ip route | grep default); ip route add 192.168.1.0/24 via $$3; ip route del default; exec sleep 9999
    ports: ['9091:9091']
  torrent:
    <<: *service
    command: [sh, -c, 'echo torrent > /index.html; httpd -h / -p 81; httpd -f -h / -p 9091']
    network_mode: service:vpn
";

pub(super) fn install(server: &mut Server<'_>) -> Result<(), String> {
    server.neighbor.set_up_with(&["docker"], "docker")?;
    for (node, file) in [(&server.node, FILE), (&server.neighbor, &FILE.replace("echo ", "echo other-"))] {
        node.write(&format!("/srv/{PROJECT}/compose.yaml"), file);
        node.run(&format!("cd /srv/{PROJECT}; docker compose up -d && trunkline expose --all"))?;
    }
    Ok(())
}

/// Checks that the new and the old URLs open, that the addresses stay, and that the kill switch holds.
pub(super) fn check(server: &mut Server<'_>) -> Result<(), String> {
    // At boot, an older Docker can try to start a sidecar before its owner, and does not try again.
    let error = server.node.run("docker inspect -f '{{.State.Error}}' films-torrent-1")?;
    if server.is_docker_old && error.contains("cannot join network of a non running container") {
        server.node.run("docker start films-torrent-1")?;
    }

    let mut laptop = Requests::new("laptop");
    let mut host = Requests::new("h0");
    let listing = server.node.run("trunkline expose")?;
    for (name, port) in SERVICES {
        let row = listing.lines().find(|row| row.starts_with(&format!("http://{name}.local ")));
        let address: Option<IpAddr> = row.and_then(|row| row.rsplit(' ').next()?.parse().ok());
        let address = address.ok_or_else(|| format!("{name} is not exposed"))?;
        let first = server.addresses.entry((name, IPV4)).or_insert_with(|| address.to_string());
        require(*first == address.to_string(), || format!("the address of {name} changed from {first} to {address}"))?;

        laptop.fetch_at_each_address("A", &format!("{name}.local"), 80, name, RESOLVED);
        laptop.fetch_at_each_address("A", &format!("{name}-h1.local"), 80, &format!("other-{name}"), RESOLVED);
        laptop.fetch(format!("192.168.1.10:{port}"), name);
        laptop.fail_to_fetch(format!("{address}:81"));
        host.fetch(address, name);
    }

    let mut torrent = Requests::new("torrent");
    torrent.fail_to_fetch("[fd00:1::10]:8000");
    let mut failures = laptop.send(&server.lan.laptop, None);
    failures += &host.send(&server.lan.host, None);
    failures += &send(server, &torrent, "films-torrent-1")?;
    require(failures.is_empty(), || failures)
}
