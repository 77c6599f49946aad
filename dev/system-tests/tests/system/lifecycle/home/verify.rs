//! What the user of a home server must see after each step.
//!
//! - The laptop, a visitor, the host and each container reach every service, at all of its addresses and by name.
//! - All but the visitor open each recipe's `.local` URL through its mapped port, the host over IPv4 and the others
//!   in both address families. The laptop and the host use systemd-resolved, whose cache lasts between the steps.
//! - Names lead to the right project, and private ports are closed ([`namesakes`]).
//! - Exposed services have their new and their old URLs, also behind a VPN container ([`exposed`]).
//! - No address of a service changes, unless the user has reserved another one on the router.
//! - `check` passes without a warning, the daemon does not crash by itself, and no endpoint is left over.

use std::net::{IpAddr, SocketAddr};
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::plan::{LEASED, PIHOLE, Service};
use super::server::Server;
use super::{exposed, namesakes};
use crate::fixtures::dual_stack::{self, Requests};
use crate::fixtures::recipes::{PIHOLE_ANSWER, RESOLVED};
use crate::lifecycle::verify::require;

/// Covers a boot and a lease's renewal, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
const REPORT_INTERVAL: Duration = Duration::from_secs(20);
const ROUTER: &str = "192.168.1.1";
const HOST_ADDRESSES: [&str; 2] = ["192.168.1.10", "fd00:1::10"];

/// The kinds of a service's addresses.
pub(super) const MAC: &str = "MAC";
pub(super) const IPV4: &str = "IPv4";
const SLAAC: &str = "SLAAC";
const DHCPV6: &str = "DHCPv6";

/// Lists the service and PID of each of the recipes' containers, followed by its addresses and an empty line.
const LIST_CONTAINERS: &str = r#"
docker ps --format '{{.Names}}' | sed -E '/^(blog|cloud|films)-/d' |
xargs -r docker inspect -f '{{index .Config.Labels "com.docker.compose.service"}} {{.State.Pid}}
{{- with .NetworkSettings.Networks.lan}} {{.MacAddress}}{{end}}' | while read -r name pid mac; do
    echo $name $pid $mac; nsenter -t $pid -n ip -o address; echo
done
"#;

/// A running container.
struct Container {
    name: String,
    pid: String,
    /// Its MAC address on the LAN, if it is on the LAN.
    mac: Option<String>,
    /// Its IP addresses on the LAN.
    addresses: Vec<IpAddr>,
}

impl Container {
    fn address(&self, kind: &str) -> Option<IpAddr> {
        self.addresses.iter().copied().find(|address| kind_of(*address) == kind)
    }
}

fn kind_of(address: IpAddr) -> &'static str {
    match address {
        IpAddr::V4(_) => IPV4,
        IpAddr::V6(address) if address.segments()[4] == 0 => DHCPV6,
        IpAddr::V6(_) => SLAAC,
    }
}

/// Waits until everything is as expected. An address that moves or a crash fails at once.
pub(super) fn wait(server: &mut Server<'_>) -> Result<(), String> {
    wait_until(server, |report| require(!report.contains("warning:"), || format!("`check` warns:\n{report}"))).map(drop)
}

/// Works like [`wait`], but expects `check` to have one warning, which contains `part`. Returns its output.
pub(super) fn wait_for_warning(server: &mut Server<'_>, part: &str) -> Result<String, String> {
    wait_until(server, |report| {
        let warnings: Vec<&str> = report.split("warning:").skip(1).collect();
        require(matches!(warnings[..], [only] if only.contains(part)), || format!("`check` must warn once:\n{report}"))
    })
}

fn wait_until(server: &mut Server<'_>, judge: impl Fn(&str) -> Result<(), String>) -> Result<String, String> {
    let started = Instant::now();
    let mut next_report = REPORT_INTERVAL;
    loop {
        let containers = containers(server)?;
        check_nothing_moved(server, &containers)?;
        let outcome = services(server, &containers).and_then(|services| {
            namesakes::check(server)?;
            exposed::check(server)?;
            check_traffic(server, &services, &containers)?;
            check_endpoints(server, &services)?;
            let report = server.node.run("trunkline check 2>&1")?;
            judge(&report).map(|()| report)
        });

        if outcome.is_ok() || started.elapsed() > TIMEOUT {
            return server.node.check_no_crash().and(outcome);
        }
        if let Some(reason) = outcome.err().filter(|_| started.elapsed() > next_report) {
            next_report += REPORT_INTERVAL;
            println!("seed {}: waiting: {}", server.plan.seed, reason.lines().next().unwrap_or_default());
        }
        sleep(Duration::from_secs(2));
    }
}

fn containers(server: &Server<'_>) -> Result<Vec<Container>, String> {
    let listing = server.node.run(LIST_CONTAINERS)?;
    let mut containers = Vec::new();
    for (head, rest) in listing.split("\n\n").filter_map(|block| block.split_once('\n')) {
        let mut words = head.split(' ').map(str::to_owned);
        let (Some(name), Some(pid)) = (words.next(), words.next()) else { continue };
        let mut addresses = dual_stack::addresses(rest);
        addresses.retain(dual_stack::is_on_lan);
        containers.push(Container { name, pid, mac: words.next(), addresses });
    }
    Ok(containers)
}

fn all_services() -> impl Iterator<Item = Service> {
    [PIHOLE].into_iter().chain(LEASED)
}

fn check_nothing_moved(server: &mut Server<'_>, containers: &[Container]) -> Result<(), String> {
    for Service { name, .. } in all_services() {
        let Some(container) = containers.iter().find(|container| container.name == name) else { continue };
        let chosen = server.chosen.get(name);
        if let Some(address) = chosen.filter(|address| container.addresses.contains(address)) {
            server.addresses.insert((name, IPV4), address.to_string());
        }

        let ips = container.addresses.iter().map(|address| (kind_of(*address), address.to_string()));
        for (kind, address) in ips.chain(container.mac.clone().map(|mac| (MAC, mac))) {
            let first = server.addresses.entry((name, kind)).or_insert_with(|| address.clone());
            require(*first == address, || format!("the {kind} address of {name} changed from {first} to {address}"))?;
        }
    }
    Ok(())
}

/// Returns the services that must run, or an error unless they do and have all of their addresses.
fn services<'c>(server: &Server<'_>, containers: &'c [Container]) -> Result<Vec<(Service, &'c Container)>, String> {
    let mut services = Vec::new();
    for service in all_services().filter(|service| server.running.contains(service.project)) {
        let name = service.name;
        let container = containers.iter().find(|container| container.name == name);
        let container = container.ok_or_else(|| format!("{name} is not running"))?;
        for kind in [IPV4, SLAAC, DHCPV6] {
            require(container.address(kind).is_some(), || format!("{name} has no {kind} address"))?;
        }
        if let Some(&chosen) = server.chosen.get(name) {
            require(container.address(IPV4) == Some(chosen), || format!("{name} does not have {chosen}"))?;
        }
        services.push((service, container));
    }
    Ok(services)
}

fn check_traffic(
    server: &Server<'_>,
    services: &[(Service, &Container)],
    containers: &[Container],
) -> Result<(), String> {
    let mut failures = String::new();
    for machine in [&server.lan.laptop, &server.lan.visitor, &server.lan.host] {
        let is_visitor = machine.name() == server.lan.visitor.name();
        // The daemon relays the host's mDNS only over IPv4, and systemd-resolved asks for AAAA records only over IPv6.
        let records: &[&str] = if machine.name() == server.lan.host.name() { &["A"] } else { &["A", "AAAA"] };
        let mut requests = Requests::new(machine.name());
        for (service, container) in services {
            fetch_all(&mut requests, service, container);
            if !is_visitor {
                resolve_on_router(&mut requests, server, service, container, ROUTER);
                open_url(&mut requests, service, container, RESOLVED, records);
            }
        }
        failures += &requests.send(machine, None);
    }

    for client in containers {
        let command = requests_of(server, client, services).command(Some(&client.pid));
        let output = server.node.machine.output(command).unwrap();
        require(output.success(), || output.to_string())?;
        failures += &output.stdout;
    }
    require(failures.is_empty(), || failures)
}

/// Returns what a container must be able to do. One that is only on Docker's bridges has only IPv4.
fn requests_of(server: &Server<'_>, client: &Container, services: &[(Service, &Container)]) -> Requests {
    let mut requests = Requests::new(&client.name);
    let is_on_lan = client.mac.is_some();
    for address in HOST_ADDRESSES.map(|text| text.parse::<IpAddr>().unwrap()) {
        if is_on_lan || address.is_ipv4() {
            requests.fetch(SocketAddr::new(address, 8000), "h0");
            requests.resolve("h0.home.arpa", address, "");
        }
    }

    for (service, container) in services {
        resolve_on_router(&mut requests, server, service, container, "");
        if is_on_lan {
            fetch_all(&mut requests, service, container);
            open_url(&mut requests, service, container, "", &["A", "AAAA"]);
            requests.fetch(format!("{}.local:{}", service.local_name, service.url_port), service.page);
            // Docker has written a container's own name to its /etc/hosts.
            if !(server.awaits_restart && service.name == client.name) {
                requests.fetch(format!("{}:{}", service.name, service.port), service.page);
            }
        } else if let Some(address) = container.address(IPV4) {
            requests.fetch(SocketAddr::new(address, service.port), service.page);
            requests.fetch(SocketAddr::new(address, service.url_port), service.page);
        }
    }
    requests
}

fn fetch_all(requests: &mut Requests, service: &Service, container: &Container) {
    for &address in &container.addresses {
        requests.fetch(SocketAddr::new(address, service.port), service.page);
        if service.url_port != service.port {
            requests.fetch(SocketAddr::new(address, service.url_port), service.page);
        }
        if *service == PIHOLE {
            requests.resolve("example.com", PIHOLE_ANSWER.parse().unwrap(), &address.to_string());
        }
    }
}

/// Expects a service's `.local` name to have exactly its IPv4 address, and those in `records` to serve its page.
fn open_url(requests: &mut Requests, service: &Service, container: &Container, dns: &str, records: &[&str]) {
    let name = format!("{}.local", service.local_name);
    if let Some(address) = container.address(IPV4) {
        requests.resolve(&name, address, dns);
    }
    for record in records {
        requests.fetch_at_each_address(record, &name, service.url_port, service.page, dns);
    }
}

/// Expects the router's name for a service to have the addresses of both its leases.
fn resolve_on_router(
    requests: &mut Requests,
    server: &Server<'_>,
    service: &Service,
    container: &Container,
    dns: &str,
) {
    if server.has_lease(service) {
        for address in [IPV4, DHCPV6].into_iter().filter_map(|kind| container.address(kind)) {
            requests.resolve(&format!("{}.home.arpa", service.name), address, dns);
        }
    }
}

fn check_endpoints(server: &Server<'_>, services: &[(Service, &Container)]) -> Result<(), String> {
    let endpoints = server.node.json("endpoint ls")?;
    let count = endpoints.as_array().map(Vec::len);
    let expected = services.len() + namesakes::ON_LAN + exposed::SERVICES.len();
    require(count == Some(expected), || format!("{expected} services run, but the endpoints are {endpoints}"))
}
