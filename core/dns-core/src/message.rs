//! Answers DNS queries, and examines the responses of other servers.

use std::hash::BuildHasher;
use std::net::IpAddr;

use hickory_proto::op::{self, Header, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, PTR};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinDecodable;

use crate::scope::{Forwarding, Lookup, Scope};
use crate::wire::{self, Parts};
use crate::{Client, Domain, Query, Table};

/// Record TTL in seconds. It is short because an address can be reassigned to another endpoint.
const TTL: u32 = 5;

/// The TTL of Docker's own records (`respTTL` in libnetwork/resolver.go).
const DOCKER_TTL: u32 = 600;

/// The action that the server should take for an incoming message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// Send this encoded response to the client.
    Answer(Vec<u8>),
    /// Forward the query to an upstream server.
    Forward(Overrides),
    /// Drop the message without responding.
    Drop,
}

/// The responses that replace an upstream server's.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overrides {
    /// The response if no upstream server has the name. It is set for unused container names, whose absence must not be
    /// cached with the upstream zone's TTL.
    pub if_missing: Option<Vec<u8>>,
    /// The response if an upstream server has the name. It is set for containers that the client must not see, because
    /// the upstream server may get their addresses from `dns_listen`. Responding without forwarding would reveal them.
    pub if_found: Option<Vec<u8>>,
}

impl Overrides {
    /// Returns the response for the client, given the upstream response if there was one.
    pub fn apply(self, response: Option<Vec<u8>>) -> Option<Vec<u8>> {
        match response.as_deref().map(outcome) {
            None | Some(Outcome::NxDomain | Outcome::Failure) => self.if_missing.or(response),
            Some(_) => self.if_found.or(response),
        }
    }
}

/// Decides how to respond to `query`. Over UDP, the response is limited to the client's payload size.
pub fn reply(table: &Table, domain: &Domain, query: &Query, client: Client<'_>) -> Reply {
    let question = &query.question;
    let scope = Scope::new(table, client);
    let name = query.name().filter(|_| matches!(question.query_class, DNSClass::IN | DNSClass::ANY));
    let lookup = name.map_or(Lookup::Foreign, |name| scope.find(name, domain));

    let send = |response: Option<Vec<u8>>| response.map_or(Reply::Drop, Reply::Answer);
    let respond = |code, answers| query.encode_response(code, answers);
    let if_missing = match lookup {
        Lookup::Foreign => None,
        Lookup::Unused { has_subdomains: true } => respond(ResponseCode::NoError, Vec::new()),
        Lookup::Unused { has_subdomains: false } => respond(ResponseCode::NXDomain, Vec::new()),
        Lookup::NxDomain => return send(respond(ResponseCode::NXDomain, Vec::new())),
        found => return send(respond(ResponseCode::NoError, answers(question, found))),
    };

    match scope.forwarding() {
        Forwarding::OverTcp if !query.is_tcp() => send(query.retry_over_tcp()),
        Forwarding::Allowed | Forwarding::OverTcp => {
            let is_hidden = name.is_some_and(|name| scope.is_taken(name, domain));
            let if_found = if is_hidden { respond(ResponseCode::NXDomain, Vec::new()) } else { None };
            Reply::Forward(Overrides { if_missing, if_found })
        }
        Forwarding::Denied => send(if_missing.or_else(|| respond(ResponseCode::Refused, Vec::new()))),
    }
}

/// Encodes the response to a `query` for a name that has `addresses`, or that does not exist if it is `None`.
pub fn address_response(query: &Query, addresses: Option<Vec<IpAddr>>) -> Option<Vec<u8>> {
    let Some(addresses) = addresses else { return query.encode_response(ResponseCode::NXDomain, Vec::new()) };
    query.encode_response(ResponseCode::NoError, answers(&query.question, Lookup::Addresses(addresses)))
}

/// Returns the records that answer `question`. A name with no record of the requested type gets an empty answer, not
/// NXDOMAIN (RFC 4074 section 4.2).
pub(crate) fn answers(question: &op::Query, found: Lookup) -> Vec<Record> {
    let (target, data): (_, Vec<RData>) = match found {
        Lookup::Addresses(addresses) => (None, addresses.into_iter().map(address_data).collect()),
        Lookup::Alias(target, addresses) => (dns_name(&target), addresses.into_iter().map(address_data).collect()),
        Lookup::Names(names) => {
            (None, names.iter().filter_map(|name| dns_name(name)).map(PTR).map(RData::PTR).collect())
        }
        Lookup::NxDomain | Lookup::Unused { .. } | Lookup::Foreign => return Vec::new(),
    };

    let mut records = Vec::new();
    if let Some(target) = &target {
        records.push(Record::from_rdata(question.name.clone(), TTL, RData::CNAME(CNAME(target.clone()))));
    }

    let owner = target.as_ref().unwrap_or(&question.name);
    let requested =
        data.into_iter().filter(|data| [data.record_type(), RecordType::ANY].contains(&question.query_type));
    records.extend(requested.map(|data| Record::from_rdata(owner.clone(), TTL, data)));
    records
}

/// The meaning of an upstream server's response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The response has records.
    Answer,
    /// The response is incomplete, and the query must be repeated over TCP.
    Truncated,
    /// The name exists, but has no records of the requested type.
    NoData,
    /// The name does not exist.
    NxDomain,
    /// The server could not answer, so the next one should be tried.
    Failure,
}

/// Classifies a response as glibc does (`send_dg` in resolv/res_send.c).
pub fn outcome(response: &[u8]) -> Outcome {
    let Ok(Header { metadata, counts }) = Header::from_bytes(response) else { return Outcome::Failure };
    if matches!(metadata.response_code, ResponseCode::ServFail | ResponseCode::NotImp | ResponseCode::Refused) {
        return Outcome::Failure;
    }
    if metadata.truncation {
        return Outcome::Truncated;
    }

    match metadata.response_code {
        ResponseCode::NXDomain => Outcome::NxDomain,
        // The server is neither authoritative nor recursive.
        ResponseCode::NoError if counts.answers == 0 && !metadata.authoritative && !metadata.recursion_available => {
            Outcome::Failure
        }
        ResponseCode::NoError if counts.answers == 0 => Outcome::NoData,
        _ => Outcome::Answer,
    }
}

/// Builds a nonrecursive query for the root's name servers, which any running server answers or refuses immediately.
pub fn probe() -> Vec<u8> {
    let mut query = Message::new(0, MessageType::Query, OpCode::Query);
    query.add_query(op::Query::query(Name::root(), RecordType::NS));
    query.to_vec().unwrap_or_default()
}

/// Builds the nonrecursive queries that ask Docker's resolver whether the name in `query` is its own. A container's
/// name is Docker's for all record types, whichever address families it has.
pub fn ownership_queries(query: &Query) -> Vec<Vec<u8>> {
    let question = &query.question;
    let types = match question.query_type {
        kind @ (RecordType::PTR | RecordType::SRV) => vec![kind],
        _ => vec![RecordType::A, RecordType::AAAA],
    };
    types.into_iter().filter_map(|kind| ownership_query(&question.name, kind)).collect()
}

fn ownership_query(name: &Name, kind: RecordType) -> Option<Vec<u8>> {
    let mut query = Message::new(0, MessageType::Query, OpCode::Query);
    query.add_query(op::Query::query(name.clone(), kind));
    query.to_vec().ok()
}

/// Returns whether Docker's resolver seems to have answered an ownership query itself, instead of forwarding it. A
/// cached upstream record can look the same, in which case Docker merely forwards the client's query too.
pub fn is_dockers_own(response: &[u8]) -> bool {
    let Some(parts) = Parts::split(response) else { return false };
    let mut answers = parts.answers().peekable();
    !parts.header.metadata.authoritative && answers.peek().is_some() && answers.all(|record| record.ttl == DOCKER_TTL)
}

/// Orders the addresses in an answer from [`reply`] by their hash, because most clients connect to the first one.
pub fn shuffle(response: Vec<u8>, random: &impl BuildHasher) -> Vec<u8> {
    if !Header::from_bytes(&response).is_ok_and(|header| header.counts.answers > 1) {
        return response;
    }

    let Ok(mut message) = Message::from_vec(&response) else { return response };
    // A CNAME record has no address, so it stays first.
    message.answers.sort_by_cached_key(|record| record.data.ip_addr().map(|address| random.hash_one(address)));
    message.to_vec().unwrap_or(response)
}

/// Returns whether `response` is a DNS response with the same ID and the same single question as `query`.
pub fn is_response_to(response: &[u8], query: &[u8]) -> bool {
    let Some(response) = Parts::split(response) else { return false };
    let Some(query) = Parts::split(query) else { return false };

    response.header.metadata.message_type == MessageType::Response
        && response.header.metadata.id == query.header.metadata.id
        && response.question.is_some()
        && response.question == query.question
}

/// Returns the addresses in the answer section of `response`, up to the first malformed record.
pub fn answered_addresses(response: &[u8]) -> Vec<IpAddr> {
    let Some(parts) = Parts::split(response) else { return Vec::new() };
    parts.answers().filter_map(|record| address_of(&record)).collect()
}

fn address_of(record: &wire::Record<'_>) -> Option<IpAddr> {
    match record.kind {
        RecordType::A => <[u8; 4]>::try_from(record.data).ok().map(IpAddr::from),
        RecordType::AAAA => <[u8; 16]>::try_from(record.data).ok().map(IpAddr::from),
        _ => None,
    }
}

pub(crate) fn address_data(address: IpAddr) -> RData {
    match address {
        IpAddr::V4(address) => RData::A(A(address)),
        IpAddr::V6(address) => RData::AAAA(AAAA(address)),
    }
}

/// Converts a dotted name. Returns `None` if DNS cannot encode it, for example because a label exceeds 63 bytes.
pub(crate) fn dns_name(name: &str) -> Option<Name> {
    // Passing the labels as bytes preserves their case and bypasses IDNA processing.
    Name::from_labels(name.split('.').map(str::as_bytes)).ok()
}
