//! Runs the README, the tutorials, the main guides and `examples/` on hosts with systemd, Docker and Podman.
//!
//! See [`markdown`] for how to write code blocks on these pages.

mod clusters;
pub(crate) mod cni;
mod compose;
mod docker_and_podman;
mod examples;
mod expose;
mod guides;
mod hosts_in_git;
mod lan;
mod markdown;
mod older_overlays;
mod podman;
mod policy;
mod policy_recipes;
mod popular;
mod real_programs;
mod recipes;
mod runner;
mod second_server;
mod shell;
mod tailnet;

use std::fs;
use std::path::Path;

use lan::Node;
use runner::run_page;
pub(crate) use runner::trunk_scripts;
use testkit::{Lan, until};

pub(crate) fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// Reads a file, given its path in the repository.
pub(crate) fn read(path: &str) -> String {
    fs::read_to_string(repository().join(path)).unwrap_or_else(|error| panic!("failed to read {path}: {error}"))
}

/// Returns the README from the line `first` up to the line `end`, both of which are headings.
fn readme_between(first: &str, end: &str) -> String {
    let readme = read("README.md");
    let (_, rest) = readme.split_once(&format!("\n{first}\n")).unwrap();
    let (text, _) = rest.split_once(&format!("\n{end}\n")).unwrap();
    text.to_owned()
}

/// Returns the Docker commands of the README's examples for a LAN, a trunk and an overlay, without `sudo`.
pub(crate) fn readme_docker_commands() -> Vec<String> {
    let examples = join_lines(&readme_between("## How to use it", "## What else it does"));
    let mut commands = Vec::new();
    for line in examples.lines() {
        if let Some((_, arguments)) = line.split_once("sudo docker ") {
            commands.push(format!("docker {arguments}"));
        }
    }
    commands
}

/// Joins the lines of commands that continue after a backslash.
pub(crate) fn join_lines(text: &str) -> String {
    text.replace("\\\n    ", "")
}

/// Lists the files under a directory of the repository, recursively.
fn list_files(directory: &str) -> Vec<String> {
    let mut files = Vec::new();
    for entry in fs::read_dir(repository().join(directory)).unwrap().map(Result::unwrap) {
        let path = format!("{directory}/{}", entry.file_name().display());
        files.extend(if entry.path().is_dir() { list_files(&path) } else { vec![path] });
    }
    files
}

#[test]
fn readme_works_without_restarting_docker() {
    let lan = Lan::new().unwrap();
    let host = Node::with_checkout(&lan.host1);
    let laptop = Node::with_mdns(&lan.laptop);
    let host2 = Node::with_package(&lan.host2);
    for node in [&host, &host2] {
        node.start_docker();
    }
    host.machine.start_sample_projects().unwrap();
    let docker_pid = || host.ok("systemctl show docker -P MainPID");
    let before = docker_pid();
    run_page("README.md", &[&host, &host2, &laptop]);
    // Installing the package again must not disturb what the page has built.
    host.ok("cargo xtask install");
    assert_eq!(docker_pid(), before);
    until!(laptop.shell("curl -m 5 http://jellyfin.local/health").stdout == "Healthy\n");
    until!(laptop.shell("curl -m 5 http://web.local").stdout == "Hello from the LAN\n");
    until!(host.ok("setpriv --reuid nobody trunkline status").contains("http://jellyfin.local"));
}

#[test]
fn install_page_works() {
    let lan = Lan::new().unwrap();
    let host = Node::with_checkout(&lan.host1);
    run_page("docs/getting-started/install.md", &[&host]);
    assert_eq!(host.ok("find /etc /opt/cni /usr/bin /usr/lib /usr/libexec /var/lib -name 'trunkline*'"), "");
}

#[test]
fn first_container_page_works() {
    let lan = Lan::new().unwrap();
    let host = Node::with_package(&lan.host1);
    let laptop = Node::with_mdns(&lan.laptop);
    host.start_docker();
    host.machine.import_busybox("podman").unwrap();
    run_page("docs/getting-started/first-container.md", &[&host, &laptop]);
    // The next tutorial requires an empty store.
    assert_eq!(host.ok("trunkline network ls --quiet"), "");
}

#[test]
fn tutorial_works_after_the_example_in_the_readme() {
    let lan = Lan::new().unwrap();
    let host = Node::with_package(&lan.host1);
    let laptop = Node::with_mdns(&lan.laptop);
    host.start_docker();
    for command in &readme_docker_commands()[..2] {
        host.ok(command);
    }

    let setup = host.shell("trunkline setup");
    assert!(setup.success(), "{setup}");
    assert!(!setup.stderr.contains("warning"), "{setup}");
    let tutorial = join_lines(&read("docs/getting-started/first-container.md"));
    host.ok(tutorial.lines().find(|line| line.starts_with("docker run")).unwrap());
    for name in ["web", "site"] {
        until!(laptop.shell(&format!("curl -m 5 http://{name}.local")).stdout == "Hello from the LAN\n");
    }
}

#[test]
fn fixed_address_in_the_readme_works_on_the_network_from_setup() {
    let example = readme_between("### Put a container on your LAN", "### Put containers on VLANs");
    let quoted = |start: &str| example.split('`').find(|text| text.starts_with(start)).unwrap();
    let setup = quoted("sudo trunkline setup");
    let flag = quoted("--ip ");
    let address = flag.strip_prefix("--ip ").unwrap();

    let lan = Lan::new().unwrap();
    let host = Node::with_package(&lan.host1);
    let laptop = Node::with_mdns(&lan.laptop);
    host.start_docker();
    host.ok(setup);
    host.ok(&readme_docker_commands()[1].replacen("docker run", &format!("docker run {flag}"), 1));
    for name in [address, "web.local"] {
        until!(laptop.shell(&format!("curl -m 5 http://{name}")).stdout == "Hello from the LAN\n");
    }
}

#[test]
fn every_page_and_example_has_a_test() {
    let platforms = ["platforms/kubernetes/mod.rs", "platforms/nomad/mod.rs", "platforms/nomad/cluster.rs"];
    let modules = [
        ["docs/mod.rs", "docs/examples.rs", "docs/cni.rs", "docs/policy.rs", "docs/recipes.rs", "vm/examples.rs"]
            .as_slice(),
        &["docs/second_server.rs", "vm/route_export.rs"],
        &platforms,
    ]
    .concat();
    let tests: String = modules.iter().map(|module| read(&format!("dev/system-tests/tests/system/{module}"))).collect();
    let index = read("examples/README.md");
    for file in [list_files("docs/getting-started"), list_files("examples")].concat() {
        assert!(tests.contains(&format!("\"{file}\"")), "{file} has no test; add one to one of {modules:?}");
        if let Some(example) = file.strip_prefix("examples/").filter(|name| *name != "README.md") {
            assert!(index.contains(&format!("({example})")), "{file} is not listed in examples/README.md");
        }
    }
}
