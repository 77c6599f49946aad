//! Gateways and servers that answer the simplest probe, but do not serve the container's real traffic.

use super::lab::Lab;
use super::service::Service;
use crate::fixtures::testbed::Runtime;

/// Waits until a command on h1 prints all `texts`. A busy host can miss the deadline of a control probe.
fn await_output(lab: &Lab<'_>, arguments: &str, texts: &[&str]) {
    testkit::until(&format!("`{arguments}` prints {texts:?}"), || {
        let output = lab.daemon("h1").cli(arguments.split(' ')).unwrap();
        println!("{}", output.stdout);
        let unwrapped = Vec::from_iter(output.stdout.split_whitespace()).join(" ");
        texts.iter().all(|text| unwrapped.contains(text))
    });
}

#[test]
fn gateway_that_answers_only_arp_is_no_pass() {
    Lab::run(Runtime::Run, &["lan1"], |lab| {
        lab.sh("router", "ip neighbor replace $lan1 lladdr 02:00:00:00:00:99 dev eth0");
        await_output(lab, "check", &["gateway_unreachable", "to 02:00:00:00:00:99"]);
        lab.sh("router", "ip neighbor del $lan1 dev eth0");

        lab.sh("switch", "drop bridge forward ip saddr $lan1 ip protocol != udp");
        await_output(lab, "check", &["check_inconclusive", "lan1 cannot reach its gateway"]);
        await_output(lab, "explain lan1 203.0.113.10:80", &["answers the pings of h1, but not of lan1"]);
    });
}

#[test]
fn leased_gateway_that_the_host_does_not_use_is_named() {
    Lab::run(Runtime::Run, &["leased1"], |lab| {
        lab.sh("router", "ip address add 192.168.1.2/24 dev eth0; drop inet forward ip saddr $leased1");
        lab.sh("h1", "ip route replace default via 192.168.1.2");

        await_output(
            lab,
            "check",
            &["dhcp_gateway_differs", "assigned the gateway 192.168.1.1, but the host uses 192.168.1.2"],
        );
        await_output(lab, "explain leased1 203.0.113.10:80", &["h1 uses 192.168.1.2", "DHCP server 192.168.1.1"]);
    });
}

#[test]
fn lost_aaaa_queries_are_named() {
    Lab::run(Runtime::Run, &["ov1"], |lab| {
        // The query's type follows the names example.com and www.example.com at these offsets.
        lab.sh("router", "for bit in 264 296; do drop inet input udp dport 53 @th,$bit,16 28; done");

        await_output(lab, "explain ov1 www.example.com:80", &["Warning: The AAAA query"]);
        await_output(lab, "check", &["check_inconclusive", "not its AAAA queries"]);
    });
}

#[test]
fn server_that_ignores_one_client_is_named() {
    Lab::run(Runtime::Run, &["lan1"], |lab| {
        lab.sh("router", "drop inet input ip saddr $lan1 udp dport 53");
        await_output(lab, "explain lan1 192.168.1.1:53/udp", &["answers h1, but not lan1. [client_ignored]"]);
    });
}

#[test]
fn host_that_answers_for_another_machine_is_no_plain_success() {
    Lab::run(Runtime::Run, &["ov1", "reached1"], |lab| {
        lab.sh("h1", "sysctl -e net.bridge.bridge-nf-call-iptables=0");
        let _impostor = lab.enter("h1", || Service::tcp("[::]:3128"));
        lab.sh("h1", "iptables -t nat -A PREROUTING -p tcp --dport 80 -j REDIRECT --to-ports 3128");
        await_output(lab, "explain reached1 203.0.113.10:80", &["so it is not known what answered"]);

        // With br_netfilter, the new destination is visible on the bridge. Loading it would affect the whole machine.
        if lab.sh("h1", "sysctl -e net.bridge.bridge-nf-call-iptables=1").is_empty() {
            eprintln!("br_netfilter is not loaded, so the redirect was tested only without it");
            return;
        }
        await_output(lab, "explain reached1 203.0.113.10:80", &["Warning: A NAT rule redirects"]);
        // Without host access, the redirected request is rejected.
        await_output(lab, "explain ov1 203.0.113.10:80", &["Fix: A NAT rule redirects"]);
    });
}
