//! Finds the container or host that a request names as its source.

use std::net::IpAddr;

use crate::context::RequestContext;
use crate::inventory::{Found, PathEnd};
use crate::lookup::containers;
use crate::lookup::floating::Floating;
use crate::names::destination::find_owner;
use crate::observer::Selector;
use crate::path::multicast;
use crate::report::step;
use crate::request::{parse_address, validate};
use crate::{Error, Step, device};

pub(super) fn find_source<'a>(cx: &RequestContext<'a>, name: &str) -> Result<(PathEnd<'a>, Option<IpAddr>), Error> {
    if cx.is_from_lan {
        return Ok((PathEnd::outside(device::DEVICE), None));
    }

    let this = &cx.inventory.this;
    let literal = parse_address(name).map_err(|reason| Error::Invalid(format!("invalid source {name:?}: {reason}")))?;
    if let Some(address) = literal {
        let address = address.to_canonical();
        validate(address, None)?;
        let this = cx.inventory.host(this);
        if multicast::is_group(address, &this) {
            return Err(Error::Invalid(format!("cannot send from {address}: it is not a unicast address")));
        }
        let holder = Floating::find(cx, address, &this).and_then(|floating| floating.holder(cx));
        return Ok((holder.unwrap_or_else(|| find_owner(cx, address, &this)), Some(address)));
    }

    let end = match cx.inventory.named(name)? {
        // A container that runs here takes precedence, whatever its network.
        Some(end) if end.endpoint().is_some_and(|endpoint| endpoint.host != *this) => {
            let mut local = containers::on_host(cx, this, Selector::Name(name.to_owned()));
            local.retain(Found::is_running);
            choose_source(cx, name, &local)?.or(Some(end))
        }
        Some(end) => Some(end),
        None => choose_source(cx, name, &containers::search(cx, this, name))?,
    };

    Ok((end.ok_or_else(|| missing_source(cx, name))?, None))
}

fn missing_source(cx: &RequestContext<'_>, name: &str) -> Error {
    let message = format!(
        "source {name:?} not found: no container or host has that name; hint: check its spelling with \
         `trunkline endpoint ls`, or use `host` or an IP address"
    );
    match cx.unknown_runtime() {
        Some(runtime) if runtime.is_slow() => runtime.error(name),
        Some(runtime) => Error::NotFound(format!("{message}. {}", runtime.caveat())),
        None => Error::NotFound(message),
    }
}

/// Replaces an exposed address, which only replies, with its container or its host.
pub(super) fn without_exposed<'a>(
    cx: &RequestContext<'a>,
    source: PathEnd<'a>,
    from: Option<IpAddr>,
) -> Result<PathEnd<'a>, Error> {
    let Some(exposed) = source.endpoints.iter().find(|endpoint| endpoint.exposed.is_some()) else { return Ok(source) };
    if let Some(address) = exposed.ips().find(|own| Some(*own) == from) {
        let hint = format!("use the name {}", source.name);
        return Err(Error::Invalid(format!(
            "cannot send from {address}: an exposed address only replies; hint: {hint}"
        )));
    }

    match containers::details(cx, &source) {
        Some(found) => Ok(found.end(cx)),
        None if exposed.runtime().is_none() => Ok(cx.inventory.host(&exposed.host)),
        None => Err(match cx.unknown_runtime() {
            Some(runtime) => runtime.error(&source.name),
            None => Error::NotFound(format!("container {} not found; hint: check that it is running", source.name)),
        }),
    }
}

/// Returns the only running container among those that match `name`, or else a stopped one.
fn choose_source<'a>(cx: &RequestContext<'a>, name: &str, matches: &[Found]) -> Result<Option<PathEnd<'a>>, Error> {
    let running: Vec<&Found> = matches.iter().filter(|found| found.is_running()).collect();
    if running.len() > 1 {
        let names = step::list(running.iter().map(|found| &found.container.name));
        return Err(Error::Invalid(format!(
            "{name} matches several containers: {names}; hint: use one of these names"
        )));
    }
    Ok(matches.first().map(|found| found.end(cx)))
}

/// Reports a source that cannot send to `destination` at all. It needs no network to reach itself.
pub(super) fn source_obstacle(cx: &RequestContext<'_>, source: &PathEnd<'_>, destination: &str) -> Option<Step> {
    let found = source.runtime.as_ref()?;
    let is_itself = destination == "localhost" || destination.parse().is_ok_and(|own: IpAddr| own.is_loopback());
    if is_itself { found.stopped(cx) } else { found.obstacle(cx) }
}
