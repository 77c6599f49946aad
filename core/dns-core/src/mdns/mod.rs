//! Multicast DNS (RFC 6762) for the endpoints of one network. See `design/dns.md`.
//!
//! A [`Responder`] takes Ethernet frames and the time, and produces frames. Times are offsets from any fixed instant.

mod cache;
mod claims;
mod message;
mod name;
mod outbox;
mod responder;

pub use cache::Resolution;
use hickory_proto::rr::{DNSClass, RecordType};
pub use outbox::Sender;
pub use responder::Responder;

use crate::Query;

/// The question of a unicast query that multicast DNS can answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalQuestion {
    /// The lowercase name, without `.local`.
    pub label: String,
    /// Whether the query asks for IPv6 addresses.
    pub is_ipv6: bool,
}

impl LocalQuestion {
    /// Returns the question if `query` asks for the addresses of `LABEL.local`. Like nss-mdns, this leaves names with
    /// more labels, such as `dc.corp.local`, to unicast DNS.
    pub fn of(query: &Query) -> Option<Self> {
        let label = query.name()?.strip_suffix(model::mdns::SUFFIX)?;
        let kind = query.question.query_type;
        if label.contains('.') || !kind.is_ip_addr() || query.question.query_class != DNSClass::IN {
            return None;
        }
        Some(Self { label: label.to_owned(), is_ipv6: kind == RecordType::AAAA })
    }
}

/// Encodes a one-shot query for the addresses of `label`, to which a responder replies by unicast.
pub fn one_shot_query(label: &str, is_ipv6: bool) -> Option<Vec<u8>> {
    message::query(label, &[if is_ipv6 { RecordType::AAAA } else { RecordType::A }])
}
