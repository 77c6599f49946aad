//! Decodes and encodes the messages that concern the addresses of names of the form `LABEL.local`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use hickory_proto::op::{Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::NULL;
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

use crate::message::address_data;

/// The TTL of address records, in seconds (RFC 6762 section 10).
pub(super) const TTL: u32 = 120;

/// The TTL in responses to ordinary resolvers, which hear no goodbyes (section 6.7).
const LEGACY_TTL: u32 = 10;

/// The top bit of the class, which asks for a unicast response in a question, and flushes caches in a record.
const CLASS_FLAG: u16 = 0x8000;

/// The ID by which Trunkline's hosts tell each other's probes from those of devices, which ignore it (section 18.1).
const PROBE_ID: u16 = 0x544c;

/// The size of the largest message (section 17).
const MAX_BYTES: usize = 9000;

/// The number of questions and records that are read. Each name can lead through many compression pointers.
const MAX_ENTRIES: usize = 128;

/// The addresses of each label, with their TTLs in seconds.
pub(super) type Addresses = BTreeMap<String, BTreeMap<IpAddr, u32>>;

/// The relevant parts of a received message.
#[derive(Debug, Default)]
pub(super) struct Received {
    pub(super) id: u16,
    pub(super) is_response: bool,
    pub(super) questions: Vec<Question>,
    /// The answer and additional sections. In a query, these are the answers that the sender already knows.
    pub(super) answers: Addresses,
    /// The authority section, which makes a query a probe.
    pub(super) proposed: Addresses,
}

#[derive(Debug)]
pub(super) struct Question {
    pub(super) label: String,
    pub(super) query: Query,
    pub(super) wants_unicast: bool,
}

impl Question {
    pub(super) fn asks_for(&self, address: IpAddr) -> bool {
        [RecordType::ANY, address_data(address).record_type()].contains(&self.query.query_type)
    }
}

impl Received {
    /// Decodes a message up to its first malformed entry. Returns `None` if it must be ignored (section 18).
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut decoder = BinDecoder::new(bytes.get(..MAX_BYTES).unwrap_or(bytes));
        let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
        if metadata.op_code != OpCode::Query || metadata.response_code != ResponseCode::NoError {
            return None;
        }

        let is_response = metadata.message_type == MessageType::Response;
        let mut received = Self { id: metadata.id, is_response, ..Self::default() };
        let answers = usize::from(counts.queries);
        let authorities = answers + usize::from(counts.answers);
        let additionals = authorities + usize::from(counts.authorities);
        let total = additionals + usize::from(counts.additionals);

        for index in 0..total.min(MAX_ENTRIES) {
            let result = if index < answers {
                read_question(&mut decoder, &mut received.questions)
            } else if (authorities..additionals).contains(&index) {
                read_record(&mut decoder, &mut received.proposed)
            } else {
                read_record(&mut decoder, &mut received.answers)
            };
            if result.is_none() {
                break;
            }
        }
        Some(received)
    }

    pub(super) fn is_from_trunkline(&self) -> bool {
        self.id == PROBE_ID
    }
}

fn read_question(decoder: &mut BinDecoder<'_>, questions: &mut Vec<Question>) -> Option<()> {
    let mut query = Query::read(decoder).ok()?;
    let class = u16::from(query.query_class);
    query.query_class = DNSClass::from(class & !CLASS_FLAG);

    if matches!(query.query_class, DNSClass::IN | DNSClass::ANY)
        && let Some(label) = label_of(&query.name)
    {
        questions.push(Question { label, query, wants_unicast: class & CLASS_FLAG != 0 });
    }
    Some(())
}

/// Reads a record without decoding the data of other types, so that an unusual one does not hide those after it.
fn read_record(decoder: &mut BinDecoder<'_>, addresses: &mut Addresses) -> Option<()> {
    // A record starts like a question.
    let Query { name, query_type, query_class, .. } = Query::read(decoder).ok()?;
    let ttl = decoder.read_u32().ok()?.unverified();
    let length = decoder.read_u16().ok()?.unverified();
    let data = decoder.read_slice(length.into()).ok()?.unverified();

    let address = match query_type {
        RecordType::A => <[u8; 4]>::try_from(data).ok().map(IpAddr::from),
        RecordType::AAAA => <[u8; 16]>::try_from(data).ok().map(IpAddr::from),
        _ => None,
    };
    if DNSClass::from(u16::from(query_class) & !CLASS_FLAG) == DNSClass::IN
        && let Some(address) = address
        && let Some(label) = label_of(&name)
    {
        addresses.entry(label).or_default().insert(address, ttl);
    }
    Some(())
}

fn label_of(name: &Name) -> Option<String> {
    let mut labels = name.iter();
    let first = labels.next()?;
    if !labels.next()?.eq_ignore_ascii_case(b"local") || labels.next().is_some() {
        return None;
    }
    String::from_utf8(first.to_ascii_lowercase()).ok()
}

fn name_of(label: &str) -> Option<Name> {
    Name::from_labels([label.as_bytes(), b"local"]).ok()
}

fn records(name: &Name, addresses: impl IntoIterator<Item = IpAddr>, ttl: u32) -> Vec<Record> {
    addresses.into_iter().map(|address| Record::from_rdata(name.clone(), ttl, address_data(address))).collect()
}

fn questions(id: u16, name: &Name, kinds: &[RecordType]) -> Message {
    let mut message = Message::new(id, MessageType::Query, OpCode::Query);
    message.queries = kinds.iter().map(|kind| Query::query(name.clone(), *kind)).collect();
    message
}

fn response(id: u16, answers: Vec<Record>) -> Message {
    let mut message = Message::response(id, OpCode::Query);
    message.metadata.authoritative = true;
    message.answers = answers;
    message
}

pub(super) fn query(label: &str, kinds: &[RecordType]) -> Option<Vec<u8>> {
    questions(0, &name_of(label)?, kinds).to_vec().ok()
}

/// Encodes a probe (section 8.1). It asks for a multicast response, because a unicast one would go to the container.
pub(super) fn probe(label: &str, addresses: &BTreeSet<IpAddr>) -> Option<Vec<u8>> {
    let name = name_of(label)?;
    // The responders of some small devices ignore questions of type ANY.
    let mut message = questions(PROBE_ID, &name, &[RecordType::ANY, RecordType::A]);
    message.authorities = records(&name, addresses.iter().copied(), TTL);
    message.to_vec().ok()
}

/// Encodes a response with all `addresses`. If `is_complete`, it also denies that the name has other records.
pub(super) fn announcement(label: &str, addresses: &BTreeSet<IpAddr>, is_complete: bool) -> Option<Vec<u8>> {
    let name = name_of(label)?;
    let mut message = response(0, records(&name, addresses.iter().copied(), TTL));
    if is_complete {
        message.additionals.push(nsec(name, addresses));
    }
    for record in message.answers.iter_mut().chain(&mut message.additionals) {
        record.dns_class = DNSClass::from(u16::from(DNSClass::IN) | CLASS_FLAG);
    }
    message.to_vec().ok()
}

/// Builds the restricted NSEC record of section 6.1. The library has the type only together with its DNSSEC code.
fn nsec(name: Name, addresses: &BTreeSet<IpAddr>) -> Record {
    let mut bitmap = Vec::new();
    for address in addresses {
        let kind = usize::from(u16::from(address_data(*address).record_type()));
        bitmap.resize(bitmap.len().max(kind / 8 + 1), 0);
        bitmap[kind / 8] |= 0x80 >> (kind % 8);
    }

    // The next name is a pointer to the first name in the message, and the bitmap is that of block 0.
    let data = [vec![0xc0, 12, 0, bitmap.len() as u8], bitmap].concat();
    Record::from_rdata(name, TTL, RData::Unknown { code: RecordType::NSEC, rdata: NULL::with(data) })
}

/// Encodes a response that removes `addresses` from caches (section 10.1).
pub(super) fn goodbye(label: &str, addresses: impl IntoIterator<Item = IpAddr>) -> Option<Vec<u8>> {
    response(0, records(&name_of(label)?, addresses, 0)).to_vec().ok()
}

/// Encodes the response to an ordinary resolver (section 6.7).
pub(super) fn legacy_response(id: u16, question: &Question, addresses: &BTreeSet<IpAddr>) -> Option<Vec<u8>> {
    let asked = addresses.iter().copied().filter(|address| question.asks_for(*address));
    let mut message = response(id, records(&question.query.name, asked, LEGACY_TTL));
    message.queries.push(question.query.clone());
    message.to_vec().ok()
}
