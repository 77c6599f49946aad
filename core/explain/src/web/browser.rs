//! The one test of a URL, which `explain` and `check` share: what would a person with a browser get?

use std::net::{IpAddr, SocketAddr};

use crate::Url;
use crate::observer::{Action, Answer, WebResponse};

/// The statuses with which applications refuse a name that is not in their settings.
const REFUSALS: [u16; 4] = [400, 401, 403, 421];

/// A URL, and the server that it leads to.
#[derive(Debug, Clone)]
pub struct Visit {
    /// The URL.
    pub url: Url,
    /// The socket to connect to. For an exposed service, it is that of the old URL.
    pub server: SocketAddr,
}

/// What a browser gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reception {
    /// A page or a login, with this status.
    Page(u16),
    /// A redirect to another scheme, name or port.
    Redirect(Url),
    /// A redirect to `localhost`, which on another device is that device.
    RedirectToLoopback(Url),
    /// This response, although the server accepts a request for its address.
    NameRejected(WebResponse),
    /// Nothing, because the server speaks HTTPS in place of HTTP, or the reverse.
    OtherScheme,
    /// This error. Unless it is an outage, the server's address has no page either.
    Failure(WebResponse),
}

impl Visit {
    /// Returns the URL that names the server by its address.
    pub fn by_address(&self) -> Url {
        Url::new(self.url.scheme, self.server.ip(), self.server.port())
    }

    /// Sends up to three requests with `act`. Returns `None` if the first cannot be sent.
    pub fn run(&self, act: impl Fn(Action) -> Option<Answer>) -> Option<Reception> {
        let browse =
            |url: &Url| match act(Action::Browse { server: self.server, scheme: url.scheme, host: url.authority() })? {
                Answer::Web(response) => Some(response),
                _ => None,
            };

        let response = browse(&self.url)?;
        if is_accepted(&response) {
            let reception = destination(&self.url, response);
            // An application whose base URL is still the old one sends the browser there.
            if reception == Reception::Redirect(self.by_address()) {
                return Some(destination(&self.by_address(), browse(&self.by_address())?));
            }
            return Some(reception);
        }

        if response.is_conclusive()
            && !response.is_outage()
            && self.by_address().authority() != self.url.authority()
            && browse(&self.by_address()).is_some_and(|old| rejects_name(&response, &old))
        {
            return Some(Reception::NameRejected(response));
        }
        if self.may_have_other_scheme(&response)
            && let Some(other) = browse(&self.url.with_other_scheme())
            && (status(&other).is_some_and(|it| it != 400 || response != WebResponse::Closed)
                || matches!(other, WebResponse::HandshakeFailed(_) | WebResponse::NoCommonCipher))
        {
            return Some(Reception::OtherScheme);
        }
        Some(destination(&self.url, response))
    }

    fn may_have_other_scheme(&self, response: &WebResponse) -> bool {
        match response {
            WebResponse::Other | WebResponse::Closed => true,
            // An HTTP server waits for the end of a line, and many HTTPS servers answer plain HTTP with this status.
            WebResponse::Silent => self.url.is_https(),
            WebResponse::Http { status: 400, .. } => !self.url.is_https(),
            _ => false,
        }
    }
}

impl WebResponse {
    /// Returns whether a browser would get the same.
    pub fn is_conclusive(&self) -> bool {
        !matches!(self, Self::Silent | Self::NoCommonCipher)
    }

    /// Returns whether a proxy says that the application behind it is down, which says nothing about the name.
    pub fn is_outage(&self) -> bool {
        matches!(self, Self::Http { status: 502..=504, .. })
    }

    /// Returns what the server does, such as `responds with HTTP status 502`.
    pub fn describe(&self) -> String {
        match self {
            Self::Http { status, .. } => format!("responds with HTTP status {status}"),
            Self::RedirectLoop => "redirects the browser in a loop".into(),
            Self::HandshakeFailed(reason) => format!("fails the TLS handshake ({reason})"),
            Self::NoCommonCipher => "accepts none of the cipher suites of this test".into(),
            Self::Other => "speaks neither HTTP nor HTTPS".into(),
            Self::Closed => "closes the connection without a response".into(),
            Self::Silent => "accepts connections, but does not respond in time".into(),
        }
    }
}

fn status(response: &WebResponse) -> Option<u16> {
    match response {
        WebResponse::Http { status, .. } => Some(*status),
        _ => None,
    }
}

fn is_accepted(response: &WebResponse) -> bool {
    matches!(status(response), Some(200..=399))
}

/// Compares the response to a name with the `old` one to the server's address. An API may have no page at either.
fn rejects_name(new: &WebResponse, old: &WebResponse) -> bool {
    match (status(new), status(old)) {
        (_, Some(200..=399)) => true,
        // A proxy asks for a login at a site's name, and knows no site at its address.
        (Some(401), _) => false,
        (_, Some(401)) => true,
        (Some(new), Some(404)) => REFUSALS.contains(&new),
        _ => false,
    }
}

/// Returns where the `response` to `url` leaves a browser.
fn destination(url: &Url, response: WebResponse) -> Reception {
    let WebResponse::Http { status: status @ (200..=399 | 401), location } = &response else {
        return Reception::Failure(response);
    };
    match location.as_deref().and_then(|location| Url::parse(location).ok()) {
        Some(next) if status / 100 == 3 && next.to_string() != url.to_string() => {
            let next = Url { has_path: false, ..next };
            let is_loopback = next.host == "localhost" || next.host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
            if is_loopback && next.host != url.host {
                Reception::RedirectToLoopback(next)
            } else {
                Reception::Redirect(next)
            }
        }
        _ => Reception::Page(*status),
    }
}

#[cfg(test)]
mod tests {
    use model::web::Scheme;

    use super::*;

    fn http(status: u16) -> WebResponse {
        WebResponse::Http { status, location: None }
    }

    fn moved(url: &str) -> WebResponse {
        WebResponse::Http { status: 302, location: Some(url.into()) }
    }

    /// Visits a server with these responses to its name, to its address and to HTTPS.
    fn visit(by_name: &WebResponse, by_address: &WebResponse, with_tls: &WebResponse) -> Reception {
        let visit = Visit { url: Url::of("a.local", 80), server: ([10, 0, 0, 1], 8080).into() };
        let respond = |action| match action {
            Action::Browse { scheme: Scheme::Https, .. } => Some(Answer::Web(with_tls.clone())),
            Action::Browse { host, .. } if host == "a.local" => Some(Answer::Web(by_name.clone())),
            _ => Some(Answer::Web(by_address.clone())),
        };
        visit.run(respond).unwrap()
    }

    #[test]
    fn the_name_is_blamed_only_if_the_address_fares_better() {
        for (by_name, by_address, expected) in [
            (http(200), http(400), Reception::Page(200)),
            (http(401), http(401), Reception::Page(401)),
            (http(401), http(404), Reception::Page(401)),
            (http(401), http(200), Reception::NameRejected(http(401))),
            (http(421), http(401), Reception::NameRejected(http(421))),
            (http(400), http(404), Reception::NameRejected(http(400))),
            (WebResponse::Closed, moved("/a"), Reception::NameRejected(WebResponse::Closed)),
            (http(502), http(200), Reception::Failure(http(502))),
            (http(503), http(401), Reception::Failure(http(503))),
            (http(504), moved("/a"), Reception::Failure(http(504))),
            (http(400), http(400), Reception::Failure(http(400))),
            (http(404), http(404), Reception::Failure(http(404))),
            (moved("http://10.0.0.1:8080/login"), http(200), Reception::Page(200)),
            (moved("http://localhost/"), http(200), Reception::RedirectToLoopback(Url::of("localhost", 80))),
        ] {
            assert_eq!(visit(&by_name, &by_address, &WebResponse::Other), expected, "{by_name:?}, {by_address:?}");
        }
        assert_eq!(visit(&http(400), &http(400), &http(200)), Reception::OtherScheme);
    }
}
