//! Runs a capture on one host, and relays the packets of another host.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use axum::http::StatusCode;
use model::capture::{
    CaptureMessage, CapturedInterface, CapturedPacket, Ending, Instruction, MAX_FILTER_LENGTH, MAX_SNAP_LENGTH,
};
use model::view::HostView;
use serde::{Deserialize, Serialize};

use crate::app::remote::{Incoming, Query};
use crate::app::{App, remote};
use crate::diagnosis::capture::queue::Queue;
use crate::diagnosis::capture::source;
use crate::diagnosis::capture::target::Target;
use crate::http::response::ApiError;

/// Time without any message after which a host counts as lost.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// A capture on one host.
#[derive(Serialize, Deserialize)]
pub(crate) struct CaptureQuery {
    pub(super) target: Target,
    pub(super) filter: Vec<Instruction>,
    pub(super) snap_length: u32,
    pub(super) duration_seconds: Option<u64>,
    /// The person who started the capture, according to root on the calling host.
    pub(super) user: String,
    /// The hosts that send or relay this capture. Their cluster port is not captured, because a container that
    /// routes between the hosts would otherwise feed the capture back into itself.
    pub(super) senders: BTreeSet<IpAddr>,
}

impl CaptureQuery {
    pub(super) fn validate(&self) -> Result<(), ApiError> {
        let problem = if !(1..=MAX_SNAP_LENGTH).contains(&self.snap_length) {
            format!("the snap length must be from 1 to {MAX_SNAP_LENGTH}")
        } else if self.filter.len() > MAX_FILTER_LENGTH {
            format!("the filter exceeds the kernel's limit of {MAX_FILTER_LENGTH} instructions")
        } else if !model::capture::is_printable(&self.user) {
            "the user name is too long or contains control characters".to_owned()
        } else {
            return Ok(());
        };
        Err(ApiError::invalid(format!("invalid capture: {problem}")))
    }

    /// Adds the packets of `host` to `queue` until the capture ends. Calls `ready` once the host is capturing.
    pub(super) fn run_on(
        &self,
        app: &App,
        host: &HostView,
        queue: &Queue,
        ready: &dyn Fn(),
    ) -> Result<Ending, ApiError> {
        if host.this {
            return source::run(app, self, &host.name, queue, ready);
        }

        tracing::info!(user = self.user, host = host.name, "requesting a capture from another host");
        let mut relay = Relay { query: self, host: &host.name, queue, ready: Some(ready), interfaces: Vec::new() };
        remote::stream(app, host, self, SILENCE_TIMEOUT, &mut |chunk| relay.add(chunk))
    }
}

impl Query for CaptureQuery {
    const NAME: &'static str = "capture";
    type Response = Ending;

    fn handle(self, app: &App, incoming: &mut Incoming<'_>) -> Result<Ending, ApiError> {
        self.validate()?;
        let caller = incoming.host().unwrap_or_default().to_owned();
        if app.managed.as_ref().is_none_or(|managed| !managed.config.remote_capture) {
            tracing::warn!(user = self.user, from = caller, "rejected a capture, because remote_capture is disabled");
            let hint = "run the command on that host, or set `remote_capture = true` in its \
                        /etc/trunkline/trunkline.toml and restart its daemon";
            return Err(ApiError::new(StatusCode::FORBIDDEN, format!("remote capture is disabled; hint: {hint}")));
        }

        let queue = Queue::new()?;
        let mut send_result = Ok(());
        let ending = queue.forward(
            || source::run(app, &self, &caller, &queue, &|| queue.push(CaptureMessage::Started)),
            |chunk| {
                send_result = incoming.send(&chunk);
                send_result.is_ok()
            },
        );

        // The caller is still connected if it has only lost its access.
        send_result.map_err(|error| ApiError::new(StatusCode::FORBIDDEN, error.to_string()))?;
        ending
    }
}

/// Validates the messages of another host, and renumbers its interfaces.
struct Relay<'a> {
    query: &'a CaptureQuery,
    host: &'a str,
    queue: &'a Queue,
    ready: Option<&'a dyn Fn()>,
    /// The number in the queue of each of the host's interfaces.
    interfaces: Vec<u32>,
}

impl Relay<'_> {
    fn add(&mut self, chunk: &[u8]) -> io::Result<()> {
        if self.queue.is_stopped() {
            return Err(io::Error::other("the capture has ended"));
        }

        let invalid = || io::Error::other("invalid capture data");
        for message in serde_json::Deserializer::from_slice(chunk).into_iter::<CaptureMessage>() {
            let message = message.map_err(|_| invalid())?;
            self.add_message(message).ok_or_else(invalid)?;
        }
        Ok(())
    }

    /// Adds a message to the queue. Returns `None` if it is invalid.
    fn add_message(&mut self, message: CaptureMessage) -> Option<()> {
        let number = |interface: u32| self.interfaces.get(interface as usize).copied();
        match message {
            CaptureMessage::Interface(interface) if interface.is_valid() => {
                let interface = CapturedInterface { host: self.host.to_owned(), ..interface };
                self.interfaces.push(self.queue.add_interface(interface).ok()?);
            }
            CaptureMessage::Packet(packet) if packet.is_valid(self.query.snap_length) => {
                self.queue.add_packet(CapturedPacket { interface: number(packet.interface)?, ..packet });
            }
            CaptureMessage::Dropped { interface, packets } => self.queue.add_dropped(number(interface)?, packets),
            CaptureMessage::Started => {
                let ready = self.ready.take()?;
                ready();
            }
            CaptureMessage::Idle => {}
            _ => return None,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use model::NetworkId;

    use super::*;
    use crate::http::response::json_lines;

    #[test]
    fn relay_rejects_invalid_messages() {
        let network_id = NetworkId::from_entropy([1; 32]);
        let query = CaptureQuery {
            target: Target::Network(network_id.clone()),
            filter: Vec::new(),
            snap_length: 100,
            duration_seconds: None,
            user: "root".into(),
            senders: BTreeSet::new(),
        };
        let interface = |name: &str| {
            let [name, container, host, network] = [name, "web", "h1", "lan"].map(str::to_owned);
            let network_id = network_id.clone();
            let addresses = Vec::new();
            let interface = CapturedInterface { name, container, host, network, network_id, egress: false, addresses };
            CaptureMessage::Interface(interface)
        };
        let packet = |interface, time, length, bytes| {
            CaptureMessage::Packet(CapturedPacket { interface, time, outbound: true, length, data: vec![0; bytes] })
        };
        let queue = Queue::new().unwrap();
        let mut relay = Relay { query: &query, host: "h1", queue: &queue, ready: Some(&|| ()), interfaces: Vec::new() };
        relay.add(&json_lines(&[interface("eth0"), CaptureMessage::Started, packet(0, 1, 200, 100)])).unwrap();
        for (case, message) in [
            ("escape sequence", interface("\u{1b}[2J")),
            ("unknown interface", packet(1, 1, 60, 60)),
            ("time", packet(0, u64::MAX, 60, 60)),
            ("longer than the original", packet(0, 1, 10, 60)),
            ("longer than the snap length", packet(0, 1, 200, 101)),
            ("drops of an unknown interface", CaptureMessage::Dropped { interface: 1, packets: 1 }),
            ("second start", CaptureMessage::Started),
            ("end of the other hosts' capture", CaptureMessage::End(Ending::Complete)),
        ] {
            assert!(relay.add(&json_lines(&[message])).is_err(), "{case}");
        }
    }
}
