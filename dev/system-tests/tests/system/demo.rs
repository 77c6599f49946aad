//! Runs the self-checking demos behind `cargo xtask demo`, and the live cluster of `cargo xtask demo --web`.

use std::path::Path;
use std::process::{Command, Output};

use testkit::{Host, until};

use crate::docs;
use crate::fixtures::web_demo::WebDemo;

/// Runs a demo that must pass its own checks, and returns its output.
pub(crate) fn run(arguments: &[&str]) -> String {
    let output = Command::new(crate::fixtures::bin_dir().join("trunkline-demo")).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}\n{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}

/// Runs the tour after the shell script `prepare`, which can change the mounts that the tour sees.
fn run_tour_after(prepare: &str, flags: &[&str]) -> Output {
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", &format!("{prepare}\nexec \"$@\""), "sh"]);
    command.arg(crate::fixtures::bin_dir().join("trunkline-demo")).arg("tour").args(flags).output().unwrap()
}

/// Asserts that the tour's `output` shows each of the README's Docker `commands` after a prompt.
pub(crate) fn assert_typed(output: &str, commands: &[String]) {
    assert!(commands.len() >= 6, "{commands:?}");
    let output = docs::join_lines(output);
    for command in commands {
        assert!(output.contains(&format!("$ {command}")), "the tour does not type `{command}`:\n{output}");
    }
}

#[test]
fn tour_types_the_readmes_docker_commands() {
    let output = run(&["tour"]);
    // This kernel may lack VLANs, so `vm::demo::` checks the commands for the trunk.
    let mut commands = docs::readme_docker_commands();
    commands.retain(|command| !command.contains("vlan20") && !command.contains("routed"));
    assert_typed(&output, &commands);
    assert!(!output.contains("trunkline run"), "{output}");
}

#[test]
fn tour_continues_if_dockerd_cannot_start() {
    let output = run_tour_after("mount --bind /bin/false $(command -v dockerd)", &[]);
    let stdout = text(&output.stdout);
    assert!(output.status.success(), "{stdout}\n{}", text(&output.stderr));
    assert_eq!(stdout.matches("Docker cannot start here").count(), 1, "{stdout}");
    assert!(stdout.contains("host2$ trunkline run --rm --network app busybox ping -c 1 db"), "{stdout}");
    assert!(!stdout.contains("$ docker "), "{stdout}");
}

#[test]
fn tour_with_strict_fails_if_docker_cannot_run_a_container() {
    let output = run_tour_after("mount --bind /bin/false $(command -v runc)", &["--strict"]);
    let stdout = text(&output.stdout);
    assert!(!output.status.success(), "{stdout}");
    assert!(stdout.contains("Docker cannot start here"), "{stdout}");
    // Everything else passes with `trunkline run`.
    assert_eq!(stdout.matches("FAILED").count(), 1, "{stdout}");
    assert!(stdout.contains("FAILED: the demo uses Docker"), "{stdout}");
}

#[test]
fn overlay_demo_succeeds_with_docker() {
    let output = run(&["overlay"]);
    assert!(output.contains("docker1$ docker run"), "{output}");
}

#[test]
fn web_demo_serves_a_live_cluster_and_cleans_up() {
    let desktop = Host::new("desktop").unwrap();
    let mut demo = WebDemo::start(&desktop);
    until!(demo.explain("api-2", "redis:6379")["verdict"] == "reachable");
    until!(demo.explain("worker", "redis:6379")["cause"] == "firewall_drop");

    let urls =
        testkit::wait_for("a URL for each of the four services", || demo.service_urls().filter(|urls| urls.len() == 4));
    for url in urls {
        let fetch = format!("exec nginx busybox wget -q -O - {url}");
        until!(text(&demo.cli("node1", &fetch).stdout) == "Hello from the demo\n");
        until!(demo.explain("", &url)["verdict"] == "reachable");
    }

    let typo = text(&demo.cli("node1", "explain wroker redis:6379").stderr);
    assert!(typo.contains("no container or host has that name") && !typo.contains("Podman"), "{typo}");

    assert!(demo.stop());
    assert!(!Path::new(&demo.sockets["node1"]).ancestors().nth(2).unwrap().exists());
    assert!(!desktop.output("curl", ["-s", &demo.address]).unwrap().success());
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
