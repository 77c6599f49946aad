//! Runs the recipe that keeps several hosts in git, and checks what its text promises.

use std::collections::BTreeSet;

use testkit::{Host, Lan, until};

use super::clusters::CADDY_IMAGE;
use super::lan::Node;
use super::runner::run_page;

const DEPLOY: &str = "sh office/deploy.sh";

/// Installs a new machine for the proxy, and adds it to the cluster of `member`.
fn join_proxy_host<'h>(host: &'h Host, member: &Node<'_>) -> Node<'h> {
    let node = Node::with_package(host);
    node.start_docker();
    node.ok(CADDY_IMAGE);
    node.ok(&format!("trunkline cluster join {}", member.ok("trunkline cluster token --quiet")));
    node
}

fn assert_both_replicas_answer(laptop: &Node<'_>) {
    let mut pages = BTreeSet::new();
    until!({
        pages.insert(laptop.shell("curl -m 15 http://office.local").stdout);
        pages.contains("Hello from host1\n") && pages.contains("Hello from host2\n")
    });
}

fn assert_only_replicas_reach_the_database(host2: &Node<'_>) {
    host2.ok("docker exec office-web-1 wget -qO- http://db:5432/hostname");
    let stranger =
        |url: &str| host2.shell(&format!("docker run --rm --net office_default busybox wget -T 3 -O- {url}"));
    until!(stranger("http://web:3000").success());
    let denied = stranger("http://db:5432/hostname");
    assert!(denied.stderr.contains("timed out"), "{denied}");
}

#[test]
fn office_survives_a_second_run_and_a_replaced_host() {
    let lan = Lan::new().unwrap();
    let laptop = Node::with_mdns(&lan.laptop);
    let host1 = Node::with_package(&lan.host1);
    host1.start_docker();
    host1.ok("trunkline cluster init");
    let mut host2 = join_proxy_host(&lan.host2, &host1);

    run_page("docs/recipes/hosts-in-git.md", &[&host1, &host2, &laptop]);
    assert_both_replicas_answer(&laptop);
    assert_only_replicas_reach_the_database(&host2);

    for node in [&host1, &host2] {
        let start_times = || node.ok("docker inspect -f {{.State.StartedAt}} $(docker ps -q)");
        let before = start_times();
        node.ok(DEPLOY);
        assert_eq!(start_times(), before);
        assert!(node.ok("docker exec office-web-1 ip link show eth0").contains("mtu 1300"));
    }

    host2.machine.cut_power().unwrap();
    drop(host2);
    host1.ok("trunkline cluster remove --force host2");
    let host2 = join_proxy_host(&lan.host2, &host1);
    for file in ["office/compose.yaml", "office/deploy.sh"] {
        host2.write(file, &host1.ok(&format!("cat {file}")));
    }
    host2.ok(DEPLOY);

    assert_both_replicas_answer(&laptop);
    laptop.ok("ip neighbor flush all; curl -m 15 http://192.168.1.210");
    assert!(laptop.ok("ip neighbor show 192.168.1.210").contains("02:00:00:00:77:01"));
}
