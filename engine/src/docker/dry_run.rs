//! Predicts the outcome of Docker's request to create a network, as `trunkline network migrate` needs to.

use model::view::DryRun;
use model::{ErrorCode, Installation, NetworkSpec, Resolved, Runtime, Subnet};

use crate::Error;
use crate::context::Context;
use crate::docker::definition::Definition;
use crate::docker::{pool_owners, twins};
use crate::managers::set::Managers;
use crate::networks::create;
use crate::registry::addresses::pools::PoolId;

/// Plans a network without creating it. If `spec` has Docker's label, it must also pass the checks of Docker's driver.
pub(crate) fn plan_network(cx: &Context, managers: &Managers, spec: &NetworkSpec) -> Result<DryRun, Error> {
    if spec.labels.contains_key(&Runtime::Docker.network_label()) {
        check_for_docker(cx, managers, spec)?;
    }
    create::plan_network(cx, managers, spec)
}

fn check_for_docker(cx: &Context, managers: &Managers, spec: &NetworkSpec) -> Result<(), Error> {
    let resolved = spec.resolve()?;
    let pools = resolved.subnets.iter().flat_map(pools_of).collect();
    let definition = Definition {
        spec: spec.clone(),
        chosen: Vec::new(),
        chosen_gateways: Vec::new(),
        pools,
        dhcp: resolved.settings.dhcp,
    };

    cx.records.require_store(&resolved.name)?;
    definition.check_settings(&resolved.settings)?;
    if let Err(conflict) = pool_owners::check_unused(cx, &definition, None) {
        twins::find_twin(cx, &definition, conflict)?;
    }

    if needs_dns_server(&resolved) && !managers.dns.is_connected() {
        let start = Installation::detect(std::path::Path::exists).restart_command("trunkline-dns");
        let message = format!(
            "Docker forwards no DNS queries for a plugin's network without a gateway, and trunkline-dns is not running \
             to do that; hint: run `{start}`"
        );
        return Err(Error::Conflict(ErrorCode::Unsupported, message));
    }
    Ok(())
}

/// Returns the pools that Docker requests for `subnet`.
fn pools_of(subnet: &Subnet) -> Vec<PoolId> {
    if subnet.ranges.is_empty() {
        return vec![PoolId::new(subnet.prefix, None)];
    }
    subnet.ranges.iter().map(|range| PoolId::new(subnet.prefix, Some(*range))).collect()
}

/// Returns whether a container can be left without a gateway in both address families, although it is not isolated.
fn needs_dns_server(Resolved { settings, parent, subnets, .. }: &Resolved) -> bool {
    let always_has_gateway = |ipv6: bool| {
        let mut family = subnets.iter().filter(|subnet| subnet.is_ipv6() == ipv6).peekable();
        family.peek().is_some() && family.all(|subnet| !subnet.no_gateway)
    };
    let uses_gateways = !settings.internal && !settings.driver.is_routed() && parent.name().is_some();
    uses_gateways && !always_has_gateway(false) && !always_has_gateway(true)
}
