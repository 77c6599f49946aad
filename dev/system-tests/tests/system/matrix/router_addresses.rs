//! Tests which containers take an IPv6 address from a router's advertisements, as one table for each runtime.
//!
//! Such an address is public, so every cell must obey two rules:
//!
//! - Without `accept_ra=true`, a container takes one only if its runtime's own macvlan driver would give it one. On a
//!   Docker network without addresses, it takes one only if its own sysctl asks for IPv6.
//! - If a container has one, `status` lists it and says who can connect, and `explain` agrees.

use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};

use ipnet::IpNet;
use testkit::{DhcpServer, Host, Port, until};

use super::scene::ATTEMPT;
use crate::fixtures::testbed::{Container, Driver, Runtime, Testbed};

pub(super) const PREFIX: &str = "2001:db8:1::/64";

/// A way in which a container can enable IPv6. Its sysctls are below `net.ipv6.conf`.
struct Way {
    name: &'static str,
    sysctls: &'static [&'static str],
    /// Whether the container writes them itself, some time after it has started.
    is_late: bool,
}

const EVERYTHING: &[&str] = &["eth0.disable_ipv6=0", "eth0.accept_ra=2", "eth0.autoconf=1"];

/// The columns of the tables.
const WAYS: [Way; 7] = [
    Way { name: "nothing", sysctls: &[], is_late: false },
    Way { name: "all", sysctls: &["all.disable_ipv6=0"], is_late: false },
    Way { name: "interface", sysctls: &["eth0.disable_ipv6=0"], is_late: false },
    Way { name: "accept", sysctls: &["eth0.accept_ra=2"], is_late: false },
    Way { name: "everything", sysctls: EVERYTHING, is_late: false },
    Way { name: "late", sysctls: &["all.disable_ipv6=0"], is_late: true },
    Way { name: "late-everything", sysctls: EVERYTHING, is_late: true },
];

const DOCKER: &str = "
                             nothing  all  interface  accept  everything  late  late-everything
IPv4                         -        -    yes        -       yes         yes   yes
dual-stack                   yes      yes  yes        yes     yes         yes   yes
addressless                  -        -    yes        yes     yes         -     yes
IPv4 accept_ra=true          yes      yes  yes        yes     yes         yes   yes
IPv4 accept_ra=false         -        -    -          -       yes         -     yes
addressless accept_ra=false  -        -    -          -       yes         -     yes
";

/// Docker before version 28 writes a container's sysctls just after it has attached the container, when Trunkline
/// writes its own. A question mark shows where both write the same key. The rules hold whichever comes last.
const OLD_DOCKER: &str = "
                             nothing  all  interface  accept  everything  late  late-everything
IPv4                         -        yes  yes        -       yes         yes   yes
dual-stack                   yes      yes  yes        yes     yes         yes   yes
addressless                  -        -    -          ?       ?           -     yes
IPv4 accept_ra=true          yes      yes  yes        yes     yes         yes   yes
IPv4 accept_ra=false         -        -    -          -       ?           -     yes
addressless accept_ra=false  -        -    -          -       ?           -     yes
";

const PODMAN: &str = "
                             nothing  all  interface  accept  everything  late  late-everything
IPv4                         -        -    -          -       yes         -     yes
dual-stack                   -        -    -          -       yes         -     yes
addressless                  -        -    -          -       yes         -     yes
IPv4 accept_ra=true          yes      yes  yes        yes     yes         yes   yes
IPv4 accept_ra=false         -        -    -          -       yes         -     yes
addressless accept_ra=false  -        -    -          -       yes         -     yes
";

const CNI: &str = "
                             nothing  all  interface  accept  everything  late  late-everything
IPv4                         -        yes  yes        -       yes         yes   yes
dual-stack                   -        -    -          -       yes         -     yes
addressless                  -        -    -          -       yes         -     yes
IPv4 accept_ra=true          yes      yes  yes        yes     yes         yes   yes
IPv4 accept_ra=false         -        -    -          -       yes         -     yes
addressless accept_ra=false  -        -    -          -       yes         -     yes
";

/// The kinds of network, and the option that each has besides its parent.
const ROWS: [(&str, &str); 6] = [
    ("IPv4", ""),
    ("dual-stack", ""),
    ("addressless", ""),
    ("IPv4", "accept_ra=true"),
    ("IPv4", "accept_ra=false"),
    ("addressless", "accept_ra=false"),
];

/// The testbed with a router that advertises [`PREFIX`], and admits connections from a client on the internet.
pub(super) struct Home<'a> {
    bed: &'a Testbed<'a>,
    internet: Host,
    is_old_docker: bool,
}

impl<'a> Home<'a> {
    pub(super) fn new(bed: &'a Testbed<'a>) -> Self {
        let internet = add_internet(bed.router);
        let is_old_docker = bed.kind == Runtime::Docker && bed.runtime.reference_version() < 28;
        Self { bed, internet, is_old_docker }
    }

    /// Creates a network. Trunkline's has subnet number 1, and that of the runtime's own driver has number 2.
    pub(super) fn create_network(&self, name: &str, driver: Driver, kind: &str, option: &str) {
        let runtime = self.bed.runtime;
        let (parent, number) = if driver == Driver::Reference { ("eth2", 2) } else { ("eth0", 1) };
        let mut flags = format!("--opt=parent={parent}");
        if !option.is_empty() {
            flags += &format!(" --opt={option}");
        }
        if kind != "addressless" {
            flags += &format!(" --subnet=192.168.{number}.0/24 --gateway=192.168.{number}.1");
        }
        if kind == "dual-stack" {
            flags += &format!(" --subnet=fd00:{number}::/64 --gateway=fd00:{number}::1");
        }

        let mut settings = runtime.network_settings(name, &flags);
        if self.bed.kind == Runtime::Docker && (driver == Driver::Reference || kind == "addressless") {
            settings.retain(|flag| flag != "--ipam-driver=trunkline" && !flag.starts_with("--opt=name="));
        }
        if kind == "addressless" {
            settings.push(match self.bed.kind {
                Runtime::Docker if self.is_old_docker => "--ipam-driver=null --opt=dhcp=false".into(),
                Runtime::Docker => "--ipv4=false".into(),
                Runtime::Podman => "--ipam-driver=none".into(),
                _ => r#"{"ipam": {}}"#.into(),
            });
        }
        runtime.create_network(name, driver, &settings).unwrap();
    }

    /// Starts a container for each of the [`WAYS`].
    fn start_containers(&self, network: &str) -> Vec<Container> {
        let mut containers = Vec::new();
        for way in &WAYS {
            let name = format!("{network}-{}", way.name);
            let sysctls = if way.is_late { &[] } else { way.sysctls };
            self.bed.runtime.start(&name, network, &self.sysctl_flags(network, sysctls)).unwrap();
            let container = self.bed.runtime.container(&name);
            // With CNI, the next plugin in the chain writes them.
            if self.bed.kind == Runtime::Cni {
                write_sysctls(&container, sysctls);
            }
            containers.push(container);
        }
        containers
    }

    fn sysctl_flags(&self, network: &str, sysctls: &[&str]) -> Vec<String> {
        let names = sysctls.iter().map(|sysctl| format!("net.ipv6.conf.{sysctl}"));
        let is_for_interface = sysctls.iter().any(|sysctl| sysctl.starts_with("eth0."));
        match self.bed.kind {
            Runtime::Cni => Vec::new(),
            Runtime::Docker if is_for_interface && !self.is_old_docker => {
                let list = Vec::from_iter(names).join(",").replace("eth0", "IFNAME");
                vec![format!("--network=name={network},\"driver-opt=com.docker.network.endpoint.sysctls={list}\"")]
            }
            _ => names.map(|name| format!("--sysctl={name}")).collect(),
        }
    }

    /// Waits until the router has sent an advertisement to all devices, which proves that a container has ignored it.
    fn await_advertisement(&self) {
        let witness = Host::new("witness").unwrap();
        // The router would answer a solicitation only to its sender.
        for (key, value) in [("router_solicitations", "0"), ("accept_ra", "1"), ("accept_dad", "1")] {
            witness.sysctl(&format!("net/ipv6/conf/default/{key}"), value).unwrap();
        }
        witness.plug(self.bed.switch, "eth0", &Port::Plain).unwrap();
        let addresses = || witness.run("ip", ["-6", "address", "show", "to", PREFIX, "-tentative"]).unwrap().stdout;
        until!(addresses().contains("inet6"));
    }

    fn is_listed(&self, address: &str) -> bool {
        self.bed.daemon.cli(["status", "--all"]).unwrap().stdout.contains(address)
    }

    /// Returns whether `status` says that the internet can connect to any port of a container.
    fn is_said_to_be_open(&self, name: &str) -> bool {
        let status = self.bed.daemon.cli(["status"]).unwrap().stdout;
        let row = status.lines().find(|line| line.trim_start_matches("default/").starts_with(&format!("{name} ")));
        row.unwrap_or_else(|| panic!("{name} is missing:\n{status}")).contains("internet (IPv6): all")
    }

    /// Asserts that `status` and `explain` tell the truth about a container's address from the router.
    fn assert_is_known(&self, name: &str, container: &Container, address: IpAddr) {
        let _server = container.netns.enter(|| TcpListener::bind("[::]:80")).unwrap().unwrap();
        let server = SocketAddr::new(address, 80);
        let connects = |client: &Host| client.enter(|| TcpStream::connect_timeout(&server, ATTEMPT)).unwrap().is_ok();
        until!(connects(self.bed.router));

        until(&format!("status lists {address} for {name}"), || self.is_listed(&address.to_string()));
        until(&format!("status says who reaches {name}"), || self.is_said_to_be_open(name) == connects(&self.internet));
        let explained = self.bed.daemon.cli(["explain", &server.to_string()]).unwrap();
        assert!(explained.success(), "{name}: {explained}");

        write_sysctls(container, &["all.disable_ipv6=1"]);
        until(&format!("{name} is no longer listed with {address}"), || !self.is_listed(&address.to_string()));
    }

    /// Runs one row of the table, and returns which containers have taken an address.
    fn run_row(&self, kind: &str, option: &str) -> Vec<bool> {
        let is_docker_without_addresses = self.bed.kind == Runtime::Docker && kind == "addressless";
        let mut theirs = Vec::new();
        if option.is_empty() && !is_docker_without_addresses {
            self.create_network("theirs", Driver::Reference, kind, "");
            theirs = self.start_containers("theirs");
        }

        // Docker's own driver fails to start a container that gets an advertised default route too early.
        let _radvd = DhcpServer::radvd_with_prefix(self.bed.router, PREFIX).unwrap();
        self.create_network("ours", Driver::Trunkline("macvlan"), kind, option);
        let ours = self.start_containers("ours");

        self.await_advertisement();
        for (way, container) in WAYS.iter().cycle().zip(ours.iter().chain(&theirs)) {
            if way.is_late {
                write_sysctls(container, way.sysctls);
            }
        }
        self.await_advertisement();

        let mut row = Vec::new();
        for (column, way) in WAYS.iter().enumerate() {
            let name = format!("ours-{}", way.name);
            let taken = address_from_router(&ours[column]);
            row.push(taken.is_some());
            if let Some(address) = taken {
                let is_allowed = theirs.get(column).is_none_or(|theirs| address_from_router(theirs).is_some());
                assert!(is_allowed, "{kind}: the runtime's own driver gives {name} no address");
                self.assert_is_known(&name, &ours[column], address);
            }
        }
        self.bed.reset();
        row
    }
}

/// Gives `router` an address in [`PREFIX`], and returns a client beyond it.
pub(super) fn add_internet(router: &Host) -> Host {
    let internet = Host::new("internet").unwrap();
    router.wire("wan", &internet, "eth0").unwrap();
    router.add_address("eth0", "2001:db8:1::1/64").unwrap();
    router.add_address("wan", "2001:db8:ffff::1/64").unwrap();
    internet.add_address("eth0", "2001:db8:ffff::2/64").unwrap();
    internet.add_route("::/0", "2001:db8:ffff::1").unwrap();
    internet
}

fn write_sysctls(container: &Container, sysctls: &[&str]) {
    for sysctl in sysctls {
        let (key, value) = sysctl.split_once('=').unwrap();
        let path = format!("/proc/sys/net/ipv6/conf/{}", key.replace('.', "/"));
        container.netns.enter(|| std::fs::write(path, value)).unwrap().unwrap();
    }
}

pub(super) fn address_from_router(container: &Container) -> Option<IpAddr> {
    let prefix: IpNet = PREFIX.parse().unwrap();
    container.interface().addresses.iter().map(IpNet::addr).find(|address| prefix.contains(address))
}

fn run(runtime: Runtime) {
    Testbed::run(runtime, |bed| {
        let home = Home::new(bed);
        let expected = match runtime {
            Runtime::Docker if home.is_old_docker => OLD_DOCKER,
            Runtime::Docker => DOCKER,
            Runtime::Podman => PODMAN,
            _ => CNI,
        };

        let mut table = format!("\n{:29}{}\n", "", WAYS.map(|way| way.name).join("  "));
        for (kind, option) in ROWS {
            let mut line = format!("{:29}", format!("{kind} {option}"));
            for (way, has_address) in WAYS.iter().zip(home.run_row(kind, option)) {
                line += &format!("{:1$}", if has_address { "yes" } else { "-" }, way.name.len() + 2);
            }
            println!("{line}");
            table += &format!("{}\n", line.trim_end());
        }

        let cells = |table: &str| Vec::from_iter(table.split_whitespace().map(str::to_owned));
        let is_right = cells(expected).iter().zip(cells(&table)).all(|(wanted, got)| wanted == "?" || *wanted == got);
        assert!(is_right && cells(expected).len() == cells(&table).len(), "expected:{expected}\ngot:{table}");
    });
}

#[test]
fn docker_containers_take_addresses_only_by_the_rule() {
    run(Runtime::Docker);
}

#[test]
fn podman_containers_take_addresses_only_by_the_rule() {
    run(Runtime::Podman);
}

#[test]
fn cni_containers_take_addresses_only_by_the_rule() {
    run(Runtime::Cni);
}
