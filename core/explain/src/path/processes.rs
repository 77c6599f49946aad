//! Warns about what makes an application fail although a probe, which involves only the two kernels, succeeds.

use model::Runtime;

use crate::context::RequestContext;
use crate::inventory::PathEnd;
use crate::lookup::containers;
use crate::observer::{Action, Answer, Health};
use crate::path::Path;
use crate::report::step;
use crate::{Cause, Protocol, Status, Step, StepKind};

/// Returns the warnings for both ends of `path`. `name` is the destination as the application knows it.
pub(crate) fn warnings(cx: &RequestContext<'_>, path: &Path<'_>, name: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    if path.protocol == Protocol::Tcp {
        steps.extend(proxy(cx, &path.source, name));
    }
    if path.source.site != path.destination.site {
        steps.extend(paused(cx, &path.source));
    }
    match paused(cx, &path.destination) {
        // A page needs more than the handshake.
        Some(step) if cx.url.is_some() => steps.push(step.with_status(Status::Failed)),
        Some(step) => steps.push(step),
        None => steps.extend(unhealthy(cx, &path.destination)),
    }
    steps
}

fn unhealthy(cx: &RequestContext<'_>, end: &PathEnd<'_>) -> Option<Step> {
    let found = containers::details(cx, end)?;
    if found.container.health != Some(Health::Unhealthy) {
        return None;
    }

    let step = Step::ok(StepKind::Process, found.place(cx), format!("The health check of {} fails", end.name));
    Some(step.warn(Cause::ContainerUnhealthy).with_fix(found.read_logs(cx)))
}

/// Returns a warning if the processes of `end` are frozen.
pub(crate) fn paused(cx: &RequestContext<'_>, end: &PathEnd<'_>) -> Option<Step> {
    let site = end.site.as_ref().filter(|site| site.space.is_container())?;
    if cx.act(site, Action::IsPaused)? != Answer::Paused(true) {
        return None;
    }

    let name = &end.name;
    let rootful = end.endpoint().filter(|endpoint| !endpoint.container.rootless);
    let owner = rootful.and_then(|endpoint| endpoint.runtime());
    let fix = match owner.or(end.runtime.as_ref().map(|found| found.container.runtime)) {
        Some(runtime @ (Runtime::Docker | Runtime::Podman)) => {
            cx.run_in(site, "", &format!("{runtime} unpause {name}"))
        }
        _ => format!("Resume the processes of {name}"),
    };
    let step = Step::ok(StepKind::Process, cx.place(site), format!("{name} is paused"));
    Some(step.warn(Cause::ContainerPaused).note("Its kernel still answers pings and TCP handshakes").with_fix(fix))
}

fn proxy(cx: &RequestContext<'_>, source: &PathEnd<'_>, name: &str) -> Option<Step> {
    let site = source.site.as_ref().filter(|site| site.space.is_container())?;
    let Answer::Variables(variables) = cx.act(site, Action::Proxies(name.into()))? else { return None };
    if variables.is_empty() {
        return None;
    }

    let summary = format!("{} has {} set, so its HTTP clients use a proxy", source.name, step::list(variables));
    let step = Step::ok(StepKind::Process, cx.place(site), summary)
        .warn(Cause::ProxyConfigured)
        .note("The probe connects directly")
        .with_fix(format!("Add {name} to no_proxy, or test the path to the proxy"));
    Some(step)
}
