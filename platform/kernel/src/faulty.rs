//! Fault injection, for testing that a failure at any step leaks nothing.
//!
//! Each operation in an `apply` call, and each other mutating call, is one step. Steps are numbered from 1 over the
//! lifetime of the [`FaultyKernel`]. A test can fail a step, or simulate a process crash just before or after it. After
//! a crash, earlier changes persist and further calls fail until [`FaultyKernel::revive`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;
use model::dns::DnsListener;
use model::{LinkName, MacAddr, NamespaceId, PortProtocol, VlanId, VlanTag};
use parking_lot::{Mutex, MutexGuard};
use plan::egress::HostForwarding;
use plan::nft::{Observed, SetChange, Table};
use plan::routed::TableRoute;
use plan::{Hardware, LinkInfo, LinkPlan, LinkTag, ObservedLink, Op, PeerEntry, PeerOp, SysctlFamily, wireguard};

use crate::flows::Flow;
use crate::{
    Announcement, Error, Events, ExportedRoute, ForwardingStatus, HostAddress, HostRoute, HostSettings, Kernel,
    LanInterface, LanProber, LanSocket, LinkRef, Netns, PortReservation, RouteTo, SandboxPath, WireguardLink, describe,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Fail(u64),
    KillBefore(u64),
    KillAfter(u64),
}

#[derive(Debug, Default)]
struct State {
    steps: u64,
    fault: Option<Fault>,
    dead: bool,
}

/// The outcome chosen for a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Do,
    DoAndDie,
    Fail(u64),
    Dead,
}

/// A [`Kernel`] wrapper that injects failures and simulated crashes.
pub struct FaultyKernel<K> {
    inner: K,
    state: Mutex<State>,
}

impl<K: Kernel> FaultyKernel<K> {
    /// Wraps `inner` with no fault configured.
    pub fn new(inner: K) -> Self {
        Self { inner, state: Mutex::default() }
    }

    /// Returns the wrapped kernel, bypassing fault injection.
    pub fn inner(&self) -> &K {
        &self.inner
    }

    /// Returns the number of steps so far.
    pub fn steps(&self) -> u64 {
        self.state().steps
    }

    /// Makes `step` fail with [`Error::Injected`] without being applied. Replaces any configured fault.
    pub fn fail_at(&self, step: u64) {
        self.state().fault = Some(Fault::Fail(step));
    }

    /// Simulates a crash before `step`. Calls then return [`Error::Killed`].
    pub fn kill_before(&self, step: u64) {
        self.state().fault = Some(Fault::KillBefore(step));
    }

    /// Simulates a crash after `step`, which is applied but returns [`Error::Killed`].
    pub fn kill_after(&self, step: u64) {
        self.state().fault = Some(Fault::KillAfter(step));
    }

    /// Simulates a crash immediately.
    pub fn kill(&self) {
        self.state().dead = true;
    }

    /// Returns whether a simulated crash has occurred.
    pub fn is_dead(&self) -> bool {
        self.state().dead
    }

    /// Simulates a restart by clearing the crash and any configured fault. The step counter is not reset.
    pub fn revive(&self) {
        let mut state = self.state();
        state.dead = false;
        state.fault = None;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn alive(&self) -> Result<(), Error> {
        if self.state().dead { Err(Error::Killed) } else { Ok(()) }
    }

    fn next(&self) -> Verdict {
        let mut state = self.state();
        if state.dead {
            return Verdict::Dead;
        }

        state.steps += 1;
        let this = state.steps;
        match state.fault {
            Some(Fault::Fail(step)) if step == this => Verdict::Fail(this),
            Some(Fault::KillBefore(step)) if step == this => {
                state.dead = true;
                Verdict::Dead
            }
            Some(Fault::KillAfter(step)) if step == this => {
                state.dead = true;
                Verdict::DoAndDie
            }
            _ => Verdict::Do,
        }
    }

    /// Runs `change` as one step, subject to the configured fault.
    fn step<T>(&self, op: &str, change: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        match self.next() {
            Verdict::Do => change(),
            Verdict::DoAndDie => {
                change()?;
                Err(Error::Killed)
            }
            Verdict::Fail(step) => Err(Error::Injected { op: op.into(), step }),
            Verdict::Dead => Err(Error::Killed),
        }
    }
}

impl<K: Kernel> Kernel for FaultyKernel<K> {
    fn namespace(&self, path: &Path) -> Result<NamespaceId, Error> {
        self.alive()?;
        self.inner.namespace(path)
    }

    fn sandbox_exists(&self, sandbox: &SandboxPath) -> Result<bool, Error> {
        self.alive()?;
        self.inner.sandbox_exists(sandbox)
    }

    fn sandboxes(&self) -> Result<Vec<SandboxPath>, Error> {
        self.alive()?;
        self.inner.sandboxes()
    }

    fn settings(&self) -> Result<HostSettings, Error> {
        self.inner.settings()
    }

    fn ipv6_sysctls(&self, netns: &Netns, name: &str) -> Result<model::Ipv6Sysctls, Error> {
        self.alive()?;
        self.inner.ipv6_sysctls(netns, name)
    }

    fn host_link(&self, name: &LinkName) -> Result<Option<LinkInfo>, Error> {
        self.alive()?;
        self.inner.host_link(name)
    }

    fn host_link_by_index(&self, index: u32) -> Result<Option<LinkInfo>, Error> {
        self.alive()?;
        self.inner.host_link_by_index(index)
    }

    fn alternative_name(&self, name: &str) -> Result<Option<LinkName>, Error> {
        self.alive()?;
        self.inner.alternative_name(name)
    }

    fn host_links(&self) -> Result<Vec<LinkInfo>, Error> {
        self.alive()?;
        self.inner.host_links()
    }

    fn host_uppers(&self, link: u32) -> Result<Vec<LinkInfo>, Error> {
        self.alive()?;
        self.inner.host_uppers(link)
    }

    fn host_addresses(&self, link: Option<u32>) -> Result<Vec<HostAddress>, Error> {
        self.alive()?;
        self.inner.host_addresses(link)
    }

    fn host_routes(&self, link: Option<u32>) -> Result<Vec<HostRoute>, Error> {
        self.alive()?;
        self.inner.host_routes(link)
    }

    fn routes_of_all_tables(&self) -> Result<Vec<TableRoute>, Error> {
        self.alive()?;
        self.inner.routes_of_all_tables()
    }

    fn exported_routes(&self) -> Result<BTreeSet<ExportedRoute>, Error> {
        self.alive()?;
        self.inner.exported_routes()
    }

    fn set_exported(&self, route: ExportedRoute, is_exported: bool) -> Result<bool, Error> {
        self.step("export a route", || self.inner.set_exported(route, is_exported))
    }

    fn bridge_drops_vlan(&self, bridge: u32, tag: VlanTag) -> Result<bool, Error> {
        self.alive()?;
        self.inner.bridge_drops_vlan(bridge, tag)
    }

    fn set_bridge_vlan(&self, bridge: u32, id: VlanId, is_member: bool) -> Result<(), Error> {
        self.step("change a bridge VLAN", || self.inner.set_bridge_vlan(bridge, id, is_member))
    }

    fn hardware(&self, name: &LinkName) -> Hardware {
        self.inner.hardware(name)
    }

    fn can_rewrite_packets(&self) -> bool {
        self.inner.can_rewrite_packets()
    }

    fn load_port_filter(&self) -> Result<Box<dyn crate::PortFilter>, Error> {
        self.inner.load_port_filter()
    }

    fn connections(&self, netns: &Netns) -> Result<Vec<crate::Connection>, Error> {
        self.alive()?;
        self.inner.connections(netns)
    }

    fn has_wireguard_go(&self) -> bool {
        self.inner.has_wireguard_go()
    }

    fn supports(&self, kind: &str) -> Result<(), Error> {
        self.alive()?;
        self.inner.supports(kind)
    }

    fn permanent_neighbors(&self, netns: &Netns, link: u32) -> Result<Vec<plan::Neighbor>, Error> {
        self.alive()?;
        self.inner.permanent_neighbors(netns, link)
    }

    fn routing_rules(&self, netns: &Netns) -> Result<Vec<plan::replies::Rule>, Error> {
        self.alive()?;
        self.inner.routing_rules(netns)
    }

    fn observe(&self, netns: &Netns, tags: Option<&[LinkTag]>) -> Result<Vec<ObservedLink>, Error> {
        self.alive()?;
        self.inner.observe(netns, tags)
    }

    /// Forwards the operations one at a time so that a fault can occur between any two.
    fn apply(&self, netns: &Netns, tag: LinkTag, ops: &[Op]) -> Result<Option<LinkRef>, Error> {
        self.alive()?;
        if ops.is_empty() {
            return self.inner.apply(netns, tag, ops);
        }

        let mut link = None;
        let mut name = format!("group {}", tag.0);
        for (step, op) in ops.iter().enumerate() {
            let result = self.step(&describe::op(op, &name), || self.inner.apply(netns, tag, std::slice::from_ref(op)));
            link = result.map_err(|error| match error {
                Error::Killed => Error::Killed,
                error => Error::Step { step, error: Box::new(error.cause().clone()) },
            })?;
            if let Some(link) = &link {
                name.clone_from(&link.name);
            }
        }
        Ok(link)
    }

    fn counters(
        &self,
        netns: &Netns,
        links: &[crate::CountedLink],
    ) -> Result<Vec<Option<model::traffic::Counters>>, Error> {
        self.alive()?;
        self.inner.counters(netns, links)
    }

    fn observe_port(&self, netns: &Netns, plan: &LinkPlan) -> Result<Option<ObservedLink>, Error> {
        self.alive()?;
        self.inner.observe_port(netns, plan)
    }

    fn observe_shaper(&self, netns: &Netns, shaper: &plan::shaping::Shaper) -> Result<plan::shaping::Observed, Error> {
        self.alive()?;
        self.inner.observe_shaper(netns, shaper)
    }

    fn shape(&self, netns: &Netns, changes: &[plan::shaping::Change]) -> Result<(), Error> {
        for change in changes {
            self.step("shape", || self.inner.shape(netns, std::slice::from_ref(change)))?;
        }
        Ok(())
    }

    fn announce(&self, announcement: Announcement) {
        // `announce` cannot return an error, so a fault only drops the announcement.
        let _ = self.step("announce", || {
            self.inner.announce(announcement);
            Ok(())
        });
    }

    fn watch_sandbox(&self, sandbox: &SandboxPath) -> Result<(), Error> {
        self.step(&format!("watch {}", sandbox.id), || self.inner.watch_sandbox(sandbox))
    }

    fn events(&self) -> Result<Events, Error> {
        self.alive()?;
        self.inner.events()
    }

    fn create_namespace(&self, path: &Path, forwards: bool) -> Result<NamespaceId, Error> {
        self.step(&format!("create namespace {}", path.display()), || self.inner.create_namespace(path, forwards))
    }

    fn remove_namespace(&self, path: &Path) -> Result<(), Error> {
        self.step(&format!("remove namespace {}", path.display()), || self.inner.remove_namespace(path))
    }

    fn namespaces(&self, directory: &Path) -> Result<Vec<PathBuf>, Error> {
        self.alive()?;
        self.inner.namespaces(directory)
    }

    fn peer_entries(&self, overlay: &SandboxPath) -> Result<BTreeSet<PeerEntry>, Error> {
        self.alive()?;
        self.inner.peer_entries(overlay)
    }

    fn idle_peers(&self, overlay: &SandboxPath) -> Result<BTreeMap<MacAddr, Duration>, Error> {
        self.alive()?;
        self.inner.idle_peers(overlay)
    }

    /// Counts the whole batch as one step, because its operations are numerous and independent.
    fn program(&self, overlay: &SandboxPath, ops: &[PeerOp]) -> Result<(), Error> {
        self.step(&format!("program {} entries of {}", ops.len(), overlay.id), || self.inner.program(overlay, ops))
    }

    fn repair_bridge_fdb(&self, overlay: &SandboxPath) -> Result<(), Error> {
        self.alive()?;
        self.inner.repair_bridge_fdb(overlay)
    }

    fn watch_overlay(&self, overlay: &SandboxPath) -> Result<(), Error> {
        self.step(&format!("watch {}", overlay.id), || self.inner.watch_overlay(overlay))
    }

    fn multicast(&self) -> &dyn crate::Multicast {
        self.inner.multicast()
    }

    fn route_to(&self, address: IpAddr) -> Result<Option<RouteTo>, Error> {
        self.alive()?;
        self.inner.route_to(address)
    }

    fn probe(&self, address: IpAddr, timeout: Duration) -> Result<bool, Error> {
        self.alive()?;
        self.inner.probe(address, timeout)
    }

    fn wireguard(&self, link: &WireguardLink) -> Result<wireguard::Device, Error> {
        self.alive()?;
        self.inner.wireguard(link)
    }

    fn configure_wireguard(&self, link: &WireguardLink, changes: &[wireguard::Change]) -> Result<(), Error> {
        self.step(&format!("configure {}", link.name), || self.inner.configure_wireguard(link, changes))
    }

    fn probe_wireguard(
        &self,
        link: &WireguardLink,
        address: IpAddr,
        size: u32,
        timeout: Duration,
    ) -> Result<bool, Error> {
        self.alive()?;
        self.inner.probe_wireguard(link, address, size, timeout)
    }

    fn stop_wireguard_go(&self, name: &LinkName) -> Result<(), Error> {
        self.step(&format!("stop wireguard-go for {name}"), || self.inner.stop_wireguard_go(name))
    }

    fn probe_lan(&self, interface: &LanInterface) -> Result<Box<dyn LanProber>, Error> {
        self.alive()?;
        self.inner.probe_lan(interface)
    }

    fn open_dhcp_socket(&self, interface: &LanInterface) -> Result<Box<dyn LanSocket>, Error> {
        self.alive()?;
        self.inner.open_dhcp_socket(interface)
    }

    fn await_temp_links(&self, parent: &LinkName) {
        self.inner.await_temp_links(parent);
    }

    fn listen(&self, netns: &Netns, listener: &DnsListener) -> std::io::Result<Vec<OwnedFd>> {
        self.inner.listen(netns, listener)
    }

    fn reserve_port(&self, at: SocketAddr, protocol: PortProtocol) -> std::io::Result<PortReservation> {
        self.inner.reserve_port(at, protocol)
    }

    fn read_table(&self, netns: &Netns, table: &Table) -> Result<Option<Observed>, Error> {
        self.alive()?;
        self.inner.read_table(netns, table)
    }

    fn load_table(&self, netns: &Netns, table: &Table) -> Result<(), Error> {
        self.alive()?;
        self.inner.load_table(netns, table)
    }

    fn delete_table(&self, netns: &Netns, table: &Table) -> Result<(), Error> {
        self.alive()?;
        self.inner.delete_table(netns, table)
    }

    fn update_sets(&self, netns: &Netns, table: &Table, changes: &[SetChange]) -> Result<(), Error> {
        self.alive()?;
        self.inner.update_sets(netns, table, changes)
    }

    fn delete_flows(&self, netns: &Netns, is_stale: &dyn Fn(&Flow) -> bool) -> Result<(), Error> {
        self.alive()?;
        self.inner.delete_flows(netns, is_stale)
    }

    fn forwarding(&self) -> Result<HostForwarding, Error> {
        self.alive()?;
        self.inner.forwarding()
    }

    fn set_forwarding(&self, families: &[SysctlFamily]) -> Result<(), Error> {
        self.alive()?;
        self.inner.set_forwarding(families)
    }

    fn allow_forwarding(&self, link: &LinkName, subnets: &[IpNet]) -> Result<(), Error> {
        self.step(&format!("allow forwarding for {link}"), || self.inner.allow_forwarding(link, subnets))
    }

    fn inspect_forwarding(&self, link: &LinkName, subnets: &[IpNet]) -> Result<ForwardingStatus, Error> {
        self.alive()?;
        self.inner.inspect_forwarding(link, subnets)
    }

    fn revoke_forwarding(&self, link: &LinkName) -> Result<(), Error> {
        self.step(&format!("revoke forwarding for {link}"), || self.inner.revoke_forwarding(link))
    }

    fn ports_needing_tracking(&self, ports: &BTreeSet<u16>) -> Result<BTreeSet<u16>, Error> {
        self.alive()?;
        self.inner.ports_needing_tracking(ports)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use model::MacvlanMode;
    use plan::{Link, LinkKind, LinkNameSpec, LinkTag, Op};

    use super::FaultyKernel;
    use crate::fake::FakeKernel;
    use crate::{Error, Kernel};

    fn ops() -> Vec<Op> {
        let link = Link {
            name: LinkNameSpec::Numbered("eth".into()),
            kind: LinkKind::Macvlan(MacvlanMode::Bridge),
            lower: "eth0".parse().ok(),
            mac: None,
            mtu: None,
            broadcast_queue: None,
            origin: None,
            tag: LinkTag(3),
            alias: "test".into(),
        };
        let address = Op::AddAddress { address: "10.0.0.2/24".parse().unwrap(), dad: false };
        vec![Op::AddLink(link), Op::SetUp { alias: "test".into() }, address]
    }

    fn kernel() -> (FaultyKernel<FakeKernel>, crate::Netns) {
        let fake = FakeKernel::new();
        fake.add_physical("eth0");
        let sandbox = fake.add_namespace(Path::new("/run/netns/a"));
        (FaultyKernel::new(fake), crate::Netns::Sandbox(sandbox))
    }

    #[test]
    fn injected_failure_keeps_earlier_steps() {
        let (kernel, netns) = kernel();
        kernel.fail_at(3);
        let error = kernel.apply(&netns, LinkTag(3), &ops()).unwrap_err();
        assert_eq!(error.to_string(), "address add 10.0.0.2/24 dev eth0: injected fault at step 3");
        assert_eq!(error.step(), Some(2));
        let seen = kernel.observe(&netns, None).unwrap();
        assert!(seen.iter().any(|link| link.info.up && link.info.has_tag(LinkTag(3)) && link.addresses.is_empty()));
        assert_eq!(kernel.steps(), 3);
    }

    #[test]
    fn step_is_applied_only_when_crash_follows_it() {
        for (after, done) in [(false, 0), (true, 1)] {
            let (kernel, netns) = kernel();
            if after {
                kernel.kill_after(1)
            } else {
                kernel.kill_before(1)
            }
            assert_eq!(kernel.apply(&netns, LinkTag(3), &ops()), Err(Error::Killed));
            assert_eq!(kernel.observe(&netns, None), Err(Error::Killed));
            assert!(kernel.is_dead());
            kernel.revive();
            assert_eq!(kernel.observe(&netns, Some(&[LinkTag(3)])).unwrap().len(), done);
        }
    }

    #[test]
    fn overlay_and_nat_changes_count_as_steps() {
        let (kernel, _) = kernel();
        let path = Path::new("/run/overlays/ov");
        let bridge = "gw".parse().unwrap();
        kernel.fail_at(1);
        let error = kernel.create_namespace(path, true).unwrap_err();
        assert_eq!(error.to_string(), "create namespace /run/overlays/ov: injected fault at step 1");
        assert!(kernel.namespaces(Path::new("/run/overlays")).unwrap().is_empty());
        kernel.kill_after(2);
        assert_eq!(kernel.create_namespace(path, true), Err(Error::Killed));
        assert_eq!(kernel.namespaces(Path::new("/run/overlays")), Err(Error::Killed));
        kernel.revive();
        let id = kernel.create_namespace(path, true).unwrap();
        let overlay = crate::SandboxPath { path: path.to_owned(), id };
        kernel.watch_overlay(&overlay).unwrap();
        kernel.program(&overlay, &[]).unwrap();
        kernel.allow_forwarding(&bridge, &[]).unwrap();
        kernel.inspect_forwarding(&bridge, &[]).unwrap();
        kernel.revoke_forwarding(&bridge).unwrap();
        kernel.remove_namespace(path).unwrap();
        assert_eq!(kernel.steps(), 8);
        // Queries do not count as steps.
        assert!(kernel.peer_entries(&overlay).is_err());
        kernel.route_to([192, 0, 2, 1].into()).unwrap();
        kernel.probe([192, 0, 2, 1].into(), std::time::Duration::ZERO).unwrap();
        assert_eq!(kernel.steps(), 8);
    }
}
