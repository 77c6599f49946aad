//! A LAN with four DNS servers, whose answers tell them apart, and a host with one container runtime.

use std::cell::Cell;
use std::fmt;
use std::net::IpAddr;

use testkit::{DhcpServer, DnsServer, Host, Port, Process, Switch, TestDaemon, until};

use crate::dns::fixture::{Behavior, Upstream};
use crate::fixtures::testbed::{self, ContainerRuntime, Runtime};

pub(super) const HOSTS: &str = "192.168.1.1";
pub(super) const CHOSEN: &str = "192.168.1.2";
const LEASED: &str = "192.168.1.3";
const CONFIGURED: &str = "192.168.1.4";

/// The servers, each with its name in the table. The Nth one answers with 203.0.113.N.
const SERVERS: [(&str, &str); 4] = [(HOSTS, "host's"), (CHOSEN, "chosen"), (LEASED, "lease's"), (CONFIGURED, "filter")];

/// The host's address on the LAN, and on the other network that it has instead.
const HOST_ADDRESSES: [&str; 2] = ["192.168.1.10", "10.0.0.10"];

/// Writes the two files of systemd-resolved, from which runtimes learn of the server behind its stub.
const STUB_FILES: &str = "mkdir -p /run/systemd/resolve
    echo nameserver 192.168.1.1 >/run/systemd/resolve/resolv.conf
    printf 'nameserver 127.0.0.53\noptions edns0 trust-ad\n' >/etc/resolv.conf";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HostKind {
    /// The host is on the LAN, and lists the router in its resolv.conf.
    Plain,
    /// It asks the router through a stub resolver at systemd-resolved's address.
    Stub,
    /// It has no address on the LAN. It reaches the router from another network, which the lease's server ignores.
    NoAddress,
    /// It is a plain host whose `TRUNKLINE_DNS_SERVER` names a filter.
    Filtered,
}

/// The servers that have answered a container.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Answer {
    /// The one that answered its very first lookup.
    pub(super) first: &'static str,
    /// The one that answered a later lookup, and whose address it saw.
    later: &'static str,
    source: String,
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:7} {:9} {:7}", self.later, self.source, self.first)
    }
}

pub(super) struct Site<'a> {
    pub(super) runtime: &'a dyn ContainerRuntime,
    daemon: &'a TestDaemon<'a>,
    servers: Vec<Upstream>,
    /// The number of containers so far.
    count: Cell<u32>,
}

impl Site<'_> {
    pub(super) fn run(kind: HostKind, runtime: Runtime, test: impl FnOnce(&Site<'_>)) {
        let switch = Switch::plain().unwrap();
        let router = Host::new("router").unwrap();
        router.plug(&switch, "eth0", &Port::Plain).unwrap();
        let mut servers = Vec::new();
        for ((address, _), number) in SERVERS.into_iter().zip(1..) {
            router.add_address("eth0", &format!("{address}/24")).unwrap();
            servers.push(Upstream::start(&router, address, number, Behavior::Normal));
        }
        let options = [&format!("--dhcp-option=option:dns-server,{LEASED}"), "--no-ping"];
        let _dhcp = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.150,1h", &options).unwrap();

        let host = connect_host(kind, &switch, &router);
        let _stub = (kind == HostKind::Stub).then(|| start_stub(&host));
        let daemon = TestDaemon::start_with(&host, &testbed::daemon_flags(runtime)).unwrap();
        let flags: &[&str] = if kind == HostKind::Filtered { &["--server", CONFIGURED] } else { &[] };
        let _dns = DnsServer::start(&daemon, flags).unwrap();
        let runtime = testbed::start_runtime(runtime, &daemon);
        let _helpers = [runtime.start_api(), runtime.start_reference_dhcp()];
        test(&Site { runtime: &*runtime, daemon: &daemon, servers, count: Cell::new(0) });
    }

    /// Starts a container on `network`, which looks up one name at once and another one later.
    /// With `sorts_servers`, the later lookup takes the container's servers in the order of their addresses.
    pub(super) fn ask(&self, network: &str, settings: &[String], sorts_servers: bool) -> Answer {
        let name = format!("c{}", self.count.replace(self.count.get() + 1));
        let first = self.runtime.start_lookup(&name, network, settings, &format!("first.{name}.wild.test"));

        let mut container = self.runtime.container(&name);
        if sorts_servers {
            let mut lines = Vec::from_iter(container.resolv_conf.lines());
            lines.sort_unstable();
            container.resolv_conf = lines.join("\n");
        }
        let domain = format!("later.{name}.wild.test");
        let later = position(container.look_up(self.daemon.host(), &domain));
        let own = Vec::from_iter(container.interfaces().into_iter().flat_map(|interface| interface.addresses));
        let source = match later.and_then(|index| self.servers[index].client(&domain)) {
            Some(address) if own.iter().any(|own| own.addr() == address) => "container".to_owned(),
            Some(address) if HOST_ADDRESSES.contains(&address.to_string().as_str()) => "host".to_owned(),
            Some(address) => address.to_string(),
            None => "-".to_owned(),
        };

        let name_of = |index: Option<usize>| index.map_or("nobody", |index| SERVERS[index].1);
        Answer { first: name_of(position(first)), later: name_of(later), source }
    }

    /// Removes all containers and networks.
    pub(super) fn reset(&self) {
        self.runtime.clear();
        for network in self.daemon.ok(["network", "ls", "-q"]).unwrap().lines() {
            self.daemon.ok(["network", "rm", network]).unwrap();
        }
    }
}

/// Returns the position in [`SERVERS`] of the one that answers with `address`.
fn position(address: Option<IpAddr>) -> Option<usize> {
    (0..SERVERS.len()).find(|index| address == Some([203, 0, 113, *index as u8 + 1].into()))
}

fn connect_host(kind: HostKind, switch: &Switch, router: &Host) -> Host {
    let host = Host::new("host").unwrap();
    host.plug(switch, "eth0", &Port::Plain).unwrap();
    let [on_lan, elsewhere] = HOST_ADDRESSES.map(|address| format!("{address}/24"));
    if kind != HostKind::NoAddress {
        host.add_address("eth0", &on_lan).unwrap();
        host.add_route("0.0.0.0/0", HOSTS).unwrap();
        return host;
    }

    host.wire("eth1", router, "eth1").unwrap();
    router.add_address("eth1", "10.0.0.1/24").unwrap();
    host.add_address("eth1", &elsewhere).unwrap();
    host.add_route("0.0.0.0/0", "10.0.0.1").unwrap();
    let chain = format!("chain in {{ type filter hook input priority 0; iifname eth1 ip daddr {LEASED} drop; }}");
    router.run("nft", [format!("table ip lan {{ {chain}; }}")]).unwrap();
    host
}

fn start_stub(host: &Host) -> Process {
    host.run("sh", ["-ec", STUB_FILES]).unwrap();
    let flags = "--no-daemon --conf-file=/dev/null --no-hosts --resolv-file=/run/systemd/resolve/resolv.conf \
                 --listen-address=127.0.0.53 --bind-interfaces";
    let stub = Process::spawn(host, host.command("dnsmasq", flags.split_whitespace())).unwrap();
    until!(host.output("getent", ["ahostsv4", "www.example.test"]).unwrap().success());
    stub
}
