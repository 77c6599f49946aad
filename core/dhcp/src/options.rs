//! Decoding of DHCPv4 options, as leniently as real servers require.
//!
//! dhcproto's iterator joins only adjacent parts of an option and ignores option overload, and its decoders reject a
//! whole option because of one bad element.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::Range;

use dhcproto::v4::borrowed::DhcpOptionIterator;
use dhcproto::v4::{MAGIC, OptionCode};
use hickory_proto::rr::Name;
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use ipnet::Ipv4Net;
use model::LeaseRoute;

/// The positions of the `sname`, `file` and magic cookie fields in a message (RFC 2131 section 2).
const SNAME: Range<usize> = 44..108;
const FILE: Range<usize> = 108..236;
const COOKIE: Range<usize> = 236..240;

/// The bits of option 52, which says which header fields hold more options (RFC 2132 section 9.3).
const OVERLOAD_FILE: u8 = 1;
const OVERLOAD_SNAME: u8 = 2;

/// The option in which Windows servers send classless static routes. It has the format of option 121.
pub(crate) const MICROSOFT_ROUTES: u8 = 249;

/// Maximum number of addresses that are read from an option. The DNS server may try each one for every query.
const MAX_ADDRESSES: usize = 16;

/// Maximum number of search domains that are read. With compression, one packet can have 900 of the longest names, and
/// each can lead through hundreds of pointers.
const MAX_DOMAINS: usize = 32;

/// The options of one message, by code. Accessors return `None` or an empty list for a missing or malformed option.
pub(crate) struct Options(BTreeMap<u8, Vec<u8>>);

impl Options {
    /// Returns the codes of all options in the message.
    pub(crate) fn codes(&self) -> Vec<u8> {
        self.0.keys().copied().collect()
    }

    /// Collects the options of `message`, joining split options (RFC 3396). Returns `None` without a magic cookie.
    pub(crate) fn read(message: &[u8]) -> Option<Self> {
        let (header, body) = message.split_at_checked(COOKIE.end)?;
        if header[COOKIE] != MAGIC {
            return None;
        }

        let mut options = Self(BTreeMap::new());
        options.add(body);

        let [overload] = options.array(OptionCode::OptionOverload).unwrap_or([0]);
        if overload & OVERLOAD_FILE != 0 {
            options.add(&header[FILE]);
        }
        if overload & OVERLOAD_SNAME != 0 {
            options.add(&header[SNAME]);
        }
        Some(options)
    }

    fn add(&mut self, field: &[u8]) {
        for option in DhcpOptionIterator::new(field) {
            self.0.entry(option.code().into()).or_default().extend(option.data());
        }
    }

    fn bytes(&self, code: impl Into<u8>) -> &[u8] {
        self.0.get(&code.into()).map_or(&[], Vec::as_slice)
    }

    /// Returns the first `N` bytes of an option, which is longer if the server repeated it.
    pub(crate) fn array<const N: usize>(&self, code: OptionCode) -> Option<[u8; N]> {
        self.bytes(code).first_chunk().copied()
    }

    /// Returns a list of addresses without duplicates and without 0.0.0.0, which routers send for an unset field.
    pub(crate) fn addresses(&self, code: OptionCode) -> Vec<Ipv4Addr> {
        let (chunks, _) = self.bytes(code).as_chunks::<4>();
        let all = chunks.iter().take(MAX_ADDRESSES).copied().map(Ipv4Addr::from);
        unique(all.filter(|address| !address.is_unspecified()), |address| *address)
    }

    /// Returns a text option without the trailing NUL bytes that some servers add (RFC 2132 section 2).
    pub(crate) fn text(&self, code: OptionCode) -> Option<String> {
        let text = String::from_utf8_lossy(self.bytes(code));
        let text = text.trim_end_matches('\0');
        if text.is_empty() { None } else { Some(text.to_owned()) }
    }

    /// Returns the domains in option 119 (RFC 3397), or else those in option 15, which often lists several.
    pub(crate) fn search_domains(&self) -> Vec<String> {
        let mut decoder = BinDecoder::new(self.bytes(OptionCode::DomainSearch));
        let names = std::iter::from_fn(|| Name::read(&mut decoder).ok());
        let search = valid_domains(names.map(|name| name.to_ascii()));
        if !search.is_empty() {
            return search;
        }

        let text = self.text(OptionCode::DomainName).unwrap_or_default();
        valid_domains(text.split([' ', ',', '\0']).filter(|name| !name.is_empty()).map(str::to_owned))
    }

    /// Returns the first route to each destination in option 121 (RFC 3442), or else in option 249.
    pub(crate) fn routes(&self) -> Vec<LeaseRoute> {
        let standard = self.bytes(OptionCode::ClasslessStaticRoute);
        let mut rest = if standard.is_empty() { self.bytes(MICROSOFT_ROUTES) } else { standard };
        unique(std::iter::from_fn(|| take_route(&mut rest)), |route| route.destination)
    }
}

/// Removes one classless static route from the start of `bytes`. A next hop of 0.0.0.0 means on-link.
fn take_route(bytes: &mut &[u8]) -> Option<LeaseRoute> {
    let (length, rest) = bytes.split_first()?;
    let (significant, rest) = rest.split_at_checked(usize::from(*length).div_ceil(8))?;
    let (gateway, rest) = rest.split_first_chunk::<4>()?;

    let mut octets = [0; 4];
    octets.get_mut(..significant.len())?.copy_from_slice(significant);
    *bytes = rest;

    let destination = Ipv4Net::new(octets.into(), *length).ok()?;
    let next_hop = Ipv4Addr::from(*gateway);
    let gateway = if next_hop.is_unspecified() { None } else { Some(next_hop) };
    Some(LeaseRoute { destination: destination.trunc(), gateway })
}

/// Returns the names that are safe to write to `resolv.conf`, without their trailing dots.
fn valid_domains(names: impl Iterator<Item = String>) -> Vec<String> {
    let names = names.take(MAX_DOMAINS).map(|name| name.trim_end_matches('.').to_owned());
    unique(names.filter(|name| is_valid_domain(name)), String::clone)
}

fn is_valid_domain(name: &str) -> bool {
    let has_valid_bytes = name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
    has_valid_bytes && name.len() <= 253 && name.split('.').all(|label| (1..=63).contains(&label.len()))
}

/// Keeps the first item with each key.
fn unique<T, K: Ord>(items: impl Iterator<Item = T>, key: impl Fn(&T) -> K) -> Vec<T> {
    let mut seen = BTreeSet::new();
    let mut kept = Vec::new();
    for item in items {
        if seen.insert(key(&item)) {
            kept.push(item);
        }
    }
    kept
}
