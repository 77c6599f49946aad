//! Resolves a `.local` name with multicast DNS, and compares the answer with the containers that ask for the name.

pub(crate) mod exposing;
pub(crate) mod missing;

use std::net::IpAddr;

use model::mdns::{self, SUFFIX};
use model::view::EndpointView;
use model::web;

use crate::context::RequestContext;
use crate::inventory::{PathEnd, Site};
use crate::lookup::{containers, lan};
use crate::observer::{Action, Answer, Selector, Space};
use crate::report::{Cause, Place, Status, Step, StepKind, step};
use crate::request::validate;

/// The most networks on which to ask.
const MAX_NETWORKS: usize = 4;

pub(crate) enum Announcement {
    /// The name has these addresses, of which there is at least one.
    Found(Vec<IpAddr>, Step),
    /// A container should have the name, and the step says why it does not.
    Broken(Step),
    /// Nothing is known about the name, so a unicast server may have it.
    Unknown(Step),
}

/// Returns the label of a name that clients resolve with multicast DNS.
pub(crate) fn label(name: &str) -> Option<String> {
    let name = name.to_ascii_lowercase();
    let label = name.trim_end_matches('.').strip_suffix(SUFFIX)?;
    if label.is_empty() || label.contains('.') { None } else { Some(label.to_owned()) }
}

pub(crate) fn resolve(cx: &RequestContext<'_>, label: &str) -> Announcement {
    let answer = ask(cx, label);
    let addresses = answer.clone().unwrap_or_default();
    if addresses.is_empty() {
        return missing::explain(cx, label, answer.is_some());
    }

    let summary = format!("{label}{SUFFIX} is {} according to multicast DNS", step::list(&addresses));
    let step = Step::ok(StepKind::Dns, Place::default(), summary);
    match conflict(cx, label, &addresses) {
        Some(conflict) if conflict.status == Status::Failed => Announcement::Broken(conflict.note(step.summary)),
        Some(conflict) => Announcement::Found(addresses, conflict.note(step.summary)),
        None => Announcement::Found(addresses, step),
    }
}

/// Queries each LAN. Returns `None` if no query could be sent.
///
/// A container's interface reaches the DNS server as a device does. Only the parent reaches the host's own responder.
fn ask(cx: &RequestContext<'_>, label: &str) -> Option<Vec<IpAddr>> {
    let this = &cx.inventory.this;
    let mut networks: Vec<_> = lan::networks(cx).collect();
    networks.sort_by_key(|network| !network.endpoints.iter().any(|endpoint| asks_for(endpoint, label)));

    let mut senders = Vec::new();
    for network in networks.into_iter().take(MAX_NETWORKS) {
        let mut local = network.endpoints.iter().filter(|endpoint| endpoint.host == *this);
        if let Some(endpoint) = local.find(|it| it.policy.is_none() && !it.is_guarded(network))
            && let Some(link) = &endpoint.link
        {
            senders.push((Site { host: this.clone(), space: Space::Container(endpoint.id.clone()) }, link.clone()));
        }
        senders.push((cx.this_host(), network.parent.clone()));
    }
    senders.dedup();

    let mut result = None;
    for (site, interface) in senders {
        let query = Action::MulticastDns { interface, label: label.to_owned() };
        let Some(Answer::Addresses(mut addresses)) = cx.act(&site, query) else { continue };
        addresses.retain(|address| validate(*address, None).is_ok());
        if !addresses.is_empty() {
            return Some(addresses);
        }
        result = Some(addresses);
    }
    result
}

/// Returns the LAN's `answer` with the `addresses` of `name` if the programs on `host` get it too, or else why not.
pub(crate) fn on_host(cx: &RequestContext<'_>, host: &Site, name: &str, addresses: &[IpAddr], answer: Step) -> Step {
    let fail = |cause, problem: &str| {
        let summary = format!("Programs on {} {problem}", cx.name(host));
        Step::failed(StepKind::Dns, cause, cx.place(host), summary).note(answer.summary.clone())
    };
    let fix =
        format!("Install an mDNS client, such as libnss-mdns, or use the address {}", step::list(addresses.first()));

    match cx.act(host, Action::SystemLookup(name.to_owned())) {
        Some(Answer::Addresses(own)) if own.iter().any(|address| addresses.contains(address)) => answer,
        Some(Answer::Addresses(own)) if own.is_empty() => {
            fail(Cause::DnsNameNotFound, &format!("cannot resolve {name}")).with_fix(fix)
        }
        Some(Answer::Addresses(own)) => fail(Cause::DnsWrongAddress, &format!("resolve {name} to {}", step::list(own)))
            .with_fix("Remove that entry from /etc/hosts, or from the host's DNS server"),
        _ => fail(Cause::NotInspected, &format!("may be unable to resolve {name}"))
            .with_status(Status::Unknown)
            .with_fix(fix),
    }
}

/// Reports a `source` that the `answer` with `addresses` does not reach.
pub(crate) fn not_received(source: &PathEnd<'_>, addresses: &[IpAddr], answer: Step) -> Step {
    let summary = format!("{} is not on the LAN, so multicast DNS does not reach it", source.name);
    let fix = format!("Use the address {}, or a name in your DNS server", step::list(addresses.first()));
    Step::failed(StepKind::Dns, Cause::DnsNameNotFound, Place::default(), summary).note(answer.summary).with_fix(fix)
}

/// Returns whether `label` is one of the endpoint's names, whether or not it is announced.
pub(super) fn asks_for(endpoint: &EndpointView, label: &str) -> bool {
    if endpoint.exposed.is_some() {
        return endpoint.aliases.iter().any(|alias| alias == label);
    }

    let labeled = endpoint.labels.get(web::NAME_LABEL).map(String::as_str);
    let hostname = endpoint.container.hostname.as_ref().map(model::Name::as_str);
    let mut names = endpoint.aliases.iter().chain([&endpoint.name]).map(String::as_str).chain(hostname).chain(labeled);
    lan::holds(endpoint, label)
        || (!endpoint.labels.compose().is_job() && names.any(|name| mdns::label_of(name).as_deref() == Some(label)))
}

/// Reports a container that the user may mean, although the name leads to `addresses`.
fn conflict(cx: &RequestContext<'_>, label: &str, addresses: &[IpAddr]) -> Option<Step> {
    let has_answered = |endpoint: &&EndpointView| endpoint.ips().any(|own| addresses.contains(&own));
    let holder = lan::endpoints(cx).find(has_answered);
    let owner = match holder {
        Some(endpoint) => describe(cx, endpoint),
        None => format!("the device at {}", addresses.first()?),
    };
    let taken = |loser: &str| {
        let summary = format!("{label}{SUFFIX} leads to {owner}, not to {loser}");
        Step::failed(StepKind::Dns, Cause::NameConflict, Place::default(), summary)
    };

    let local = || lan::endpoints(cx).filter(|endpoint| endpoint.host == cx.inventory.this);
    if let Some(own) = local().find(|endpoint| lan::holds(endpoint, label))
        && let Some(rival) = addresses.iter().find_map(|address| rival(cx, label, own, *address))
    {
        let summary = format!("Both {} and {rival} answer for {label}{SUFFIX}", own.name);
        let step = Step::failed(StepKind::Dns, Cause::NameConflict, Place::default(), summary);
        return Some(step.with_fix(format!("Give the mDNS responder of {rival} another name")));
    }

    // `trunkline expose` gives a service another name if its own is taken.
    let is_renamed = |it: &EndpointView| it.exposed.is_some() && it.labels.compose().service == Some(label);
    let mut losers = local().filter(|it| {
        (asks_for(it, label) || (holder.is_some() && is_renamed(it))) && !lan::holds(it, label) && !has_answered(it)
    });
    if let Some(loser) = losers.next() {
        let step = taken(&loser.name).with_fix(missing::other_name(loser));
        // The URL does open a service, which may well be the intended one.
        return Some(if holder.is_some() { step.with_status(Status::Warning) } else { step });
    }

    // The name of a stopped container passes to the next one that asks for it.
    let project = holder.and_then(|endpoint| endpoint.labels.project());
    let named = containers::on_host(cx, &cx.inventory.this, Selector::Name(label.to_owned()));
    let stopped = named.iter().find(|found| !found.is_running() && found.container.project.as_deref() != project)?;
    let reason = stopped.stopped(cx)?.summary;
    let fix = format!("If you mean {}, give it a name of its own, and start it", stopped.container.name);
    Some(taken(&stopped.container.name).with_status(Status::Warning).note(reason).with_fix(fix))
}

/// Names a container, with its host if that is another, because it often has a namesake here.
fn describe(cx: &RequestContext<'_>, endpoint: &EndpointView) -> String {
    if endpoint.host == cx.inventory.this {
        return format!("container {}", endpoint.name);
    }
    format!("container {} on {}", endpoint.name, cx.name(&Site::host(&endpoint.host)))
}

/// Describes the owner of `address`, unless it shares the name `label` with its `holder` as a replica.
fn rival(cx: &RequestContext<'_>, label: &str, holder: &EndpointView, address: IpAddr) -> Option<String> {
    if let Some(other) = lan::endpoints(cx).find(|endpoint| endpoint.ips().any(|own| own == address)) {
        return if asks_for(other, label) { None } else { Some(describe(cx, other)) };
    }

    // A responder in the container can know more IPv6 addresses than the records do.
    let is_neighbor = address.is_ipv4() && holder.addresses.iter().any(|own| own.contains(&address));
    (is_neighbor && !holder.floating_ips.contains(&address)).then(|| format!("the device at {address}"))
}
