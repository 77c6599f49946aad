//! Docker's egress bridge, on which Trunkline keeps the containers of overlays apart.

use plan::nft::docker_ports;
use plan::overlay::DOCKER_BRIDGE;

use super::forwarding;
use crate::capture::Leg;
use crate::inventory::Site;
use crate::lookup::containers;
use crate::lookup::shared::Shared;
use crate::observer::Traced;
use crate::report::{Cause, Direction, Step, StepKind};

/// Reports a request that the bridge would have to pass from one of its ports to another.
///
/// That includes a request for a published port, unless docker-proxy accepts it. Docker otherwise translates its
/// destination on the bridge.
pub(super) fn kept_apart(leg: &Leg<'_>) -> Option<Step> {
    let cx = leg.cx;
    let host = Site::host(&leg.origin?.host);
    let state = leg.capture.states.get(&host)?;
    let chain = format!("{} forwarded", docker_ports::NAME);
    let block = state.blocks.iter().find(|block| block.is_ours && block.location.contains(&chain))?;
    let (Traced::Probe(asked), Direction::Request) = block.packet? else { return None };
    if leg.direction != Direction::Request {
        return None;
    }

    let translated = forwarding::translation(leg, state).map(|(_, target)| target);
    let target = translated.unwrap_or(asked);
    let summary = match translated {
        Some(_) => "Without docker-proxy, overlay containers cannot reach ports published on their own host".to_owned(),
        None => format!("Overlay containers cannot reach other containers through {DOCKER_BRIDGE}"),
    };
    let step = Step::failed(StepKind::Bridge, Cause::Isolated, cx.place(&host), summary)
        .note(format!("{}: {}", block.location, block.rule));

    let server = containers::locate(cx, &host.host, target.ip()).unwrap_or_default();
    // The container may listen on another port than the one that it publishes.
    let port = if target.port() == asked.port() { String::new() } else { format!(" with port {}", target.port()) };
    let fix = if server.site == leg.from.site {
        format!("The port is its own, so use localhost:{} instead", target.port())
    } else if let Some(shared) = Shared::find(cx, leg.from, &server) {
        shared.advice(target.port())
    } else if let Some(endpoint) = server.endpoint() {
        format!("Connect {} to network {}, and use the name {}{port}", leg.from.name, endpoint.network, server.name)
    } else {
        format!("Connect both containers to one network, and use the name{port}")
    };
    Some(step.with_fix(fix))
}
