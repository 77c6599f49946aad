//! An address that a container has added to its interface, as keepalived does.

use testkit::until;

use super::{MACVLAN, OVERLAY, Questions, RANGE, SERVER, opens};
use crate::fixtures::docker::DockerHost;
use crate::fixtures::dual_stack::DualStackLan;

/// Starts a server that holds `address` on `network`.
fn start_holder(node: &DockerHost<'_>, network: &str, address: &str) {
    node.docker(&format!("run -d --name holder --cap-add NET_ADMIN --net {network} {SERVER}"));
    node.inside("holder", "touch /etc/index.html");
    node.inside("holder", &format!("ip address add {address}/32 dev eth0"));
}

#[test]
fn on_a_lan() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    node.docker(&format!("{MACVLAN} {RANGE} -o floating_ips=192.168.1.90 home"));
    start_holder(&node, "home", "192.168.1.80");
    node.inside("holder", "ip address add 192.168.1.90/32 dev eth0");
    until!(opens(&lan.laptop, "192.168.1.80"));

    let questions = Questions::new(&node.daemon);
    for address in ["192.168.1.80", "192.168.1.90"] {
        questions.expect(&format!("http://{address}"), "reachable", &["HTTP status 200"]);
    }
    questions.expect("http://192.168.1.90:81", "not_listening", &["holder"]);

    // The option replaces the list, so it must repeat the address that is already there.
    let declare = "-o floating_ips=192.168.1.80,192.168.1.90";
    questions.expect("host 192.168.1.80:80", "isolated", &[declare, "-o host_access=true"]);
    questions.follow("host 192.168.1.90:80", "isolated", &["-o host_access=true"]);
    questions.follow("host 192.168.1.80:80", "isolated", &[declare]);
    questions.finish();
    assert!(opens(&lan.host, "192.168.1.80"));
}

#[test]
fn with_dhcp() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    node.ok("network create -o parent=eth0 -o dhcp=true -o host_access=true home");
    node.docker("network create -d trunkline-macvlan --ipam-driver trunkline -o network=home home");
    node.docker(&format!("run -d --name holder --cap-add NET_ADMIN --net home {SERVER}"));
    let own = node.docker("inspect -f {{.NetworkSettings.Networks.home.IPAddress}} holder");
    node.inside("holder", "touch /etc/index.html");
    node.inside("holder", "ip address add 192.168.1.80/32 dev eth0");
    until!(opens(&lan.laptop, "192.168.1.80"));

    let questions = Questions::new(&node.daemon);
    questions.expect("http://192.168.1.80", "reachable", &["HTTP status 200"]);
    questions.expect("host 192.168.1.80:80", "isolated", &["floating", "DHCP", &own]);
    questions.finish();
    until!(opens(&lan.host, &own));
}

#[test]
fn on_an_overlay() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    node.docker(&format!("{OVERLAY} --subnet 10.9.0.0/24 app"));
    start_holder(&node, "app", "10.9.0.100");
    node.start_container("--net app", "client");

    let questions = Questions::new(&node.daemon);
    questions.follow("client 10.9.0.100:80", "isolated", &["holder", "-o floating_ips=10.9.0.100"]);
    questions.finish();
}
