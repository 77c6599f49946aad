//! Finds out whether a server in the calling thread's namespace speaks HTTP or TLS.
//!
//! The request is always `HEAD /`, so that nobody can use it to make a service do something, or to read a page.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use explain::query::WebResponse;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_HEAD_BYTES: usize = 8192;

// TLS record types (RFC 8446 section 5.1).
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;

/// A TLS 1.2 ClientHello with one cipher suite, to which an alert is as good a response as any. Its random bytes end
/// with an empty line, so that an HTTP server responds too.
const CLIENT_HELLO: &[u8] =
    b"\x16\x03\x01\x00\x2d\x01\x00\x00\x29\x03\x03trunkline explain scheme tls\r\n\r\n\x00\x00\x02\xc0\x2f\x01\x00";

/// Sends a request for `host` to `server`, or else the first message of a TLS handshake.
pub(crate) fn greet(server: SocketAddr, host: Option<&str>) -> io::Result<WebResponse> {
    let is_local = kernel::inspect::addresses()?.iter().any(|(_, own)| own.addr() == server.ip());
    if !is_local || !host.unwrap_or_default().bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(io::ErrorKind::InvalidInput.into());
    }

    let request = match host {
        Some(host) => format!("HEAD / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").into_bytes(),
        None => CLIENT_HELLO.to_vec(),
    };
    let mut stream = TcpStream::connect_timeout(&server, CONNECT_TIMEOUT)?;
    stream.set_write_timeout(Some(CONNECT_TIMEOUT))?;
    if stream.write_all(&request).is_err() {
        return Ok(WebResponse::Closed);
    }

    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    let mut head = Vec::new();
    let mut buffer = [0; 1024];
    while is_incomplete(&head) && Instant::now() < deadline {
        stream.set_read_timeout(Some(deadline.saturating_duration_since(Instant::now())))?;
        match stream.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && head.is_empty() => {
                return Ok(WebResponse::Silent);
            }
            Ok(0) | Err(_) => break,
            Ok(length) => head.extend(&buffer[..length]),
        }
    }
    Ok(parse(&head))
}

fn is_incomplete(head: &[u8]) -> bool {
    let is_http = head.starts_with(b"HTTP/") || b"HTTP/".starts_with(head);
    is_http && head.len() < MAX_HEAD_BYTES && !head.windows(4).any(|bytes| bytes == b"\r\n\r\n")
}

fn parse(head: &[u8]) -> WebResponse {
    match head {
        [] => return WebResponse::Closed,
        [ALERT | HANDSHAKE, 3, ..] => return WebResponse::Tls,
        _ => {}
    }

    let text = String::from_utf8_lossy(head);
    let status = text.strip_prefix("HTTP/").and_then(|rest| rest.split_whitespace().nth(1)?.parse().ok());
    let Some(status) = status else { return WebResponse::Other };
    let mut headers = text.lines().take_while(|line| !line.is_empty()).filter_map(|line| line.split_once(':'));
    let location = headers.find(|(name, _)| name.eq_ignore_ascii_case("location"));
    WebResponse::Http { status, location: location.map(|(_, value)| value.trim().to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_classified() {
        let redirect = WebResponse::Http { status: 308, location: Some("https://a.local/".into()) };
        assert_eq!(parse(b"HTTP/1.1 308 Moved\r\nLOCATION: https://a.local/\r\n\r\n"), redirect);
        assert_eq!(parse(b"\x15\x03\x03\x00\x02\x02\x28"), WebResponse::Tls);
        assert_eq!(parse(b"SSH-2.0-OpenSSH\r\n"), WebResponse::Other);
        assert_eq!(usize::from(CLIENT_HELLO[4]), CLIENT_HELLO.len() - 5);
    }
}
