//! `policy apply` fails if a container stays open through a network that Trunkline does not manage.

use model::request::{ConnectRequest, EndpointSpec, Target};
use model::{Container, Owner};
use testkit::{Output, Sandbox, TestDaemon, until};

use super::{LAN, create_network};
use crate::fixtures::cluster::Underlay;
use crate::fixtures::managed;
use crate::fixtures::testbed::{Runtime, Testbed};

/// Applies a policy that closes the container `name`, and that has the further fields `spec`.
fn close(daemon: &TestDaemon<'_>, name: &str, spec: &str, flags: &str) -> Output {
    let policy = format!(
        "{{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {{name: close-{name}}}, \
         spec: {{containerSelector: {{matchNames: [{name}]}}, {spec}}}}}"
    );
    daemon.shell(&format!("echo '{policy}' | trunkline policy apply {flags} -f -")).unwrap()
}

fn assert_names_the_gap(output: &Output, name: &str) {
    for part in [&format!("{name} (eth"), "disconnect", "spec.networks"] {
        assert!(output.stderr.contains(part), "{part}: {output}");
    }
}

fn assert_in_force(output: &Output) {
    assert!(output.success(), "{output}");
}

fn check_bridge(kind: Runtime, bridge: &str) {
    Testbed::run(kind, |bed| {
        create_network(bed, "lan", "macvlan", LAN);
        bed.runtime.start("other", "lan", &[]).unwrap();
        bed.runtime.start("admin", bridge, &[]).unwrap();
        bed.runtime.connect("admin", "lan").unwrap();
        until!(bed.trunkline("endpoint ls").unwrap().contains("admin"));

        let applied = close(bed.daemon, "admin", "", "");
        assert!(!applied.success(), "{applied}");
        assert_names_the_gap(&applied, "admin");
        assert!(applied.stderr.contains("policy_unconfirmed"), "{applied}");
        assert!(bed.trunkline("policy ls").unwrap().contains("close-admin"));
        assert!(!close(bed.daemon, "admin", "", "").success());
        assert_names_the_gap(&close(bed.daemon, "admin", "", "--dry-run"), "admin");

        // Changes to other policies are not to blame.
        assert_in_force(&close(bed.daemon, "other", "", ""));
        bed.trunkline("policy rm close-other").unwrap();

        assert_in_force(&close(bed.daemon, "admin", "networks: [lan]", ""));
        bed.runtime.disconnect("admin", bridge).unwrap();
        assert_in_force(&close(bed.daemon, "admin", "", ""));
    });
}

#[test]
fn docker_bridge_fails_a_policy_for_all_networks() {
    check_bridge(Runtime::Docker, "bridge");
}

#[test]
fn podman_bridge_fails_a_policy_for_all_networks() {
    check_bridge(Runtime::Podman, "podman");
}

#[test]
fn another_host_reports_its_gaps_except_for_a_primary_interface_or_a_tunnel() {
    let underlay = Underlay::new(2);
    let cluster = managed::standalone(&underlay, &[]);
    cluster.ok(0, "cluster init --encrypted=false");
    managed::join(&cluster, 1);
    cluster.ok(1, "network create -d overlay --internal --subnet 10.9.0.0/24 net");

    let pod = Sandbox::new().unwrap();
    let owner = Owner { runtime: model::Runtime::Cni, container: "0123".into(), ifname: "net1".into() };
    let container =
        Container { name: Container::field("pod"), namespace: Container::field("shop"), ..Container::default() };
    let endpoint =
        EndpointSpec { ifname: Some("net1".into()), owner: Some(owner), container, ..EndpointSpec::default() };
    let request = ConnectRequest { target: Target::Path(pod.path()), endpoint, define: None };
    api::Client::connect(&cluster.daemons[1].socket()).unwrap().send(&api::call::connect("net", &request)).unwrap();

    let add_veth = |name: &str| {
        let path = pod.path().display().to_string();
        let script = format!(
            "ip link add to-{name} up type veth peer name {name} netns {path}; \
             nsenter --net={path} ip link set {name} up"
        );
        underlay.hosts[1].run("sh", ["-ec", &script]).unwrap();
    };
    add_veth("eth0");
    let tunnel = format!("--net={} ip link add tunnel up type vxlan id 7 dstport 4790", pod.path().display());
    underlay.hosts[1].run("nsenter", tunnel.split(' ')).unwrap();
    // A container that runs containers of its own has a bridge for them.
    let nested = Sandbox::new().unwrap();
    let script = format!(
        "ip link add docker0 up type bridge; ip link add inner up master docker0 type veth peer name eth0 netns {}",
        nested.path().display()
    );
    underlay.hosts[1].run("nsenter", [&format!("--net={}", pod.path().display()), "sh", "-ec", &script]).unwrap();
    assert_in_force(&close(&cluster.daemons[0], "pod", "", ""));

    add_veth("eth2");
    let applied = close(&cluster.daemons[0], "pod", "", "");
    assert!(!applied.success(), "{applied}");
    assert_names_the_gap(&applied, "pod");
    assert!(applied.stdout.contains("in force on 1 of 2 hosts"), "{applied}");
}
