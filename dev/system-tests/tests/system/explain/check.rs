//! Faults that leave Trunkline's own state intact. The first `trunkline check` after each must report it, once.

use testkit::{Process, until};

use super::lab::Lab;
use crate::fixtures::advice::{self, Suggestion};
use crate::fixtures::testbed::Runtime;

/// A rule that drops packets, and the finding that it must cause on h1.
struct Fault {
    place: &'static str,
    /// The arguments of the lab's `drop` function.
    rule: &'static str,
    code: &'static str,
}

const DEAD_GATEWAY: Fault =
    Fault { place: "switch", rule: "bridge prerouting iifname p-router", code: "gateway_unreachable" };
const UPSTREAM_DNS: Fault = Fault { place: "h1", rule: "inet output udp dport 53", code: "dns_upstream_unreachable" };
const OWN_DNS: Fault = Fault { place: "h1/reached", rule: "inet input udp dport 53", code: "dns_lookup_failed" };
const FROM_HOST: Fault =
    Fault { place: "h1", rule: "inet output ip daddr 10.7.0.0/24", code: "host_access_unavailable" };
const TO_HOST: Fault =
    Fault { place: "h1", rule: "inet input ip saddr $lan1 ct state new", code: "host_access_unavailable" };
const EGRESS: Fault = Fault { place: "h1", rule: "inet forward oifname eth0", code: "egress_blocked" };
/// The router ignores only forwarded packets, so the diagnosis cannot see the cause.
const UNEXPLAINED: Fault = Fault { place: "router", rule: "inet input ip ttl 63", code: "egress_blocked" };
const EGRESS_IPV6: Fault = Fault { place: "h1", rule: "ip6 forward oifname eth0", code: "egress_blocked" };
const OVERLAY_IPV6: Fault =
    Fault { place: "h2/ov", rule: "bridge forward ip6 daddr fd00:9::/64", code: "overlay_traffic_lost" };
const VXLAN: Fault = Fault { place: "h2", rule: "inet input udp dport 4789", code: "vxlan_blocked" };
const WIREGUARD: Fault = Fault { place: "h2", rule: "inet input udp dport 4799", code: "wireguard_peer_unreachable" };
const OVERLAY: Fault = Fault { place: "h2/ov", rule: "bridge forward ip daddr $ov2", code: "overlay_traffic_lost" };

/// Waits until `check` passes without skipping a test, and returns its output.
fn await_full_pass(lab: &Lab<'_>) -> String {
    testkit::wait_for("check tests everything", || {
        let output = lab.daemon("h1").cli(["check", "-v"]).unwrap();
        println!("{}", output.stdout);
        // The CNI fixture gives a container no resolv.conf.
        let skips = output.stdout.lines().any(|line| {
            (line.starts_with("Not tested") || line.starts_with("Skipped")) && !line.contains("DNS of default/lan1 (")
        });
        (output.success() && !skips).then_some(output.stdout)
    })
}

/// Waits until `check` exits with `status` and prints `text`. It must never report an unqualified success.
fn await_report(lab: &Lab<'_>, status: i32, text: &str) -> String {
    testkit::wait_for(text, || {
        let output = lab.daemon("h1").cli(["check", "-v"]).unwrap();
        println!("{}", output.stdout);
        assert!(!output.stdout.contains("No problems found on this host."), "{output}");
        (output.code() == Some(status) && output.stdout.contains(text)).then_some(output.stdout)
    })
}

fn await_inconclusive(lab: &Lab<'_>, symptom: &str) -> String {
    let report = await_report(lab, 3, symptom);
    assert!(report.starts_with("Inconclusive"), "{report}");
    assert!(report.contains("[check_inconclusive]"), "{report}");
    report
}

fn assert_reported(lab: &Lab<'_>, faults: &[Fault]) {
    for Fault { place, rule, code } in faults {
        await_full_pass(lab);
        lab.sh(place, &format!("drop {rule}"));
        let findings = advice::findings(lab.daemon("h1"));
        println!("{rule}: {findings:?}");
        assert_eq!(Vec::from_iter(findings.iter().map(|finding| &finding["code"])), [code], "{rule}");

        if let Some(Suggestion { place: Some(place), command }) = Suggestion::in_finding(&findings[0]).pop() {
            lab.sh(&place, &command);
            until!(advice::findings(lab.daemon("h1")).is_empty());
        }
        lab.sh(place, &format!("undrop {}", rule.split(' ').next().unwrap()));
    }
}

fn run(runtime: Runtime, faults: &[Fault]) {
    Lab::run(runtime, &["lan1", "reached1"], |lab| {
        lab.sh("h1", "trunkline network update -o host_access=true lan");
        assert_reported(lab, faults);
    });
}

#[test]
fn faults_of_sandboxes_are_reported_at_once() {
    run(Runtime::Run, &[TO_HOST, OWN_DNS, EGRESS]);
}

#[test]
fn faults_of_docker_containers_are_reported_at_once() {
    run(Runtime::Docker, &[FROM_HOST, UPSTREAM_DNS, DEAD_GATEWAY]);
}

#[test]
fn faults_of_podman_containers_are_reported_at_once() {
    run(Runtime::Podman, &[TO_HOST, UPSTREAM_DNS]);
}

#[test]
fn faults_of_cni_containers_are_reported_at_once() {
    run(Runtime::Cni, &[OWN_DNS, DEAD_GATEWAY]);
}

#[test]
fn faults_between_hosts_are_reported_at_once() {
    Lab::run(Runtime::Run, &["ov1", "ov2", "secure1", "secure2"], |lab| {
        assert_reported(lab, &[VXLAN, OVERLAY, WIREGUARD]);
    });
}

#[test]
fn ipv6_faults_and_unexplained_faults_are_reported() {
    Lab::run(Runtime::Run, &["ov1", "ov2"], |lab| assert_reported(lab, &[UNEXPLAINED, EGRESS_IPV6, OVERLAY_IPV6]));
}

#[test]
fn resolver_with_only_cached_or_local_answers_is_a_warning() {
    Lab::run(Runtime::Run, &["ov1"], |lab| {
        let _resolver = lab.start_local_resolver();
        let redirect = "PREROUTING -t nat -p udp --dport 53 -j REDIRECT --to-ports 5300";
        lab.sh("router", &format!("iptables -A {redirect}"));
        await_report(lab, 0, "public_names_unresolved");
        lab.sh("router", &format!("iptables -D {redirect}"));

        until!(lab.daemon("h1").cli(["check"]).unwrap().stdout == "No problems found on this host.\n");
        // Only the random name starts with a label of 14 bytes.
        lab.sh("router", "drop inet input udp dport 53 @th,160,8 14");
        await_report(lab, 0, "does not resolve new public names");

        // Without the internet, dnsmasq answers only for itself: `version.bind` starts with a label of 7 bytes.
        lab.sh("router", "drop inet input udp dport 53 @th,160,8 != 7");
        await_report(lab, 0, "192.168.1.1 is running");
        lab.sh("router", "undrop inet");

        // The root's name is a zero byte after the UDP and DNS headers.
        lab.sh("router", "drop inet input udp dport 53 @th,160,8 0");
        until!(lab.daemon("h1").cli(["check", "-v"]).unwrap().stdout.contains("did not resolve a public name"));
    });
}

#[test]
fn failed_probe_without_a_diagnosis_is_no_pass() {
    Lab::run(Runtime::Run, &["ov1", "ov2"], |lab| {
        await_full_pass(lab);
        lab.sh("h2", "iptables -A INPUT -p tcp --dport 7947 -j REJECT --reject-with tcp-reset");
        lab.sh(OVERLAY.place, &format!("drop {}", OVERLAY.rule));
        let report = await_inconclusive(lab, "ov1 cannot reach ov2");

        let warning = report.split_once("[check_inconclusive]").unwrap().1;
        let explained = lab.daemon("h1").shell(&Suggestion::in_text(warning)[0].command).unwrap();
        assert!(matches!(explained.code(), Some(1 | 3)), "{explained}");
    });
}

#[test]
fn switch_is_not_blamed_if_neighbors_ignore_address_probes() {
    Lab::run(Runtime::Run, &["lan1"], |lab| {
        lab.sh("switch", "drop bridge prerouting arp saddr ip 0.0.0.0");
        lab.sh("switch", "bridge fdb replace $lan1_mac dev p-pc master static sticky");
        lab.sh("lan1", "ip neigh flush all");

        // The router's replies to the host's own requests must not count as answers to the probes.
        let host = lab.daemon("h1").host();
        let script = "while sleep 0.1; do ip neigh flush to 192.168.1.1; ping -c1 -W1 192.168.1.1 >/dev/null; done";
        let _requests = Process::spawn(host, host.command("sh", ["-c", script])).unwrap();

        let report = lab.explain("h1", "lan1 203.0.113.10:80");
        assert_eq!(report["cause"], "neighbor_unreachable", "{report}");
        assert!(report.to_string().contains("ignores address probes"), "{report}");
    });
}

#[test]
fn intended_silence_is_named_but_is_no_fault() {
    Lab::run(Runtime::Run, &["lan1", "reached1", "ov1", "ov2"], |lab| {
        await_full_pass(lab);
        lab.sh("router", "ip link del wan; drop inet input icmp type echo-request");
        lab.sh("reached1", "iptables -P INPUT DROP");
        lab.sh("h1", "guard ov1 'policyTypes: [Ingress, Egress]'");

        let report = lab.sh("h1", "trunkline check -v");
        for expected in ["gateway (1)", "container_blocks_traffic", "overlay traffic of ov1", "policy forbids"] {
            assert!(report.contains(expected), "{report}");
        }

        // The container's firewall keeps the check busy while the container stops.
        lab.sh("h1", "trunkline check & sleep 2; trunkline rm -f reached1; wait $!");
    });
}

#[test]
fn repeated_repairs_and_a_hung_daemon_are_reported() {
    Lab::run(Runtime::Run, &["reached1"], |lab| {
        for _ in 0..5 {
            assert!(!await_full_pass(lab).contains("repaired_repeatedly"));
            lab.sh("h1", "nft delete table inet trunkline-host-access");
        }
        until!(await_full_pass(lab).contains("repaired_repeatedly"));

        let pid = lab.daemon("h1").pid().unwrap();
        let output = lab.sh("h1", &format!("kill -STOP {pid}; trunkline check 2>&1 || kill -CONT {pid}"));
        assert!(output.contains("daemon_unreachable"), "{output}");
    });
}
