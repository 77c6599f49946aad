//! Decodes DNS queries and encodes their responses.

use crate::{Client, Domain, Lookup, Table};
use hickory_proto::op::{Edns, Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, PTR};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use std::net::IpAddr;

/// Record TTL in seconds. It is short because an address can be reassigned to another endpoint.
const TTL: u32 = 5;

/// Maximum size of a UDP message without EDNS (RFC 1035 section 2.3.4).
const MAX_UDP_BYTES: u16 = 512;

/// Maximum size of a UDP response with EDNS. It fits the minimum IPv6 MTU without fragmentation (RFC 9715).
const MAX_EDNS_BYTES: u16 = 1232;

/// Size of an OPT record that has no options.
const OPT_RECORD_BYTES: u16 = 11;

/// The only EDNS version defined so far (RFC 6891).
const EDNS_VERSION: u8 = 0;

/// The action that the server should take for an incoming message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// Send this encoded response to the client.
    Answer(Vec<u8>),
    /// Forward the query to an upstream server.
    Forward,
    /// Drop the message without responding.
    Drop,
}

/// Decides how to respond to `query`. Unless `tcp` is set, the response is limited to the client's UDP payload size.
pub fn reply(table: &Table, domain: &Domain, query: &[u8], client: Client<'_>, tcp: bool) -> Reply {
    // Replying to a response could start an endless exchange with another server.
    let Some(query) = Incoming::parse(query).filter(|message| !message.is_response()) else {
        return Reply::Drop;
    };
    let send = |response: Option<Vec<u8>>| response.map_or(Reply::Drop, Reply::Answer);
    if query.header.metadata.op_code != OpCode::Query {
        return send(query.empty_response(ResponseCode::NotImp).to_vec().ok());
    }
    let Some(question) = &query.question else {
        return send(query.empty_response(ResponseCode::FormErr).to_vec().ok());
    };
    if query.edns.as_ref().is_some_and(|edns| edns.version() > EDNS_VERSION) {
        return send(query.encode_response(ResponseCode::BADVERS, Vec::new(), tcp));
    }
    let lookup = match (question.query_class, lookup_key(&question.name)) {
        (DNSClass::IN | DNSClass::ANY, Some(name)) => table.find(&name, client, domain),
        _ => Lookup::NotAuthoritative,
    };
    let (code, data) = match lookup {
        Lookup::Addresses(addresses) => (ResponseCode::NoError, addresses.into_iter().map(address_data).collect()),
        Lookup::Names(names) => (ResponseCode::NoError, names.iter().filter_map(|name| ptr_data(name)).collect()),
        Lookup::NxDomain => (ResponseCode::NXDomain, Vec::new()),
        Lookup::NotAuthoritative if table.allows_forwarding(client) => return Reply::Forward,
        Lookup::NotAuthoritative => (ResponseCode::Refused, Vec::new()),
    };
    send(query.encode_response(code, data, tcp))
}

/// Builds a SERVFAIL response. Returns `None` unless `query` contains exactly one valid question.
pub fn servfail(query: &[u8]) -> Option<Vec<u8>> {
    Incoming::parse(query)?.encode_response(ResponseCode::ServFail, Vec::new(), false)
}

/// Returns whether `response` is a DNS response with the same ID and the same single question as `query`.
pub fn is_response_to(response: &[u8], query: &[u8]) -> bool {
    let (Some(response), Some(query)) = (Incoming::parse(response), Incoming::parse(query)) else { return false };
    response.is_response()
        && response.header.metadata.id == query.header.metadata.id
        && response.question.is_some()
        && response.question == query.question
}

/// Returns the queried name in lowercase, or `None` if the query is malformed or the name is not printable ASCII.
pub fn query_name(query: &[u8]) -> Option<String> {
    lookup_key(&Incoming::parse(query)?.question?.name)
}

/// The parts of a received message that the server uses.
///
/// Record data is never decoded, so a record that `hickory-proto` would reject does not prevent forwarding.
struct Incoming {
    header: Header,
    /// The question, if the message has exactly one and it is valid.
    question: Option<Query>,
    edns: Option<Edns>,
}

impl Incoming {
    /// Parses a message. Returns `None` if it is too short to contain a header.
    fn parse(bytes: &[u8]) -> Option<Self> {
        let mut decoder = BinDecoder::new(bytes);
        let header = Header::read(&mut decoder).ok()?;
        let question = Query::read(&mut decoder).ok().filter(|_| header.counts.queries == 1);
        let edns = question.as_ref().and_then(|_| read_edns(&mut decoder, &header));
        Some(Self { header, question, edns })
    }

    fn is_response(&self) -> bool {
        self.header.metadata.message_type == MessageType::Response
    }

    /// Builds a response that consists of only a header.
    fn empty_response(&self, code: ResponseCode) -> Message {
        let query = &self.header.metadata;
        let mut response = Message::error_msg(query.id, query.op_code, code);
        response.metadata.recursion_desired = query.recursion_desired;
        response
    }

    /// Encodes a response with the entries of `data` that match the query type. Returns `None` if there is no question.
    ///
    /// If the records do not fit, all of them are omitted and the TC bit is set, so that the client retries over TCP.
    fn encode_response(&self, code: ResponseCode, mut data: Vec<RData>, tcp: bool) -> Option<Vec<u8>> {
        let question = self.question.as_ref()?;
        let mut response = self.empty_response(code);
        response.metadata.authoritative = matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
        response.metadata.recursion_available = true;
        response.add_query(question.clone());
        // A name with no record of the requested type gets an empty answer, not NXDOMAIN (RFC 4074 section 4.2).
        data.retain(|data| [data.record_type(), RecordType::ANY].contains(&question.query_type));
        response.add_answers(data.into_iter().map(|data| Record::from_rdata(question.name.clone(), TTL, data)));
        if self.edns.is_some() {
            response.edns.insert(Edns::new()).set_max_payload(MAX_EDNS_BYTES);
        }
        let limit = match &self.edns {
            _ if tcp => u16::MAX,
            Some(edns) => edns.max_payload().clamp(MAX_UDP_BYTES, MAX_EDNS_BYTES),
            None => MAX_UDP_BYTES - OPT_RECORD_BYTES,
        };
        // The encoder drops records on its own at 64 KiB, and sets the TC bit if it does.
        let fits = |bytes: &Vec<u8>| {
            bytes.len() <= usize::from(limit) && Header::from_bytes(bytes).is_ok_and(|h| !h.metadata.truncation)
        };
        response.to_vec().ok().filter(fits).or_else(|| response.truncate().to_vec().ok())
    }
}

/// Reads the EDNS version and payload size from the first OPT record in the additional section (RFC 6891 section 6.1).
/// `decoder` must be positioned after the question.
fn read_edns(decoder: &mut BinDecoder<'_>, header: &Header) -> Option<Edns> {
    let first_additional = usize::from(header.counts.answers) + usize::from(header.counts.authorities);
    for index in 0..first_additional + usize::from(header.counts.additionals) {
        Name::read(decoder).ok()?;
        let record_type = RecordType::read(decoder).ok()?;
        let payload_size = decoder.read_u16().ok()?.unverified();
        let [_, version, _, _] = decoder.read_u32().ok()?.unverified().to_be_bytes();
        let length = decoder.read_u16().ok()?.unverified();
        decoder.read_slice(length.into()).ok()?;
        if index >= first_additional && record_type == RecordType::OPT {
            let mut edns = Edns::new();
            edns.set_version(version).set_max_payload(payload_size);
            return Some(edns);
        }
    }
    None
}

/// Converts `name` to the lowercase dotted form that [`Table`] uses.
///
/// Returns `None` if a label contains an unprintable byte, or a dot that would be mistaken for a separator.
fn lookup_key(name: &Name) -> Option<String> {
    if !name.iter().flatten().all(|byte| byte.is_ascii_graphic() && *byte != b'.') {
        return None;
    }
    String::from_utf8(name.iter().collect::<Vec<_>>().join(&b'.').to_ascii_lowercase()).ok()
}

fn address_data(address: IpAddr) -> RData {
    match address {
        IpAddr::V4(address) => RData::A(A(address)),
        IpAddr::V6(address) => RData::AAAA(AAAA(address)),
    }
}

/// Builds PTR record data. Returns `None` if DNS cannot encode `name`, for example because a label exceeds 63 bytes.
fn ptr_data(name: &str) -> Option<RData> {
    // Passing the labels as bytes preserves their case and bypasses IDNA processing.
    Name::from_labels(name.split('.').map(str::as_bytes)).ok().map(|name| RData::PTR(PTR(name)))
}
