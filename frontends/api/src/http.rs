//! Blocking I/O for the HTTP/1.1 state machine of `ureq-proto`.

use std::io::{self, ErrorKind, Read, Write};

use ureq_proto::BodyMode;
use ureq_proto::client::state::{RecvBody, RecvResponse};
use ureq_proto::client::{Call, RecvBodyResult, RecvResponseResult, SendRequestResult};
use ureq_proto::http::{Method, Request, header};

/// Upper bound for the size of a request's line and headers, excluding the path.
const REQUEST_HEAD_BYTES: usize = 256;

/// Limit for input that cannot be parsed yet, such as incomplete headers.
const MAX_BUFFERED_BYTES: usize = 64 << 10;

fn invalid_data(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}

/// Encodes a request into one buffer, and returns it with the parser for the response. GET and DELETE omit `body`.
fn encode(method: &Method, path: &str, body: &[u8]) -> io::Result<(Vec<u8>, Call<RecvResponse>)> {
    let mut request = Request::builder().method(method).uri(path).header(header::HOST, "trunkline");
    if [Method::POST, Method::PUT, Method::PATCH].contains(method) {
        request = request.header(header::CONTENT_TYPE, "application/json").header(header::CONTENT_LENGTH, body.len());
    }

    let request = request.body(()).map_err(invalid_data)?;
    let mut call = Call::new(request).map_err(invalid_data)?.proceed();
    let mut bytes = vec![0; REQUEST_HEAD_BYTES + path.len()];
    let length = call.write(&mut bytes).map_err(invalid_data)?;
    bytes.truncate(length);

    let parser = match call.proceed().map_err(invalid_data)? {
        Some(SendRequestResult::RecvResponse(call)) => Some(call),
        Some(SendRequestResult::SendBody(mut call)) => {
            bytes.extend_from_slice(body);
            call.consume_direct_write(body.len()).map_err(invalid_data)?;
            call.proceed()
        }
        Some(SendRequestResult::Await100(_)) | None => None,
    };
    let parser = parser.ok_or_else(|| invalid_data("incomplete HTTP request"))?;
    Ok((bytes, parser))
}

/// Sends a request and reads the response headers.
pub(crate) fn exchange<S: Read + Write>(
    mut stream: S,
    method: &Method,
    path: &str,
    body: &[u8],
) -> io::Result<Response<S>> {
    let (request, parser) = encode(method, path, body)?;
    stream.write_all(&request)?;
    Response::read_head(stream, parser)
}

/// A response whose headers have been parsed. Reading from it yields the decoded body.
pub(crate) struct Response<R> {
    pub(crate) status: u16,
    stream: R,
    /// Bytes that have been received but not parsed.
    input: Vec<u8>,
    state: RecvResponseResult,
}

impl<R: Read> Response<R> {
    /// Reads the status line and headers, skipping interim (1xx) responses.
    pub(crate) fn read_head(mut stream: R, mut parser: Call<RecvResponse>) -> io::Result<Self> {
        let mut input = Vec::new();
        let allow_partial_redirect = false;
        let head = loop {
            let (consumed, head) = parser.try_response(&input, allow_partial_redirect).map_err(invalid_data)?;
            input.drain(..consumed);
            if let Some(head) = head {
                break head;
            }

            if consumed == 0 {
                let received = fill(&mut stream, &mut input)?;
                if received == 0 {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
            }
        };

        // ureq-proto would return a body in any other encoding without decoding it.
        let encoding = head.headers().get(header::TRANSFER_ENCODING);
        if encoding.is_some_and(|value| !value.as_bytes().eq_ignore_ascii_case(b"chunked")) {
            return Err(invalid_data("unsupported Transfer-Encoding"));
        }

        let state = parser.proceed().ok_or_else(|| invalid_data("incomplete HTTP response"))?;
        Ok(Self { status: head.status().as_u16(), stream, input, state })
    }

    /// Returns whether the connection can be used for another request. Call this after reading the body.
    pub(crate) fn finish(self) -> bool {
        let end = match self.state {
            RecvResponseResult::RecvBody(call) => call.proceed(),
            RecvResponseResult::Cleanup(call) => Some(RecvBodyResult::Cleanup(call)),
            RecvResponseResult::Redirect(_) => None,
        };
        self.input.is_empty() && matches!(end, Some(RecvBodyResult::Cleanup(call)) if !call.must_close_connection())
    }
}

impl<R: Read> Read for Response<R> {
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        let RecvResponseResult::RecvBody(body) = &mut self.state else { return Ok(0) };
        while !output.is_empty() && !is_complete(body) {
            let (consumed, produced) = body.read(&self.input, output).map_err(invalid_data)?;
            self.input.drain(..consumed);
            if produced > 0 {
                return Ok(produced);
            }

            if consumed == 0 {
                let received = fill(&mut self.stream, &mut self.input)?;
                if received == 0 {
                    return if body.can_proceed() { Ok(0) } else { Err(ErrorKind::UnexpectedEof.into()) };
                }
            }
        }
        Ok(0)
    }
}

/// Returns whether the whole body has been decoded. A body without a declared length continues until EOF.
fn is_complete(body: &Call<RecvBody>) -> bool {
    body.can_proceed() && body.body_mode() != BodyMode::CloseDelimited
}

/// Appends the next bytes from `stream` to `input`. Returns their number, which is 0 at EOF.
fn fill(stream: &mut impl Read, input: &mut Vec<u8>) -> io::Result<usize> {
    if input.len() >= MAX_BUFFERED_BYTES {
        return Err(invalid_data("HTTP headers are too large"));
    }

    let mut buffer = [0; 8192];
    loop {
        match stream.read(&mut buffer) {
            Ok(length) => {
                input.extend_from_slice(&buffer[..length]);
                return Ok(length);
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a response's status, its body and whether the connection can be reused.
    fn parse(stream: impl Read) -> io::Result<(u16, String, bool)> {
        let mut response = Response::read_head(stream, encode(&Method::GET, "/", &[])?.1)?;
        let mut body = String::new();
        response.read_to_string(&mut body)?;
        Ok((response.status, body, response.finish()))
    }

    #[test]
    fn response_is_decoded_when_split_at_any_offset() {
        for (response, expected) in [
            ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nab", (200, "ab".into(), true)),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\nA;x=1\r\n0123456789\r\n0\r\n\r\n",
                (200, "abc0123456789".into(), true),
            ),
            ("HTTP/1.1 404 Not Found\r\nConnection: close\r\n\r\nrest", (404, "rest".into(), false)),
            ("HTTP/1.1 204 No Content\r\n\r\n", (204, String::new(), true)),
            ("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 201 Created\nContent-Length: 0\n\n", (201, String::new(), true)),
        ] {
            for offset in 0..response.len() {
                let (first, second) = response.as_bytes().split_at(offset);
                assert_eq!(parse(first.chain(second)).unwrap(), expected, "{offset}: {response}");
            }
        }
    }

    #[test]
    fn bytes_after_the_body_prevent_connection_reuse() {
        let parse = |response: &str| parse(response.as_bytes()).unwrap();
        assert_eq!(parse("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nab and more"), (200, "ab".into(), false));
        assert_eq!(parse("HTTP/1.1 204 No Content\r\n\r\nmore"), (204, String::new(), false));
    }

    #[test]
    fn malformed_or_truncated_response_is_rejected() {
        for response in [
            "",
            "HTTP/1.1 200 OK",
            "HTTP/1.1 2000 OK\r\n\r\n",
            "SSH-2.0\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nabc\r\n0\r\n\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nab",
        ] {
            assert!(parse(response.as_bytes()).is_err(), "{response}");
        }
    }
}
