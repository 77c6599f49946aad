//! A client for the Serf agent's RPC protocol: MessagePack over TCP, described in Serf's `docs/agent/rpc`.
//!
//! Serf has no Unix socket, so every local user can connect, or take the port first. The agent therefore requires a
//! key, and this client sends the key only to a process of the agent's user.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use kernel::service::Account;
use model::view::MemberView;
use rmpv::Value;

/// The deadline for a response, which the agent normally sends at once. A forced leave takes up to 5 seconds.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The events to subscribe to, which are all but queries.
const EVENT_FILTER: &str = "user,member-join,member-leave,member-failed,member-update,member-reap";

/// What a client needs to reach one run of the agent.
#[derive(Clone)]
pub(super) struct Access {
    pub(super) address: SocketAddr,
    pub(super) key: String,
    pub(super) account: Account,
}

/// An event that the agent has received.
#[derive(Debug)]
pub(super) enum Event {
    /// A user event, which anyone may have sent.
    User { name: String, payload: Vec<u8> },
    /// The list of members has changed.
    Members,
}

/// An authenticated connection. The agent handles its requests one at a time.
pub(super) struct Client(BufReader<TcpStream>);

impl Client {
    pub(super) fn connect(access: &Access) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&access.address, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;

        let mut client = Self(BufReader::new(stream));
        client.send("handshake", &[("Version", 1.into())])?;
        // The other end has an owner only once it is accepted, which the response proves.
        client.stream().peek(&mut [0])?;
        if !access.account.has_accepted(client.stream())? {
            return Err(io::Error::other(format!("another user listens on {}", access.address)));
        }
        client.receive_header()?;

        client.call("auth", &[("AuthKey", access.key.as_str().into())])?;
        Ok(client)
    }

    pub(super) fn stream(&self) -> &TcpStream {
        self.0.get_ref()
    }

    /// Broadcasts a user event.
    pub(super) fn broadcast(&mut self, name: &str, payload: &[u8]) -> io::Result<()> {
        // An endpoint's events have one name, so coalescing would drop all of its addresses but one.
        self.call("event", &[("Name", name.into()), ("Payload", payload.into()), ("Coalesce", false.into())])
    }

    /// Exchanges state with the members at `addresses`, one after another. Fails if none responds. After `timeout`, the
    /// agent continues by itself.
    pub(super) fn join(mut self, addresses: &[String], timeout: Duration) -> io::Result<()> {
        self.stream().set_read_timeout(Some(timeout))?;
        let addresses = addresses.iter().map(|address| Value::from(address.as_str())).collect();
        // Without the replay, the agent would also discard the events that are still on their way.
        self.call("join", &[("Existing", Value::Array(addresses)), ("Replay", true.into())])
    }

    /// Announces that the member `name` has left permanently.
    pub(super) fn force_leave(&mut self, name: &str) -> io::Result<()> {
        self.call("force-leave", &[("Node", name.into()), ("Prune", true.into())])
    }

    /// Returns all known members, in any state, sorted by name.
    pub(super) fn members(&mut self) -> io::Result<Vec<MemberView>> {
        self.call("members", &[])?;
        let body = self.receive()?;

        let mut members: Vec<_> = body["Members"].as_array().into_iter().flatten().filter_map(parse_member).collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(members)
    }

    /// Turns this connection into a stream of events, for [`Self::next_event`].
    pub(super) fn subscribe(&mut self) -> io::Result<()> {
        self.call("stream", &[("Type", EVENT_FILTER.into())])?;
        self.stream().set_read_timeout(None)
    }

    /// Blocks until an event arrives or the connection is closed.
    pub(super) fn next_event(&mut self) -> io::Result<Event> {
        self.receive_header()?;
        let body = self.receive()?;
        if body["Event"].as_str() != Some("user") {
            return Ok(Event::Members);
        }

        let payload = body["Payload"].as_slice().unwrap_or_default().to_vec();
        Ok(Event::User { name: printable(&body["Name"]), payload })
    }

    fn call(&mut self, command: &str, body: &[(&str, Value)]) -> io::Result<()> {
        self.send(command, body)?;
        self.receive_header()
    }

    fn send(&mut self, command: &str, body: &[(&str, Value)]) -> io::Result<()> {
        let mut request = Vec::new();
        // Requests never overlap, so they need no distinct sequence numbers.
        rmpv::encode::write_value(&mut request, &map(&[("Command", command.into()), ("Seq", 1.into())]))?;
        if !body.is_empty() {
            rmpv::encode::write_value(&mut request, &map(body))?;
        }
        self.0.get_mut().write_all(&request)
    }

    fn receive_header(&mut self) -> io::Result<()> {
        let error = printable(&self.receive()?["Error"]);
        if error.is_empty() { Ok(()) } else { Err(io::Error::other(error)) }
    }

    fn receive(&mut self) -> io::Result<Value> {
        Ok(rmpv::decode::read_value(&mut self.0)?)
    }
}

fn map(fields: &[(&str, Value)]) -> Value {
    Value::Map(fields.iter().map(|(name, value)| (Value::from(*name), value.clone())).collect())
}

/// Returns a string without control characters. Strangers choose names and tags, and Serf accepts any bytes in them.
fn printable(value: &Value) -> String {
    String::from_utf8_lossy(value.as_slice().unwrap_or_default()).replace(char::is_control, " ")
}

fn parse_member(member: &Value) -> Option<MemberView> {
    let bytes = member["Addr"].as_slice()?;
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    let port = u16::try_from(member["Port"].as_u64()?).ok()?;

    let mut tags = BTreeMap::new();
    for (name, value) in member["Tags"].as_map().into_iter().flatten() {
        tags.insert(printable(name), printable(value));
    }
    let address = SocketAddr::new(ip, port);
    Some(MemberView { name: printable(&member["Name"]), address, status: printable(&member["Status"]), tags })
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;

    use super::*;

    /// Returns what a server of this process's user receives from a client that expects `account`.
    fn received_from_client(account: Account) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let access = Access { address: listener.local_addr().unwrap(), key: "the-key".into(), account };
        let client = std::thread::spawn(move || drop(Client::connect(&access)));

        let (mut stream, _) = listener.accept().unwrap();
        let mut responses = Vec::new();
        for _ in 0..2 {
            rmpv::encode::write_value(&mut responses, &map(&[("Error", "".into())])).unwrap();
        }
        stream.write_all(&responses).unwrap();

        let mut received = Vec::new();
        // A client that leaves without reading resets the connection.
        let _ = stream.read_to_end(&mut received);
        client.join().unwrap();
        String::from_utf8_lossy(&received).into_owned()
    }

    #[test]
    fn key_goes_only_to_the_agents_user() {
        let own = Account::current();
        assert!(received_from_client(own).contains("the-key"));
        assert!(!received_from_client(Account { uid: own.uid + 1, ..own }).contains("the-key"));
    }

    #[test]
    fn member_of_a_stranger_is_safe_to_print() {
        let mapped = "::ffff:192.0.2.1".parse::<std::net::Ipv6Addr>().unwrap().octets();
        let name = Value::from(&b"a\x1b[2J\xff"[..]);
        let member = parse_member(&map(&[("Name", name), ("Addr", mapped[..].into()), ("Port", 1.into())])).unwrap();
        assert_eq!(member.name, "a [2J\u{fffd}");
        assert_eq!(member.address.to_string(), "192.0.2.1:1");

        assert_eq!(parse_member(&map(&[("Addr", mapped[1..].into()), ("Port", 1.into())])), None);
    }
}
