//! Runs tcpdump, which compiles filters and decodes packets. It never captures, so it needs no privileges.

use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use model::capture::Instruction;

use super::names::Names;
use crate::error::Error;

/// The ID of the user `nobody` and of its group.
const NOBODY: u32 = 65_534;

/// Words that keep their meaning in a filter even if a container has that name.
const KEYWORDS: &str = "arp broadcast dst ether gateway greater host icmp icmp6 igmp inbound ip ip6 len less multicast \
                        net outbound port portrange proto sctp src tcp udp vlan";

/// Returns a tcpdump command that runs as `nobody`, and that Ctrl-C does not interrupt before it has all its input.
pub(super) fn command() -> Command {
    let mut command = Command::new("tcpdump");
    if rustix::process::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command.process_group(0).current_dir("/").stderr(Stdio::piped());
    command
}

pub(super) fn failed(error: io::Error) -> Error {
    // A directory in PATH that `nobody` cannot search turns "not found" into "permission denied".
    let source = match error.kind() {
        ErrorKind::NotFound | ErrorKind::PermissionDenied => {
            let install = model::Installation::package_hint("tcpdump", std::path::Path::exists);
            io::Error::other(format!("command not found; hint: {install}, or use -w without a filter"))
        }
        _ => error,
    };
    Error::Process { operation: "run tcpdump".into(), source }
}

/// Compiles a filter expression for Ethernet frames.
pub(super) fn compile(expression: &str, names: &Names) -> Result<Vec<Instruction>, Error> {
    if expression.trim().is_empty() {
        return Ok(Vec::new());
    }

    let expanded = expand(expression, |name, is_mac| names.lookup(name, is_mac));
    let output = command().args(["-ddd", "-y", "EN10MB", "--", &expanded]).output().map_err(failed)?;
    if output.status.success()
        && let Some(program) = parse(&String::from_utf8_lossy(&output.stdout))
    {
        return Ok(program);
    }

    let printed = String::from_utf8_lossy(&output.stderr);
    let reason = printed.lines().last().unwrap_or("tcpdump failed").trim_start_matches("tcpdump: ");
    let expected = format!("{reason}; hint: see pcap-filter(7)");
    Err(Error::Value { what: "filter", text: expression.into(), expected })
}

/// Parses the output of `tcpdump -ddd`: the number of instructions, and then one per line.
fn parse(output: &str) -> Option<Vec<Instruction>> {
    let mut lines = output.lines();
    let length: usize = lines.next()?.trim().parse().ok()?;
    let program: Vec<_> = lines.map(parse_instruction).collect::<Option<_>>()?;
    (program.len() == length).then_some(program)
}

fn parse_instruction(line: &str) -> Option<Instruction> {
    let mut fields = line.split_whitespace();
    let code = fields.next()?.parse().ok()?;
    let jump_if_true = fields.next()?.parse().ok()?;
    let jump_if_false = fields.next()?.parse().ok()?;
    let operand = fields.next()?.parse().ok()?;
    Some(Instruction(code, jump_if_true, jump_if_false, operand))
}

/// Replaces each container name that stands for a host with its addresses. As in pcap-filter(7), a name without
/// qualifiers inherits the previous ones, so `host web or db` refers to two hosts.
fn expand(expression: &str, lookup: impl Fn(&str, bool) -> Vec<String>) -> String {
    let is_separator = |c: char| c.is_whitespace() || "()!&|".contains(c);
    let mut expanded = String::new();
    let mut qualifiers = Vec::new();
    let mut is_complete = false;

    for part in expression.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        let mut addresses = Vec::new();
        let is_keyword = KEYWORDS.split_whitespace().any(|keyword| keyword == word);
        if is_keyword && (is_complete || qualifiers.last() != Some(&"host")) {
            if is_complete {
                is_complete = false;
                qualifiers.clear();
            }
            qualifiers.push(word);
        } else if !matches!(word, "" | "and" | "or" | "not") {
            is_complete = true;
            if matches!(qualifiers.last(), Some(&("host" | "src" | "dst"))) {
                addresses = host_addresses(word, &qualifiers, &lookup);
            }
        } else if !word.is_empty() && !matches!(qualifiers.last(), Some(&("src" | "dst"))) {
            // A protocol can be a whole primitive, but `src or dst` is a single qualifier.
            is_complete = true;
        }

        if addresses.is_empty() {
            expanded.push_str(part);
        } else {
            expanded.push_str(&format!("({}){}", addresses.join(" or "), &part[word.len()..]));
        }
    }
    expanded
}

/// Returns the addresses of the container `name` that suit the protocol among `qualifiers`.
fn host_addresses(name: &str, qualifiers: &[&str], lookup: impl Fn(&str, bool) -> Vec<String>) -> Vec<String> {
    let protocol = qualifiers.iter().copied().rfind(|word| matches!(*word, "ether" | "ip" | "arp" | "ip6"));
    let mut addresses = lookup(name, protocol == Some("ether"));
    addresses.retain(|address| match protocol {
        Some("ip" | "arp") => !address.contains(':'),
        Some("ip6") => address.contains(':'),
        _ => true,
    });
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_replaced_only_where_a_host_is_expected() {
        let lookup = |name: &str, is_mac| {
            let addresses: &[&str] = match name {
                _ if is_mac => &["02:00:00:00:00:01"],
                "web" => &["10.0.0.1", "fd00::1"],
                "http" | "tcp" => &["10.0.0.2"],
                _ => &[],
            };
            addresses.iter().map(|address| address.to_string()).collect()
        };
        for (expression, expected) in [
            ("host web", "host (10.0.0.1 or fd00::1)"),
            ("src http and port http", "src (10.0.0.2) and port http"),
            ("!(dst host tcp)&&tcp", "!(dst host (10.0.0.2))&&tcp"),
            ("host example.com or http or tcp", "host example.com or (10.0.0.2) or tcp"),
            ("ip6 src or dst web", "ip6 src or dst (fd00::1)"),
            ("ip host web or arp and host web", "ip host (10.0.0.1) or arp and host (10.0.0.1 or fd00::1)"),
            ("ether dst web", "ether dst (02:00:00:00:00:01)"),
            ("tcp dst port http", "tcp dst port http"),
        ] {
            assert_eq!(expand(expression, lookup), expected);
        }
    }
}
