//! Asks aardvark-dns whether a name belongs to a container on one of Podman's own bridges.
//!
//! aardvark-dns forwards the names that it does not know, except those in its own domain. A query in that domain
//! therefore gets an immediate answer that comes only from the bridges (`process_message` in its `src/dns/coredns.rs`).

use std::collections::{BTreeMap, BTreeSet};

use hickory_proto::op::{self, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::RecordType;
use model::Resolver;
use model::dns::PodmanBridge;

use crate::message::{answers, dns_name};
use crate::scope::{Lookup, Scope};
use crate::{Client, Outcome, Query, Table, answered_addresses, outcome, reverse};

/// The most names that are reserved for one client.
const MAX_RESERVED_NAMES: usize = 256;

/// A name that Podman accepts for no container.
const NO_CONTAINER: &str = "-";

/// The short names that one client has found on its bridges.
///
/// aardvark-dns forgets a container that stops. Its name must not then lead to another project's container on the LAN,
/// which would get the client's password.
#[derive(Debug, Default)]
pub struct ReservedNames {
    /// Whether the bridges had each name when the client last asked for it.
    is_present: BTreeMap<String, bool>,
}

impl ReservedNames {
    /// Records whether the client's bridges have the container that `query` could mean.
    pub fn record(&mut self, query: &Query, is_present: bool) {
        let Some(name) = query.name().map(container_name) else { return };
        if let Some(known) = self.is_present.get_mut(name) {
            *known = is_present;
        } else if is_present && !name.contains('.') && self.is_present.len() < MAX_RESERVED_NAMES {
            self.is_present.insert(name.to_owned(), true);
        }
    }

    /// Returns whether `query` means a container that has left the bridges of `client`, and must find no other.
    pub fn is_absent(&self, query: &Query, table: &Table, client: Client<'_>) -> bool {
        let Some(name) = query.name() else { return false };
        // Resolvers also try `db.home.arpa`, and the router may have the other one.
        let scope = Scope::new(table, client);
        let short = scope.without_search_domain(name).unwrap_or(name);
        // The client's own project may have moved the service to a Trunkline network.
        self.is_present.get(short) == Some(&false) && !scope.holders(short).has_own
    }
}

/// Returns whether `query` asks for a name that only aardvark-dns can have.
pub fn is_bridge_name(query: &Query) -> bool {
    query.name().is_some_and(|name| strip_domain(name, Resolver::PODMAN_DOMAIN).is_some())
}

/// Returns whether `query` is a reverse lookup of an address on one of `bridges`.
pub fn asks_for_address_on(query: &Query, bridges: &[PodmanBridge]) -> bool {
    let Some(address) = query.name().and_then(reverse::address) else { return false };
    bridges.iter().any(|bridge| bridge.subnet.contains(&address))
}

/// Returns whether `query` may be for a short name that the project of `client` has on no Trunkline network. The answer
/// then depends on that project's other containers, which may be stopped or on a bridge.
pub fn depends_on_project(query: &Query, table: &Table, client: Client<'_>) -> bool {
    let Some(name) = query.name() else { return false };
    let scope = Scope::new(table, client);
    let short = scope.without_search_domain(name).unwrap_or_else(|| container_name(name));
    !short.contains('.') && !scope.holders(short).has_own
}

/// Builds the queries that ask aardvark-dns for the containers that `query` could mean. There is at least one.
///
/// The first is for the name itself. aardvark-dns knows no projects, and several of them can share a bridge. If the
/// client's own project has the name, the other queries therefore ask for its containers.
pub fn bridge_queries(query: &Query, table: &Table, client: Client<'_>) -> Option<Vec<Vec<u8>>> {
    let name = query.name().map_or(NO_CONTAINER, container_name);
    let members = Scope::new(table, client).members_called(name).iter().map(String::as_str);
    [name].into_iter().chain(members).map(|name| bridge_query(query, name)).collect()
}

/// Builds the query for the container `name`. If no container can have that name, it asks for a placeholder, because
/// the response still shows which bridge the client is on.
fn bridge_query(query: &Query, name: &str) -> Option<Vec<u8>> {
    let in_domain = |name: &str| dns_name(&format!("{name}.{}", Resolver::PODMAN_DOMAIN));
    let name = in_domain(name).or_else(|| in_domain(NO_CONTAINER))?;
    let kind = if query.question.query_type == RecordType::AAAA { RecordType::AAAA } else { RecordType::A };

    let mut message = Message::new(0, MessageType::Query, OpCode::Query);
    // aardvark-dns copies this flag to RA, without which its empty answers would look like failures.
    message.metadata.recursion_desired = true;
    message.add_query(op::Query::query(name, kind));
    message.to_vec().ok()
}

/// Builds the response to `query` from aardvark-dns's `responses` to [`bridge_queries`]. Returns `None` if the name is
/// not that of a container on the bridges.
pub fn bridge_answer(query: &Query, responses: &[Vec<u8>]) -> Option<Vec<u8>> {
    let is_missing = |response: &Vec<u8>| matches!(outcome(response), Outcome::NxDomain | Outcome::Failure);
    let (of_name, of_members) = responses.split_first()?;
    if is_missing(of_name) {
        return None;
    }

    // aardvark-dns repeats an address if a container has the same name twice, as its name and as an alias.
    let mut addresses = BTreeSet::from_iter(answered_addresses(of_name));
    // An ID has the addresses on all bridges, but an alias is only on some, so the members can only narrow the answer.
    if !of_members.is_empty() {
        let own = BTreeSet::from_iter(of_members.iter().flat_map(|response| answered_addresses(response)));
        if of_members.iter().all(is_missing) || (!addresses.is_empty() && addresses.is_disjoint(&own)) {
            return None;
        }
        addresses.retain(|address| own.contains(address));
    }

    let name = query.name()?;
    let addresses = Vec::from_iter(addresses);
    let found = match strip_domain(name, Resolver::SEARCH_DOMAIN) {
        // As for Trunkline's own names, the alias keeps a resolver from trying its next search domain.
        Some(short) => Lookup::Alias(short.to_owned(), addresses),
        None if query.asks_for_addresses() || is_bridge_name(query) => Lookup::Addresses(addresses),
        // An alias can be a public name, whose other records come from an upstream server.
        None => return None,
    };
    query.encode_response(ResponseCode::NoError, answers(&query.question, found))
}

/// Builds a response that makes a resolver ask its next server.
pub fn refusal(query: &Query) -> Option<Vec<u8>> {
    query.encode_response(ResponseCode::Refused, Vec::new())
}

/// Returns `name` without the search domain of Podman or Trunkline.
fn container_name(name: &str) -> &str {
    let domains = [Resolver::PODMAN_DOMAIN, Resolver::SEARCH_DOMAIN];
    domains.into_iter().find_map(|domain| strip_domain(name, domain)).unwrap_or(name)
}

fn strip_domain<'n>(name: &'n str, domain: &str) -> Option<&'n str> {
    name.strip_suffix(domain)?.strip_suffix('.')
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use crate::address_response;

    fn query(name: &str, kind: RecordType) -> Query {
        let mut message = Message::new(7, MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.add_query(op::Query::query(dns_name(name).unwrap(), kind));
        Query::parse(&message.to_vec().unwrap(), false).unwrap()
    }

    /// Returns the response for the client if the bridge's only container is `db`, which has an IPv4 address.
    fn ask(name: &str, kind: RecordType) -> Option<Message> {
        let query = query(name, kind);
        let asked = Query::parse(&bridge_queries(&query, &Table::default(), Client::External)?[0], false).unwrap();
        let addresses = (asked.name() == Some("db.dns.podman")).then(|| vec![IpAddr::from([10, 89, 0, 2])]);
        let response = bridge_answer(&query, &[address_response(&asked, addresses).unwrap()])?;
        Some(Message::from_vec(&response).unwrap())
    }

    #[test]
    fn container_is_found_under_each_search_domain() {
        for name in ["db", "DB", "db.dns.podman", "db.dns.trunkline"] {
            let answers = ask(name, RecordType::A).unwrap().answers;
            assert_eq!(answers.last().unwrap().data.ip_addr(), Some([10, 89, 0, 2].into()), "{name}");
        }
        assert!(ask("web.dns.trunkline", RecordType::A).is_none());
        assert!(ask("db.example.com", RecordType::A).is_none());
    }

    #[test]
    fn aardvark_dns_is_asked_even_if_no_container_can_have_the_name() {
        let longest = [&*"a".repeat(62); 4].join(".");
        for name in [longest.as_str(), "caf\u{e9}.example"] {
            let queries = bridge_queries(&query(name, RecordType::A), &Table::default(), Client::External).unwrap();
            let asked = Query::parse(&queries[0], false).unwrap();
            assert_eq!(asked.name(), Some("-.dns.podman"));
        }
    }

    #[test]
    fn missing_address_family_ends_the_search() {
        assert_eq!(ask("db.dns.trunkline", RecordType::AAAA).unwrap().answers.len(), 1);
        assert_eq!(ask("db", RecordType::AAAA).unwrap().answers.len(), 0);
    }

    #[test]
    fn name_that_has_left_the_bridge_is_absent_until_it_returns() {
        let mut names = ReservedNames::default();
        let db = query("db.dns.trunkline", RecordType::A);
        let is_absent = |names: &ReservedNames| names.is_absent(&db, &Table::default(), Client::External);

        names.record(&db, false);
        assert!(!is_absent(&names));
        for is_present in [true, false, true] {
            names.record(&query("db.dns.podman", RecordType::A), is_present);
            assert_eq!(is_absent(&names), !is_present);
        }
    }

    #[test]
    fn other_record_types_are_left_to_upstream_servers() {
        assert!(ask("db", RecordType::MX).is_none());
        assert!(ask("db.dns.podman", RecordType::MX).is_some());
    }
}
