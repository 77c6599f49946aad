//! What differs between planned links and those that were seen.

use plan::{LinkPlan, ObservedLink};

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
