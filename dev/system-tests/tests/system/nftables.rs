//! Tests that the daemon reports and repairs every kind of damage to each of its nftables tables.

use testkit::{Host, until};

use crate::enforcement::lab::Lab;

/// The sets whose elements depend on traffic, time or the kernel's encoding of the rules.
const VOLATILE_SETS: [&str; 2] = ["set bypass", "set fingerprint"];

/// Runs `nft` with some arguments in one namespace, and returns its output.
type Nft<'a> = &'a dyn Fn(&str) -> String;

/// Returns the commands that damage a table, given its family and name and its listing with handles.
type Damage = fn(&str, &str) -> String;

const DAMAGES: [(&str, Damage); 7] = [
    ("flush", |table, _| format!("flush table {table}")),
    ("delete", |table, _| format!("delete table {table}")),
    ("disable", |table, _| format!("add table {table} {{ flags dormant; }}")),
    ("insert a rule", |table, listing| format!("insert rule {table} {} accept", base_rule(listing).0)),
    ("edit a rule", |table, listing| {
        let (chain, handle) = base_rule(listing);
        format!("replace rule {table} {chain} handle {handle} counter")
    }),
    ("change a policy", |table, listing| format!("add chain {table} {} {{ policy drop; }}", base_rule(listing).0)),
    ("empty the sets", |table, listing| {
        let filled = stable_blocks(listing).filter(|block| block.contains("elements = "));
        let words = filled.map(|block| Vec::from_iter(block.split_whitespace().take(2)));
        Vec::from_iter(words.map(|words| format!("flush {} {table} {}", words[0], words[1]))).join("; ")
    }),
];

/// Returns the sets and chains in the listing of a table.
fn stable_blocks(listing: &str) -> impl Iterator<Item = &str> {
    let body = listing.split_once('\n').map_or("", |(_, body)| body);
    body.split("\n\n").map(str::trim).filter(|block| !VOLATILE_SETS.iter().any(|set| block.starts_with(set)))
}

/// Returns the name of a base chain, and the handle of its first rule.
fn base_rule(listing: &str) -> (&str, &str) {
    let rule = |block| {
        let [chain, hook, rule] = *Vec::from_iter(str::lines(block).take(3)) else { return None };
        let handle = rule.split_once("# handle ").filter(|_| hook.contains(" hook "))?.1;
        Some((chain.split_whitespace().nth(1)?, handle))
    };
    stable_blocks(listing).find_map(rule).unwrap()
}

fn tables(nft: Nft<'_>) -> Vec<String> {
    let mut tables = Vec::from_iter(nft("list tables").lines().map(|line| line.replace("table ", "")));
    tables.sort();
    tables
}

/// Returns the words of each set and chain. They are sorted, because the order of elements varies.
fn contents(nft: Nft<'_>, table: &str) -> Vec<Vec<String>> {
    let words = |block: &str| {
        let mut words = Vec::from_iter(block.replace([',', '}'], " ").split_whitespace().map(str::to_owned));
        words.sort();
        words
    };
    stable_blocks(&nft(&format!("-s list table {table}"))).map(words).collect()
}

/// Runs `test` on a host that has every table except Docker's. It also gets an isolated macvlan sandbox.
fn with_all_tables(test: impl FnOnce(&mut Lab<'_>, &Host, &Host)) {
    Lab::run(1, "-o multicast=true -o host_access=true -o floating_ips=10.9.0.200", |lab| {
        let host = &lab.underlay.hosts[0];
        let sandbox = Host::new("lan").unwrap();
        host.run("sh", ["-c", "ip link add lan0 up type veth peer name lan1 && ip link set lan1 up"]).unwrap();
        lab.ok(0, "network create -d macvlan -o parent=lan0 --subnet 10.7.0.0/24 lan");
        lab.apply(
            "db",
            "ingress: [{from: [{ipBlock: {cidr: 10.9.0.0/25}}], ports: [{port: 80}]}], policyTypes: [Ingress, Egress]",
        );
        let _db = lab.container(0, "db", (9, 10));
        lab.ok(0, &format!("network connect -l app=db lan {}", sandbox.path().display()));
        test(lab, host, &sandbox);
    });
}

fn nft_in(host: &Host, arguments: &str) -> String {
    let output = host.output("nft", arguments.split(' ')).unwrap();
    output.stdout + &output.stderr
}

fn nft_in_overlay(lab: &Lab<'_>, arguments: &str) -> String {
    let output = lab.inside(0, "net", &format!("nft '{}'", arguments.replace(' ', "' '")));
    output.stdout + &output.stderr
}

#[test]
fn every_damage_to_every_table_is_reported_and_repaired() {
    with_all_tables(|lab, host, sandbox| {
        let places: [Nft<'_>; 3] = [&|it| nft_in(host, it), &|it| nft_in_overlay(lab, it), &|it| nft_in(sandbox, it)];
        let all = places.into_iter().flat_map(|nft| tables(nft).into_iter().map(move |table| (nft, table)));
        let all = Vec::from_iter(all.map(|(nft, table)| (nft, contents(nft, &table), table)));
        assert_eq!(all.len(), 6, "{:?}", places.map(tables));
        for (title, damage) in DAMAGES {
            for (nft, intact, table) in &all {
                let commands = damage(table, &nft(&format!("-a list table {table}")));
                if commands.is_empty() {
                    continue;
                }
                assert_eq!(nft(&commands), "", "{commands}");
                // The daemon repairs the host's tables at once, and the others in its next audit.
                let report = format!("nftables table {} is missing", table.split_once(' ').unwrap().1);
                let findings = lab.cli(0, "check --format json").stdout;
                let is_reported = findings.contains(&report);
                if is_reported && table.contains("policy") {
                    assert!(findings.contains("policy_not_enforced"), "{findings}");
                }
                assert!(is_reported || contents(*nft, table) == *intact, "{title}: {table}");
            }
            // Changing an interface of a network makes the daemon reconcile it before the next audit.
            lab.inside(0, "net", "ip link set vxlan0 down");
            host.set_down("lan0").unwrap();
            for (nft, intact, table) in &all {
                testkit::until(&format!("{title}: {table} is restored"), || contents(*nft, table) == *intact);
            }
            host.set_up("lan0").unwrap();
            until!(lab.cli(0, "check").success());
        }
    });
}

#[test]
fn edited_saved_ruleset_is_repaired() {
    with_all_tables(|lab, host, _| {
        let nft: Nft<'_> = &|it| nft_in(host, it);
        let table = "inet trunkline-host-access";
        let intact = contents(nft, table);
        let saved = nft(&format!("list table {table}"));
        // The saved table includes its fingerprint, and the edit changes only a literal set.
        let edited = saved.replace("4789", "4788");
        assert_ne!(edited, saved);
        host.run("nft", [format!("delete table {table}\n{edited}")]).unwrap();
        until!(contents(nft, table) == intact && lab.cli(0, "check").success());
    });
}

/// Needs a kernel that has catch-all elements, which are new in Linux 5.13.
pub(crate) fn assert_catch_all_element_is_removed() {
    with_all_tables(|lab, host, _| {
        let nft: Nft<'_> = &|it| nft_in(host, it);
        let table = "inet trunkline-vxlan";
        let intact = contents(nft, table);
        assert_eq!(nft(&format!("add element {table} members4 {{ * }}")), "");
        until!(contents(nft, table) == intact && lab.cli(0, "check").success());
    });
}

#[test]
fn neither_an_attach_nor_a_restart_loads_rules() {
    with_all_tables(|lab, host, sandbox| {
        // A table gets a new handle whenever it is replaced.
        let handles = |lab: &Lab<'_>| {
            let list = "-a list ruleset";
            let all = [nft_in(host, list), nft_in_overlay(lab, list), nft_in(sandbox, list)].concat();
            Vec::from_iter(all.lines().filter(|line| line.starts_with("table ")).map(str::to_owned))
        };
        let before = handles(lab);
        let _web = lab.container(0, "web", (9, 11));
        lab.daemons[0].restart().unwrap();
        until!(lab.cli(0, "check").success());
        assert_eq!(handles(lab), before);
    });
}
