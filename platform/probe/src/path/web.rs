//! Requests a server's front page from the calling thread's namespace, as a browser would, and reads only the header.
//!
//! The caller cannot choose the path, so nobody can use this to make a service do something, or to read a page.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use explain::query::WebResponse;
use model::web::Scheme;
use rustls::AlertDescription;

use crate::path::{MAX_WAIT, tls};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
const MAX_HEAD_BYTES: usize = 32 << 10;
const MAX_HEADERS: usize = 128;
/// The limit of browsers (Fetch Standard, section 4.4).
const MAX_REDIRECTS: usize = 20;

const HEADERS: &str = "User-Agent: Mozilla/5.0 (compatible; Trunkline)\r\nAccept: text/html,*/*\r\nConnection: close";

/// The parts of a response that decide what a browser does next.
#[derive(Debug, PartialEq, Eq)]
struct Head {
    status: u16,
    location: Option<String>,
    /// The cookies that it sets, by name.
    cookies: BTreeMap<String, String>,
}

/// Asks `server` for the page `/` of `host`, and follows the redirects that stay there. Fails if it cannot connect.
pub(crate) fn browse(server: SocketAddr, scheme: Scheme, host: &str) -> io::Result<WebResponse> {
    if !is_one_word(host) {
        return Err(ErrorKind::InvalidInput.into());
    }

    let deadline = Instant::now() + MAX_WAIT;
    let mut path = "/".to_owned();
    let mut jar = BTreeMap::new();
    for _ in 0..=MAX_REDIRECTS {
        let socket = TimedStream { stream: TcpStream::connect_timeout(&server, CONNECT_TIMEOUT)?, deadline };
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{}{HEADERS}\r\n\r\n", cookie_header(&jar));
        let result = match scheme {
            Scheme::Http => exchange(socket, &request),
            Scheme::Https => exchange(tls::connect(socket, host)?, &request),
        };
        let Head { status, location, cookies } = match result {
            Ok(head) => head,
            Err(error) => return Ok(classify(&error)),
        };

        let next = location.as_deref().and_then(|location| local_path(&format!("{scheme}://{host}"), &path, location));
        let Some(next) = next.filter(|_| status / 100 == 3) else { return Ok(WebResponse::Http { status, location }) };
        path = next;
        jar.extend(cookies);
    }
    Ok(WebResponse::RedirectLoop)
}

/// Returns the line that sends the cookies back, on which the next page may depend.
fn cookie_header(jar: &BTreeMap<String, String>) -> String {
    let pairs: Vec<String> = jar.iter().map(|(name, value)| format!("{name}={value}")).collect();
    if pairs.is_empty() { String::new() } else { format!("Cookie: {}\r\n", pairs.join("; ")) }
}

/// Returns the name and the value in a `Set-Cookie` header (RFC 6265 section 5.2).
fn cookie(header: &httparse::Header<'_>) -> Option<(String, String)> {
    let (name, value) = std::str::from_utf8(header.value).ok()?.split(';').next()?.split_once('=')?;
    Some((name.trim().to_owned(), value.trim().to_owned()))
}

/// Returns the path to which `location` leads from the page `current`, if that is clearly on the same `origin`.
fn local_path(origin: &str, current: &str, location: &str) -> Option<String> {
    let target = location.split('#').next().filter(|target| is_one_word(target) && !target.contains(".."))?;
    match target.strip_prefix(origin) {
        Some("") => Some("/".to_owned()),
        Some(path) => path.starts_with('/').then(|| path.to_owned()),
        None if target.starts_with("//") || target.starts_with('?') => None,
        None if target.starts_with('/') => Some(target.to_owned()),
        None if target.contains(':') => None,
        None => {
            let (directory, _) = current.split('?').next()?.rsplit_once('/')?;
            Some(format!("{directory}/{}", target.trim_start_matches("./")))
        }
    }
}

fn is_one_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn exchange(mut stream: impl Read + Write, request: &str) -> io::Result<Head> {
    stream.write_all(request.as_bytes())?;
    let mut received = Vec::new();
    let mut buffer = [0; 1024];
    while received.len() < MAX_HEAD_BYTES {
        match stream.read(&mut buffer)? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            length => received.extend(&buffer[..length]),
        }
        if let Some(head) = parse(&received)? {
            return Ok(head);
        }
    }
    Err(ErrorKind::InvalidData.into())
}

/// Returns `None` if the final header is incomplete. Informational ones, such as 103, can precede it.
fn parse(mut bytes: &[u8]) -> io::Result<Option<Head>> {
    let mut lenient = httparse::ParserConfig::default();
    lenient.ignore_invalid_headers_in_responses(true).allow_multiple_spaces_in_response_status_delimiters(true);
    loop {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut response = httparse::Response::new(&mut headers);
        let parsed = lenient.parse_response(&mut response, bytes).map_err(|_| ErrorKind::InvalidData)?;
        let (httparse::Status::Complete(length), Some(status)) = (parsed, response.code) else { return Ok(None) };
        if status >= 200 {
            let headers = |name| response.headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name));
            let location = headers("location").next().map(|header| String::from_utf8_lossy(header.value).into_owned());
            return Ok(Some(Head { status, location, cookies: headers("set-cookie").filter_map(cookie).collect() }));
        }
        bytes = &bytes[length..];
    }
}

fn classify(error: &io::Error) -> WebResponse {
    match (error.get_ref().and_then(|inner| inner.downcast_ref()), error.kind()) {
        (Some(rustls::Error::InvalidMessage(_)), _) | (None, ErrorKind::InvalidData) => WebResponse::Other,
        (Some(rustls::Error::AlertReceived(AlertDescription::HandshakeFailure)), _) => WebResponse::NoCommonCipher,
        (Some(reason), _) => WebResponse::HandshakeFailed(reason.to_string()),
        (None, ErrorKind::WouldBlock | ErrorKind::TimedOut) => WebResponse::Silent,
        (None, _) => WebResponse::Closed,
    }
}

/// A connection with one deadline for all calls, so that a server cannot prolong it by sending a byte at a time.
struct TimedStream {
    stream: TcpStream,
    deadline: Instant,
}

impl TimedStream {
    fn time_left(&self) -> io::Result<Duration> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() { Err(ErrorKind::TimedOut.into()) } else { Ok(left) }
    }
}

impl Read for TimedStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(Some(self.time_left()?))?;
        self.stream.read(buffer)
    }
}

impl Write for TimedStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(Some(self.time_left()?))?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_final_header_counts() {
        let response = b"HTTP/1.1 103 Hints\r\n\r\nHTTP/1.1 308 Moved\r\nLOCATION: /a\r\n\r\n";
        assert_eq!(
            parse(response).unwrap(),
            Some(Head { status: 308, location: Some("/a".into()), cookies: BTreeMap::new() })
        );
        assert_eq!(parse(&response[..50]).unwrap(), None);
        assert_eq!(classify(&parse(b"SSH-2.0-OpenSSH\r\n").unwrap_err()), WebResponse::Other);
    }

    #[test]
    fn redirects_are_followed_only_on_the_same_origin() {
        for (location, expected) in [
            ("/login?next=http://a", Some("/login?next=http://a")),
            ("./index.html#top", Some("/web/index.html")),
            ("http://a.local", Some("/")),
            ("http://a.local:81/", None),
            ("http://a.local.example/", None),
            ("https://a.local/", None),
            ("//b.local/", None),
            ("/a HTTP/1.1", None),
        ] {
            assert_eq!(local_path("http://a.local", "/web/?a=/", location).as_deref(), expected, "{location}");
        }
    }
}
