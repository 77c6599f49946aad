//! Tests the ports that another program's NAT rules forward, as those of CNI's `portmap` do.

use serde_json::Value;

use super::lab::Lab;
use super::table::steps;
use super::traffic::flows;
use crate::fixtures::testbed::Runtime;

/// Forwards a port to a container, another to a machine outside the cluster, and a third with a new source port.
const RULES: &str = r#"
nft "add table ip p; add chain ip p leaving { type nat hook postrouting priority 90; }
    add rule ip p leaving meta l4proto tcp ct original proto-dst 9003 masquerade fully-random
    add rule ip p leaving ip daddr 203.0.113.10 masquerade"
for hook in prerouting output; do
    nft "add chain ip p on_$hook { type nat hook $hook priority -100; }
        add rule ip p on_$hook tcp dport { 9001, 9003 } dnat to $reached1:80
        add rule ip p on_$hook tcp dport 9002 dnat to 203.0.113.10:80"
done
"#;

fn blames_nothing(report: &Value) -> bool {
    steps(report).all(|step| step["status"] != "failed" && !step["fix"].to_string().contains('`'))
}

#[test]
fn working_port_is_not_blamed() {
    Lab::run(Runtime::Run, &["reached1"], |lab| {
        lab.sh("h1", RULES);
        let mut misses = Vec::new();
        for path in ["h1 h1:9001", "h2 h1:9001", "h1 h1:9002", "h1 h1:9003", "h2 h1:9003"] {
            testkit::until(&format!("traffic flows on {path}"), || flows(lab, path));
            let report = lab.explain("h1", path);
            if report["verdict"] != "reachable" || !blames_nothing(&report) {
                misses.push(lab.explain_output("h1", path).to_string());
            }
        }
        // For a device on the LAN, a port of the host is at best inconclusive.
        for path in ["192.168.1.11:9001", "192.168.1.11:9003"] {
            if !blames_nothing(&lab.explain("h1", path)) {
                misses.push(lab.explain_output("h1", path).to_string());
            }
        }
        assert!(misses.is_empty(), "{}", misses.join("\n"));

        assert_eq!(lab.explain("h1", "h1 h1:9001")["destination"]["name"], "reached1");
        let report = lab.explain("h1", "h1 h1:9003");
        assert!(report["summary"].as_str().unwrap().contains("it is not known what answered"), "{report:#}");

        // A fault behind the rule is found where it is.
        lab.sh("reached1", "drop inet input tcp dport 80");
        assert_eq!(lab.explain("h1", "h1 h1:9001")["cause"], "firewall_drop");
        let report = lab.explain("h1", "h1 h1:9003");
        assert!(!report.to_string().contains("bridge fdb"), "{report:#}");
    });
}

#[test]
fn redirect_to_a_sidecar_is_not_blamed() {
    Lab::run(Runtime::Run, &["ov1", "ov2"], |lab| {
        lab.sh("ov1", "iptables -t nat -A OUTPUT -p tcp --dport 9004 -j REDIRECT --to-ports 80");
        testkit::until!(flows(lab, "ov1 ov2:9004"));
        let report = lab.explain("h1", "ov1 ov2:9004");
        assert!(report["verdict"] == "reachable" && blames_nothing(&report), "{report:#}");
        assert!(report["summary"].as_str().unwrap().contains("it is not known what answered"), "{report:#}");
    });
}
