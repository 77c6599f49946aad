//! Applies the plan of a host-access interface.

use kernel::Netns;
use model::Network;
use plan::{LinkPlan, LinkTag, Op};

use crate::Error;
use crate::context::Context;
use crate::interfaces::{drift, links};

/// Deletes host-access interfaces left by a lost network of the same name, because they hold routes that `plan` needs.
fn remove_orphaned_links(cx: &Context, plan: &LinkPlan) -> Result<(), Error> {
    let failed = Error::kernel("replace", &plan.link.alias);
    let links = cx.kernel.host_links().map_err(&failed)?;
    let known: Vec<u32> =
        cx.registry.lock().networks.values().map(|network| plan::host_access_tag(&network.id).0).collect();

    for link in &links {
        if link.alias.as_deref() == Some(plan.link.alias.as_str()) && !known.contains(&link.group) {
            cx.kernel.apply(&Netns::Host, LinkTag(link.group), &[Op::DelLink]).map_err(&failed)?;
        }
    }
    Ok(())
}

/// Makes the network's host-access interface match `plan`. The caller holds the host-access lock.
pub(super) fn converge(cx: &Context, network: &Network, plan: LinkPlan) -> Result<(), Error> {
    let failed = Error::kernel("set up host access to network", &network.name);
    let observed = cx.kernel.observe(&Netns::Host, Some(&[plan.link.tag])).map_err(&failed)?;
    if observed.is_empty() {
        remove_orphaned_links(cx, &plan)?;
    }

    for drift in drift::drifts(vec![plan], &observed) {
        links::apply_skipping_existing_routes(cx, &Netns::Host, drift.plan.link.tag, drift.ops).map_err(&failed)?;
    }
    Ok(())
}
