//! Keeps a request to Podman from being repeated while it is still open.
//!
//! Podman does not cancel a request whose client has given up. While a container is locked, as during `podman export`,
//! each retry would add a thread to its service.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use api::Method;
use parking_lot::{Condvar, Mutex};

use crate::runtimes::docker::socket::Socket;

/// How long a request stays open after its caller has given up.
const MAX_AGE: Duration = Duration::from_hours(1);

/// The paths of the open requests. The daemon follows only one Podman.
static OPEN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
static ENDED: Condvar = Condvar::new();

/// Waits up to `timeout` for an earlier request for `path` to end, and as long again for the response to a new one.
pub(super) fn get(socket: &Socket, path: &str, timeout: Duration) -> io::Result<Vec<u8>> {
    let mut open = OPEN.lock();
    if ENDED.wait_while_for(&mut open, |open| open.contains(path), timeout).timed_out() {
        return Err(ErrorKind::WouldBlock.into());
    }

    let (sender, response) = mpsc::channel();
    let socket = socket.clone();
    let sent = path.to_owned();
    thread::Builder::new().name("podman-request".into()).spawn(move || {
        let result = socket.exchange(MAX_AGE, &Method::GET, &sent, &[]);
        OPEN.lock().remove(&sent);
        ENDED.notify_all();
        sender.send(result)
    })?;
    open.insert(path.to_owned());
    drop(open);
    response.recv_timeout(timeout).map_err(|_| ErrorKind::WouldBlock)?
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn request_is_repeated_only_after_it_has_ended() {
        let directory = tempfile::tempdir().unwrap();
        let podman = UnixListener::bind(directory.path().join("podman.sock")).unwrap();
        let socket = Socket::new(model::Runtime::Podman, directory.path().join("podman.sock"));
        let respond = |text: &str| {
            let (mut stream, _) = podman.accept().unwrap();
            write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{text}", text.len()).unwrap();
            stream
        };

        for _ in 0..3 {
            assert_eq!(get(&socket, "/locked", Duration::from_millis(10)).unwrap_err().kind(), ErrorKind::WouldBlock);
        }
        thread::scope(|scope| {
            let repeated = scope.spawn(|| get(&socket, "/locked", MAX_AGE));
            let _streams = [respond("outdated"), respond("current")];
            podman.set_nonblocking(true).unwrap();
            assert_eq!(podman.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
            assert_eq!(repeated.join().unwrap().unwrap(), b"current");
        });
    }
}
