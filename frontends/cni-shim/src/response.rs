//! Parses the daemon's HTTP/1.1 response (RFC 9112).

use std::ops::Range;

use crate::Error;

const MAX_HEADERS: usize = 32;

/// Maximum response size. A result repeats the configuration's previous result, but not its port mappings.
pub const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// A complete response from the daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// Whether the CNI command succeeded.
    pub success: bool,
    /// The byte range of the body within the receive buffer.
    pub body: Range<usize>,
}

impl Response {
    /// Parses the bytes received so far. Returns `None` if the response is incomplete.
    ///
    /// # Errors
    /// Fails if the response is malformed or too large, or if its status is neither 200 nor 422.
    pub fn read(received: &[u8]) -> Result<Option<Self>, Error> {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut head = httparse::Response::new(&mut headers);
        let start = match head.parse(received) {
            Ok(httparse::Status::Complete(start)) => start,
            Ok(httparse::Status::Partial) if received.len() > MAX_RESPONSE_BYTES => {
                return Err(malformed("headers are too large"));
            }
            Ok(httparse::Status::Partial) => return Ok(None),
            Err(error) => return Err(malformed(error.to_string())),
        };

        let success = match head.code {
            Some(200) => true,
            Some(422) => false,
            Some(503) => return Err(Error::NotStarted),
            status => return Err(malformed(format!("HTTP status {}", status.unwrap_or_default()))),
        };

        let body = start..start + length(head.headers)?;
        Ok((body.end <= received.len()).then_some(Self { success, body }))
    }
}

/// Returns the `Content-Length`, which the daemon always sets on CNI responses.
fn length(headers: &[httparse::Header<'_>]) -> Result<usize, Error> {
    let mut declared = None;
    for header in headers {
        if header.name.eq_ignore_ascii_case("transfer-encoding") {
            return Err(malformed("unsupported Transfer-Encoding"));
        }
        if header.name.eq_ignore_ascii_case("content-length") {
            let digits = str::from_utf8(header.value).ok().and_then(|text| text.parse().ok());
            let length = digits
                .filter(|length| *length <= MAX_RESPONSE_BYTES)
                .ok_or_else(|| malformed("invalid Content-Length"))?;
            if declared.is_some() {
                return Err(malformed("duplicate Content-Length"));
            }
            declared = Some(length);
        }
    }
    declared.ok_or_else(|| malformed("missing Content-Length"))
}

fn malformed(reason: impl Into<String>) -> Error {
    Error::InvalidResponse(reason.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_returns_response_only_when_complete() {
        for (text, success, body) in [
            ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}", true, "{}"),
            ("HTTP/1.1 200 OK\r\nContent-Length: 0\r\nconnection: close\r\n\r\n", true, ""),
            ("HTTP/1.1 422 Unprocessable Content\r\nContent-Length: 3\r\n\r\nabcdef", false, "abc"),
        ] {
            let response = Response::read(text.as_bytes()).unwrap().unwrap();
            assert_eq!((response.success, &text[response.body]), (success, body));
        }
        let whole = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc";
        for cut in 0..whole.len() {
            assert_eq!(Response::read(&whole[..cut]).unwrap(), None, "{cut}");
        }
    }

    #[test]
    fn read_rejects_invalid_responses() {
        for (text, reason) in [
            ("SSH-2.0-x\r\n", "invalid HTTP version"),
            ("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n", "status 404"),
            ("HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n", "failed to start"),
            ("HTTP/1.1 500 Internal Server Error\r\nContent-Length: 0\r\n\r\n", "status 500"),
            ("HTTP/1.1 200 OK\r\n\r\n", "missing Content-Length"),
            ("HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", "duplicate Content-Length"),
            ("HTTP/1.1 200 OK\r\nContent-Length: 99999999\r\n\r\n", "invalid Content-Length"),
            ("HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n", "invalid Content-Length"),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", "Transfer-Encoding"),
        ] {
            let error = Response::read(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
