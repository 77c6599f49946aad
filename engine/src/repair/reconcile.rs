//! Making the kernel what the records say. What is as declared is left alone.

use crate::driver::drift::{Drift, drifts};
use crate::parts::events::Notice;
use crate::parts::locks::Lock;
use crate::place::place;
use crate::state::request::unsupported;
use crate::{Engine, Error};
use kernel::Netns;
use model::{Endpoint, FindingCode, LinkName, Network, Problem, ProvisionedLink};
use plan::{LinkPlan, LinkTag, ObservedLink};
use std::collections::BTreeMap;

/// What tells of an object's health.
#[derive(Clone, Copy)]
struct HealthEvents {
    degraded: Notice,
    ready: Notice,
}

const NETWORK: HealthEvents = HealthEvents { degraded: Notice::NetworkDegraded, ready: Notice::NetworkReady };
const ENDPOINT: HealthEvents = HealthEvents { degraded: Notice::EndpointDegraded, ready: Notice::EndpointReady };

impl Engine {
    /// Everything: the host's links, then the networks' health, then the endpoints.
    pub(crate) fn reconcile_all(&self) {
        self.refresh_unknown_links();
        self.reconcile_host();
        self.reconcile_egress();
        self.drop_stray_namespaces();
        let networks: Vec<Network> = self.ready_networks();
        for network in networks {
            self.reconcile_network(&network);
        }
    }

    pub(crate) fn ready_networks(&self) -> Vec<Network> {
        self.state().ready_networks().cloned().collect()
    }

    /// The links that must be in the host's namespace, the lowest first, each with the lock that
    /// whoever makes or removes it holds: provisioned parents, then shims.
    fn host_plans(&self) -> Vec<(Lock, LinkPlan)> {
        let state = self.state();
        let mut parents: Vec<&ProvisionedLink> = state.parents.values().filter(|p| needed(&state, p)).collect();
        parents.sort_by_key(|p| depth(&state.parents, p));
        let parents = parents.into_iter().map(|p| (Lock::Parent(p.name.clone()), plan::provisioned(p)));
        let shims = state.ready_networks().filter_map(|n| Some((Lock::Network(n.id.clone()), state.shim_plan(n)?)));
        parents.chain(shims).collect()
    }

    /// The links in the host's namespace that are not as planned.
    pub(crate) fn host_drift(&self) -> Result<Vec<(Lock, Drift)>, Error> {
        let plans = self.host_plans();
        if plans.is_empty() {
            return Ok(Vec::new());
        }
        let tags: Vec<LinkTag> = plans.iter().map(|(_, p)| p.link.tag).collect();
        let seen =
            self.kernel.observe(&Netns::Host, Some(&tags)).map_err(Error::kernel("inspect", "host interfaces"))?;
        let keyed = |(key, plan)| drifts(vec![plan], &seen).pop().map(|drift| (key, drift));
        Ok(plans.into_iter().filter_map(keyed).collect())
    }

    pub(crate) fn reconcile_host(&self) {
        let found = match self.host_drift() {
            Ok(found) => found,
            Err(error) => return tracing::error!(%error, "failed to inspect host interfaces"),
        };
        for (lock, drift) in found {
            // Its making or removal may be under way, or over since the look.
            let Some(_mine) = self.locks.try_take(lock) else { continue };
            let tag = drift.plan.link.tag;
            if !self.host_plans().iter().any(|(_, p)| p.link.tag == tag) {
                continue;
            }
            let shimmed = self.ready_networks().into_iter().find(|n| plan::host_access_tag(&n.id) == tag);
            match shimmed {
                // Endpoints come and go: what was seen may be out of date, and what is planned.
                Some(network) => repaired(&drift, self.refresh_shim(&network)),
                None => self.repair(&drift),
            }
        }
    }

    fn repair(&self, drift: &Drift) {
        repaired(drift, self.kernel.apply(&Netns::Host, drift.plan.link.tag, &drift.ops));
    }

    /// One network: its parents and shim, its health, its endpoints.
    pub(crate) fn reconcile_network(&self, network: &Network) {
        let reason = self.network_trouble(network);
        if self.state().networks.set_fault(&network.id, reason.clone()) {
            self.tell_health(NETWORK, network.id.as_str(), network.name.as_str(), reason);
        }
        if unsupported(network).is_some() {
            // After a downgrade. Its endpoints stay as the later version made them: a repair would undo what it
            // requires.
            return;
        }
        let endpoints: Vec<Endpoint> = {
            let state = self.state();
            let settled = |e: &&&Endpoint| !state.endpoints.is_changing(&e.id);
            state.endpoints.on(&network.id).iter().filter(settled).map(|e| (*e).clone()).collect()
        };
        if !endpoints.is_empty() {
            self.make_up_shim(network);
            self.refresh_name_link(network);
        }
        for endpoint in endpoints {
            self.reconcile_endpoint(network, &endpoint);
        }
    }

    /// What is wrong with a network, after its overlay's namespace was mended.
    fn network_trouble(&self, network: &Network) -> Option<Problem> {
        let trouble = self.standing_trouble(network);
        if trouble.is_some() || !network.settings.driver.is_overlay() {
            return trouble;
        }
        self.reconcile_overlay(network).err().map(repair_failed)
    }

    /// What is wrong with what a network stands on.
    pub(crate) fn standing_trouble(&self, network: &Network) -> Option<Problem> {
        unsupported(network)
            .map(|reason| Problem::new(FindingCode::NetworkUnsupported, reason))
            .or_else(|| self.parent_trouble(network))
            .or_else(|| self.carrier_trouble(network))
    }

    /// Endpoints attach to a parent without a carrier, and reach each other. Nobody else hears them.
    fn carrier_trouble(&self, network: &Network) -> Option<Problem> {
        let parent = network.parent.as_ref().filter(|_| !network.has_own_dummy())?;
        let link = self.kernel.host_link(parent).ok()??;
        let reason = || format!("parent interface {parent} has no carrier; hint: check the cable and the switch port");
        (link.up && !link.carrier).then(|| Problem::new(FindingCode::ParentNoCarrier, reason()))
    }

    /// What keeps endpoints from attaching, if anything.
    pub(crate) fn parent_trouble(&self, network: &Network) -> Option<Problem> {
        let parent = network.parent.as_ref()?;
        // A network of a shared store that this host has no endpoint of may have its parent elsewhere.
        if self.is_shared() && self.state().endpoints.on(&network.id).is_empty() {
            return None;
        }
        match self.kernel.host_link(parent) {
            Ok(Some(link)) if link.up => None,
            Ok(Some(_)) => Some(parent_down(parent)),
            Ok(None) => Some(Problem::new(
                FindingCode::ParentMissing,
                format!(
                    "parent interface {parent} is missing; hint: create or reconnect it, and the network will recover \
                     automatically"
                ),
            )),
            Err(error) => Some(Problem::new(FindingCode::InspectionFailed, error)),
        }
    }

    /// An endpoint's drift, as `way_back` has it (`plan::delta`: all that is not as declared; `plan::restore`: what is
    /// done about it); none if there is none.
    pub(crate) fn endpoint_drift(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        way_back: impl FnOnce(&LinkPlan, Option<&ObservedLink>) -> Vec<plan::Op>,
    ) -> Result<Option<Drift>, kernel::Error> {
        let plan = self.endpoint_plan(network, endpoint, self.segment_of(network).as_ref());
        let seen = self.kernel.observe(&place(&endpoint.attachment), Some(&[plan.link.tag]))?;
        if let Some(link) = seen.first() {
            self.state().endpoints.set_link(&endpoint.id, (&link.info).into());
        }
        let ops = way_back(&plan, seen.first());
        Ok((!ops.is_empty()).then_some(Drift { plan, ops }))
    }

    /// One endpoint: its link is made anew if it is gone from its sandbox; released if the sandbox is gone.
    pub(crate) fn reconcile_endpoint(&self, network: &Network, endpoint: &Endpoint) {
        let Some(_mine) = self.locks.try_endpoint(&endpoint.id) else { return };
        if !self.state().endpoints.contains_key(&endpoint.id) {
            return;
        }
        if self.stage(&endpoint.id).is_some() {
            return self.note_fault(endpoint, self.reconcile_handoff(&endpoint.id));
        }
        if place(&endpoint.attachment) == Netns::Host {
            // A container engine's, and the note of where it has the link is gone. Made anew, the link would give this
            // host the container's address and routes.
            tracing::warn!(endpoint = %endpoint.name, "releasing endpoint that belongs to no container");
            if let Err(error) = self.detach(&endpoint.id) {
                tracing::error!(endpoint = %endpoint.name, %error, "failed to release endpoint; will retry");
            }
            return;
        }
        let reason = match self.endpoint_drift(network, endpoint, plan::restore) {
            Ok(None) => None,
            Ok(Some(drift)) => self.repair_endpoint(network, endpoint, &drift),
            Err(error) if error.is_namespace_gone() => {
                if let Err(error) = self.detach(&endpoint.id) {
                    tracing::error!(
                        endpoint = %endpoint.name, %error,
                        "failed to release orphaned endpoint; will retry"
                    );
                }
                return;
            }
            Err(error) => Some(Problem::new(FindingCode::InspectionFailed, error)),
        };
        let reason = reason.or_else(|| self.repair_beside_link(network, endpoint).err().map(repair_failed));
        self.note_fault(endpoint, reason);
    }

    /// Notes what is wrong with an endpoint, or that nothing is.
    fn note_fault(&self, endpoint: &Endpoint, reason: Option<Problem>) {
        if self.state().endpoints.set_fault(&endpoint.id, reason.clone()) {
            self.tell_health(ENDPOINT, endpoint.id.as_str(), endpoint.name.as_str(), reason);
        }
    }

    fn tell_health(&self, kinds: HealthEvents, id: &str, name: &str, reason: Option<Problem>) {
        let kind = if reason.is_some() { kinds.degraded } else { kinds.ready };
        let attributes = reason.map(Problem::into_attributes).unwrap_or_default();
        self.emit(kind, id, name, &attributes);
    }

    fn repair_endpoint(&self, network: &Network, endpoint: &Endpoint, drift: &Drift) -> Option<Problem> {
        let remade = drift.ops.iter().any(|op| matches!(op, plan::Op::AddLink(_)));
        match self.kernel.apply(&place(&endpoint.attachment), drift.plan.link.tag, &drift.ops) {
            Ok(link) => {
                if let Some(link) = link {
                    self.state().endpoints.set_link(&endpoint.id, link.clone());
                    if remade {
                        self.watch_and_announce(network, endpoint, &link);
                    }
                }
                self.emit(Notice::EndpointRepaired, endpoint.id.as_str(), endpoint.name.as_str(), &[]);
                None
            }
            Err(error) => {
                if remade {
                    // A link without its addresses would look whole to nobody but would be in the way.
                    let _ = self.kernel.apply(&place(&endpoint.attachment), drift.plan.link.tag, &[plan::Op::DelLink]);
                }
                Some(repair_failed(error))
            }
        }
    }
}

/// Describes a parent interface that is administratively down.
pub(crate) fn parent_down(parent: &LinkName) -> Problem {
    let message = format!("parent interface {parent} is down; hint: run `ip link set {parent} up`");
    Problem::new(FindingCode::ParentDown, message)
}

/// Wraps the error from a failed repair.
pub(crate) fn repair_failed(error: impl ToString) -> Problem {
    Problem::new(FindingCode::RepairFailed, error)
}

fn repaired<T>(drift: &Drift, outcome: Result<T, impl std::fmt::Display>) {
    let link = &drift.plan.link.alias;
    match outcome {
        Ok(_) => tracing::info!(interface = link, changes = drift.ops.len(), "repaired interface"),
        Err(error) => tracing::warn!(interface = link, %error, "failed to repair interface"),
    }
}

/// Whether a settled network stands on a provisioned link, directly or not.
fn needed(state: &crate::state::State, link: &ProvisionedLink) -> bool {
    state.ready_networks().any(|n| n.parent.as_ref() == Some(&link.name))
        || state.parents.values().any(|upper| upper.lower() == Some(&link.name) && needed(state, upper))
}

/// How many provisioned links lie below.
fn depth(all: &BTreeMap<LinkName, ProvisionedLink>, link: &ProvisionedLink) -> usize {
    link.lower().and_then(|lower| all.get(lower)).map_or(0, |lower| 1 + depth(all, lower))
}
