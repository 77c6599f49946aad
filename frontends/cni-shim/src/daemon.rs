//! Sends a request to the daemon's socket.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;

use crate::Error;
use crate::response::{self, Response};

/// The outcome of a request, with the CNI result or error to print.
pub(crate) struct Reply {
    pub(crate) success: bool,
    pub(crate) text: Vec<u8>,
}

/// Sends an HTTP `request` to the daemon at `socket`, and waits for its reply.
pub(crate) fn send(socket: &str, request: &[u8]) -> Result<Reply, Error> {
    let unreachable = |cause| Error::Unreachable { socket: socket.to_owned(), cause };
    let lost = |cause| Error::ConnectionLost { socket: socket.to_owned(), cause };
    let mut stream = UnixStream::connect(socket).map_err(unreachable)?;
    stream.write_all(request).map_err(lost)?;

    let mut received = Vec::new();
    let mut chunk = [0; 8192];
    while received.len() <= 2 * response::MAX_RESPONSE_BYTES {
        match stream.read(&mut chunk) {
            Ok(0) => return Err(lost(std::io::Error::other("incomplete response"))),
            Ok(length) => received.extend_from_slice(&chunk[..length]),
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(lost(error)),
        }
        if let Some(response) = Response::read(&received)? {
            return Ok(Reply { success: response.success, text: received[response.body].to_vec() });
        }
    }
    Err(Error::InvalidResponse("response is too large".into()))
}
