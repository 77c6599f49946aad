//! Opens a service's URL as a browser would.
//!
//! Many services are APIs or have only a port for their peers, so the lack of a page is not enough for a warning.

use std::net::{IpAddr, SocketAddr};

use explain::Url;
use explain::browser::{Reception, Visit};
use explain::query::WebResponse;
use model::view::EndpointView;
use model::web::{NAME_LABEL, PORT_LABEL, Scheme};

use crate::diagnosis::doctor::sender::Sender;

/// Describes why the URL of `endpoint`, which has `address`, shows an error. Returns `None` if nothing is wrong.
pub(super) fn problem(endpoint: &EndpointView, address: IpAddr, scheme: Scheme) -> Option<String> {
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
        WebResponse::Http { status: 500 | 502 | 504, .. } | WebResponse::RedirectLoop => true,
        WebResponse::Http { status: 400 | 421 | 503, .. } | WebResponse::HandshakeFailed(_) | WebResponse::Other => {
            is_asked_for
        }
        WebResponse::Http { .. } | WebResponse::Closed | WebResponse::Silent | WebResponse::NoCommonCipher => false,
    }
}
