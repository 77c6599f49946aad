//! What an engine wants to know of one network: whether it could attach to it now, whether an endpoint is as it was
//! told, and that what the engine no longer has is gone.

use crate::repair::audit::changes_inside;
use crate::repair::reconcile::parent_down;
use crate::{Engine, Error, ObjectKind};
use ipnet::IpNet;
use model::request::{CheckRequest, CollectRequest};
use model::view::{Collected, Finding, NetworkCheck};
use model::{Endpoint, EndpointId, FindingCode, Network, NetworkSpec, Parent};

impl Engine {
    /// Compares a network, and one endpoint of it if asked for, with the kernel.
    ///
    /// # Errors
    /// There is no such network or endpoint, or the kernel cannot be read. What differs is in the answer.
    pub fn check_network(&self, reference: &str, request: &CheckRequest) -> Result<NetworkCheck, Error> {
        let definition = request.define.as_ref().map(|definition| self.with_real_parent(definition)).transpose()?;
        if let Some(definition) = &definition {
            let found = match self.is_as_defined(&definition.resolve()?) {
                Ok(true) => None,
                Ok(false) => Some(self.check_definition(definition)),
                Err(Error::DefinedOtherwise { .. }) if self.may_give_way(|n| n.name.as_str() == definition.name) => {
                    Some(self.check_defined_parent(definition))
                }
                Err(error) => return Err(error),
            };
            if let Some(findings) = found {
                return Ok(NetworkCheck { endpoint: None, findings });
            }
        }
        let network = self.state().network(reference)?.clone();
        let mut findings = self.check_attachable(&network);
        let Some(target) = &request.target else { return Ok(NetworkCheck { endpoint: None, findings }) };
        let id = self.find_endpoint(reference, target)?;
        // An attach, a detach or a repair that is under way would look like a fault.
        let _mine = self.locks.endpoint(&id);
        let found = self.state().endpoints.get(&id).cloned();
        let endpoint = found.ok_or_else(|| missing(&id))?;
        findings.extend(self.check_endpoint(&network, &endpoint)?);
        Ok(NetworkCheck { endpoint: Some(self.endpoint_view(&id)?), findings })
    }

    /// Whether a network that is not there could be made.
    fn check_definition(&self, definition: &NetworkSpec) -> Vec<Finding> {
        match self.plan_network(definition) {
            Err(Error::Plan(refused)) if self.may_make_room(&refused) => {}
            Err(error) => {
                return vec![Finding::new(FindingCode::NetworkDefinitionRejected, "network", &definition.name, error)];
            }
            Ok(_) => {}
        }
        self.check_defined_parent(definition)
    }

    /// Whether the parent of a definition is up.
    fn check_defined_parent(&self, definition: &NetworkSpec) -> Vec<Finding> {
        let parent = definition.resolve().ok().and_then(|resolved| match resolved.parent {
            Parent::Named { name, .. } => Some(name),
            Parent::Vlan(step) => Some(step.lower),
            Parent::None => None,
        });
        let Some(parent) = parent else { return Vec::new() };
        match self.kernel.host_link(&parent) {
            Ok(Some(link)) if !link.up => {
                vec![parent_down(&parent).into_finding("parent", &parent)]
            }
            Ok(_) => Vec::new(),
            Err(error) => vec![Finding::new(FindingCode::InspectionFailed, "parent", &parent, error)],
        }
    }

    /// What keeps endpoints from attaching to a network.
    fn check_attachable(&self, network: &Network) -> Vec<Finding> {
        let mut found = Vec::new();
        if network.in_delete {
            found.push(Finding::new(
                FindingCode::NetworkRemoving,
                "network",
                &network.name,
                "network is being removed",
            ));
        }
        if let Some(reason) = self.away() {
            found.push(Finding::new(
                FindingCode::StoreUnreachable,
                "store",
                &self.this_host.store_name,
                format!("store is unreachable: {reason}"),
            ));
        }
        let parent = crate::reference::words(network.parent.as_ref());
        found.extend(self.parent_trouble(network).map(|reason| reason.into_finding("parent", &parent)));
        let state = self.state();
        for (ipv6, word) in [(false, "IPv4"), (true, "IPv6")] {
            let pools = network.subnets.iter().filter(|s| s.is_ipv6() == ipv6);
            let left = |prefix: &IpNet| {
                state.addresses.plan.counts(&network.name, prefix).map_or(0, |counts| counts.dynamic_available)
            };
            let mut pools = pools.map(|s| left(&s.prefix)).peekable();
            if pools.peek().is_some() && pools.all(|left| left == 0) {
                found.push(Finding::new(
                    FindingCode::PoolExhausted,
                    "pool",
                    &network.name,
                    format!("network {} has no free {word} addresses", network.name),
                ));
            }
        }
        found
    }

    /// How an endpoint differs from its record.
    fn check_endpoint(&self, network: &Network, endpoint: &Endpoint) -> Result<Vec<Finding>, Error> {
        let about = |code, problem: String| Finding::new(code, "endpoint", &endpoint.name, problem);
        let plan = self.endpoint_plan(network, endpoint, self.segment_of(network).as_ref());
        let here = crate::place::place(&endpoint.attachment);
        let seen = match self.kernel.observe(&here, Some(&[plan.link.tag])) {
            Ok(seen) => seen,
            Err(error) => return Ok(vec![about(FindingCode::InspectionFailed, error.to_string())]),
        };
        let seen = seen.first();
        let mut found = Vec::new();
        let mut ops = plan::delta(&plan, seen);
        // Plugins that come after ours in a chain set MTU and MAC address: the engine compares them with its own
        // result.
        ops.retain(|op| !matches!(op, plan::Op::SetMtu(_)));
        if !ops.is_empty() {
            found.push(changes_inside(&ops).into_finding("endpoint", &endpoint.name));
        }
        if let Some(link) = seen.map(|seen| &seen.info) {
            if let Some(name) = plan.link.title.exact().filter(|name| name.as_str() != link.name) {
                found.push(about(
                    FindingCode::InterfaceRenamed,
                    format!("interface {name} was renamed to {}", link.name),
                ));
            }
            self.state().endpoints.set_link(&endpoint.id, link.into());
        }
        found.extend(self.check_overlay(network, std::slice::from_ref(endpoint))?);
        Ok(found)
    }

    /// Detaches the endpoints of an engine on a network of this host that it does not name. One that can't be
    /// detached keeps none of the others; what went, and what is still to go with the reason.
    ///
    /// # Errors
    /// There is no such network. What could not be detached is in the answer.
    pub fn collect_endpoints(&self, reference: &str, request: &CollectRequest) -> Result<Collected, Error> {
        let stray: Vec<EndpointId> = {
            let state = self.state();
            let network = state.network(reference)?;
            let stray = |e: &&&Endpoint| {
                let of = e.owner.as_ref().filter(|owner| owner.engine == request.engine);
                of.is_some_and(|owner| !request.keep.contains(owner)) && !state.endpoints.is_changing(&e.id)
            };
            state.endpoints.on(&network.id).iter().filter(stray).map(|e| e.id.clone()).collect()
        };
        let (mut gone, mut failed) = (Vec::new(), Vec::new());
        for id in stray {
            let _mine = self.locks.endpoint(&id);
            // It may have gone in the meantime.
            let Ok(view) = self.endpoint_view(&id) else { continue };
            match self.detach(&id) {
                Ok(()) => gone.push(view),
                Err(error) => failed.push(Finding::new(FindingCode::CleanupFailed, "endpoint", &view.name, error)),
            }
        }
        Ok(Collected { gone, failed })
    }
}

fn missing(id: &EndpointId) -> Error {
    Error::NotFound { object: ObjectKind::Endpoint, name: id.short().into(), hint: "" }
}
