//! Tests `.local` names with real clients and responders. `matrix::` covers the other runtimes.

mod conflicts;
mod explain;

use std::net::IpAddr;
use std::time::Duration;

use model::MacAddr;
use packet::Frame;
use serde_json::Value;
use testkit::{DnsServer, Host, Machine, until, until_eq};

use crate::dns::fixture::{Behavior, Upstream};
use crate::fixtures::host::{TestHost, lan};
use crate::fixtures::mdns::{self, Avahi};
use crate::fixtures::testbed::{Container, Driver, HOST_ADDRESS, Runtime, Testbed};

const LAN: &str = "--opt=parent=eth0 --opt=mdns=true --subnet=192.168.1.0/24 --gateway=192.168.1.1 \
                   --ip-range=192.168.1.128/28 --subnet=fd00:1::/64 --gateway=fd00:1::1 --ip-range=fd00:1::100/120";
const ROUTER: &str = "192.168.1.1";

fn create_network(bed: &Testbed<'_>, name: &str, flags: &str) {
    let settings = bed.runtime.network_settings(name, flags);
    bed.runtime.create_network(name, Driver::Trunkline("macvlan"), &settings).unwrap();
}

/// Starts a container on `lan`, and returns it with its IPv4 and IPv6 address.
fn start(bed: &Testbed<'_>, name: &str, flags: &str) -> (Container, IpAddr, IpAddr) {
    bed.runtime.start(name, "lan", &bed.runtime.container_settings(flags)).unwrap();
    let container = bed.runtime.container(name);
    let addresses = container.interface().addresses;
    (container, addresses[0].addr(), addresses[1].addr())
}

/// Returns the flags that Compose passes for a service.
fn service(project: &str, name: &str) -> String {
    let label = "--label=com.docker.compose";
    format!("{label}.project={project} {label}.service={name} --network-alias={name}")
}

/// Returns the names that a container holds, separated by spaces.
fn names(bed: &Testbed<'_>, container: &str) -> String {
    let all: Vec<Value> = serde_json::from_str(&bed.trunkline("endpoint ls --format json").unwrap()).unwrap();
    let endpoint = all.iter().find(|endpoint| endpoint["name"] == container);
    let held = endpoint.and_then(|endpoint| endpoint["mdns_names"].as_array()).into_iter().flatten();
    held.map(|name| name.as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn await_names(bed: &Testbed<'_>, container: &str, expected: &str) {
    until_eq(&format!("the names of {container}"), &expected, || names(bed, container));
}

/// Returns the output of `trunkline check`, which must pass, on one line.
fn check(bed: &Testbed<'_>) -> String {
    let output = bed.daemon.cli(["check", "-v"]).unwrap();
    assert!(output.success(), "{}{}", output.stdout, output.stderr);
    [output.stdout, output.stderr].concat().split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn avahi_and_resolved_find_a_docker_service_until_it_stops() {
    Testbed::run(Runtime::Docker, |bed| {
        create_network(bed, "lan", LAN);
        let laptop = Host::joined("laptop", bed.switch, "192.168.1.20/24").unwrap();
        laptop.add_address("eth0", "fd00:1::20/64").unwrap();
        let machine = Machine::boot(&laptop).unwrap();
        let enable = r"mkdir -p /etc/systemd/resolved.conf.d
            printf '[Resolve]\nMulticastDNS=yes\n' >/etc/systemd/resolved.conf.d/zz.conf
            systemctl restart systemd-resolved && resolvectl mdns eth0 yes";
        machine.ok(enable).unwrap();
        let phone = Avahi::start(&bed.router.path(), "phone");

        let flags = format!("{} --hostname=tv --network-alias=films", service("media", "jellyfin"));
        let (_, ipv4, ipv6) = start(bed, "media-jellyfin-1", &flags);
        await_names(bed, "media-jellyfin-1", "jellyfin.local tv.local films.local media-jellyfin-1.local");
        assert!(check(bed).contains(".local name (1)"));

        // These have missed the announcements, and must ask.
        machine.ok("resolvectl flush-caches").unwrap();
        let on_host = Avahi::start(&bed.host.path(), "server");
        for (family, flag, address) in [("IPV4", "-4", ipv4), ("IPV6", "-6", ipv6)] {
            for avahi in [&phone, &on_host] {
                until!(avahi.resolve(family, "jellyfin.local") == Some(address));
            }
            let query = format!("resolvectl query {flag} -p mdns tv.local");
            until!(machine.ok(&query).is_ok_and(|found| found.contains(&address.to_string())));
        }
        until_eq("the host's one-shot query", &[ipv4], || mdns::ask(bed.host, HOST_ADDRESS, "films"));
        on_host.assert_undisturbed();

        // Without a goodbye, the record would stay for two minutes. Count attempts, because time proves nothing.
        bed.runtime.remove("media-jellyfin-1").unwrap();
        let mut attempts = (0..20).inspect(|_| std::thread::sleep(Duration::from_millis(500)));
        assert!(attempts.any(|_| phone.resolve("IPV4", "jellyfin.local").is_none()));
    });
}

#[test]
fn docker_containers_resolve_the_lan_unless_they_are_isolated() {
    Testbed::run(Runtime::Docker, |bed| {
        let printer = Host::joined("printer", bed.switch, "192.168.1.30/24").unwrap();
        let _responders = [Avahi::start(&printer.path(), "printer"), Avahi::start(&bed.host.path(), "server")];
        create_network(bed, "lan", LAN);
        let (web, ..) = start(bed, "web", "");
        let (_, db, _) = start(bed, "db", "");

        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        for (name, expected) in [("printer", address("192.168.1.30")), ("server", address(HOST_ADDRESS)), ("db", db)] {
            until(&format!("{name}.local resolves"), || web.resolve(&format!("{name}.local")).contains(&expected));
        }

        // A unicast zone has precedence over a device, also if Docker forwards the query.
        let _zone = Upstream::start(&printer, "192.168.1.30", 7, Behavior::Normal);
        let _impostor = Avahi::start(&bed.router.path(), "dc");
        let (member, ..) = start(bed, "member", "--dns=192.168.1.30");
        until!(member.resolve("dc.local").contains(&address("203.0.113.7")));
        until!(member.resolve("printer.local").contains(&address("192.168.1.30")));

        create_network(bed, "vault", "--opt=parent=eth0 --opt=mdns=true --internal --subnet=192.168.2.0/24");
        let wire = printer.capture("eth0").unwrap();
        bed.runtime.start("safe", "vault", &[]).unwrap();
        let safe = bed.runtime.container("safe");
        until!(!safe.resolve("safe.vault.internal").is_empty());
        assert_eq!(safe.resolve("printer.local"), Vec::<std::net::IpAddr>::new());
        let own = safe.interface().addresses[0].addr();
        assert_eq!(wire.count(|frame| mdns::sender(frame) == Some(own)), 0);

        let policy = tempfile::NamedTempFile::new().unwrap();
        let deny = "apiVersion: trunkline/v1\nkind: NetworkPolicy\nmetadata: {name: deny}\n\
                    spec: {containerSelector: {}, policyTypes: [Egress]}\n";
        std::fs::write(&policy, deny).unwrap();
        bed.trunkline(&format!("policy apply -f {}", policy.path().display())).unwrap();
        until!(web.resolve("printer.local").is_empty() && web.resolve("db.local").contains(&db));
    });
}

/// The CNI plugin `tuning` changes the MAC address while the first announcements are still being sent.
#[test]
fn replaced_mac_address_is_never_announced() {
    const NEW: MacAddr = MacAddr([2, 0, 0x5e, 0, 0x53, 1]);

    Testbed::run(Runtime::Cni, |bed| {
        create_network(bed, "lan", LAN);
        let wire = bed.router.capture("eth0").unwrap();
        let (web, address, _) = start(bed, "web", "");
        let old: MacAddr = web.interface().mac.parse().unwrap();
        web.ip(&format!("link set eth0 address {NEW}"));

        let is_announcement = |frame: &Frame| frame.source == NEW && frame.to_string().contains("Announcement");
        until!(wire.count(is_announcement) >= 3);
        until!(mdns::ask(bed.router, ROUTER, "web") == [address]);
        assert!(wire.count(|frame| frame.source == NEW && mdns::sender(frame) == Some(address)) > 0);

        let frames = wire.frames();
        let later = frames.iter().skip_while(|frame| !is_announcement(frame));
        assert_eq!(later.filter(|frame| frame.source == old && mdns::sender(frame).is_none()).count(), 0);
    });
}

#[test]
fn idle_containers_send_nothing_until_the_link_returns() {
    let (_switch, host, router) = lan();
    router.add_address("eth0", "192.168.1.1/24").unwrap();
    let mut fixture = TestHost::start(&host);
    let _server = DnsServer::start(&fixture.daemon, &[]).unwrap();
    fixture.ok("network create -o parent=eth0 -o mdns=true -o probe=false --subnet 192.168.1.0/24 lan");
    for number in 0..100 {
        fixture.ok(&format!("run -d --net lan --name c{number} sleep 3600"));
    }
    let held = |fixture: &TestHost| fixture.ok("endpoint ls --format json").matches(".local\"").count();
    until_eq("the number of names", &100, || held(&fixture));

    // The second announcements may still be due.
    let wire = router.capture("eth0").unwrap();
    let sent = || wire.count(|frame| mdns::sender(frame).is_some());
    let mut quiet = None;
    until("the announcements end", || {
        std::thread::sleep(Duration::from_secs(2));
        quiet.replace(sent()) == quiet
    });
    fixture.daemon.restart().unwrap();
    until_eq("the number of names", &100, || held(&fixture));
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(Some(sent()), quiet);

    host.set_down("eth0").unwrap();
    until_eq("the number of names", &0, || held(&fixture));
    host.set_up("eth0").unwrap();
    until_eq("the number of names", &100, || held(&fixture));
    until!(!mdns::ask(&router, ROUTER, "c99").is_empty());

    fixture.ok("network update -o mdns=false lan");
    assert_eq!((held(&fixture), mdns::ask(&router, ROUTER, "c99")), (0, vec![]));
}
