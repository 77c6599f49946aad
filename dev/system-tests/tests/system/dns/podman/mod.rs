//! Tests a Podman container that is on a Trunkline network and on one of Podman's own bridges, with aardvark-dns.

mod api;
mod chosen;
mod leases;
mod projects;
mod resolvers;
mod search_domains;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use rustix::process::{Pid, Signal, kill_process};
use testkit::{DhcpServer, DnsServer, Host, Output, Podman, Switch, TestDaemon, until, until_eq};

use super::fixture::{Behavior, REFUSED, Upstream};
use super::parse_answer;
use crate::fixtures::{advice, bin_dir, host};

const WWW: &str = "www.example.test";
const TRUNKLINE: &str = "169.254.53.53";
const LAN: &str = "-o parent=eth0 -o mdns=true --subnet 192.168.1.0/24 --ip-range 192.168.1.128/25 lan";

/// A host with Podman and the DNS server, on a LAN whose router gives public names the address 203.0.113.1.
struct Fixture<'h> {
    daemon: TestDaemon<'h>,
    podman: Podman<'h>,
    server: Option<DnsServer<'h>>,
}

impl<'h> Fixture<'h> {
    /// Creates the network `lan` from `flags`, and the dual-stack bridge `back` with a container `db` at 10.89.0.2.
    fn start(daemon: TestDaemon<'h>, podman: Podman<'h>, flags: &str) -> Self {
        let server = Some(DnsServer::start(&daemon, &[]).unwrap());
        daemon.ok(format!("network create {flags}").split(' ')).unwrap();
        let fixture = Self { daemon, podman, server };
        fixture.ok("network create -d trunkline-macvlan -o network=lan lan");
        fixture.ok("network create --subnet 10.89.0.0/24 --subnet fd00:89::/64 back");
        fixture.run("db", "--network back:ip=10.89.0.2,ip=fd00:89::2,alias=db.example.test");
        fixture
    }

    fn ok(&self, line: &str) -> String {
        self.podman.ok(line).unwrap_or_else(|error| panic!("{error}\n{}", self.daemon.log()))
    }

    fn run(&self, name: &str, options: &str) {
        self.ok(&format!("run -d --name {name} {options} busybox sleep 100000"));
    }

    fn pid(&self, container: &str) -> String {
        self.ok(&format!("inspect -f {{{{.State.Pid}}}} {container}"))
    }

    /// Returns the servers in the resolv.conf of `container`.
    fn servers(&self, container: &str) -> String {
        let text = fs::read_to_string(format!("/proc/{}/root/etc/resolv.conf", self.pid(container))).unwrap();
        text.lines().filter_map(|line| line.strip_prefix("nameserver ")).collect::<Vec<_>>().join(" ")
    }

    /// Asks `server` from the network namespace of `container`. Returns the record data, or else the response code.
    fn dig(&self, container: &str, server: &str, question: &str) -> String {
        parse_answer(&self.run_dig(container, server, question))
    }

    fn run_dig(&self, container: &str, server: &str, question: &str) -> Output {
        let pid = self.pid(container);
        let line = format!("--net --target {pid} dig +tries=1 +time=3 @{server} {question}");
        self.daemon.host().output("nsenter", line.split(' ')).unwrap()
    }

    /// Returns the output of a `trunkline` command without its line breaks.
    fn output(&self, command: &str) -> String {
        host::unwrapped(&self.daemon.cli(command.split(' ')).unwrap().stdout)
    }

    fn signal_aardvark(&self, signal: &str) {
        let script = format!("kill {signal} $(cat /run/containers/networks/aardvark-dns/aardvark.pid)");
        self.daemon.host().run("sh", ["-c", &script]).unwrap();
    }

    /// Asserts that each of the container's DNS `servers` gives the expected answers.
    fn assert_answers(&self, container: &str, servers: &[&str], answers: &[(&str, &str)]) {
        for server in servers {
            for (question, expected) in answers {
                assert_eq!(self.dig(container, server, question), *expected, "{question} at {server}");
            }
        }
    }
}

/// Returns a switch, a host, and a router with its DNS server.
fn lan() -> (Switch, Host, Host, Upstream) {
    let switch = Switch::plain().unwrap();
    let host = Host::joined("host", &switch, "192.168.1.10/24").unwrap();
    host.add_route("0.0.0.0/0", "192.168.1.1").unwrap();
    let router = Host::joined("router", &switch, "192.168.1.1/24").unwrap();
    let upstream = Upstream::start(&router, "192.168.1.1", 1, Behavior::Normal);
    (switch, host, router, upstream)
}

/// Starts the fixture for root, with `web` and another project's `db` on `lan`.
fn start_as_root(host: &Host) -> Fixture<'_> {
    let daemon = TestDaemon::start(host).unwrap();
    let podman = Podman::start(&daemon, &bin_dir().join("trunkline-netavark")).unwrap();
    let fixture = Fixture::start(daemon, podman, LAN);
    fixture.run("web", "--network lan:ip=192.168.1.20");
    fixture.run("wiki-db", "--network lan:ip=192.168.1.21,alias=db");
    until_eq("web.local", &"192.168.1.20", || fixture.dig("wiki-db", "169.254.53.53", "web.local"));
    fixture
}

#[test]
fn every_server_knows_the_names_of_both_networks() {
    let (_switch, host, router, _upstream) = lan();
    router.add_address("eth0", "192.168.1.2/24").unwrap();
    let _chosen = Upstream::start(&router, "192.168.1.2", 2, Behavior::Normal);
    let fixture = start_as_root(&host);

    // The very first lookups must be right, and the C library must agree with the order that Podman happens to choose.
    for _ in 0..4 {
        let script = "for name in db web web.local; do ping -c 1 $name | busybox head -1; done 2>&1";
        let run = ["run", "--rm", "--network=lan", "--network=back", "busybox", "sh", "-c", script];
        let output = fixture.podman.podman(run).unwrap().stdout;
        let addresses = Vec::from_iter(output.lines().filter_map(|line| line.split(['(', ')']).nth(1)));
        assert!(matches!(addresses[..], ["10.89.0.2" | "fd00:89::2", "192.168.1.20", "192.168.1.20"]), "{output}");
    }

    fixture.run("app", "--network lan --network back --dns 192.168.1.2");
    let answers = [
        ("db", "10.89.0.2"),
        ("db.dns.podman", "10.89.0.2"),
        ("db.dns.trunkline", "db. 10.89.0.2"),
        ("db.example.test", "10.89.0.2"),
        ("db.lan", "192.168.1.21"),
        ("web.dns.podman", "NXDOMAIN"),
        ("web.dns.trunkline", "web. 192.168.1.20"),
        ("web.local", "192.168.1.20"),
        ("www.example.test", "203.0.113.2"),
        ("+tcp db", "10.89.0.2"),
    ];
    fixture.assert_answers("app", &["169.254.53.53", "10.89.0.1", "fd00:89::1"], &answers);
    fixture.assert_answers("app", &["10.89.0.1"], &[("+tcp web", "192.168.1.20")]);

    // A database that is restarting must not be replaced by another project's.
    fixture.ok("stop -t 0 db");
    fixture.assert_answers("app", &["169.254.53.53"], &[("db.dns.trunkline", "NXDOMAIN"), ("db", "NXDOMAIN")]);
    fixture.ok("start db");
    fixture.assert_answers("app", &["169.254.53.53"], &[("db", "10.89.0.2")]);

    // A container that is not on the bridge must not see its names.
    let answers = [("db", "192.168.1.21"), ("db.dns.podman", "NXDOMAIN"), ("www.example.test", "203.0.113.1")];
    fixture.assert_answers("web", &["169.254.53.53"], &answers);

    // A bridge can be newer than the container. An internal one must not take the public names away.
    fixture.ok("network create --internal --subnet 10.90.0.0/24 inner");
    fixture.run("cache", "--network inner:ip=10.90.0.2");
    fixture.ok("network connect inner web");
    until_eq("wiki-db", &"192.168.1.21", || fixture.dig("web", "10.90.0.1", "wiki-db"));
    let answers = [("cache", "10.90.0.2"), ("db", "192.168.1.21"), ("www.example.test", "203.0.113.1")];
    fixture.assert_answers("web", &["169.254.53.53", "10.90.0.1"], &answers);
    let report = advice::finished_check(&fixture.daemon, "");
    assert!(report.success() && !report.stdout.contains("[dns_"), "{report}");
}

/// Asserts that `app` gets no response for the names that the database on its bridge may have.
fn assert_no_response(fixture: &Fixture<'_>) {
    // `dig` exits with this code if no server responds.
    const NO_REPLY: Option<i32> = Some(9);
    for (server, name) in [("169.254.53.53", "db"), ("10.89.0.1", "db.dns.podman"), ("10.89.0.1", "+time=5 db.local")] {
        let output = fixture.run_dig("app", server, name);
        assert_eq!(output.code(), NO_REPLY, "{output}");
    }
}

#[test]
fn silence_of_aardvark_dns_is_no_answer_and_is_diagnosed() {
    let (_switch, host, _router, _upstream) = lan();
    let fixture = start_as_root(&host);
    fixture.run("app", "--network lan --network back");

    fixture.signal_aardvark("-STOP");
    assert_no_response(&fixture);
    assert_eq!(fixture.dig("web", "169.254.53.53", "db"), "192.168.1.21", "web is not on the bridge");
    fixture.signal_aardvark("-CONT");
    assert_eq!(fixture.dig("app", "169.254.53.53", "db"), "10.89.0.2");

    let chain = "chain in { type filter hook input priority 0; iifname podman* udp dport 53 drop; }";
    host.run("nft", [format!("table inet fw {{ {chain}; }}")]).unwrap();
    assert_no_response(&fixture);
    for destination in ["db:80", "www.example.test"] {
        let explained = fixture.output(&format!("explain app {destination}"));
        assert!(explained.contains("[firewall_drop]"), "{explained}");
    }
    let report = advice::finished_check(&fixture.daemon, "");
    assert!(host::unwrapped(&report.stdout).contains("inet fw"), "{report}");
    host.run("nft", ["delete table inet fw"]).unwrap();

    // Many hosts have another socket on that port, which belongs to systemd-resolved.
    let _stub = Upstream::start(&host, "127.0.0.53", 53, Behavior::Normal);
    fixture.signal_aardvark("-KILL");
    assert_no_response(&fixture);
    let report = advice::finished_check(&fixture.daemon, "");
    if let Err(error) = fixture.podman.ok(&advice::arguments(&report.stdout, "podman network reload")) {
        // Podman 6.1 fails to reload a static address on its own bridge. The guide says to repeat that reload.
        assert!(error.to_string().contains("IPAM error: requested ip address 10.89.0.2"), "{error}");
        fixture.ok("network reload db");
    }
    until_eq("db after the reload", &"10.89.0.2", || fixture.dig("app", "169.254.53.53", "db"));
}

#[test]
fn chosen_server_is_the_only_upstream_server() {
    let (switch, host, router, of_host) = lan();
    let [leased, chosen] = [3, 2].map(|number| {
        router.add_address("eth0", &format!("192.168.1.{number}/24")).unwrap();
        Upstream::start(&router, &format!("192.168.1.{number}"), number, Behavior::Normal)
    });
    let dhcp = Host::joined("dhcp", &switch, "192.168.1.4/24").unwrap();
    let flags = [
        "--dhcp-range=192.168.1.100,192.168.1.110",
        "--dhcp-option=option:dns-server,192.168.1.3",
        "--dhcp-option=option:domain-search,home.test",
        "--no-ping",
    ];
    let _dhcp = DhcpServer::home_router(&dhcp, &flags).unwrap();
    let daemon = TestDaemon::start(&host).unwrap();
    let podman = Podman::start(&daemon, &bin_dir().join("trunkline-netavark")).unwrap();
    let fixture = Fixture::start(daemon, podman, "-o parent=eth0 -o mdns=true -o dhcp=true lan");
    fixture.ok("network create --internal inner");
    let servers = ["169.254.53.53"];

    // Without a choice, the lease's server comes before the host's.
    fixture.run("plain", "--network lan --network back");
    fixture.assert_answers("plain", &servers, &[("nas.home.test", "203.0.113.3"), ("www.example.test", "203.0.113.3")]);
    assert!(fixture.dig("plain", servers[0], "-x 10.89.0.2").contains("db."));

    fixture.run("app", "--network lan --network back --dns 192.168.1.2");
    fixture.run("confined", "--network lan --network inner --dns 192.168.1.2");
    fixture.ok("network update --dns-add 192.168.1.2 back");
    let containers = ["plain", "app", "confined"];
    for container in containers {
        let answers = [("nas.home.test", "203.0.113.2"), ("www.example.test", "203.0.113.2")];
        fixture.assert_answers(container, &servers, &answers);
    }

    for behavior in [REFUSED, Behavior::Silent] {
        chosen.set(behavior);
        for container in containers {
            fixture.run_dig(container, servers[0], "private.wild.test");
        }
    }
    assert_eq!([of_host.queries("private"), leased.queries("private")], [0, 0]);
    let explained = fixture.output("explain app www.example.test");
    assert!(explained.contains("192.168.1.2"), "{explained}");
    let report = advice::finished_check(&fixture.daemon, "");
    assert!(host::unwrapped(&report.stdout).contains("DNS server 192.168.1.2"), "{report}");
}

#[test]
fn server_that_replaces_trunklines_is_reported() {
    let (_switch, host, _router, _upstream) = lan();
    let fixture = start_as_root(&host);
    let refusal =
        fixture.podman.podman("network create -d trunkline-macvlan --dns 192.168.1.1 new".split(' ')).unwrap();
    assert!(refusal.stderr.contains("TRUNKLINE_DNS_SERVER=192.168.1.1"), "{refusal}");

    fixture.ok("network update --dns-add 192.168.1.1 lan");
    let start = fixture.podman.podman("run -d --name app --network lan busybox sleep 100000".split(' ')).unwrap();
    assert!(start.stderr.contains("--dns-drop"), "{start}");
    let explained = fixture.output("explain app web");
    assert!(explained.contains("web does not resolve in app"), "{explained}");

    let report = advice::finished_check(&fixture.daemon, "");
    assert!(report.stdout.contains("[dns_servers_disagree]"), "{report}");
    fixture.ok(&advice::arguments(&report.stdout, "--dns-drop"));
    fixture.ok("restart -t 0 app");
    let explained = fixture.output("explain app web");
    assert!(explained.starts_with("Reachable"), "{explained}");
    let report = advice::finished_check(&fixture.daemon, "");
    assert!(!report.stdout.contains("[dns_"), "{report}");
}

#[test]
fn chosen_server_on_a_bridge_without_dns_is_reported() {
    let (_switch, host, _router, _upstream) = lan();
    let fixture = start_as_root(&host);
    for flags in ["", "--network back", "--dns 192.168.1.2 --dns 192.168.1.3"] {
        fixture.run("app", format!("--network lan --network podman --dns 192.168.1.1 {flags}").trim_end());
        let report = advice::finished_check(&fixture.daemon, "");
        assert!(report.stdout.contains("[dns_servers_disagree]"), "{flags}: {report}");
        fixture.ok("rm -f -t 0 app");
    }

    fixture.run("app", "--network lan --network back --dns 192.168.1.1");
    fixture.run("plain", "--network lan --network podman");
    fixture.run("mixed", "--network lan --network podman --network back");
    let report = advice::finished_check(&fixture.daemon, "");
    assert!(!report.stdout.contains("[dns_"), "{report}");
}

#[test]
fn no_directory_of_the_dns_server_leads_to_the_files_of_the_host() {
    let (_switch, host, _router, _upstream) = lan();
    let fixture = start_as_root(&host);
    fixture.run("app", "--network lan --network back");
    assert_eq!(fixture.dig("app", "10.89.0.1", "web"), "192.168.1.20");

    let pid = fixture.server.as_ref().unwrap().pid().unwrap();
    for descriptor in fs::read_dir(format!("/proc/{pid}/fd")).unwrap() {
        let path = descriptor.unwrap().path();
        assert!(!path.join("../../../../etc/passwd").exists(), "{:?}", fs::read_link(path));
    }

    // The server's sockets would keep the namespaces alive, so it must close them even without the daemon.
    let sockets = || fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
    let before = sockets();
    let namespace = fixture.ok("inspect -f {{.NetworkSettings.SandboxKey}} app");
    let mut daemon = fixture.daemon;
    daemon.kill9().unwrap();
    host.run("sh", ["-ec", "umount --lazy $0; rm $0", &namespace]).unwrap();
    until!(sockets() + 3 <= before);
}

#[test]
fn bridge_names_survive_the_dns_server_and_nothing_is_left_behind() {
    let (_switch, host, _router, _upstream) = lan();
    let mut fixture = start_as_root(&host);
    fixture.run("app", "--network lan --network back");
    let ask = |fixture: &Fixture<'_>, name| fixture.dig("app", "10.89.0.1", name);

    let pid = Pid::from_raw(fixture.server.as_ref().unwrap().pid().unwrap().cast_signed()).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    until_eq("db while the server is frozen", &"10.89.0.2", || ask(&fixture, "db"));
    kill_process(pid, Signal::CONT).unwrap();
    until_eq("web after the server has resumed", &"192.168.1.20", || ask(&fixture, "web"));

    // One query learns that the server is gone, and a resolver's next attempt must succeed.
    fixture.server = None;
    ask(&fixture, "db");
    assert_eq!(ask(&fixture, "db"), "10.89.0.2");
    fixture.server = Some(DnsServer::start(&fixture.daemon, &[]).unwrap());
    until_eq("web after the server's restart", &"192.168.1.20", || ask(&fixture, "web"));

    fixture.ok("network disconnect lan app");
    let pid = fixture.ok("inspect -f {{.State.Pid}} app");
    let inspect = ["--net", "--target", &pid, "sh", "-c", "nft list tables; ss -Hnltu"];
    until!(host.run("nsenter", inspect).unwrap().stdout.is_empty());
    assert_eq!(ask(&fixture, "db"), "10.89.0.2");
}

#[test]
fn rootless_container_is_sent_to_its_bridge_and_reported() {
    let (_switch, host, _router, _upstream) = lan();
    let config = tempfile::NamedTempFile::new().unwrap();
    fs::write(&config, r#"rootless = [{ network = "lan", users = ["alice"] }]"#).unwrap();
    let daemon = TestDaemon::start_with(&host, &["--config", config.path().to_str().unwrap()]).unwrap();
    fs::set_permissions(daemon.run_dir().parent().unwrap(), Permissions::from_mode(0o711)).unwrap();
    let podman = Podman::start_rootless(&daemon, &bin_dir().join("trunkline-netavark")).unwrap();
    let fixture = Fixture::start(daemon, podman, LAN);

    // Unlike NXDOMAIN, a refusal makes the resolver ask aardvark-dns.
    fixture.run("app", "--network lan --network back");
    until_eq("db.dns.podman", &"REFUSED", || fixture.dig("app", "169.254.53.53", "db.dns.podman"));
    assert_eq!(fixture.dig("app", "10.89.0.1", "db.dns.podman"), "10.89.0.2");
    let report = advice::finished_check(&fixture.daemon, "");
    assert!(
        report.stdout.contains("container alice/app") && report.stdout.contains("[dns_servers_disagree]"),
        "{report}"
    );

    // Podman leaves its search domain in resolv.conf, and musl would end its search at a refusal.
    fixture.ok("network disconnect back app");
    until_eq("db.dns.podman", &"NXDOMAIN", || fixture.dig("app", "169.254.53.53", "db.dns.podman"));
}
