//! Reads the messages from a DNS server: confirmations of updates, and reports of its state.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;

use model::mdns::MdnsStatus;
use model::traffic::dns::Report;
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

/// The size of the receive buffer. A report needs less than 2 KiB, and the status of an endpoint's names less than 5.
const MAX_MESSAGE_BYTES: usize = 8192;

/// The maximum number of messages to read at a time, so that a flood cannot hold up updates forever.
const MAX_MESSAGES: usize = 1024;

/// The latest report of each connected DNS server, by socket.
#[derive(Debug, Default)]
pub(crate) struct Reports(Mutex<BTreeMap<RawFd, Report>>);

impl Reports {
    /// Returns the DNS server's latest report, or `None` if no server is connected.
    pub(crate) fn latest(&self) -> Option<Report> {
        self.0.lock().values().next().cloned()
    }
}

/// The receiving side of one connection. Dropping it withdraws the server's report.
pub(super) struct Inbox<'a> {
    stream: &'a UnixStream,
    reports: &'a Reports,
    statuses: RefCell<Vec<MdnsStatus>>,
}

impl<'a> Inbox<'a> {
    pub(super) fn new(stream: &'a UnixStream, reports: &'a Reports) -> Self {
        Self { stream, reports, statuses: RefCell::default() }
    }

    /// Returns the reports on `.local` names that have arrived since the last call.
    pub(super) fn take_statuses(&self) -> Vec<MdnsStatus> {
        self.statuses.take()
    }

    /// Reads the pending messages without blocking. Fails with [`ErrorKind::BrokenPipe`] if the server disconnected.
    pub(super) fn poll(&self) -> io::Result<()> {
        self.receive(RecvFlags::DONTWAIT, None)?;
        Ok(())
    }

    /// Waits for the confirmation of `batch`. Returns `false` if the socket's receive timeout expires.
    pub(super) fn await_confirmation(&self, batch: u64) -> io::Result<bool> {
        self.receive(RecvFlags::empty(), Some(batch))
    }

    fn receive(&self, flags: RecvFlags, batch: Option<u64>) -> io::Result<bool> {
        let mut buffer = [0; MAX_MESSAGE_BYTES];
        for _ in 0..MAX_MESSAGES {
            let message = match recv(self.stream, &mut buffer[..], flags) {
                Ok((0, _)) => return Err(ErrorKind::BrokenPipe.into()),
                Ok((length, _)) => &buffer[..length],
                Err(Errno::AGAIN | Errno::INTR) => break,
                Err(errno) => return Err(errno.into()),
            };

            if batch.is_some_and(|batch| message == batch.to_string().as_bytes()) {
                return Ok(true);
            }

            // Anything else is a late confirmation, or comes from a newer version.
            if let Ok(status) = serde_json::from_slice(message) {
                self.statuses.borrow_mut().push(status);
            } else if let Ok(mut report) = serde_json::from_slice::<Report>(message) {
                report.unresponsive.truncate(Report::MAX_SERVERS);
                self.reports.0.lock().insert(self.stream.as_raw_fd(), report);
            }
        }
        Ok(false)
    }
}

impl Drop for Inbox<'_> {
    fn drop(&mut self) {
        self.reports.0.lock().remove(&self.stream.as_raw_fd());
    }
}

#[cfg(test)]
mod tests {
    use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, send, socketpair};

    use super::*;

    #[test]
    fn reports_are_kept_while_the_server_is_connected() {
        let (daemon, server) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).unwrap();
        let stream = UnixStream::from(daemon);
        let reports = Reports::default();
        let inbox = Inbox::new(&stream, &reports);
        for message in [r#"{"throttled":1}"#, "6", "{", "7", r#"{"throttled":2,"future":0}"#] {
            send(&server, message.as_bytes(), SendFlags::empty()).unwrap();
        }
        assert!(inbox.await_confirmation(7).unwrap());
        assert_eq!(reports.latest().unwrap().throttled, 1);
        inbox.poll().unwrap();
        assert_eq!(reports.latest().unwrap().throttled, 2);
        drop(server);
        assert_eq!(inbox.poll().unwrap_err().kind(), ErrorKind::BrokenPipe);
        drop(inbox);
        assert_eq!(reports.latest(), None);
    }
}
