//! Two Compose projects that both have a service called `postgres`.

use testkit::{DnsServer, until};

use super::{OVERLAY, Questions, SERVER};
use crate::fixtures::docker::DockerHost;
use crate::fixtures::dual_stack::DualStackLan;

/// Starts a container as Compose does.
fn start_service(node: &DockerHost<'_>, project: &str, service: &str, name: &str, network: &str) {
    let labels = format!("-l com.docker.compose.project={project} -l com.docker.compose.service={service}");
    node.docker(&format!("run -d --name {name} {labels} --net {network} --network-alias {service} {SERVER}"));
}

#[test]
fn stopped_service_precedes_a_namesake() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker(&format!("{OVERLAY} --subnet 10.9.0.0/24 proxy"));
    node.docker("network create shop_default");
    node.docker("network create blog_default");
    start_service(&node, "shop", "app", "app", "shop_default");
    node.docker("network connect proxy app");
    for (service, own) in [("postgres", "own-db"), ("cache", "own-cache"), ("queue", "own-queue")] {
        start_service(&node, "shop", service, own, "shop_default");
    }
    start_service(&node, "blog", "postgres", "other-db", "proxy");
    start_service(&node, "blog", "cache", "cache", "blog_default");
    start_service(&node, "blog", "queue", "other-queue", "shop_default");
    until!(node.daemon.cli(["explain", "app", "postgres:80"]).unwrap().success());
    node.docker("stop -t 0 own-db own-cache own-queue");

    let questions = Questions::new(&node.daemon);
    for path in ["--dns app postgres", "app http://postgres"] {
        questions.expect(path, "container_stopped", &["own-db is stopped"]);
    }
    questions.expect("app queue:80", "container_stopped", &["own-queue is stopped"]);
    questions.expect("app other-db:80", "reachable", &[]);

    questions.follow("app cache:80", "container_stopped", &["docker start own-cache"]);
    questions.follow("app postgres:80", "container_stopped", &["docker start own-db"]);
    questions.finish();
}
