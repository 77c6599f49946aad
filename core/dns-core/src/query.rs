//! Validates a client's query, and encodes the responses to it.

use hickory_proto::op::{self, Edns, Header, Message, MessageType, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::{Name, Record, RecordType};
use hickory_proto::serialize::binary::BinDecodable;

use crate::edns;
use crate::wire::Parts;

/// Maximum size of a query in bytes. One with the longest name, a cookie and padding (RFC 8467) has less than 512.
pub const MAX_QUERY_BYTES: usize = 4096;

/// Maximum size of a UDP message without EDNS (RFC 1035 section 2.3.4).
const MAX_UDP_BYTES: u16 = 512;

/// Maximum size of a UDP response with EDNS. It fits the minimum IPv6 MTU without fragmentation (RFC 9715).
const MAX_EDNS_BYTES: u16 = 1232;

/// Size of an OPT record that has no options.
const OPT_RECORD_BYTES: u16 = 11;

/// The only EDNS version defined so far (RFC 6891).
const EDNS_VERSION: u8 = 0;

/// A standard query with one valid question. No other message is looked up or forwarded.
///
/// Record data is never decoded, so a record that `hickory-proto` would reject does not prevent forwarding.
#[derive(Debug)]
pub struct Query {
    bytes: Vec<u8>,
    metadata: Metadata,
    pub(crate) question: op::Query,
    name: Option<String>,
    /// The UDP payload size in bytes, if the client uses EDNS.
    payload_size: Option<u16>,
    tcp: bool,
}

/// A message that is not a valid [`Query`], with the response to it if there should be one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejected(pub Option<Vec<u8>>);

impl Query {
    /// Parses a message that arrived over UDP, or over TCP if `tcp` is set.
    ///
    /// # Errors
    /// Rejects responses, updates, zone transfers, and malformed or oversized messages.
    pub fn parse(bytes: &[u8], tcp: bool) -> Result<Self, Rejected> {
        // Replying to a response could start an endless exchange with another server.
        let parts = Parts::split(bytes).filter(|parts| parts.header.metadata.message_type == MessageType::Query);
        let parts = parts.ok_or(Rejected(None))?;
        let metadata = parts.header.metadata;

        let reject = |code| Rejected(empty_response(&metadata, code).to_vec().ok());
        if metadata.op_code != OpCode::Query {
            return Err(reject(ResponseCode::NotImp));
        }
        let question = parts.question.filter(|_| bytes.len() <= MAX_QUERY_BYTES);
        let question = question.and_then(|question| op::Query::from_bytes(&question.to_vec()).ok());
        let question = question.ok_or_else(|| reject(ResponseCode::FormErr))?;

        // An OPT record has the payload size as its class, and the version in its TTL (RFC 6891 section 6.1).
        let edns = parts.additionals().find(|record| record.kind == RecordType::OPT);
        let payload_size = edns.as_ref().map(|record| record.class);
        let [_, version, _, _] = edns.map_or(0, |record| record.ttl).to_be_bytes();

        let name = lookup_key(&question.name);
        let query = Self { bytes: bytes.to_vec(), metadata, question, name, payload_size, tcp };
        if version > EDNS_VERSION {
            return Err(Rejected(query.encode_response(ResponseCode::BADVERS, Vec::new())));
        }
        // An upstream server may allow transfers to the host, from which it would see the query come.
        if matches!(query.question.query_type, RecordType::AXFR | RecordType::IXFR) {
            return Err(Rejected(query.encode_response(ResponseCode::Refused, Vec::new())));
        }
        Ok(query)
    }

    /// Returns the message to send to an upstream server.
    pub fn for_upstream(&self) -> Vec<u8> {
        edns::for_next_hop(&self.bytes).unwrap_or_else(|| self.bytes.clone())
    }

    /// Returns the queried name in lowercase, or `None` if it is not printable ASCII.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns whether the query asks for A or AAAA records.
    pub fn asks_for_addresses(&self) -> bool {
        self.question.query_type.is_ip_addr()
    }

    /// Returns whether the query arrived over TCP.
    pub fn is_tcp(&self) -> bool {
        self.tcp
    }

    /// Builds an empty response with the TC bit, which makes the client retry over TCP (RFC 7766 section 5).
    pub fn retry_over_tcp(&self) -> Option<Vec<u8>> {
        self.response(ResponseCode::NoError).truncate().to_vec().ok()
    }

    /// Prepares an upstream server's `response` for the client, which gets a truncated one if it cannot receive it.
    pub fn fit(&self, response: Vec<u8>) -> Option<Vec<u8>> {
        let response = edns::for_next_hop(&response).unwrap_or(response);
        let limit = self.payload_size.unwrap_or(0).max(MAX_UDP_BYTES);
        if self.tcp || response.len() <= usize::from(limit) { Some(response) } else { self.retry_over_tcp() }
    }

    /// Builds a SERVFAIL response.
    pub fn servfail(&self) -> Option<Vec<u8>> {
        self.encode_response(ResponseCode::ServFail, Vec::new())
    }

    /// Encodes a response. If the answers do not fit, all of them are omitted and the TC bit is set.
    pub(crate) fn encode_response(&self, code: ResponseCode, answers: Vec<Record>) -> Option<Vec<u8>> {
        let mut response = self.response(code);
        response.add_answers(answers);

        let limit = if self.tcp {
            u16::MAX
        } else if let Some(size) = self.payload_size {
            size.clamp(MAX_UDP_BYTES, MAX_EDNS_BYTES)
        } else {
            MAX_UDP_BYTES - OPT_RECORD_BYTES
        };

        // The encoder drops records on its own at 64 KiB, and sets the TC bit if it does.
        if let Ok(bytes) = response.to_vec()
            && bytes.len() <= usize::from(limit)
            && Header::from_bytes(&bytes).is_ok_and(|header| !header.metadata.truncation)
        {
            return Some(bytes);
        }
        response.truncate().to_vec().ok()
    }

    /// Builds a response without answers.
    fn response(&self, code: ResponseCode) -> Message {
        let mut response = empty_response(&self.metadata, code);
        response.metadata.authoritative = matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
        response.metadata.recursion_available = true;
        response.add_query(self.question.clone());
        if self.payload_size.is_some() {
            response.edns.insert(Edns::new()).set_max_payload(MAX_EDNS_BYTES);
        }
        response
    }
}

/// Builds a response that consists of only a header.
fn empty_response(query: &Metadata, code: ResponseCode) -> Message {
    let mut response = Message::error_msg(query.id, query.op_code, code);
    response.metadata.recursion_desired = query.recursion_desired;
    response
}

/// Converts `name` to the lowercase dotted form that [`crate::Table`] uses.
///
/// Returns `None` if a label contains an unprintable byte, or a dot that would be mistaken for a separator.
fn lookup_key(name: &Name) -> Option<String> {
    if !name.iter().flatten().all(|byte| byte.is_ascii_graphic() && *byte != b'.') {
        return None;
    }
    String::from_utf8(name.iter().collect::<Vec<_>>().join(&b'.').to_ascii_lowercase()).ok()
}
