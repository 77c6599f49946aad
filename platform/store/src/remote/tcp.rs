//! Opens a TCP connection to a server whose name may have several addresses.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long an address may stay silent before the next one is tried too, as in RFC 8305.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Connects to whichever address of `host` responds first.
///
/// `TcpStream::connect` would wait for the first address until the caller gives up, so a server that has lost power
/// would hide the others.
pub(super) async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_to_any(lookup_host((host, port)).await?).await
}

async fn connect_to_any(mut addresses: impl Iterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let mut attempts = JoinSet::new();
    let mut failure = io::Error::other("the name has no address");
    loop {
        if let Some(address) = addresses.next() {
            attempts.spawn(TcpStream::connect(address));
        }

        let Ok(finished) = timeout(NEXT_ADDRESS_DELAY, attempts.join_next()).await else { continue };
        let Some(attempt) = finished else { return Err(failure) };
        match attempt? {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    fn bound_socket() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    #[tokio::test]
    async fn failed_addresses_do_not_hide_a_working_one() {
        let (_not_listening, refusing) = bound_socket();
        // A listener whose queue is full ignores new connections.
        let (socket, silent) = bound_socket();
        let _full = socket.listen(0).unwrap();
        let _queued = TcpStream::connect(silent).await.unwrap();
        let (socket, working) = bound_socket();
        let _listener = socket.listen(1).unwrap();

        let attempt = connect_to_any([silent, refusing, working].into_iter());
        let stream = timeout(Duration::from_secs(30), attempt).await.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), working);

        let error = connect_to_any([refusing, refusing].into_iter()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
