//! Comparing everything with everything: `check` tells, `gc` takes away what nobody owns.

use crate::integrity::{cleanup, scan};
use crate::parts::intent::Intent;
use crate::parts::locks::Lock;
use crate::place::place;
use crate::{Engine, Error};
use kernel::Netns;
use model::view::Finding;
use model::{Endpoint, FindingCode, LinkName, Problem, ProvisionedLink};
use std::collections::BTreeSet;

impl Engine {
    /// What differs between the store, the address plan and the kernel. Changes nothing.
    ///
    /// # Errors
    /// The kernel or a store cannot be read.
    pub fn check(&self) -> Result<Vec<Finding>, Error> {
        let found = self.check_all();
        let Err(Error::Store { source, .. }) = &found else { return found };
        self.store_failed(source);
        // It went away just now: the second look tells so, with all that is found without it.
        if self.away().is_some() { self.check_all() } else { found }
    }

    fn check_all(&self) -> Result<Vec<Finding>, Error> {
        let mut found = self.check_host()?;
        found.extend(scan::findings(self)?);
        found.extend(self.check_orphans()?);
        found.extend(self.check_names()?);
        Ok(found)
    }

    /// The same as far as it is about this host: what it costs does not grow with the cluster.
    pub(crate) fn check_host(&self) -> Result<Vec<Finding>, Error> {
        let (networks, mut found) = (self.ready_networks(), Vec::new());
        // A parent that is down is told once, with its networks and what helps.
        let mut told = BTreeSet::new();
        for network in &networks {
            if let Some(reason) = self.standing_trouble(network) {
                found.push(reason.into_finding("network", &network.name));
                told.extend(network.parent.as_ref().map(|parent| format!("trunkline parent {parent}")));
            }
        }
        for (_, drift) in self.host_drift()?.into_iter().filter(|(_, drift)| !told.contains(&drift.plan.link.alias)) {
            found.push(changes_here(&drift.ops).into_finding("link", &drift.plan.link.alias));
        }
        for network in networks {
            let endpoints = self.settled_endpoints(network.id.as_str());
            found.extend(self.check_overlay(&network, &endpoints)?);
            found.extend(self.conflicts(&network, &endpoints));
            found.extend(self.wrong_gateway(&network));
            for endpoint in endpoints {
                let trouble = self.state().endpoints.lease(&endpoint.id).and_then(|held| held.trouble.clone());
                found.extend(trouble.map(|trouble| trouble.into_finding("endpoint", &endpoint.name)));
                if let Some(stage) = self.stage(&endpoint.id) {
                    found.extend(self.check_handoff(&network, &endpoint, stage));
                    continue;
                }
                if self.lacks_ports(&endpoint) {
                    let ports: Vec<String> = endpoint.published.iter().map(ToString::to_string).collect();
                    let problem = format!(
                        "a published port ({}) is in use by another process; hint: find the process with `ss -lntup` \
                         and stop it, or publish a different port",
                        ports.join(", ")
                    );
                    found.push(Finding::new(FindingCode::PublishedPortInUse, "endpoint", &endpoint.name, problem));
                }
                match self.endpoint_drift(&network, &endpoint, plan::delta) {
                    Ok(None) => {}
                    Ok(Some(drift)) => found.push(changes_inside(&drift.ops).into_finding("endpoint", &endpoint.name)),
                    Err(error) => {
                        found.push(Finding::new(FindingCode::InspectionFailed, "endpoint", &endpoint.name, error))
                    }
                }
            }
        }
        found.extend(self.check_plugin());
        found.extend(self.check_hosts());
        found.extend(self.mtu_findings());
        found.extend(self.neighbour_findings());
        found.extend(self.check_strays()?);
        found.extend(self.check_claims()?);
        found.extend(self.unknown_links()?);
        found.extend(self.check_unknown_links());
        found.extend(self.check_left_links()?);
        found.extend(self.stale_intents()?.iter().map(interrupted_operation).map(with_gc_hint));
        Ok(found)
    }

    fn settled_endpoints(&self, network: &str) -> Vec<Endpoint> {
        let state = self.state();
        let mine = state.endpoints.values().filter(|e| e.network.as_str() == network);
        mine.filter(|e| !state.endpoints.is_changing(&e.id)).cloned().collect()
    }

    /// Links of the host that say they are ours but that no record knows. Told, never touched: an alias can
    /// be forged.
    fn unknown_links(&self) -> Result<Vec<Finding>, Error> {
        let links = self.kernel.host_links().map_err(Error::kernel("list", "host interfaces"))?;
        let state = self.state();
        let mut tags: BTreeSet<u32> = state.parents.values().map(|p| p.group).collect();
        tags.extend(state.networks.values().map(|n| plan::host_access_tag(&n.id).0));
        tags.insert(plan::overlay::GATEWAY_TAG.0);
        tags.extend(state.endpoints.values().map(|e| plan::overlay::egress_tag(e).0));
        // Those that wait for their engine.
        tags.extend(state.engines.handoff.keys().map(|id| plan::LinkTag::of(id.as_str()).0));
        tags.extend(state.unknown_links.links.iter().map(|link| link.tag.0));
        let ours = |l: &&plan::LinkInfo| {
            let marked = l.alias.as_deref().is_some_and(|a| a.starts_with("trunkline "));
            marked && !crate::repair::unknown_links::is_left(l)
        };
        let unknown = links.iter().filter(ours).filter(|l| !tags.contains(&l.group));
        Ok(unknown
            .map(|l| {
                Finding::new(
                    FindingCode::UnknownHostInterface,
                    "link",
                    &l.name,
                    format!(
                        "interface is labeled as managed by Trunkline but is not in the store; hint: if it is unused, \
                         run `ip link del {}`",
                        l.name
                    ),
                )
            })
            .collect())
    }

    /// Intents of operations that are not under way.
    fn stale_intents(&self) -> Result<Vec<Intent<'static>>, Error> {
        let stale = |intent: &Intent<'_>| self.locks.try_take(intent_lock(intent)).is_some();
        let found: Vec<_> = self.intents.intents()?.into_iter().filter(stale).collect();
        // One that was under way when the directory was read may have ended in peace since.
        let left = self.intents.intents()?;
        Ok(found.into_iter().filter(|i| left.contains(i)).collect())
    }

    /// Takes away what nobody owns any more: endpoints of sandboxes that are gone, and what unfinished
    /// operations left. Also repairs or removes invalid records. With `dry_run` only tells.
    ///
    /// # Errors
    /// Something cannot be removed; the rest is.
    pub fn gc(&self, dry_run: bool) -> Result<Vec<Finding>, Error> {
        // First what is left of unfinished operations: claims go after their links.
        let own = self.collect_own(dry_run);
        let orphans = self.collect_orphans(dry_run)?;
        let invalid = cleanup::collect(self, dry_run)?;
        own.map(|own| own.into_iter().chain(orphans).chain(invalid).collect())
    }

    /// The same as far as it is this host's own: what it costs does not grow with the cluster.
    fn collect_own(&self, dry_run: bool) -> Result<Vec<Finding>, Error> {
        let stale = self.stale_intents()?;
        let mut done: Vec<Finding> = stale.iter().map(interrupted_operation).collect();
        // One that can't be settled yet must not keep the others.
        let mut settled = if dry_run { Ok(()) } else { self.settle_all(&stale) };
        done.extend(self.collect_parents(dry_run)?);
        done.extend(self.collect_strays(dry_run)?);
        done.extend(self.collect_left_links(dry_run)?);
        done.extend(self.sweep_handoff(dry_run)?);
        done.extend(self.sweep_claims(dry_run)?);
        done.extend(self.sweep_pools(dry_run)?);
        let running: Vec<_> = {
            let state = self.state();
            state.sandboxes.running().cloned().collect()
        };
        if !dry_run {
            running.iter().try_for_each(|sandbox| self.check_sandbox(sandbox))?;
        }
        let endpoints: Vec<Endpoint> = self.state().endpoints.values().cloned().collect();
        for endpoint in endpoints {
            let Netns::Sandbox(at) = place(&endpoint.attachment) else { continue };
            match self.kernel.sandbox_exists(&at) {
                Ok(true) => continue,
                Ok(false) => {}
                // What can't be told, for want of descriptors perhaps, is no end, and keeps none of the others.
                Err(error) => {
                    let error = Error::kernel("look up the sandbox of endpoint", &endpoint.name)(error);
                    settled = settled.and(Err(error));
                    continue;
                }
            }
            done.push(Finding::new(
                FindingCode::OrphanedEndpoint,
                "endpoint",
                &endpoint.name,
                "network namespace no longer exists",
            ));
            if !dry_run {
                let _mine = self.locks.endpoint(&endpoint.id);
                self.detach(&endpoint.id)?;
            }
        }
        settled.map(|()| done)
    }

    /// Undoes what unfinished operations left.
    pub(crate) fn settle_stale(&self) -> Result<(), Error> {
        self.settle_all(&self.stale_intents()?)
    }

    /// All that can be settled; the first error.
    fn settle_all(&self, intents: &[Intent<'_>]) -> Result<(), Error> {
        let mut outcome = Ok(());
        for intent in intents {
            let _mine = self.locks.take([intent_lock(intent)]);
            // Its operation may have ended in peace since.
            if self.intents.is_open(&intent.subject()) {
                outcome = outcome.and(self.settle(intent));
            }
        }
        outcome
    }

    pub(crate) fn gc_parents(&self) -> Result<(), Error> {
        self.collect_parents(false).map(drop)
    }

    /// Provisioned parents that no network stands on: where the store is shared they are recorded apart from it, and
    /// what comes between leaves one.
    fn collect_parents(&self, dry_run: bool) -> Result<Vec<Finding>, Error> {
        let mut done = Vec::new();
        // What a dry run has told of, and takes for removed.
        let mut told: Vec<LinkName> = Vec::new();
        if self.state().sync.first_pending {
            return Ok(done);
        }
        loop {
            let unneeded = {
                let state = self.state();
                if state.quarantine.may_need_parents(&state.networks) {
                    return Ok(done);
                }
                let needed = |name: &LinkName| {
                    let stands = |upper: &ProvisionedLink| upper.lower() == Some(name) && !told.contains(&upper.name);
                    state.networks.values().any(|n| n.parent.as_ref() == Some(name))
                        || state.parents.values().any(stands)
                };
                let mut idle = state.parents.values().filter(|p| !needed(&p.name) && !told.contains(&p.name));
                idle.find_map(|p| Some((p.clone(), self.locks.try_take(Lock::Parent(p.name.clone()))?)))
            };
            let Some((link, _mine)) = unneeded else { return Ok(done) };
            if self.state().networks.values().any(|n| n.parent.as_ref() == Some(&link.name)) {
                continue;
            }
            done.push(Finding::new(FindingCode::UnusedParent, "link", &link.name, "unused parent interface"));
            if dry_run {
                told.push(link.name);
                continue;
            }
            self.remove_parents(std::slice::from_ref(&link))?;
        }
    }

    /// What the watch does now and then: settle, collect, mend.
    pub(crate) fn audit(&self) {
        let mut collected = self.collect_own(false);
        if self.tidies_store() {
            collected = self.collect_orphans(false).and(collected);
        }
        if let Err(error) = collected {
            tracing::warn!(%error, "periodic cleanup failed; will retry");
        }
        if let Err(error) = self.sync_holds() {
            tracing::warn!(%error, "failed to record which networks this host's container runtimes use; will retry");
        }
        self.age_peers();
        self.reconcile_all();
    }

    /// Whether this audit reads the whole shared store for what nobody stands for: each host does so once, for the
    /// records of an earlier life of its own, and then the first of those that live does it for all.
    fn tidies_store(&self) -> bool {
        let Some(shared) = &self.shared else { return true };
        let state = self.state();
        let mut alive = state.hosts.values().filter(|host| host.missing_since.is_none()).map(|host| &host.host.id);
        let is_first = alive.all(|id| *id >= self.this_host.id);
        drop(state);
        shared.note_tidied() || is_first
    }
}

/// Advice for problems that the periodic audit repairs.
pub(crate) const AUTO_REPAIR_HINT: &str = "the daemon should repair this within a minute; if not, check its log";

/// Adds the hint that `check` shows for resources that `gc` removes.
pub(crate) fn with_gc_hint(finding: Finding) -> Finding {
    Finding { hint: Some("run `trunkline gc` to clean up".into()), ..finding }
}

fn interrupted_operation(intent: &Intent<'_>) -> Finding {
    Finding::new(FindingCode::InterruptedOperation, "intent", intent_name(intent), "operation was interrupted")
}

/// Describes drift on a managed host interface.
pub(crate) fn changes_here(ops: &[plan::Op]) -> Problem {
    Problem::new(FindingCode::HostInterfaceDrift, format!("{}; hint: {AUTO_REPAIR_HINT}", changes(ops)))
}

/// Describes drift on a container's interface, which the daemon repairs only if the interface is missing.
pub(crate) fn changes_inside(ops: &[plan::Op]) -> Problem {
    if ops.iter().any(|op| matches!(op, plan::Op::AddLink(_))) {
        return Problem::new(FindingCode::InterfaceMissing, changes(ops));
    }
    let hint = "to undo changes made inside the container, disconnect and reconnect it";
    Problem::new(FindingCode::InterfaceModified, format!("{}; hint: {hint}", changes(ops)))
}

pub(crate) fn changes(ops: &[plan::Op]) -> String {
    let word = |op: &plan::Op| match op {
        plan::Op::AddLink(_) => "interface is missing".to_owned(),
        plan::Op::SetSysctl(s) => format!("{} is not {}", s.key, s.value),
        plan::Op::SetMtu(mtu) => format!("MTU is not {mtu}"),
        plan::Op::SetPort(port) => format!("interface is not correctly attached to bridge {}", port.bridge),
        plan::Op::PutNeighbour(neighbour) => format!("neighbor entry {} is missing", neighbour.address),
        plan::Op::DelNeighbour(neighbour) => format!("unexpected neighbor entry {}", neighbour.address),
        plan::Op::SetAlias(_) => "interface alias is missing".into(),
        plan::Op::SetUp { .. } => "interface is down or has no alias".into(),
        plan::Op::AddAddress { address, .. } => format!("address {address} is missing"),
        plan::Op::DelAddress(address) => format!("unexpected address {address}"),
        plan::Op::AddRoute(route) => format!("route {} is missing", route.destination),
        plan::Op::DelRoute(route) => format!("unexpected route {}", route.destination),
        plan::Op::DelLink => "interface has the wrong type or settings".into(),
    };
    // A missing link lacks everything else too.
    let told = ops.iter().position(|op| matches!(op, plan::Op::AddLink(_))).map_or(ops, |at| &ops[..=at]);
    told.iter().map(word).collect::<Vec<_>>().join(", ")
}

/// The key under which an intent's operation holds its object.
fn intent_lock(intent: &Intent<'_>) -> Lock {
    match intent {
        Intent::Network { network, .. } => Lock::Network(network.id.clone()),
        Intent::Endpoint { endpoint, .. } => Lock::Endpoint(endpoint.id.clone()),
        Intent::Sandbox { sandbox } => Lock::Sandbox(sandbox.id.clone()),
    }
}

pub(crate) fn intent_kind(intent: &Intent<'_>) -> &'static str {
    match intent {
        Intent::Network { .. } => "network",
        Intent::Endpoint { .. } => "endpoint",
        Intent::Sandbox { .. } => "sandbox",
    }
}

pub(crate) fn intent_name(intent: &Intent<'_>) -> String {
    match intent {
        Intent::Network { network, .. } => network.name.to_string(),
        Intent::Endpoint { endpoint, .. } => endpoint.name.to_string(),
        Intent::Sandbox { sandbox } => sandbox.name.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use crate::test_host::TestHost;

    #[test]
    fn a_dry_run_tells_of_all_parents_that_would_go() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0.100.10")]);
        host.engine.state().forget_network(&network);
        let told = host.engine.gc(true).unwrap();
        assert_eq!(told.iter().map(|f| &*f.name).collect::<Vec<_>>(), ["eth0.100.10", "eth0.100"]);
        assert_eq!(host.engine.gc(false).unwrap(), told);
        assert!(host.engine.gc(true).unwrap().is_empty());
    }
}
