//! All rulesets of this host, which follow the registry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::{EndpointId, Network, NetworkId};
use policy::Compiled;

use crate::Error;
use crate::context::Context;
use crate::managers::policy::docker_egress::DockerFirewalls;
use crate::managers::policy::lan_rulesets::SandboxFirewalls;
use crate::managers::policy::members::Member;
use crate::managers::policy::ruleset::Ruleset;

/// One ruleset for each overlay in use to which a policy applies, and one for all egress interfaces.
pub(super) struct Firewalls {
    pub(super) overlays: BTreeMap<NetworkId, Overlay>,
    pub(super) egress: Ruleset,
    pub(super) docker: DockerFirewalls,
    pub(super) sandboxes: SandboxFirewalls,
    /// Whether the rulesets may include interfaces that have no record.
    pub(super) has_orphans: bool,
}

pub(super) struct Overlay {
    pub(super) ruleset: Ruleset,
    /// Whether the ruleset is still needed. If not, it is empty, and is dropped after the next successful commit.
    is_covered: bool,
}

impl Default for Firewalls {
    fn default() -> Self {
        Self {
            overlays: BTreeMap::new(),
            egress: Ruleset::new(Arc::default()),
            docker: DockerFirewalls::default(),
            sandboxes: SandboxFirewalls::default(),
            has_orphans: false,
        }
    }
}

/// Returns whether this host has containers on `network`.
pub(super) fn is_used(cx: &Context, network: &Network) -> bool {
    let registry = cx.registry.lock();
    registry.endpoints.count_on(&network.id) > 0 || registry.orphans.are_on(network.name.as_str())
}

impl Firewalls {
    pub(super) fn compiled(&self) -> &Arc<Compiled> {
        self.egress.compiled()
    }

    /// Computes all rulesets from the beginning.
    pub(super) fn rebuild(&mut self, cx: &Context, compiled: &Arc<Compiled>) {
        self.egress.recompile(Arc::clone(compiled));
        self.docker.rebuild(cx, compiled);
        self.sandboxes.rebuild(cx, compiled);
        for overlay in self.overlays.values_mut() {
            overlay.ruleset.recompile(Arc::clone(compiled));
            overlay.is_covered = false;
        }

        let registry = cx.registry.lock();
        self.has_orphans = !registry.orphans.links().is_empty();
        let overlays: Vec<Network> =
            registry.networks.values().filter(|network| network.settings.driver.is_overlay()).cloned().collect();
        drop(registry);

        for network in &overlays {
            self.load(cx, network);
        }
    }

    /// Computes the ruleset of an overlay that needs one, unless it has one.
    pub(super) fn load(&mut self, cx: &Context, network: &Network) {
        let is_loaded = self.overlays.get(&network.id).is_some_and(|overlay| overlay.is_covered);
        let is_covered = network.settings.driver.is_overlay() && self.compiled().covers(network.name.as_str());
        if is_loaded || !is_covered || !is_used(cx, network) {
            return;
        }

        let ruleset = Ruleset::new(Arc::clone(self.compiled()));
        let overlay = self.overlays.entry(network.id.clone()).or_insert(Overlay { ruleset, is_covered });
        overlay.is_covered = true;
        overlay.ruleset.add_dns_servers(cx, plan::dns::listen_addresses(network));

        let members = Member::all_on(&cx.registry.lock(), network);
        for member in members {
            self.put(cx, member);
        }
    }

    /// Makes the next commit delete an overlay's ruleset.
    pub(super) fn unload(&mut self, network: &NetworkId) {
        if let Some(overlay) = self.overlays.get_mut(network) {
            overlay.ruleset.recompile(Arc::clone(self.egress.compiled()));
            overlay.is_covered = false;
        }
    }

    /// Follows the addition, change or removal of endpoints.
    pub(super) fn update(&mut self, cx: &Context, ids: BTreeSet<EndpointId>) {
        self.docker.update(cx, &ids);
        self.sandboxes.update(cx, &ids);

        let mut members = Vec::new();
        let mut gone = Vec::new();
        let registry = cx.registry.lock();
        for id in ids {
            match Member::find(&registry, &id) {
                Some(member) => members.push(member),
                None => gone.push(id),
            }
        }
        drop(registry);

        for id in &gone {
            self.egress.remove(id);
            for overlay in self.overlays.values_mut() {
                overlay.ruleset.remove(id);
            }
        }
        for member in members {
            self.put(cx, member);
        }
    }

    fn put(&mut self, cx: &Context, member: Member) {
        let Member { id, network, identity, addresses, port, egress } = member;
        if let Some(port) = egress
            && self.compiled().covers(&identity.network)
        {
            self.egress.set_subject(cx, &id, &[&identity], port);
        }

        let Some(Overlay { ruleset, is_covered: true }) = self.overlays.get_mut(&network) else { return };
        if let Some(port) = port {
            ruleset.set_subject(cx, &id, &[&identity], port);
        }
        ruleset.set_peer(cx, &id, &identity, &addresses);
    }

    /// Commits every ruleset, even after a failure, and returns the first error.
    pub(super) fn commit(&mut self, cx: &Context) -> Result<(), Error> {
        let mut results = Vec::new();
        let mut obsolete = Vec::new();
        for (network, overlay) in &mut self.overlays {
            let result = overlay.ruleset.commit(cx);
            if !overlay.is_covered && result.is_ok() {
                obsolete.push(network.clone());
            }
            results.push(result);
        }
        for network in &obsolete {
            self.overlays.remove(network);
        }

        let docker = self.docker.commit(cx);
        let sandboxes = self.sandboxes.commit(cx, self.egress.compiled());
        let egress = self.egress.commit(cx);
        [egress, docker, sandboxes].into_iter().chain(results).collect()
    }
}
