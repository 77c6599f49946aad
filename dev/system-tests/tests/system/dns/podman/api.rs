//! Tests the lookups that depend on what only Podman's API reveals: a container's `--dns` flags and its project.

use rustix::process::{Pid, Signal, kill_process};
use testkit::{until, until_eq};

use super::{Fixture, TRUNKLINE, WWW, lan, start_as_root};
use crate::dns::fixture::{Behavior, Upstream};
use crate::fixtures::{advice, host, podman_socket};

impl Fixture<'_> {
    /// Runs a job that looks up `name` at once, and returns the address that it gets, or an empty string.
    pub(super) fn first_lookup(&self, options: &str, name: &str) -> String {
        let line = format!("run --rm {options} busybox ping -4 -w 1 {name}");
        let output = self.podman.podman(line.split_whitespace()).unwrap();
        assert!(output.stdout.contains("PING") || output.stderr.contains("bad address"), "{output}");
        output.stdout.split(['(', ')']).nth(1).unwrap_or_default().to_owned()
    }

    /// Lets the daemon see one of Podman's directories, which are otherwise only in its chroot.
    pub(super) fn reveal(&self, directory: &str) {
        let script = format!("mkdir -p $(dirname $0); ln -s {}$0 $0", self.podman.root().display());
        self.daemon.host().run("sh", ["-ec", &script, directory]).unwrap();
    }

    pub(super) fn report(&self) -> String {
        host::unwrapped(&advice::finished_check(&self.daemon, "").stdout)
    }
}

/// Returns the flags with which Compose creates the container of a service.
pub(super) fn service(project: &str, name: &str) -> String {
    let labels = [("project", project), ("service", name), ("config-hash", "0"), ("oneoff", "False")];
    labels.map(|(key, value)| format!("--label com.docker.compose.{key}={value}")).join(" ")
}

#[test]
fn lookups_outlast_a_missing_or_hung_api_and_check_says_what_is_ignored() {
    let (_switch, host, router, _upstream) = lan();
    router.add_address("eth0", "192.168.1.2/24").unwrap();
    let _chosen = Upstream::start(&router, "192.168.1.2", 2, Behavior::Normal);
    let fixture = start_as_root(&host);
    let flags = "--network lan --dns 192.168.1.2";

    assert_eq!(fixture.first_lookup(flags, WWW), "203.0.113.1");
    let report = fixture.report();
    assert!(report.contains("[podman_api_unavailable]") && report.contains("--dns"), "{report}");

    let socket = podman_socket::start(&fixture.podman, &fixture.daemon);
    assert_eq!(fixture.first_lookup(flags, WWW), "203.0.113.2");
    until!(!fixture.report().contains("[podman_api_unavailable]"));

    let signal = |signal| kill_process(Pid::from_raw(socket.pid().cast_signed()).unwrap(), signal).unwrap();
    signal(Signal::STOP);
    fixture.run("app", flags);
    assert_eq!(fixture.dig("app", TRUNKLINE, &format!("+time=30 {WWW}")), "203.0.113.1");
    // Only the first query has waited, so later ones get by with less time than that took.
    until_eq("a later lookup", &"203.0.113.1", || fixture.dig("app", TRUNKLINE, &format!("+time=1 {WWW}")));
    assert_eq!(fixture.dig("app", TRUNKLINE, "web"), "192.168.1.20");
    until!(fixture.report().contains("[podman_api_unavailable]"));

    signal(Signal::CONT);
    until_eq("a lookup after Podman has resumed", &"203.0.113.2", || fixture.dig("app", TRUNKLINE, WWW));
}

#[test]
fn name_of_the_own_project_never_leads_to_another_one() {
    let (_switch, host, _router, _upstream) = lan();
    let mut fixture = start_as_root(&host);
    let socket = podman_socket::start(&fixture.podman, &fixture.daemon);
    fixture.reveal("/var/lib/containers/storage");

    // Other projects have a `db` on `lan` and on the bridge `back`, and a `web` on `lan`.
    fixture.ok("network create --subnet 10.90.0.0/24 blog");
    let db = format!("{} --network blog:ip=10.90.0.9,alias=db", service("blog", "db"));
    fixture.ok(&format!("create --name blog-db-1 {db} busybox sleep 100000"));
    let proxy = service("blog", "proxy");
    for networks in ["--network lan", "--network lan --network blog"] {
        assert_eq!(fixture.first_lookup(&format!("{proxy} {networks}"), "db"), "", "{networks}");
    }

    fixture.run("proxy", &format!("{proxy} --network lan --network blog --network back"));
    let answers = [("+time=30 db", "NXDOMAIN"), ("db.lan", "192.168.1.21"), ("web", "192.168.1.20")];
    fixture.assert_answers("proxy", &[TRUNKLINE, "10.90.0.1"], &answers);
    fixture.ok("start blog-db-1");
    fixture.assert_answers("proxy", &[TRUNKLINE, "10.89.0.1"], &[("db", "10.90.0.9"), ("+tcp db", "10.90.0.9")]);

    // A name is reserved from the creation of its container until the removal.
    let web = format!("{} --network lan:ip=192.168.1.40,alias=web", service("blog", "web"));
    let create_web = format!("create --name blog-web-1 {web} busybox sleep 100000");
    fixture.ok(&create_web);
    until_eq("web after its creation", &"NXDOMAIN", || fixture.dig("proxy", TRUNKLINE, "web"));
    fixture.ok("rm blog-web-1");
    until_eq("web after its removal", &"192.168.1.20", || fixture.dig("proxy", TRUNKLINE, "web"));
    fixture.ok(&create_web);
    until_eq("web after its second creation", &"NXDOMAIN", || fixture.dig("proxy", TRUNKLINE, "web"));

    // Neither the reservation nor the way to the service depends on the API later.
    drop(socket);
    fixture.daemon.restart().unwrap();
    until_eq("web after a restart", &"NXDOMAIN", || fixture.dig("proxy", TRUNKLINE, "web"));
    fixture.ok("start blog-web-1");
    assert_eq!(fixture.dig("proxy", TRUNKLINE, "web"), "192.168.1.40");
}

#[test]
fn alias_keeps_to_its_bridge_and_survives_a_rename() {
    let (_switch, host, _router, _upstream) = lan();
    let fixture = start_as_root(&host);
    let _socket = podman_socket::start(&fixture.podman, &fixture.daemon);
    fixture.ok("network create --subnet 10.90.0.0/24 blue");
    fixture.ok("network create --subnet 10.91.0.0/24 green");

    // All of them share the bridge `back`, where none of them has an alias.
    for (name, network) in
        [("one", "blue:ip=10.90.0.9,alias=api"), ("two", "green:alias=api"), ("site", "lan:ip=192.168.1.40,alias=www")]
    {
        fixture
            .run(&format!("shop-{name}-1"), &format!("{} --network back --network {network}", service("shop", name)));
    }
    fixture.ok("rename shop-one-1 renamed");

    fixture.run("front", &format!("{} --network lan --network back --network blue", service("shop", "front")));
    // Another project has this name, so its lookup waits until the names of `shop` are known.
    assert_eq!(fixture.dig("front", TRUNKLINE, "+time=30 web"), "192.168.1.20");
    fixture.assert_answers("front", &[TRUNKLINE], &[("api", "10.90.0.9"), ("www", "192.168.1.40")]);
}
