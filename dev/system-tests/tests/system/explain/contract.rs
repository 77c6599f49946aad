//! The guarantees of `trunkline explain` for every path: honest verdicts, exit codes, and no side effects.

use std::net::UdpSocket;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use testkit::{Host, TestDaemon, until};

use super::lab::Lab;
use super::table::steps;
use super::traffic::flows;
use crate::fixtures::host;
use crate::fixtures::testbed::Runtime;

/// Prints a namespace's configuration, without counters, timers, set elements and learned entries.
const CONFIGURATION: &str = "nft -s -t list ruleset; ip -d -o link | sed 's/_timer *[0-9.]*//g'; ip -br address
    ip route show table all; ip rule; ip neighbor show nud permanent; tc qdisc; bridge fdb show state permanent";

fn signal_daemon(lab: &Lab<'_>, host: &str, signal: Signal) {
    kill_process(Pid::from_raw(lab.daemon(host).pid().unwrap().cast_signed()).unwrap(), signal).unwrap();
}

#[test]
fn verdict_claims_only_what_was_verified() {
    Lab::run(Runtime::Run, &["ov1", "ov2"], |lab| {
        let outcome = |path: &str| {
            let report = lab.explain("h1", path);
            json!([report["verdict"], report["cause"]])
        };
        until!(flows(lab, "ov1 ov2:80"));
        assert_eq!(outcome("ov1 ov2:7/udp"), json!(["reachable", null]));
        assert_eq!(outcome("ov1 ov2:9/udp"), json!(["unreachable", "not_listening"]));
        let _silent = lab.enter("ov2", || UdpSocket::bind("0.0.0.0:9").unwrap());
        assert_eq!(outcome("ov1 ov2:9/udp"), json!(["inconclusive", "no_reply"]));
        assert_eq!(outcome("ov1 missing.example.com:80"), json!(["unreachable", "dns_name_not_found"]));
        // Many servers ignore pings, which only leaves the path MTU untested.
        lab.sh("internet", "drop inet input icmp type echo-request");
        let output = lab.explain_output("h1", "ov1 203.0.113.10:80");
        assert!(output.success() && output.stdout.contains("Note: The path MTU is not tested"), "{output}");
        assert!(!output.stdout.contains("Fix:"), "{output}");

        // An application may use either family.
        lab.sh("ov2", "drop ip6 input tcp dport 80");
        let output = lab.daemon("h1").cli(["explain", "ov1", "ov2:80"]).unwrap();
        assert!(output.stdout.starts_with("Unreliable: Only IPv6 fails"), "{output}");
        assert!(output.stdout.contains("✓ 10.9.0.") && output.stdout.contains("✗ fd00:9::"), "{output}");
        lab.sh("ov2", "undrop ip6");

        // Pings all take one flow, which this fault either hits or spares.
        let verdicts = [0, 1].map(|parity| {
            lab.sh("switch", &format!("drop bridge forward iifname p-h1 udp dport 4789 'udp sport & 1 == {parity}'"));
            let verdict = lab.explain("h1", "ov1 ov2")["verdict"].clone();
            lab.sh("switch", "undrop bridge");
            verdict
        });
        assert!(verdicts.contains(&json!("unreliable")), "{verdicts:?}");
        assert!(!verdicts.contains(&json!("reachable")), "{verdicts:?}");

        // The address in the store works, but an application would use the one in /etc/hosts.
        lab.sh("h1", "echo 10.9.0.77 ov2 >/run/hosts; trunkline exec ov1 mount --bind /run/hosts /etc/hosts");
        assert!(lab.sh("h1", "trunkline exec ov1 getent ahostsv4 ov2").starts_with("10.9.0.77"));
        assert_eq!(outcome("ov1 ov2:80"), json!(["unreachable", "dns_wrong_address"]));
        lab.sh("h1", "trunkline exec ov1 umount /etc/hosts");

        for arguments in ["ov1", "nosuch ov2", "ov1 ov2:99999", "ov1 ov2:80/sctp"] {
            assert_eq!(lab.explain_output("h1", arguments).code(), Some(2), "{arguments}");
        }

        // A daemon that does not respond makes the result partial, whether or not the path works.
        signal_daemon(lab, "h2", Signal::STOP);
        let report = lab.explain("h1", "ov1 ov2:80");
        assert_eq!(json!([report["verdict"], report["partial"]]), json!(["reachable", true]), "{report:#}");
        assert!(report["uninspected"][0].as_str().unwrap().starts_with("h2: "), "{report:#}");
        signal_daemon(lab, "h2", Signal::KILL);
        lab.sh("ov2", "drop inet input tcp dport 80");
        let report = lab.explain("h1", "ov1 ov2:80");
        assert!(report["verdict"] != "reachable", "{report:#}");
        assert!(report["partial"] == true, "{report:#}");
        assert!(steps(&report).all(|step| step["cause"] != "tunnel_blocked"), "{report:#}");
        assert_eq!(lab.explain("h1", "ov2 ov1:80")["verdict"], "inconclusive");
        assert_eq!(lab.explain_output("h2", "ov2 ov1:80").code(), Some(4));
    });
}

#[test]
fn configuration_is_unchanged_even_after_a_crash() {
    Lab::run(Runtime::Run, &["ov1", "ov2", "lan1"], |lab| {
        let paths = ["ov1 ov2:80", "-6 ov1 ov2", "ov1 www.example.com:80", "h2 h1:8081", "lan1 203.0.113.10:80"];
        for path in &paths {
            until!(flows(lab, path));
        }
        for container in ["ov1", "ov2", "lan1"] {
            lab.sh(container, "drop inet input tcp dport 80; drop inet input tcp sport 80");
        }
        let places = ["h1", "h2", "h1/ov", "h2/ov", "ov1", "ov2", "lan1"];
        // The kernel adds the route of a link-local address when its duplicate address detection ends.
        for place in places {
            until!(lab.sh(place, "ip -6 -o address show tentative").is_empty());
        }
        let configuration = || places.map(|place| lab.sh(place, CONFIGURATION));
        let before = configuration();
        let verdicts = paths.map(|path| lab.explain("h1", path)["verdict"].clone());
        assert_eq!(verdicts, ["unreachable", "reachable", "unreachable", "unreachable", "unreachable"]);
        for ((place, before), after) in places.iter().zip(&before).zip(configuration()) {
            assert_eq!(*before, after, "{place}");
        }

        let is_tracing = || lab.sh("ov2", "nft list tables").contains("trunkline_trace");
        let mut explain = None::<std::process::Child>;
        testkit::until("a trace is in progress", || {
            if explain.as_mut().is_none_or(|child| child.try_wait().unwrap().is_some()) {
                let mut command = lab.daemons[0].cli_command(["explain", "ov1", "ov2:80"]);
                explain = Some(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
            }
            is_tracing()
        });
        signal_daemon(lab, "h2", Signal::KILL);
        until!(!is_tracing());
        explain.unwrap().wait().unwrap();
    });
}

#[test]
fn narrow_link_is_reported_and_its_mtu_is_not_cached() {
    Lab::run(Runtime::Run, &["lan1"], |lab| {
        lab.sh("router", "ip link set wan mtu 1300");
        for (address, path) in [("203.0.113.10", "lan1 203.0.113.10:80"), ("2001:db8::10", "lan1 [2001:db8::10]:80")] {
            until!(flows(lab, path));
            let before = lab.sh("lan1", &format!("ip route get {address}"));
            let report = lab.explain("h1", path);
            assert_eq!(lab.sh("lan1", &format!("ip route get {address}")), before);
            assert_eq!(report["verdict"], "reachable", "{report:#}");
            assert!(report["summary"].as_str().unwrap().contains("carries only 1300"), "{report:#}");
        }
    });
}

#[test]
fn overlay_is_blamed_only_if_it_hides_a_machine() {
    Lab::run(Runtime::Run, &["ov1"], |lab| {
        lab.sh("router", "ip address add 10.9.0.200 dev lo");
        for (path, cause) in [("ov1 10.9.0.200", "wrong_route"), ("ov1 10.9.0.201", "neighbor_unreachable")] {
            let report = lab.explain("h1", path);
            assert_eq!(report["cause"], cause, "{report:#}");
        }
    });
}

#[test]
fn option_that_the_network_rejects_is_explained_without_a_second_hint() {
    let host = Host::new("host").unwrap();
    let daemon = TestDaemon::start(&host).unwrap();
    daemon.ok("network create -d overlay --internal --subnet 10.9.0.0/24 -o peers=lazy net".split(' ')).unwrap();
    daemon.ok("run -d --name web --net net sleep 1000".split(' ')).unwrap();

    let explained = daemon.cli(["explain", "web", "239.1.1.1:5000/udp"]).unwrap();
    let text = host::unwrapped(&explained.stdout);
    assert!(text.contains("multicast=true would help"), "{explained}");
    assert!(text.contains("depend on. Remove option peers"), "{explained}");
}
