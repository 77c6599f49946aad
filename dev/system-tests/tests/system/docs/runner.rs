//! Runs the code blocks of a page in order.

use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::lan::Node;
use super::markdown::{self, Action};
use super::read;

const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The only documented command that is not run here, because it would run this test recursively.
const TEST_COMMAND: &str = "cargo xtask test";

/// The address that the pages show for a DHCP lease. Like a reader, the test continues with the one that it got.
const EXAMPLE_LEASE: &str = "192.168.1.190";
/// Matches an address from the router's pool in a command's output.
const ANY_LEASE: &str = "192.168.1.1...";

const README: &str = "README.md";
/// The README's host on a trunk. It needs a kernel with VLANs and ipvlan, so a test in `vm::docker` runs its commands.
const TRUNK_HOST: &str = "trunk";

/// Returns the README's scripts for [`TRUNK_HOST`].
pub(crate) fn trunk_scripts() -> Vec<String> {
    let blocks = markdown::parse(&read(README)).unwrap();
    let mut scripts = Vec::new();
    for action in blocks.into_iter().filter(|block| block.hosts == [TRUNK_HOST]).flat_map(|block| block.actions) {
        let Action::Run { script, .. } = action else { panic!("the host {TRUNK_HOST} cannot get files") };
        scripts.push(script);
    }
    scripts
}

/// Runs a page on `nodes`, and panics at the first command that fails or prints unexpected output.
pub(super) fn run_page(page: &str, nodes: &[&Node<'_>]) {
    run_lines(page, 0..usize::MAX, nodes);
}

/// Runs only the section of a page that has the second-level heading `title`.
pub(super) fn run_section(page: &str, title: &str, nodes: &[&Node<'_>]) {
    let text = read(page);
    let start = text.lines().position(|line| line.strip_prefix("## ") == Some(title));
    let start = start.unwrap_or_else(|| panic!("{page} has no section {title:?}")) + 1;
    let length = text.lines().skip(start).take_while(|line| !line.starts_with("## ")).count();
    run_lines(page, start..start + length + 1, nodes);
}

fn run_lines(page: &str, lines: Range<usize>, nodes: &[&Node<'_>]) {
    let mut blocks = markdown::parse(&read(page)).unwrap_or_else(|error| panic!("{page}:{error}"));
    blocks.retain(|block| lines.contains(&block.line));
    if page == README {
        blocks.retain(|block| block.hosts != [TRUNK_HOST]);
    }
    assert!(blocks.iter().any(|block| !block.actions.is_empty()), "{page} has no commands");
    let mut printed = String::new();
    let mut lease = EXAMPLE_LEASE.to_owned();
    for block in &blocks {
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
