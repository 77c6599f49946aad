//! Mentions the bandwidth limits of a path on which a packet is lost without a known cause.
//!
//! A full queue does not always drop the probe. It can also hold it for longer than the probe waits, and then no
//! counter changes.

use model::option::{EGRESS_RATE, INGRESS_RATE};

use crate::capture::Leg;
use crate::report::{Cause, Step};

/// Adds the limits of both ends to `step`, if it only describes a symptom. They replace its fix if the packet was last
/// seen in a limited container.
pub(super) fn mention(leg: &Leg<'_>, mut step: Step) -> Step {
    if !matches!(step.cause, Some(Cause::PacketLost | Cause::NeighborUnreachable | Cause::GatewayUnreachable)) {
        return step;
    }

    for end in [leg.from, leg.to] {
        let mut limits = Vec::new();
        for endpoint in &end.endpoints {
            for (option, limit) in
                [(INGRESS_RATE, endpoint.bandwidth.ingress), (EGRESS_RATE, endpoint.bandwidth.egress)]
            {
                limits.extend(limit.map(|limit| format!("{}={limit}", option.key)));
            }
        }
        if limits.is_empty() {
            continue;
        }

        let fact = format!("{} has the bandwidth limit {}", end.name, limits.join(" and "));
        let is_lost_there = end.endpoints.iter().any(|endpoint| step.place.endpoint_id.as_ref() == Some(&endpoint.id));
        if is_lost_there && step.cause == Some(Cause::PacketLost) {
            step = step
                .with_fix(format!("{fact}, which its other traffic may fill. Reduce that traffic, or raise the limit"));
        } else {
            step = step.note(format!("{fact}, which delays and drops packets while it is full"));
        }
    }
    step
}
