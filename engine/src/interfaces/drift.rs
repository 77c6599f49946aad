//! Compares the desired state of interfaces with their observed state.

use kernel::Netns;
use model::Subject;
use plan::{LinkPlan, LinkTag, ObservedLink};

use crate::Error;
use crate::context::Context;

/// The desired state of an interface that has drifted, and the operations that restore it.
pub(crate) struct Drift {
    pub(crate) plan: LinkPlan,
    pub(crate) ops: Vec<plan::Op>,
}

impl Drift {
    /// Compares `plan` with the observed interfaces. Returns `None` if they match.
    fn detect(plan: LinkPlan, observed: &[ObservedLink]) -> Option<Self> {
        let link = observed.iter().find(|link| link.info.has_tag(plan.link.tag));
        let ops = plan::delta(&plan, link);
        if ops.is_empty() { None } else { Some(Self { plan, ops }) }
    }

    pub(crate) fn creates_link(&self) -> bool {
        self.ops.iter().any(|op| matches!(op, plan::Op::AddLink(_)))
    }
}

/// Returns a [`Drift`] for each plan that does not match the observed interfaces.
pub(crate) fn drifts(plans: Vec<LinkPlan>, observed: &[ObservedLink]) -> Vec<Drift> {
    plans.into_iter().filter_map(|plan| Drift::detect(plan, observed)).collect()
}

/// Compares the host's interfaces with `plans`, and returns the differences with the key of each plan.
pub(crate) fn host_drift<K>(cx: &Context, plans: Vec<(K, LinkPlan)>) -> Result<Vec<(K, Drift)>, Error> {
    if plans.is_empty() {
        return Ok(Vec::new());
    }

    let tags: Vec<LinkTag> = plans.iter().map(|(_, plan)| plan.link.tag).collect();
    let observed = cx.kernel.observe(&Netns::Host, Some(&tags)).map_err(Error::kernel("inspect", "host interfaces"))?;
    Ok(plans.into_iter().filter_map(|(key, plan)| Some((key, Drift::detect(plan, &observed)?))).collect())
}

pub(crate) fn log_repair<T>(cx: &Context, drift: &Drift, outcome: Result<T, impl std::fmt::Display>) {
    let link = &drift.plan.link.alias;
    match outcome {
        Ok(_) => {
            tracing::info!(interface = link, changes = drift.ops.len(), "repaired interface");
            cx.repairs.record(Subject::Link, link);
        }
        Err(error) => tracing::warn!(interface = link, %error, "failed to repair interface"),
    }
}
