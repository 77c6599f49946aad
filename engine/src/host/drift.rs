//! What differs between planned links and those that were seen.

use crate::Error;
use crate::context::Context;
use kernel::Netns;
use plan::{LinkPlan, LinkTag, ObservedLink};

/// A link of a plan that is not as planned.
pub(crate) struct Drift {
    pub(crate) plan: LinkPlan,
    pub(crate) ops: Vec<plan::Op>,
}

/// The plans that differ from what was seen, each with the way back.
pub(crate) fn drifts(plans: Vec<LinkPlan>, seen: &[ObservedLink]) -> Vec<Drift> {
    let drift = |plan: LinkPlan| {
        let ops = plan::delta(&plan, seen.iter().find(|s| s.info.has_tag(plan.link.tag)));
        (!ops.is_empty()).then_some(Drift { plan, ops })
    };
    plans.into_iter().filter_map(drift).collect()
}

/// Compares the host's interfaces with `plans`, and returns the differences with the key of each plan.
pub(crate) fn host_drift<K>(cx: &Context, plans: Vec<(K, LinkPlan)>) -> Result<Vec<(K, Drift)>, Error> {
    if plans.is_empty() {
        return Ok(Vec::new());
    }
    let tags: Vec<LinkTag> = plans.iter().map(|(_, p)| p.link.tag).collect();
    let seen = cx.kernel.observe(&Netns::Host, Some(&tags)).map_err(Error::kernel("inspect", "host interfaces"))?;
    let keyed = |(key, plan)| drifts(vec![plan], &seen).pop().map(|drift| (key, drift));
    Ok(plans.into_iter().filter_map(keyed).collect())
}

pub(crate) fn repaired<T>(drift: &Drift, outcome: Result<T, impl std::fmt::Display>) {
    let link = &drift.plan.link.alias;
    match outcome {
        Ok(_) => tracing::info!(interface = link, changes = drift.ops.len(), "repaired interface"),
        Err(error) => tracing::warn!(interface = link, %error, "failed to repair interface"),
    }
}
