//! Turns the server's response to a URL into a step, once the path to it works.

pub mod browser;

use std::net::SocketAddr;

use model::Runtime;
use model::web::WebPort;

use self::browser::{Reception, Visit};
use crate::context::RequestContext;
use crate::diagnose::published::PODMAN_RELOAD;
use crate::inventory::{PathEnd, Site};
use crate::lookup::containers;
use crate::observer::{Space, WebResponse};
use crate::path::Path;
use crate::{Cause, Direction, Status, Step, StepKind, Url, remedy};

const ONLY_ROOT: &str = "The request was for /, not for the URL's path";

/// Returns the step for the server's response. In place of a device on the LAN, a container there asks itself, because
/// its host may be unable to.
pub(crate) fn test(cx: &RequestContext<'_>, path: &Path<'_>, url: &Url) -> Step {
    let end = &path.destination;
    let itself = end.site.as_ref().filter(|_| end.has_address(path.to.ip()));
    let sender = path.source.site.as_ref().or(itself).cloned().unwrap_or_else(|| cx.this_host());
    ask(cx, end, (&sender, path.to), cx.inventory.socket_behind(end, path.protocol, path.to).port(), url)
}

/// Sends a request for `url` from a namespace to a socket, which leads to `port` of `end`.
pub(crate) fn ask(
    cx: &RequestContext<'_>,
    end: &PathEnd<'_>,
    (sender, server): (&Site, SocketAddr),
    port: u16,
    url: &Url,
) -> Step {
    let name = &end.name;
    let place = end.site.as_ref().map(|site| cx.place(site)).unwrap_or_default();
    let works = |summary: String| Step::ok(StepKind::Process, place.clone(), summary);
    let fail = |cause, problem: &str| {
        Step::failed(StepKind::Process, cause, place.clone(), format!("The server on port {port} of {name} {problem}"))
    };

    let visit = Visit { url: url.clone(), server };
    let mut step = match visit.run(|action| cx.act(sender, action)) {
        None => fail(Cause::NotInspected, "could not be asked for its page").with_status(Status::Unknown),
        Some(Reception::Page(status)) => {
            let caveat = if url.is_https() { " (its certificate is not checked)" } else { "" };
            works(format!("{name} responds with HTTP status {status}{caveat}"))
                .notes(url.has_path.then(|| ONLY_ROOT.to_owned()))
        }
        Some(Reception::Redirect(next)) => redirected(cx, url, &next, works(format!("{url} redirects to {next}"))),
        Some(Reception::RedirectToLoopback(next)) => fail(Cause::HttpRedirect, &format!("redirects to {next}"))
            .note("On another device, that address is the device itself")
            .with_fix(format!("Set the application's base URL to {url}, and restart it")),
        Some(Reception::NameRejected(response)) => {
            fail(Cause::HttpError, &format!("rejects the name {}: it {}", url.host, response.describe()))
                .note(format!("It accepts a request for {}", visit.by_address()))
                .with_fix(format!("Add {} to the application's allowed hosts", url.host))
        }
        Some(Reception::OtherScheme) => {
            let problem = if url.is_https() { "speaks HTTP, not HTTPS" } else { "speaks HTTPS, not HTTP" };
            fail(Cause::WrongProtocol, problem).with_fix(other_scheme(end, url, port))
        }
        Some(Reception::Failure(response)) => {
            let is_exposed = end.endpoint().is_some_and(|endpoint| endpoint.exposed.is_some());
            let step = failure(cx, end, url, &response, fail(Cause::HttpError, &response.describe()));
            let is_compared = is_exposed && response.is_conclusive() && !response.is_outage();
            step.notes(is_compared.then(|| format!("Its old URL, {}, has no page either", visit.by_address())))
        }
    };

    if step.cause.is_some() && step.fix.is_none() {
        let logs = containers::details(cx, end).map(|found| found.read_logs(cx));
        step = step.with_fix(logs.unwrap_or_else(|| format!("Find out why in the log of {name}")));
    }
    step.with_direction(Direction::Reply)
}

/// Completes the failed `step` for a `response` that is no page.
fn failure(cx: &RequestContext<'_>, end: &PathEnd<'_>, url: &Url, response: &WebResponse, step: Step) -> Step {
    let with_cause = |cause| Step { cause: Some(cause), ..step.clone() };
    match response {
        WebResponse::Http { status, .. } => error_status(url, *status, step),
        WebResponse::RedirectLoop => {
            with_cause(Cause::HttpRedirect).with_fix(format!("Set the application's base URL to {url}"))
        }
        WebResponse::HandshakeFailed(_) => {
            with_cause(Cause::TlsFailed).with_fix(format!("Give the server a site and a certificate for {}", url.host))
        }
        WebResponse::NoCommonCipher => with_cause(Cause::TlsFailed)
            .with_status(Status::Unknown)
            .with_fix("Try a browser, which also has older cipher suites, or enable TLS 1.3 in the server"),
        WebResponse::Other => {
            with_cause(Cause::WrongProtocol).with_fix("Use the port of its web interface, or the service's own client")
        }
        WebResponse::Closed => with_cause(Cause::NoReply),
        WebResponse::Silent => {
            let restart = containers::details(cx, end).map(|found| found.run(cx, "restart"));
            let fix = restart.map(|restart| format!("If this persists, the program hangs. {restart}"));
            let fix = podman_reload(cx, end).or(fix);
            Step { status: Status::Unknown, fix, ..with_cause(Cause::NoReply) }
        }
    }
}

/// Returns the fix for a silent port of a host whose Podman could not be asked whether it has reserved that port.
fn podman_reload(cx: &RequestContext<'_>, end: &PathEnd<'_>) -> Option<String> {
    let is_podman_unknown = cx.unknown_runtime()?.silence.runtime() == Runtime::Podman;
    let exposed = end.endpoint().and_then(|endpoint| endpoint.exposed.as_ref());
    let may_be_podmans =
        |site: &&Site| site.space == Space::Host || exposed.is_some_and(|it| it.runtime == Some(Runtime::Podman));
    let site = end.site.as_ref().filter(may_be_podmans)?;
    let reload = cx.run_in(site, "", PODMAN_RELOAD);
    is_podman_unknown
        .then(|| format!("If Podman publishes this port, a firewall reload may have deleted its rules. {reload}"))
}

fn error_status(url: &Url, status: u16, step: Step) -> Step {
    let step = match status {
        400 | 421 => step.with_fix(format!("If the application has a list of allowed hosts, add {} to it", url.host)),
        403 => step.with_fix("Check which hosts and clients the application allows"),
        404 => step.with_fix("Check whether its page has another port or path, or its proxy expects another name"),
        502 | 504 => step.note("It is a proxy that gets no response from the service behind it"),
        _ => step.note("The network works, but the application does not"),
    };
    if url.has_path { step.note(ONLY_ROOT).with_status(Status::Unknown) } else { step }
}

/// Returns the fix for a server on `port` that has the other scheme than `url`.
fn other_scheme(end: &PathEnd<'_>, url: &Url, port: u16) -> String {
    let other = Url { port, ..url.with_other_scheme() };
    let name = &end.name;
    match end.endpoint().filter(|endpoint| endpoint.web_port == Some(WebPort { port, scheme: url.scheme })) {
        Some(endpoint) if endpoint.exposed.is_some() && remedy::is_plain(name) => {
            format!("Open {other} instead. To correct its URL, run `trunkline expose {name} --scheme {}`", other.scheme)
        }
        _ => format!("Open {other} instead"),
    }
}

/// Completes the `step` for a redirect, and has it followed if it stays on the host. A container must not choose what
/// else is probed.
fn redirected(cx: &RequestContext<'_>, url: &Url, next: &Url, step: Step) -> Step {
    if next.host != url.host {
        let fix =
            format!("Set the application's base URL to {url}, or test the other with `trunkline explain '{next}'`");
        return step.warn(Cause::HttpRedirect).with_status(Status::Unknown).with_fix(fix);
    }

    let fix = "If the browser rejects the certificate, trust its authority, or turn off the redirect";
    let step = if next.is_https() { step.warn(Cause::HttpRedirect).with_fix(fix) } else { step };
    cx.redirect.replace(Some((Url { has_path: url.has_path, ..next.clone() }, step.clone())));
    step
}
