//! A site with a router, a laptop and up to three machines, and the effect of each step on it.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use testkit::{DhcpServer, Host, Port, Switch, SwitchPort};

use super::containers::{Container, Network};
use super::node::{CLOCK_FILE, Node, STORE_HOLD_FILE};
use super::plan::{Fault, Plan, Power, Step};
use super::verify::{self, Baseline, Expected};

/// How long after the power returns something that is late becomes available.
const LATENESS: Duration = Duration::from_secs(10);

/// Two LANs: 192.168.1.0/24 on eth0, which has DHCP and carries the overlay, and 192.168.2.0/24 on eth1.
pub(super) struct Lans {
    pub(super) dhcp: DhcpServer,
    /// Is at .5 on both LANs.
    pub(super) laptop: Host,
    /// Are at .10 and up.
    hosts: Vec<Host>,
    _router: Host,
    router_ports: Vec<SwitchPort>,
    switches: [Switch; 2],
}

impl Lans {
    pub(super) fn new(hosts: usize) -> Self {
        let switches = [(); 2].map(|()| Switch::plain().unwrap());
        let join = |name: &str, octet: usize| {
            let host = Host::new(name).unwrap();
            let plug = |(n, switch): (usize, &Switch)| {
                let port = host.plug(switch, &format!("eth{n}"), &Port::Plain).unwrap();
                host.add_address(&format!("eth{n}"), &format!("192.168.{}.{octet}/24", n + 1)).unwrap();
                port
            };
            let ports: Vec<_> = switches.iter().enumerate().map(plug).collect();
            (host, ports)
        };
        let (router, router_ports) = join("router", 1);
        let (laptop, _) = join("laptop", 5);
        let hosts: Vec<_> = (0..hosts).map(|n| join(&format!("h{n}"), 10 + n).0).collect();
        for host in &hosts {
            host.add_route("0.0.0.0/0", "192.168.1.1").unwrap();
        }
        let dhcp = DhcpServer::dnsmasq_with_defaults(&router, "192.168.1.100,192.168.1.199").unwrap();
        Self { dhcp, laptop, hosts, _router: router, router_ports, switches }
    }
}

pub(super) struct Site<'h> {
    lans: &'h Lans,
    plan: &'h Plan,
    nodes: Vec<Node<'h>>,
    containers: Vec<Container>,
    faults: Vec<Fault>,
    /// The containers that had to start without their parent or without disk space. Their runtime may have given up.
    obstructed: BTreeSet<String>,
    /// The hosts that have started containers since all hosts could last reach the store.
    unannounced: BTreeSet<usize>,
    baseline: Baseline,
}

impl<'h> Site<'h> {
    pub(super) fn new(lans: &'h Lans, plan: &'h Plan) -> Self {
        let nodes: Vec<Node<'_>> = lans.hosts.iter().map(Node::new).collect();
        if plan.faults().any(|fault| matches!(fault, Fault::Clock(..))) {
            for node in &nodes {
                node.add_fake_clock();
            }
        }
        let containers = Container::all(plan);
        let (faults, obstructed, unannounced, baseline) = Default::default();
        Self { lans, plan, nodes, containers, faults, obstructed, unannounced, baseline }
    }

    /// Installs the machines, forms the cluster and starts the containers.
    pub(super) fn set_up(&mut self) -> Result<(), String> {
        in_parallel(&mut self.nodes, Node::set_up)?;
        if self.plan.is_cluster {
            self.nodes[0].run("trunkline cluster init")?;
            for node in &self.nodes[1..] {
                node.run(&format!("trunkline cluster join {}", self.nodes[0].run("trunkline cluster token -q")?))?;
            }
        }
        for node in &self.nodes {
            for network in &Network::ALL {
                node.run(&network.create_command(self.plan)).map(drop)?;
            }
        }
        in_parallel(self.nodes.iter().enumerate(), |(host, node)| {
            let mut local = self.containers.iter().filter(|container| container.host == host);
            local.try_for_each(|container| node.run(&container.create_command()).map(drop))
        })
    }

    pub(super) fn apply(&mut self, step: &Step) -> Result<(), String> {
        match *step {
            Step::Stop(ref hosts, power) => self.stop(hosts, power),
            Step::Boot(ref hosts) => self.boot(hosts),
            Step::Reboot(ref hosts, power) => {
                self.stop(hosts, power);
                self.boot(hosts);
            }
            Step::RebootEarly(ref hosts, power, fault) => {
                self.stop(hosts, power);
                self.set_fault(fault, true)?;
                self.boot(hosts);
                thread::sleep(LATENESS);
                self.set_fault(fault, false)?;
            }
            Step::Break(fault) => self.set_fault(fault, true)?,
            Step::Repair(fault) => self.set_fault(fault, false)?,
            Step::RestartDocker(host) => {
                self.note_start(host, Container::is_docker);
                // Docker's unit allows only three starts a minute.
                self.nodes[host].run("systemctl reset-failed docker && systemctl restart docker")?;
            }
            Step::RestartDaemon(host) => self.nodes[host].run("systemctl restart trunkline").map(drop)?,
            Step::KillDaemon(host) => {
                self.nodes[host].run("systemctl kill --kill-whom=main --signal=KILL trunkline")?;
            }
            Step::Upgrade(host) => self.nodes[host].install_package()?,
            Step::RecreateParent(host, link) => {
                let host = self.nodes[host].host;
                host.delete(link).and_then(|()| host.replug(link)).unwrap();
            }
            Step::ReloadFirewall(host) => self.nodes[host].run("systemctl reload-or-restart nftables").map(drop)?,
        }
        Ok(())
    }

    fn stop(&mut self, hosts: &[usize], power: Power) {
        for host in hosts {
            let machine = &mut self.nodes[*host].machine;
            if power == Power::Cut { machine.cut_power() } else { machine.shut_down() }.unwrap();
        }
    }

    fn boot(&mut self, hosts: &[usize]) {
        for &host in hosts {
            self.nodes[host].machine.power_on().unwrap();
            if self.faults.contains(&Fault::Parent(host)) {
                self.nodes[host].host.delete("eth1").unwrap();
            }
            self.note_start(host, |_| true);
        }
    }

    /// Records which of a host's containers that are starting now have a reason to fail.
    fn note_start(&mut self, host: usize, is_starting: fn(&Container) -> bool) {
        self.unannounced.insert(host);
        for container in self.containers.iter().filter(|container| container.host == host && is_starting(container)) {
            let lacks_parent = container.network == Network::Static && self.faults.contains(&Fault::Parent(host));
            if lacks_parent || self.faults.contains(&Fault::Disk(host)) {
                self.obstructed.insert(container.name.clone());
            } else {
                self.obstructed.remove(&container.name);
            }
        }
    }

    fn set_fault(&mut self, fault: Fault, is_present: bool) -> Result<(), String> {
        self.faults.retain(|other| *other != fault);
        self.faults.extend(is_present.then_some(fault));
        match fault {
            Fault::Router => {
                for (switch, port) in self.lans.switches.iter().zip(&self.lans.router_ports) {
                    switch.set_port_state(port, !is_present).unwrap();
                }
            }
            Fault::Store => {
                for node in &self.nodes {
                    node.on_disk(STORE_HOLD_FILE, if is_present { "touch $0" } else { "rm $0" });
                    if is_present && node.machine.is_on() {
                        node.run("systemctl try-restart trunkline-store")?;
                    }
                }
            }
            Fault::Parent(host) if !self.nodes[host].machine.is_on() => {}
            Fault::Parent(host) if is_present => self.nodes[host].host.delete("eth1").unwrap(),
            Fault::Parent(host) => self.nodes[host].host.replug("eth1").unwrap(),
            Fault::Disk(host) => {
                let script = if is_present { "! cat /dev/zero > $0" } else { "rm $0" };
                self.nodes[host].on_disk("/var/lib/trunkline/filler", script);
            }
            Fault::Clock(host, offset) => {
                self.nodes[host].write(CLOCK_FILE, &format!("{:+}", if is_present { offset } else { 0 }));
            }
        }
        Ok(())
    }

    /// Waits until a user sees what they should. Then starts the containers that `check` reported as stopped, if their
    /// obstacle is gone.
    pub(super) fn converge(&mut self) -> Result<(), String> {
        self.verify()?;
        let is_clear = |host: usize| {
            self.nodes[host].machine.is_on()
                && !self.faults.contains(&Fault::Parent(host))
                && !self.faults.contains(&Fault::Disk(host))
        };
        let before = self.obstructed.len();
        for container in self.containers.iter().filter(|container| is_clear(container.host)) {
            if self.obstructed.remove(&container.name) {
                self.unannounced.insert(container.host);
                self.nodes[container.host].run(&container.start_command())?;
            }
        }
        if self.obstructed.len() == before { Ok(()) } else { self.verify() }
    }

    fn verify(&mut self) -> Result<(), String> {
        let Self { plan, lans, nodes, containers, faults, obstructed, unannounced, baseline } = self;
        let expected = Expected { plan, lans, nodes, containers, faults, obstructed, unannounced };
        if !verify::wait(&expected, baseline)? {
            unannounced.clear();
        }
        Ok(())
    }

    pub(super) fn diagnostics(&self) -> String {
        let hosts: String = self.nodes.iter().map(Node::diagnostics).collect();
        format!("{hosts}=== router\n{}", self.lans.dhcp.leases())
    }
}

fn in_parallel<T: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> Result<(), String> + Sync,
) -> Result<(), String> {
    thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().unwrap())
    })
}
