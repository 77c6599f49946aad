//! Tests whether the server behind a URL responds in the URL's protocol, once the path to it works.

use std::net::{IpAddr, SocketAddr};

use model::web::{Scheme, WebPort};

use crate::case::Case;
use crate::inventory::{Side, Site};
use crate::path::Path;
use crate::query::{Action, Answer, WebResponse};
use crate::url::Url;
use crate::{Cause, Direction, Status, Step, StepKind, containers, remedy};

/// Returns the step for the server's response, or `None` if it is not in a container that can be asked.
pub(crate) fn test(case: &Case<'_>, path: &Path<'_>, url: &Url) -> Option<Step> {
    let side = &path.destination;
    let site = side.site.as_ref().filter(|site| site.space.is_container())?;
    ask(case, side, (site, path.to), case.inventory.socket_behind(side, path.protocol, path.to).port(), url)
}

/// Sends a request for `url` to a `server` in its own namespace. It leads to `port` of `side`.
pub(crate) fn ask(case: &Case<'_>, side: &Side<'_>, server: (&Site, SocketAddr), port: u16, url: &Url) -> Option<Step> {
    let (sender, server) = server;
    let site = side.site.as_ref()?;
    let greet = |host| match case.act(sender, Action::Greet { server, host })? {
        Answer::Web(response) => Some(response),
        _ => None,
    };

    // Many HTTPS servers respond to plain HTTP with status 400.
    let mut response = greet(Some(url.authority()))?;
    let is_http = matches!(response, WebResponse::Http { status, .. } if status != 400);
    if (url.is_https() || !is_http) && greet(None)? == WebResponse::Tls {
        response = WebResponse::Tls;
    }

    let name = &side.name;
    let fail = |cause, problem: &str| {
        let summary = format!("The server on port {port} of {name} {problem}");
        Step::failed(StepKind::Process, cause, case.place(site), summary)
    };
    let works = |detail: &str| Step::ok(StepKind::Process, case.place(site), format!("{name} responds with {detail}"));
    let other_scheme = other_scheme(side, url, port);

    let mut step = match response {
        WebResponse::Tls if url.is_https() => works("TLS").note("Its certificate is not checked"),
        WebResponse::Tls => fail(Cause::WrongProtocol, "speaks HTTPS, not HTTP").with_fix(other_scheme),
        WebResponse::Http { .. } if url.is_https() => {
            fail(Cause::WrongProtocol, "speaks HTTP, not HTTPS").with_fix(other_scheme)
        }
        WebResponse::Http { status, location } => {
            let step = works(&format!("HTTP status {status}"));
            match location.and_then(|location| Url::parse(&location).ok()) {
                Some(next) if status / 100 == 3 && !url.has_path => redirected(case, url, next, step),
                _ => judge_status(url, status, step),
            }
        }
        WebResponse::Other => fail(Cause::WrongProtocol, "speaks neither HTTP nor HTTPS")
            .with_fix("Use the port of its web interface, or the service's own client"),
        WebResponse::Closed => {
            fail(Cause::NoReply, "closes the connection without a response").with_status(Status::Unknown)
        }
        WebResponse::Silent => {
            let step = fail(Cause::NoReply, "accepts connections, but does not respond in time");
            let restart = containers::details(case, side).map(|found| found.run(case, "restart"));
            let fix = restart.map(|restart| format!("If this persists, the program hangs. {restart}"));
            Step { status: Status::Unknown, fix, ..step }
        }
    };

    if step.cause.is_some() && step.fix.is_none() {
        let logs = containers::details(case, side).map(|found| found.read_logs(case));
        step = step.with_fix(logs.unwrap_or_else(|| format!("Find out why in the log of {name}")));
    }
    Some(step.with_direction(Direction::Reply))
}

/// Returns the fix for a server on `port` that has the other scheme than `url`.
fn other_scheme(side: &Side<'_>, url: &Url, port: u16) -> String {
    let scheme = if url.is_https() { Scheme::Http } else { Scheme::Https };
    let open = format!("Open {} instead", Url { scheme, port, ..url.clone() });
    let name = &side.name;
    match side.endpoint().filter(|endpoint| endpoint.web_port == Some(WebPort { port, scheme: url.scheme })) {
        Some(endpoint) if endpoint.exposed.is_some() && remedy::is_plain(name) => {
            format!("{open}. To correct its URL, run `trunkline expose {name} --scheme {scheme}`")
        }
        _ => open,
    }
}

/// Marks a status that a browser would get too. Others can be due to the method, the path or the missing login.
fn judge_status(url: &Url, status: u16, step: Step) -> Step {
    let note = match status {
        400 | 421 => {
            let fix =
                format!("If the browser gets the same error, add {} to the application's allowed hosts", url.host);
            return step.warn(Cause::HttpError).with_status(Status::Unknown).with_fix(fix);
        }
        502 | 504 => "It is a proxy that gets no response from the service behind it",
        500 | 503 => "The network works, but the application does not",
        _ => return step,
    };
    let step = step.warn(Cause::HttpError).note(note).note("The request was HEAD /");
    step.with_status(if url.has_path { Status::Unknown } else { Status::Failed })
}

/// Describes a redirect, and has it followed if it stays on the host. A container must not choose what else is probed.
fn redirected(case: &Case<'_>, url: &Url, next: Url, step: Step) -> Step {
    if next.to_string() == url.to_string() {
        return step;
    }

    let step = Step { summary: format!("{url} redirects to {next}"), ..step }.warn(Cause::HttpRedirect);
    if next.host == url.host {
        let fix = "If the browser rejects the certificate, trust its authority, or turn off the redirect";
        let step = if next.is_https() { step.with_fix(fix) } else { Step { cause: None, status: Status::Ok, ..step } };
        case.redirect.replace(Some((next, step.clone())));
        return step;
    }

    let own = format!("the application's base URL to {url}");
    if next.host == "localhost" || next.host.parse().is_ok_and(|address: IpAddr| address.is_loopback()) {
        let step = step.with_status(Status::Failed).note("On another device, that address is the device itself");
        return step.with_fix(format!("Set {own}, and restart it"));
    }
    step.with_status(Status::Unknown)
        .with_fix(format!("Set {own}, or test the other with `trunkline explain '{next}'`"))
}
