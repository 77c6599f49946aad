//! What a user must see after each step.
//!
//! - Every container runs, and is reachable by address and by name.
//! - Hosts keep their identity, no address is used twice, identified containers keep theirs, and nothing leaks.
//! - `check` names the cause of whatever is missing, reports nothing but the present faults, and passes without any.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::containers::{Container, GATEWAY, Network, Runtime};
use super::node::Node;
use super::plan::{Fault, Plan};
use super::site::Lans;

/// Covers a boot that waits for both the store and the DHCP server, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(200);
const REPORT_INTERVAL: Duration = Duration::from_secs(20);

/// Defines `probe LABEL PID HOST EXPECTED`, which fetches a page in the background, from the namespaces of a process.
const PROBE: &str = r#"
probe() {
    page=$(nsenter -t $2 -n -m busybox timeout 3 busybox wget -qO- http://$3 2>&1)
    [ "$page" = "$4" ] || echo "$1 gets '$page' from $3 instead of $4"
}
"#;

/// The values that must not change, from when they were first seen.
#[derive(Default)]
pub(super) struct Baseline(BTreeMap<String, String>);

impl Baseline {
    fn keep(&mut self, what: String, value: impl ToString) -> Result<(), String> {
        let value = value.to_string();
        let first = self.0.entry(what.clone()).or_insert_with(|| value.clone());
        require(*first == value, || format!("{what} changed from {first} to {value}"))
    }
}

/// A site and the state that its steps have left it in.
pub(super) struct Expected<'a> {
    pub(super) plan: &'a Plan,
    pub(super) lans: &'a Lans,
    pub(super) nodes: &'a [Node<'a>],
    pub(super) containers: &'a [Container],
    pub(super) faults: &'a [Fault],
    pub(super) obstructed: &'a BTreeSet<String>,
    pub(super) unannounced: &'a BTreeSet<usize>,
}

/// A running container that has an address on its network.
struct Attached<'a> {
    container: &'a Container,
    pid: String,
    address: String,
}

/// Waits until everything is as expected, and returns whether `check` reports a store outage on any host. A wrong
/// address, a new host ID or a crash fails at once.
pub(super) fn wait(expected: &Expected<'_>, baseline: &mut Baseline) -> Result<bool, String> {
    let started = Instant::now();
    let mut next_report = REPORT_INTERVAL;
    loop {
        let attached = expected.attached()?;
        expected.check_addresses(&attached, baseline)?;
        let running = expected.check_running(&attached);
        if running.is_ok() || started.elapsed() > TIMEOUT {
            expected.check_daemons(baseline)?;
        }
        // The traffic comes last, because it takes the most processes.
        let outcome = running.and_then(|()| {
            let is_outage = expected.check_findings(&attached)?;
            expected.check_leaks(&attached, baseline)?;
            expected.check_traffic(&attached, is_outage).map(|()| is_outage)
        });
        match outcome {
            Err(reason) if started.elapsed() < TIMEOUT => {
                if started.elapsed() > next_report {
                    next_report += REPORT_INTERVAL;
                    println!("{}: waiting: {}", expected.plan, reason.lines().next().unwrap_or_default());
                }
            }
            _ => return outcome,
        }
        sleep(Duration::from_secs(2));
    }
}

pub(super) fn require(condition: bool, message: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(message()) }
}

impl<'a> Expected<'a> {
    fn nodes_on(&self) -> impl Iterator<Item = (usize, &'a Node<'a>)> + use<'a> {
        self.nodes.iter().enumerate().filter(|(_, node)| node.machine.is_on())
    }

    fn is_all_on(&self) -> bool {
        self.nodes.iter().all(|node| node.machine.is_on())
    }

    fn attached(&self) -> Result<Vec<Attached<'a>>, String> {
        let mut all = Vec::new();
        for (_, node) in self.nodes_on() {
            for running in node.containers()? {
                let Some(container) = self.containers.iter().find(|known| known.name == running.name) else { continue };
                let addresses = running.addresses.into_iter().filter(|ip| ip.starts_with(container.network.prefix()));
                all.extend(addresses.map(|address| Attached { container, pid: running.pid.clone(), address }));
            }
        }
        Ok(all)
    }

    fn check_addresses(&self, attached: &[Attached<'_>], baseline: &mut Baseline) -> Result<(), String> {
        for Attached { container, address, .. } in attached {
            let name = &container.name;
            if let Some(other) =
                attached.iter().find(|other| other.address == *address && other.container.name != *name)
            {
                return Err(format!("{name} and {} both have {address}", other.container.name));
            }
            if container.keeps_its_address() {
                baseline.keep(format!("the address of {name}"), address)?;
            }
        }
        Ok(())
    }

    fn check_daemons(&self, baseline: &mut Baseline) -> Result<(), String> {
        for (host, node) in self.nodes_on() {
            node.check_no_crash()?;
            // A daemon that does not answer fails a later check.
            let Ok(status) = node.json("status") else { continue };
            baseline.keep(format!("the ID of h{host}"), &status["host"]["id"])?;
        }
        Ok(())
    }

    /// Returns the containers of the running hosts that are stopped or have no address.
    fn missing(&self, attached: &[Attached<'_>]) -> Vec<&'a Container> {
        let is_missing = |container: &&Container| !attached.iter().any(|found| found.container.name == container.name);
        self.containers
            .iter()
            .filter(|container| self.nodes[container.host].machine.is_on())
            .filter(is_missing)
            .collect()
    }

    fn lacks_parent(&self, container: &Container) -> bool {
        container.network == Network::Static && self.faults.contains(&Fault::Parent(container.host))
    }

    fn check_running(&self, attached: &[Attached<'_>]) -> Result<(), String> {
        let mut missing = self.missing(attached);
        missing.retain(|container| !self.lacks_parent(container) && !self.obstructed.contains(&container.name));
        let names: Vec<_> =
            missing.iter().map(|container| format!("{} on h{}", container.name, container.host)).collect();
        require(names.is_empty(), || format!("stopped or without an address: {}", names.join(", ")))
    }

    fn check_traffic(&self, attached: &[Attached<'_>], is_outage: bool) -> Result<(), String> {
        let mut failures = String::new();
        for (host, node) in self.nodes_on() {
            let output = node.run(&format!("{PROBE}{}wait", self.probes_from(host, attached, is_outage)))?;
            failures.extend(output.lines().map(|line| format!("{line}\n")));
        }
        let mut script = PROBE.to_owned();
        for Attached { container, address, .. } in attached {
            let published = container.published_port().map(|port| format!("192.168.1.{}:{port}", 10 + container.host));
            if let Some(target) = published.or_else(|| container.network.is_lan().then(|| address.clone())) {
                script += &format!("probe laptop $$ {target} {} &\n", container.name);
            }
        }
        failures += &self.lans.laptop.run("sh", ["-c", &format!("{script}wait")]).unwrap().stdout;
        require(failures.is_empty(), || failures)
    }

    /// Returns the commands that test the connections of a host and its containers.
    fn probes_from(&self, host: usize, attached: &[Attached<'_>], is_outage: bool) -> String {
        let mut script = String::new();
        for Attached { container: from, pid, address } in attached.iter().filter(|from| from.container.host == host) {
            for to in attached.iter().filter(|to| to.container.network == from.network) {
                let name = &to.container.name;
                // Hosts learn about each other's containers through the store. A LAN works without that.
                let there = to.container.host;
                let is_known =
                    there == host || !is_outage || ![host, there].iter().any(|n| self.unannounced.contains(n));
                let by_address = (is_known || from.network.is_lan()).then(|| to.address.clone());
                let by_name = is_known.then(|| format!("{name}.{}.internal", from.network.name()));
                for target in by_address.into_iter().chain(by_name) {
                    script += &format!("probe {} {pid} {target} {name} &\n", from.name);
                }
            }
            if from.network.is_lan() {
                script += &format!("probe h{host} $$ {address} {} &\n", from.name);
            }
            let multicast = from.network.is_lan().then(|| "224.0.0.0/4".to_owned());
            let is_client = from.network == Network::Private && address != GATEWAY;
            if let Some(route) = multicast.or(is_client.then(|| format!("default via {GATEWAY}"))) {
                let show = format!("nsenter -t {pid} -n ip route show {route}");
                script += &format!("{show} | grep -q . || echo {} has no route {route} &\n", from.name);
            }
            if from.published_port().is_some() {
                let ping = format!("nsenter -t {pid} -n ping -c 1 -W 3 192.168.1.5 >/dev/null 2>&1");
                script += &format!("{ping} || echo {} has no egress &\n", from.name);
            }
        }
        script
    }

    /// Returns whether any host reports that the store is unreachable.
    fn check_findings(&self, attached: &[Attached<'_>]) -> Result<bool, String> {
        let mut is_outage = false;
        for (host, node) in self.nodes_on() {
            let report = node.json("check")?;
            let proven = report.as_array().unwrap().iter().filter(|finding| finding["code"] != "check_inconclusive");
            let findings: Vec<String> = proven.map(describe).collect();
            let says = |parts: &[&str]| findings.iter().any(|finding| parts.iter().any(|part| finding.contains(part)));
            let names = |cause: &str, parts: &[&str]| {
                require(says(parts), || format!("`check` on h{host} does not name {cause}: {findings:?}"))
            };
            for other in self.nodes.iter().filter(|other| !other.machine.is_on()).map(|other| other.host.name()) {
                names(&format!("{other}, which is off"), &[other, "[store_"])?;
            }
            if self.faults.contains(&Fault::Store) {
                names("the store", &["[store_"])?;
            }
            if self.faults.contains(&Fault::Parent(host)) {
                names("the parent", &["[parent_missing]"])?;
            }
            if matches!(self.faults, [Fault::Clock(..)]) && self.is_all_on() && says(&["[store_unreachable]"]) {
                names("the clock", &["clock"])?;
            }
            is_outage |= node.json("status")?["store_state"]["state"] == "unreachable";
            let blames_itself = says(&[&format!("_unreachable] host h{host}:")]);
            require(!blames_itself, || format!("`check` on h{host} reports its own host as unreachable"))?;
            let mut explained = self.symptoms(host);
            // A firewall reload deletes Docker's own NAT rules, which only its restart restores.
            if says(&["[egress_blocked]"]) && !node.run("iptables -t nat -S")?.contains("docker_gwbridge") {
                explained.push("[egress_blocked] network app: app-docker");
            }
            for container in self.missing(attached).into_iter().filter(|container| container.host == host) {
                if !self.lacks_parent(container) {
                    names(&container.name, &[&container.name])?;
                }
                explained.push(&container.name);
            }
            let unexplained = findings.iter().find(|finding| !explained.iter().any(|part| finding.contains(part)));
            unexplained.map_or(Ok(()), |finding| Err(format!("`check` on h{host} reports {finding}")))?;
        }
        Ok(is_outage)
    }

    /// Returns parts of the findings that the present faults can cause on a host.
    fn symptoms(&self, host: usize) -> Vec<&'a str> {
        const CLUSTER: &[&str] = &["[store_", "_unreachable] host ", "[wireguard_peer_", "[gateway_container_missing]"];
        let of_fault = |fault: &Fault| match *fault {
            Fault::Router => &["[dhcp_", "[gateway_unreachable]", "[dns_upstream_unreachable]"],
            Fault::Parent(there) if there == host => &["eth1"][..],
            Fault::Parent(_) => &[],
            Fault::Store | Fault::Disk(_) | Fault::Clock(..) => CLUSTER,
        };
        let of_hosts = if self.is_all_on() { &[] } else { CLUSTER };
        let mut symptoms: Vec<_> = self.faults.iter().flat_map(of_fault).chain(of_hosts).copied().collect();
        if self.faults.iter().any(|fault| matches!(fault, Fault::Clock(..))) {
            symptoms.push("[certificate_invalid]");
        }
        symptoms
    }

    /// Compares the records, interfaces and leases with the containers, if the site is whole.
    fn check_leaks(&self, attached: &[Attached<'_>], baseline: &mut Baseline) -> Result<(), String> {
        let leases = self.lans.dhcp.leases();
        let is_leased = |it: &&Container| it.network == Network::Dhcp && it.runtime != Runtime::DockerFixed;
        for container in self.containers.iter().filter(is_leased) {
            if let Some(address) = baseline.0.get(&format!("the address of {}", container.name)) {
                require(leases.contains(&format!(" {address} ")), || format!("{} lost its lease", container.name))?;
            }
        }
        if !self.faults.is_empty() || attached.len() < self.containers.len() {
            return Ok(());
        }
        // After a full disk, a container that Docker does not identify may get a new MAC address, and another lease.
        if !self.plan.faults().any(|fault| matches!(fault, Fault::Disk(_))) {
            baseline.keep("the number of DHCP leases".to_owned(), leases.lines().count())?;
        }
        let mut in_use: Vec<_> = attached.iter().map(|found| format!("{}/24", found.address)).collect();
        in_use.sort();
        for (host, node) in self.nodes_on() {
            let endpoints = node.json("endpoint ls")?;
            let first_address = |endpoint: &Value| endpoint["addresses"][0].as_str().unwrap_or_default().to_owned();
            let mut listed: Vec<_> = endpoints.as_array().unwrap().iter().map(first_address).collect();
            listed.sort();
            require(listed == in_use, || format!("h{host} lists {listed:?}, but the containers have {in_use:?}"))?;
            let networks = node.json("network ls")?;
            for network in networks.as_array().unwrap() {
                let count = &network["subnets"][0]["ips_in_use"];
                require(count.is_u64(), || format!("h{host} shows no address count in {network}"))?;
                baseline.keep(format!("h{host}'s count of the addresses in use on {}", network["name"]), count)?;
            }
            baseline.keep(format!("the number of interfaces of h{host}"), node.host.links().unwrap().len())?;
        }
        Ok(())
    }
}

fn describe(finding: &Value) -> String {
    let field = |name: &str| finding[name].as_str().unwrap_or_default();
    format!("[{}] {} {}: {}; {}", field("code"), field("object"), field("name"), field("problem"), field("hint"))
}
