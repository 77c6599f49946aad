//! Exceptions in other people's iptables rules.
//!
//! Docker sets the FORWARD chain's policy to DROP, and other firewalls end it in a REJECT. Our exceptions go to the
//! head of that chain, but behind the jump to DOCKER-USER: what the administrator drops there is dropped, and what he
//! returns from there, which means that Docker's rules are to decide, comes to ours. What somebody puts before them
//! later counts. Each rule of ours carries a comment, by which it is found again.

use super::program::{exists, feed};
use crate::Error;
use ipnet::IpNet;
use model::LinkName;
use std::fs;

/// The chain that exceptions are due in.
const CHAIN: &str = "FORWARD";

/// The chain for the administrator's own rules where Docker is. Docker's restart puts the jump there to the head again.
const USER: &str = "DOCKER-USER";

/// Docker's chain that drops what is for one of its own bridges: as its networks are kept from each other, so are
/// ours from them.
const ISOLATION: &str = "DOCKER-ISOLATION-STAGE-2";

/// iptables of one family in one of its two forms.
struct Tables {
    program: String,
}

/// The forms in which the family's `filter` table is there. Asked for without iptables where possible: the legacy
/// one makes its tables, empty, by being asked.
fn present(v4: bool, op: &str) -> Vec<Tables> {
    let (program, family, names) =
        if v4 { ("iptables", "ip", "ip_tables_names") } else { ("ip6tables", "ip6", "ip6_tables_names") };
    let legacy = fs::read_to_string(format!("/proc/thread-self/net/{names}")).unwrap_or_default();
    let listed = feed("nft", &["list", "tables", family], "", op).unwrap_or_default();
    let forms = [
        ("nft", listed.lines().any(|line| line.trim() == format!("table {family} filter"))),
        ("legacy", legacy.lines().any(|line| line.trim() == "filter")),
    ];
    let named = forms.into_iter().filter(|(_, there)| *there).map(|(form, _)| format!("{program}-{form}"));
    named.filter(|program| exists(program)).map(|program| Tables { program }).collect()
}

/// What marks a rule of ours.
pub(super) fn comment(bridge: &LinkName) -> String {
    format!("trunkline {bridge}")
}

/// The rules for a bridge, from the first on, as iptables takes them.
fn wanted(bridge: &LinkName, isolated: bool) -> Vec<Vec<String>> {
    let out = ["-i", bridge.as_str(), "!", "-o", bridge.as_str()];
    // And ports that are published.
    let answers = ["-o", bridge.as_str(), "-m", "conntrack", "--ctstate", "RELATED,ESTABLISHED,DNAT"];
    let comment = comment(bridge);
    let rule = |matches: &[&str], target: &str| {
        let words = [matches, &["-m", "comment", "--comment", &comment, "-j", target]].concat();
        words.into_iter().map(str::to_owned).collect::<Vec<_>>()
    };
    let mut rules = Vec::new();
    if isolated {
        rules.push(rule(&out, ISOLATION));
    }
    rules.push(rule(&out, "ACCEPT"));
    rules.push(rule(&answers, "ACCEPT"));
    rules
}

/// Whether exceptions are due, by the table's listing (`-S`).
fn are_due(listing: &str) -> bool {
    let has = |line: &str| listing.lines().any(|there| there == line);
    let refuses =
        |line: &str| line.starts_with("-A FORWARD ") && (line.contains("-j DROP") || line.contains("-j REJECT"));
    has(&format!("-N {USER}")) || has("-P FORWARD DROP") || listing.lines().any(refuses)
}

/// Our rules for a bridge as a listing shows them, with their chain.
fn ours<'a>(listing: &'a str, bridge: &LinkName) -> Vec<&'a str> {
    let comment = format!("--comment \"{}\"", comment(bridge));
    listing.lines().filter(|line| line.starts_with("-A ") && line.contains(&comment)).collect()
}

/// The rules of the chain in a listing, each in words.
fn rules_in(listing: &str) -> Vec<Vec<String>> {
    let head = format!("-A {CHAIN} ");
    listing.lines().filter_map(|line| line.strip_prefix(&head)).map(words).collect()
}

/// How many rules of the chain exceptions come after.
fn place(there: &[Vec<String>]) -> usize {
    there.iter().position(|rule| rule[..] == ["-j", USER]).map_or(0, |jump| jump + 1)
}

/// Puts the exceptions for a bridge where they are needed, for the families of `prefixes`.
pub(super) fn put(bridge: &LinkName, prefixes: &[IpNet], op: &str) -> Result<(), Error> {
    for v4 in [true, false] {
        if prefixes.iter().any(|prefix| prefix.addr().is_ipv4() == v4) {
            for tables in present(v4, op) {
                tables.put(bridge, op)?;
            }
        }
    }
    Ok(())
}

/// The chains that lack their exceptions.
pub(super) fn missing(bridge: &LinkName, prefixes: &[IpNet], op: &str) -> Result<Vec<String>, Error> {
    let mut missing = Vec::new();
    for v4 in [true, false].into_iter().filter(|v4| prefixes.iter().any(|prefix| prefix.addr().is_ipv4() == *v4)) {
        for tables in present(v4, op) {
            let (listing, program) = (tables.list(op)?, &tables.program);
            let lacks = due(&listing, bridge).is_some_and(|rules| !is_so(&listing, bridge, &rules));
            missing.extend(lacks.then(|| format!("accept rule in {program} chain {CHAIN}")));
        }
    }
    Ok(missing)
}

/// The exceptions for a bridge, if they are due.
fn due(listing: &str, bridge: &LinkName) -> Option<Vec<Vec<String>>> {
    let isolated = listing.lines().any(|line| line == format!("-N {ISOLATION}"));
    are_due(listing).then(|| wanted(bridge, isolated))
}

/// Takes them away, wherever they are.
pub(super) fn remove(bridge: &LinkName, op: &str) -> Result<(), Error> {
    for v4 in [true, false] {
        for tables in present(v4, op) {
            let listing = tables.list(op)?;
            tables.remove(&ours(&listing, bridge), op)?;
        }
    }
    Ok(())
}

impl Tables {
    fn run(&self, arguments: &[&str], op: &str) -> Result<String, Error> {
        // -w: waits for another one's lock.
        feed(&self.program, &[&["-w"], arguments].concat(), "", op)
    }

    fn list(&self, op: &str) -> Result<String, Error> {
        self.run(&["-S"], op)
    }

    fn put(&self, bridge: &LinkName, op: &str) -> Result<(), Error> {
        let listing = self.list(op)?;
        let there = ours(&listing, bridge);
        let Some(rules) = due(&listing, bridge) else { return self.remove(&there, op) };
        if is_so(&listing, bridge, &rules) && there.len() == rules.len() {
            return Ok(());
        }
        self.remove(&there, op)?;
        // iptables counts from 1.
        let number = (place(&rules_in(&self.list(op)?)) + 1).to_string();
        for rule in rules.iter().rev() {
            let words: Vec<_> = ["-I", CHAIN, &number].into_iter().chain(rule.iter().map(String::as_str)).collect();
            self.run(&words, op)?;
        }
        Ok(())
    }

    fn remove(&self, rules: &[&str], op: &str) -> Result<(), Error> {
        for rule in rules {
            let words: Vec<_> = words(rule);
            let words: Vec<_> = ["-D"].into_iter().chain(words.iter().skip(1).map(String::as_str)).collect();
            self.run(&words, op)?;
        }
        Ok(())
    }
}

/// Whether the chain has these rules for a bridge where they are to be, whatever stands in other chains.
fn is_so(listing: &str, bridge: &LinkName, rules: &[Vec<String>]) -> bool {
    let (there, comment) = (rules_in(listing), comment(bridge));
    let is_ours = |rule: &&Vec<String>| rule.contains(&comment);
    there[place(&there)..].iter().filter(is_ours).eq(rules)
}

/// A rule of a listing in words; quotes hold those with blanks together.
fn words(rule: &str) -> Vec<String> {
    let (mut words, mut word, mut quotes) = (Vec::new(), String::new(), false);
    for sign in rule.chars() {
        match sign {
            '"' => quotes = !quotes,
            ' ' if !quotes => words.push(std::mem::take(&mut word)),
            sign => word.push(sign),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

/// Whether exceptions are due, and of how many words the rules of ours are.
pub(crate) fn read(listing: &str, bridge: &LinkName) -> (bool, usize) {
    (are_due(listing), ours(listing, bridge).into_iter().map(|rule| words(rule).len()).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_exceptions_are_due() {
        assert!(are_due("-P FORWARD ACCEPT\n-N DOCKER-USER\n-A FORWARD -j DOCKER-USER"));
        assert!(are_due("-P INPUT DROP\n-P FORWARD DROP"));
        assert!(are_due("-P FORWARD ACCEPT\n-A FORWARD -j REJECT --reject-with icmp-host-prohibited"));
        assert!(!are_due("-P INPUT DROP\n-P FORWARD ACCEPT\n-A INPUT -j DROP"));
    }

    #[test]
    fn what_somebody_puts_before_ours_counts() {
        let bridge: LinkName = "gw".parse().unwrap();
        let rules = wanted(&bridge, false);
        let line = |rule: &Vec<String>| {
            let quoted = |word: &String| if word.contains(' ') { format!("\"{word}\"") } else { word.clone() };
            format!("-A FORWARD {}\n", rule.iter().map(quoted).collect::<Vec<_>>().join(" "))
        };
        let ours: String = rules.iter().map(line).collect();
        let so = |listing: String| is_so(&listing, &bridge, &rules);
        let (drop, jump) = ("-A FORWARD -s 192.0.2.1/32 -j DROP\n", "-A FORWARD -j DOCKER-USER\n");
        assert!(so(format!("{drop}{ours}")) && so(format!("{ours}{drop}")) && so(format!("{jump}{drop}{ours}")));
        assert!(!so(format!("{ours}{jump}")), "past the administrator's own rules");
        assert!(!so(drop.to_owned()) && !so(ours.replace("FORWARD", "DOCKER-USER")));
    }

    #[test]
    fn a_rule_in_words() {
        let rule = "-A FORWARD -i gw ! -o gw -m comment --comment \"trunkline gw\" -j ACCEPT";
        let bridge = "gw".parse().unwrap();
        assert_eq!(words(rule)[2..], wanted(&bridge, false)[0]);
        assert_eq!(ours(rule, &bridge), [rule]);
        assert!(ours(rule, &"g".parse().unwrap()).is_empty());
    }
}
