//! Runs the code blocks of a page in order, and checks the health of its hosts.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::lan::Node;
use super::markdown::{self, Action};
use super::read;
use crate::fixtures::advice;

const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The only documented command that is not run here, because it would run this test recursively.
const TEST_COMMAND: &str = "cargo xtask test";

/// The address that the pages show for a DHCP lease. Like a reader, the test continues with the one that it got.
const EXAMPLE_LEASE: &str = "192.168.1.190";
/// Matches an address from the router's pool in a command's output.
const ANY_LEASE: &str = "192.168.1.1...";

/// The host on a trunk. It needs a kernel with VLANs and ipvlan, so the tests in `vm::docker` run its commands.
const TRUNK_HOST: &str = "trunk";

/// The sections that remove what a page has built. A check at its end alone would have nothing left to test.
const CLEANUP_HEADINGS: [&str; 4] = ["## Clean up", "## Remove the network", "## Undo it", "## Uninstall"];

/// Returns a page's scripts for [`TRUNK_HOST`].
pub(crate) fn trunk_scripts(page: &str) -> Vec<String> {
    let blocks = markdown::parse(&read(page)).unwrap();
    let mut scripts = Vec::new();
    for action in blocks.into_iter().filter(|block| block.hosts == [TRUNK_HOST]).flat_map(|block| block.actions) {
        let Action::Run { script, .. } = action else { panic!("the host {TRUNK_HOST} cannot get files") };
        scripts.push(script);
    }
    assert!(!scripts.is_empty(), "{page} has no commands for the host {TRUNK_HOST}");
    scripts
}

/// Runs a page on `nodes`, and then `trunkline check`. Panics at the first command that fails or prints unexpected
/// output.
pub(super) fn run_page(page: &str, nodes: &[&Node<'_>]) {
    let text = read(page);
    let lines: Vec<&str> = text.lines().collect();
    let mut blocks = markdown::parse(&text).unwrap_or_else(|error| panic!("{page}:{error}"));
    blocks.retain(|block| block.hosts != [TRUNK_HOST]);
    assert!(blocks.iter().any(|block| !block.actions.is_empty()), "{page} has no commands");
    let mut printed = String::new();
    let mut lease = EXAMPLE_LEASE.to_owned();
    let mut previous_line = 0;
    for block in &blocks {
        if lines[previous_line..block.line].iter().any(|line| CLEANUP_HEADINGS.contains(line)) {
            check(&format!("before {page}:{}", block.line), nodes);
        }
        previous_line = block.line;

        for host in &block.hosts {
            let location = format!("{page}:{} on {host}", block.line);
            let node = nodes.iter().find(|node| node.name == host);
            let node = node.unwrap_or_else(|| panic!("{location}: unknown host"));
            for action in &block.actions {
                match action {
                    Action::Write { path, content } => node.write(path, content),
                    Action::Run { script, expected } if expected.trim() == EXAMPLE_LEASE => {
                        lease = run(node, &location, script, ANY_LEASE, block.retry).trim().to_owned();
                    }
                    Action::Run { script, expected } => {
                        let script = markdown::complete_abbreviations(script, &printed).replace(EXAMPLE_LEASE, &lease);
                        let expected = expected.replace(EXAMPLE_LEASE, ANY_LEASE);
                        printed += &run(node, &location, &script, &expected, block.retry);
                    }
                }
            }
        }
    }
    check(&format!("after {page}"), nodes);
}

/// Asserts that `trunkline check` passes on each of the `nodes` that has Trunkline.
fn check(location: &str, nodes: &[&Node<'_>]) {
    for node in nodes {
        if node.shell("command -v trunkline").success() {
            let output = advice::repeat_unfinished_check(|| node.shell("trunkline check"));
            println!("{location} on {}\n{output}\n", node.name);
            assert!(output.success(), "{location} on {}\n{output}\njournal:\n{}", node.name, node.journal());
        }
    }
}

/// Runs one command or script and returns its standard output.
fn run(node: &Node<'_>, location: &str, script: &str, expected: &str, retry: bool) -> String {
    let script = remove_test_command(script);
    let start = Instant::now();
    loop {
        let output = node.shell(&script);
        println!("{location} ({:.1?})\n{output}\n", start.elapsed());
        if output.success() && markdown::output_matches(expected, &output.stdout) {
            return output.stdout;
        }
        let can_retry = retry && start.elapsed() < RETRY_TIMEOUT;
        assert!(can_retry, "{location}\n{output}\nexpected output:\n{expected}\njournal:\n{}", node.journal());
        sleep(Duration::from_millis(500));
    }
}

/// Removes [`TEST_COMMAND`] from a script after checking that CI runs it instead.
fn remove_test_command(script: &str) -> String {
    let is_test_command = |line: &str| line.split(['#', '|']).next().unwrap().trim() == TEST_COMMAND;
    if script.lines().any(is_test_command) {
        assert!(read(".ci/run").lines().any(is_test_command), ".ci/run does not run `{TEST_COMMAND}`");
    }
    script.lines().filter(|line| !is_test_command(line)).collect::<Vec<_>>().join("\n")
}
