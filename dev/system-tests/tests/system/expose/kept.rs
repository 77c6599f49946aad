//! Tests that a URL survives ordinary edits, and that `check` and `explain` restore one that does not.

use testkit::{DnsServer, until, wait_for};

use super::{Container, LAPTOP, Server};
use crate::fixtures::docker::DockerHost;
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::exchange::tcp;
use crate::fixtures::setup::Setup;
use crate::fixtures::{advice, mdns, views};

/// Returns the flags that make a container the service `films` of a Compose `project`.
fn in_project(project: &str, flags: &str) -> String {
    format!("--label com.docker.compose.project={project} --label com.docker.compose.service=films {flags}")
}

/// Returns whether `http://NAME.local` leads the laptop to port 8096 of `container`.
fn opens(server: &Server<'_>, name: &str, container: &Container) -> bool {
    tcp(&server.laptop, (server.resolve(name), 80).into(), &container.netns, 8096).is_some()
}

fn check(server: &Server<'_>) -> String {
    server.node.daemon.cli(["check"]).unwrap().stdout
}

#[test]
fn url_follows_its_container_to_another_project_and_to_lan() {
    let lan = DualStackLan::new();
    let mut server = Server::start(&lan, "macvlan");
    server.add_lan_to_docker();
    let ports = "-p 3000:3000 -p 18096:8096";
    server.run("films", &in_project("media", ports));
    server.node.ok("expose films --name cinema --port 18096");
    let address = server.resolve("cinema");

    for (project, flags) in [("video", ports), ("video", "--network lan"), ("media", ports), ("tv", "--network lan")] {
        server.node.docker("rm -f films");
        let films = server.run("films", &in_project(project, flags));
        until!(opens(&server, "cinema", &films));
        assert_eq!(server.resolve("cinema"), address);
    }

    server.node.daemon.kill9().unwrap();
    server.node.daemon.launch().unwrap();
    server.node.docker("restart -t 0 films");
    let films = server.container("films");
    until!(opens(&server, "cinema", &films));
    server.node.ok("expose --undo http://cinema.local");
    until!(!opens(&server, "films", &films));
}

#[test]
fn renamed_project_gets_advice_that_restores_its_url() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.serve("old-films-1", &in_project("old", "-p 8096:8096"), 8096);
    server.node.ok("expose --all");
    server.node.docker("rm -f old-films-1");
    server.serve("new-films-1", &in_project("new", "-p 8096:8096"), 8096);
    let address = server.resolve("new-films");

    let report = wait_for("a warning", || Some(check(&server)).filter(|report| report.contains("url_lost")));
    assert!(!report.contains("No problems"), "{report}");
    let status = server.node.ok("status");
    assert!(status.contains("1 service with a warning"), "{status}");
    let explained = server.node.daemon.cli(["explain", "http://films.local"]).unwrap();
    assert!(explained.stdout.contains(&advice::command(&report, "--name")), "{explained}");

    advice::run(&server.node.daemon, &report, "--name");
    until!(server.resolve("films") == address);
    until!(!check(&server).contains("url_lost"));
    until!(!server.node.ok("status").contains("warning"));

    server.node.docker("rm -f new-films-1");
    server.run("new-films-1", &in_project("new", ""));
    until!(check(&server).contains("publish port 8096"));
    let status = server.node.ok("status");
    assert!(!status.contains("Health:      OK"), "{status}");
}

#[test]
fn namesake_on_lan_gets_the_name_only_after_undo() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.add_lan_to_docker();
    server.run("real", &in_project("house", "-p 8096:8096"));
    server.node.ok("expose --all");
    let address = server.resolve("films");

    server.run("trial", &in_project("trial", "--network lan --network-alias films"));
    let report = wait_for("a warning", || Some(check(&server)).filter(|report| report.contains("house/films")));
    server.node.docker("rm -f real");
    until!(server.node.ok("expose").contains("no container"));
    until!(mdns::ask(&lan.laptop, LAPTOP, "films") == [address]);

    advice::run(&server.node.daemon, &report, "--undo");
    until!(server.resolve("films") == server.resolve("trial"));
}

#[test]
fn pruned_network_is_a_problem_only_while_a_stopped_container_needs_it() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    Setup::new().report(&node.daemon, "");
    node.ok("expose --all");
    let is_reported = || views::of_status(&node.daemon).contains("docker_network_missing");

    node.start_container("--network lan", "dns");
    node.docker("stop -t 0 dns");
    node.docker("network prune --force");
    until!(is_reported());
    node.docker("rm dns");
    until!(!is_reported());
    let report = node.ok("check");
    assert!(report.contains("[docker_network_pruned]"), "{report}");
    assert!(report.contains("`trunkline setup --name lan`"), "{report}");
    assert!(node.ok("status").starts_with("Health:      OK\n"));

    node.docker("network create lan");
    node.start_container("--network lan", "dns");
    until!(is_reported());
    let report = node.daemon.cli(["explain", "http://dns.local"]).unwrap().stdout;
    assert!(report.contains("bridge"), "{report}");
}

#[test]
fn only_exposed_container_is_reported_after_a_change_of_image() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.node.docker("tag busybox other");
    server.serve("films", "-p 8096:8096", 8096);
    server.node.ok("expose films --name cinema");

    for (image, advised) in [("other", "--name"), ("busybox", "--undo")] {
        server.resolve("cinema");
        server.node.docker("rm -f films");
        server.node.docker(&format!("run -d --name films -p 8096:8096 {image} httpd -f -p 8096"));
        until!(mdns::ask(&lan.laptop, LAPTOP, "cinema").is_empty());

        let report = wait_for("a warning", || Some(check(&server)).filter(|report| report.contains("url_lost")));
        advice::run(&server.node.daemon, &report, advised);
        until!(!check(&server).contains("url_lost"));
    }
}
