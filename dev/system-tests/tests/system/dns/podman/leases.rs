//! Tests when, and from where, the DNS server in the lease of a Podman container is asked.

use testkit::{DhcpServer, DnsServer, Host, Podman, Switch, TestDaemon, until, until_eq};

use super::{Fixture, TRUNKLINE, WWW, lan};
use crate::dns::fixture::{Behavior, REFUSED, Upstream};
use crate::fixtures::{bin_dir, podman_socket};

/// Runs `test` on a DHCP network whose leases name `server`.
fn with_lease(switch: &Switch, host: &Host, server: &str, test: impl FnOnce(&mut Fixture<'_>)) {
    let dhcp = Host::joined("dhcp", switch, "192.168.1.4/24").unwrap();
    let option = format!("--dhcp-option=option:dns-server,{server}");
    let flags = ["--dhcp-range=192.168.1.100,192.168.1.110", &option, "--no-ping"];
    let _dhcp = DhcpServer::home_router(&dhcp, &flags).unwrap();
    let daemon = TestDaemon::start(host).unwrap();
    let podman = Podman::start(&daemon, &bin_dir().join("trunkline-netavark")).unwrap();
    let mut fixture = Fixture::start(daemon, podman, "-o parent=eth0 -o dhcp=true -o dns=true lan");
    let _socket = podman_socket::start(&fixture.podman, &fixture.daemon);
    test(&mut fixture);
}

#[test]
fn filter_on_the_host_answers_without_host_access() {
    let (switch, host, _router, _upstream) = lan();
    let _filter = Upstream::start(&host, "192.168.1.10", 3, Behavior::Normal);
    with_lease(&switch, &host, "192.168.1.10", |fixture| {
        assert_eq!(fixture.first_lookup("--network lan", WWW), "203.0.113.3");
    });
}

#[test]
fn filter_answers_from_the_first_lookup_under_a_policy_that_selects_by_label() {
    let (switch, host, router, _upstream) = lan();
    router.add_address("eth0", "192.168.1.3/24").unwrap();
    let filter = Upstream::start(&router, "192.168.1.3", 3, Behavior::Normal);
    with_lease(&switch, &host, "192.168.1.3", |fixture| {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (role, peers) in [("camera", "{internet: {}}"), ("tv", "{internet: {}}, {ipBlock: {cidr: 192.168.1.3/32}}")]
        {
            let policy = format!(
                "{{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {{name: {role}}}, spec: {{\
                 containerSelector: {{matchLabels: {{role: {role}}}}}, policyTypes: [Egress], \
                 egress: [{{to: [{peers}]}}]}}}}"
            );
            std::fs::write(&file, policy).unwrap();
            fixture.daemon.ok(["policy", "apply", "-f", file.path().to_str().unwrap()]).unwrap();
        }

        for role in ["camera", "tv", "other", "camera", "tv", "other"] {
            let flags = format!("--network lan --label role={role}");
            assert_eq!(fixture.first_lookup(&flags, WWW), "203.0.113.3", "{role}");
        }

        // The host asks only for the container whose policy closes the LAN.
        for (role, is_from_host) in [("camera", true), ("tv", false)] {
            fixture.run(role, &format!("--network lan --label role={role}"));
            until_eq(role, &"203.0.113.3", || fixture.dig(role, TRUNKLINE, WWW));
            assert_eq!(filter.client(WWW) == Some([192, 168, 1, 10].into()), is_from_host, "{role}");
        }
    });
}

#[test]
fn configured_filter_outranks_the_lease_except_for_the_filter_itself() {
    let (switch, host, router, of_lease) = lan();
    router.add_address("eth0", "192.168.1.3/24").unwrap();
    let filter = Upstream::start(&router, "192.168.1.3", 3, Behavior::Normal);
    with_lease(&switch, &host, "192.168.1.1", |fixture| {
        fixture.configure_upstream("192.168.1.3");
        fixture.run("app", "--network lan");
        until_eq("the answer", &"203.0.113.3", || fixture.dig("app", TRUNKLINE, WWW));

        filter.set(REFUSED);
        assert_eq!(fixture.dig("app", TRUNKLINE, "blocked.wild.test"), "REFUSED");
        assert_eq!(of_lease.queries("blocked"), 0);

        // The router answers, so it must not be blamed for the filter's silence.
        filter.set(Behavior::Silent);
        until!(fixture.report().contains("upstream DNS server 192.168.1.3 is not responding"));
        let report = fixture.report();
        assert!(!report.contains("upstream DNS server 192.168.1.1"), "{report}");

        let address = fixture.ok("inspect -f {{.NetworkSettings.Networks.lan.IPAddress}} app");
        fixture.configure_upstream(&address);
        until_eq("the filter's own lookup", &"203.0.113.1", || fixture.dig("app", TRUNKLINE, WWW));
    });
}

impl Fixture<'_> {
    fn configure_upstream(&mut self, address: &str) {
        self.server = None;
        self.server = Some(DnsServer::start(&self.daemon, &["--server", address]).unwrap());
    }
}
