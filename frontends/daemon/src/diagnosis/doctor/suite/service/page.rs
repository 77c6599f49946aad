//! Opens a service's URL as a browser would.
//!
//! Many services are APIs or have only a port for their peers, so the lack of a page is not enough for a warning.

use std::net::{IpAddr, SocketAddr};
use std::thread;

use explain::Url;
use explain::browser::{Reception, Visit};
use explain::query::WebResponse;
use model::mdns::label_of;
use model::view::EndpointView;
use model::web::{NAME_LABEL, PORT_LABEL, Scheme};

use crate::diagnosis::doctor::sender::Sender;

/// Describes why a URL of `endpoint`, which has `address`, shows an error. Returns `None` if nothing is wrong.
///
/// An alias may be a proxy's site or a name that nobody opens, so there only an application that is down counts.
pub(super) fn problem(endpoint: &EndpointView, address: IpAddr, scheme: Scheme) -> Option<String> {
    let aliases = endpoint.mdns_names.iter().skip(1).filter(|name| label_of(name) != label_of(&endpoint.name));
    // One after the other, a few slow sites would use up the time of the whole check.
    let problems: Vec<String> = thread::scope(|scope| {
        let test = |host| move || site_problem(endpoint, address, &Url::new(scheme, host, scheme.default_port()));
        let threads = Vec::from_iter(aliases.map(|host| thread::Builder::new().spawn_scoped(scope, test(host))));
        let own = own_problem(endpoint, address, scheme);
        threads.into_iter().filter_map(|thread| thread.ok()?.join().ok()?).chain(own).collect()
    });

    // A finding has only one hint, so it is that of the first problem.
    let causes = Vec::from_iter(problems.iter().map(|problem| model::split_hint(problem).0.to_owned()));
    Some(model::join_hint(&causes.join("; "), model::split_hint(problems.first()?).1.as_deref()))
}

/// Describes a site at `url` whose proxy says that the application behind it is down.
fn site_problem(endpoint: &EndpointView, address: IpAddr, url: &Url) -> Option<String> {
    let (visit, reception) = match open(endpoint, address, url)? {
        (_, Reception::Redirect(next)) if next.host == url.host => open(endpoint, address, &next)?,
        first => first,
    };
    outage(endpoint, address, &visit, &reception)
}

fn outage(endpoint: &EndpointView, address: IpAddr, Visit { url, .. }: &Visit, got: &Reception) -> Option<String> {
    let Reception::Failure(response @ WebResponse::Http { status, .. }) = got else { return None };
    // HAProxy and others also give status 503 for every name that is not a site, and so for their address.
    let by_address = Url::new(url.scheme, address, url.port);
    if !response.is_outage() || (*status == 503 && open(endpoint, address, &by_address)?.1 == *got) {
        return None;
    }
    Some(format!(
        "{url} does not open, because the application behind its proxy is down (HTTP status {status}); hint: start \
         that application, or run `trunkline explain {url}`"
    ))
}

/// Describes any error at the first name of `endpoint`.
fn own_problem(endpoint: &EndpointView, address: IpAddr, scheme: Scheme) -> Option<String> {
    let host = endpoint.mdns_names.first()?;
    let url = Url::new(scheme, host, scheme.default_port());
    let explain = format!("run `trunkline explain {url}`");

    let (mut visit, mut reception) = open(endpoint, address, &url)?;
    if let Reception::Redirect(next) = reception.clone()
        && next.host == *host
    {
        let Some(followed) = open(endpoint, address, &next) else {
            return Some(format!("{url} redirects to {next}, which is closed; hint: {explain}"));
        };
        (visit, reception) = followed;
    }
    if let Some(problem) = outage(endpoint, address, &visit, &reception) {
        return Some(problem);
    }

    let name = &endpoint.name;
    let is_exposed = endpoint.exposed.is_some();
    let cause = match reception {
        Reception::NameRejected(response) => format!(
            "the application rejects that name: it {}, but accepts {}; hint: add {host} to its allowed hosts",
            response.describe(),
            visit.by_address()
        ),
        Reception::OtherScheme if is_exposed && visit.url == url => {
            let other = url.with_other_scheme().scheme;
            format!("the server speaks {other}; hint: run `trunkline expose {name} --scheme {other}`")
        }
        Reception::OtherScheme => format!("the server does not speak {}; hint: {explain}", visit.url.scheme),
        Reception::RedirectToLoopback(next) => {
            format!("it redirects to {next}; hint: set the application's base URL to {url}")
        }
        Reception::Failure(response) if is_broken(endpoint, &response) => {
            let old = if is_exposed { ", and its old URL fails too" } else { "" };
            format!("the server {}{old}; hint: {explain}", response.describe())
        }
        Reception::Page(_) | Reception::Redirect(_) | Reception::Failure(_) => return None,
    };
    Some(format!("{url} does not open, because {cause}"))
}

/// Requests `url`. Returns `None` if its port is closed.
fn open(endpoint: &EndpointView, address: IpAddr, url: &Url) -> Option<(Visit, Reception)> {
    let (sender, server) = match &endpoint.exposed {
        Some(target) => (Sender::Host, super::exposed::old_socket(target, address, url.port)?),
        None => (Sender::Container(endpoint), SocketAddr::new(address, url.port)),
    };
    let visit = Visit { url: url.clone(), server };
    let reception = visit.run(|action| sender.act(&action))?;
    Some((visit, reception))
}

/// Returns whether a healthy service would not give `response`. A proxy for other names need not serve its own, unless
/// a label or an option asks for that URL.
fn is_broken(endpoint: &EndpointView, response: &WebResponse) -> bool {
    let has_label = [NAME_LABEL, PORT_LABEL].iter().any(|it| endpoint.labels.contains_key(*it));
    let is_asked_for = endpoint.exposed.is_none() && (has_label || endpoint.has_web_port_option);
    match response {
        WebResponse::Http { status: 500, .. } | WebResponse::RedirectLoop => true,
        WebResponse::Http { status: 400 | 421 | 503, .. } | WebResponse::HandshakeFailed(_) | WebResponse::Other => {
            is_asked_for
        }
        WebResponse::Http { .. } | WebResponse::Closed | WebResponse::Silent | WebResponse::NoCommonCipher => false,
    }
}
