//! Enforces policies at the moments when a runtime changes a sandbox, and reports the interfaces that they miss.

use std::sync::Arc;

use kernel::KernelEvent;
use model::view::Finding;
use model::{Endpoint, ErrorCode, FindingCode, Network};

use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::interfaces::sandbox::SandboxLinks;
use crate::interfaces::{namespaces, sandbox};
use crate::managers::policy::{PolicyManager, coverage, enforce, identity, lan_rulesets};
use crate::managers::{Manager, SandboxNeed};
use crate::nftables::Owner;
use crate::port_filter::PortId;
use crate::registry::runtime_networks;
use crate::registry::runtimes::DOCKER_NAME_LABEL;
use crate::{Error, findings};

impl PolicyManager {
    pub(super) fn need(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> SandboxNeed {
        let compiled = self.source.compiled(cx);
        let is_isolated = compiled.covers(network.name.as_str())
            && identity::is_selectable(endpoint)
            && identity::is_isolated(&compiled, &identity::identity(network, endpoint));

        if !is_isolated {
            SandboxNeed::None
        } else if network.settings.driver.is_overlay() || endpoint.is_guarded(network) {
            SandboxNeed::Configure
        } else {
            SandboxNeed::Hold
        }
    }

    /// Fails if Docker has not reported the network's name yet, and that name could decide which policies apply.
    pub(super) fn require_final_name(&self, network: &Network) -> Result<(), Error> {
        let is_unnamed = runtime_networks::is_provisional(network) && !network.labels.contains_key(DOCKER_NAME_LABEL);
        if !is_unnamed {
            return Ok(());
        }

        let record = self.source.record();
        if record.policies.iter().all(|policy| policy.declares.is_some() || policy.covers(network.name.as_str())) {
            return Ok(());
        }

        let message = "cannot select the network's policies, because Docker has not reported its name; hint: try \
                       again, check the docker_socket setting, or recreate the network with -o name=NAME";
        Err(Error::Conflict(ErrorCode::Busy, message.into()))
    }

    /// Rejects a new endpoint whose policies could not be enforced. Docker's containers are identified only at `Join`.
    pub(super) fn admit(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if endpoint.is_guarded(network) && self.need(cx, network, endpoint) != SandboxNeed::None {
            // A rootless container's user can bring the interface up as soon as it exists.
            return self.enforce_sandbox(cx, network, endpoint);
        }

        if endpoint.is_identified() && self.need(cx, network, endpoint) != SandboxNeed::None {
            lan_rulesets::check_support(cx, network)?;
        }
        Ok(())
    }

    /// Returns whether a Docker container's name and labels should be known before it starts on `network`.
    pub(crate) fn needs_identity(&self, cx: &Context, network: &Network) -> bool {
        self.source.compiled(cx).needs_identity(network.name.as_str())
    }

    /// Returns whether the values of the label `key` must be recorded even if they look secret.
    pub(crate) fn needs_secret(&self, cx: &Context, key: &str) -> bool {
        self.source.compiled(cx).needs_secret(key)
    }

    /// Installs all rules that can precede the interfaces of a Docker container. An error rejects the container.
    pub(crate) fn protect_on_join(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.enforce_endpoint(cx, network, endpoint)?;
        if self.sandbox_need(cx, network, endpoint) == SandboxNeed::None {
            return Ok(());
        }

        // A container without policies has only its egress port to protect, and that works without BPF.
        if self.need(cx, network, endpoint) != SandboxNeed::None {
            lan_rulesets::check_support(cx, network)?;
        }
        self.enforce_sandbox(cx, network, endpoint)
    }

    /// Puts an endpoint's rules in force on the interfaces that depend on its sandbox.
    pub(super) fn enforce_sandbox(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let mut state = self.advance(cx);
        let is_started = state.is_started;
        let firewalls = &mut state.firewalls;
        let compiled = Arc::clone(firewalls.compiled());
        if !network.settings.driver.is_overlay() {
            return firewalls.sandboxes.load(cx, &compiled, &endpoint.id);
        }

        // The rules of the previous process also cover the containers that this one has not read yet.
        if !is_started {
            return Ok(());
        }
        // The feed does not report the stages of a handoff.
        firewalls.docker.update(cx, [&endpoint.id]);
        firewalls.docker.commit(cx)
    }

    /// Covers an endpoint whose first policy arrived during its attach, before it had an interface to protect.
    pub(super) fn protect_if_unguarded(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        if self.need(cx, network, endpoint) == SandboxNeed::Hold {
            let has_filter = cx.filters.has_interface(&PortId::Endpoint(endpoint.id.clone()));
            if !has_filter {
                enforce::log_failure(self.enforce_sandbox(cx, network, endpoint));
            }
        }
    }

    /// Forgets a detached endpoint, and removes its rules even if an earlier process installed them.
    pub(super) fn release_sandbox(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        self.unprotected.lock().remove(&endpoint.id);
        if self.need(cx, network, endpoint) == SandboxNeed::Hold {
            let removed = lan_rulesets::remove_table(cx, &endpoint.id, &namespaces::netns_of(&endpoint.attachment));
            if let Err(error) = removed {
                tracing::warn!(
                    endpoint = %endpoint.display_name(), %error,
                    "failed to remove the network policy rules"
                );
            }
        }
        cx.nftables.forget(&Owner::Endpoint(endpoint.id.clone()));
    }

    /// Follows the ports of Docker's bridge.
    pub(super) fn on_link_event(&self, cx: &Context, event: &KernelEvent) {
        if matches!(event, KernelEvent::LinkChanged(_) | KernelEvent::LinkGone { .. }) {
            let docker = &mut self.enforcement.lock().firewalls.docker;
            if docker.observe(event) {
                enforce::log_failure(docker.commit(cx));
            }
        }
    }

    /// Reports the isolated ones of `endpoints` whose rules are not in force or do not cover all interfaces.
    pub(super) fn check_endpoints(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Vec<Finding> {
        let mut findings = Vec::new();
        for endpoint in endpoints {
            if self.need(cx, network, endpoint) == SandboxNeed::None {
                continue;
            }
            // Other checks report an interface that is missing or cannot be read.
            let Ok(Some(links)) = sandbox::observe_sandbox(cx, endpoint) else { continue };

            if let Err(error) = lan_rulesets::check_support(cx, network) {
                findings.push(findings::endpoint_finding(FindingCode::PolicyNotEnforced, endpoint, error.to_string()));
            } else if self.need(cx, network, endpoint) == SandboxNeed::Hold && lacks_filter(cx, endpoint, &links) {
                let message =
                    format!("its interface has lost the BPF filter with its policies; hint: {AUTO_REPAIR_HINT}");
                findings.push(findings::endpoint_finding(FindingCode::PolicyNotEnforced, endpoint, message));
            }
            for name in self.record_unprotected(cx, endpoint, &links) {
                let message = format!(
                    "network policies do not cover interface {name}, which Trunkline does not manage; hint: disconnect \
                     the container from that interface's network, or limit its policies with spec.networks"
                );
                findings.push(findings::endpoint_finding(FindingCode::InterfaceUnprotected, endpoint, message));
            }
        }
        findings
    }

    /// Finds the unprotected interfaces of all isolated endpoints, for their views.
    pub(super) fn refresh_unprotected(&self, cx: &Context) {
        let isolated: Vec<_> = self.views.lock().keys().cloned().collect();
        for id in isolated {
            let Some(endpoint) = cx.registry.lock().endpoints.get(&id).cloned() else { continue };
            if let Ok(Some(links)) = sandbox::observe_sandbox(cx, &endpoint) {
                self.record_unprotected(cx, &endpoint, &links);
            }
        }
    }

    /// Returns whether a policy for all networks selects the endpoint.
    fn is_isolated_everywhere(&self, cx: &Context, endpoint: &Endpoint) -> bool {
        let compiled = self.source.compiled(cx);
        let registry = cx.registry.lock();
        let Some(network) = registry.networks.get(&endpoint.network) else { return false };
        let identity = identity::identity(network, endpoint);
        compiled.policies().iter().any(|policy| coverage::isolates_everywhere(policy, &identity))
    }

    /// Returns the names of the sandbox's interfaces that no policy can cover, and keeps them for the endpoint's view.
    pub(super) fn record_unprotected(&self, cx: &Context, endpoint: &Endpoint, links: &SandboxLinks) -> Vec<String> {
        if !self.is_isolated_everywhere(cx, endpoint) {
            self.unprotected.lock().remove(&endpoint.id);
            return Vec::new();
        }

        let names =
            Vec::from_iter(coverage::unmanaged_links(cx, endpoint, links).into_iter().map(coverage::printable_name));
        self.unprotected.lock().insert(endpoint.id.clone(), names.clone());
        names
    }
}

fn lacks_filter(cx: &Context, endpoint: &Endpoint, links: &SandboxLinks) -> bool {
    cx.filters.is_attached(&PortId::Endpoint(endpoint.id.clone()), &links.netns, links.link.index) == Ok(false)
}
