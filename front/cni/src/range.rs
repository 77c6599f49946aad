//! Ranges of addresses, in the words of host-local and of whereabouts.

use crate::Error;
use crate::config::Range;
use ipnet::IpNet;
use model::AddressRange;
use std::net::IpAddr;

/// How many addresses within a range can be left out one by one.
const MOST_EXCLUDED: usize = 256;

/// A range, read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReadRange {
    pub(crate) subnet: IpNet,
    /// What is given out; none: all of it.
    pub(crate) range: Option<AddressRange>,
    pub(crate) gateway: Option<IpAddr>,
    /// Addresses between those that are given out.
    pub(crate) excluded: Vec<IpAddr>,
}

impl ReadRange {
    /// Reads a range that stands at `key`.
    ///
    /// # Errors
    /// [`Error::Config`], [`Error::Unsupported`].
    pub(crate) fn of(key: &str, range: &Range) -> Result<Self, Error> {
        let given =
            |text: &Option<String>| text.as_deref().map(str::trim).filter(|text| !text.is_empty()).map(str::to_owned);
        let (subnet, first, last) = match (given(&range.subnet), given(&range.range)) {
            (Some(_), Some(_)) => {
                return Err(Error::Config(format!("{key}: subnet and range are mutually exclusive")));
            }
            (None, Some(text)) => whereabouts(key, &text)?,
            (subnet, None) => (strict(key, &subnet.unwrap_or_default())?, None, None),
        };
        let address = |name: &str, text: Option<String>| {
            let Some(text) = text else { return Ok(None) };
            let read = text.parse::<IpAddr>().ok().filter(|a| subnet.contains(a));
            read.map(Some)
                .ok_or_else(|| Error::Config(format!("{key}.{name} {text:?}: expected an IP address in {subnet}")))
        };
        let first = address("rangeStart", given(&range.range_start))?.or(first);
        let last = address("rangeEnd", given(&range.range_end))?.or(last);
        let gateway = given(&range.gateway).map(|text| {
            let read = text.parse::<IpAddr>().ok().filter(|a| a.is_ipv6() == subnet.addr().is_ipv6());
            read.ok_or_else(|| {
                Error::Config(format!("{key}.gateway {text:?}: expected an IP address in the same family as {subnet}"))
            })
        });
        // The subnet's own first and last address are given to nobody anyway.
        let (first, last) = (first.unwrap_or(subnet.network()), last.unwrap_or(subnet.broadcast()));
        let span = AddressRange::span(first, last)
            .ok_or_else(|| Error::Config(format!("{key}: rangeStart {first} is greater than rangeEnd {last}")))?;
        let (span, excluded) = exclude(key, span, range.exclude.as_deref().unwrap_or_default())?;
        let range = Some(span).filter(|range| *range != AddressRange::Prefix(subnet));
        Ok(Self { subnet, range, gateway: gateway.transpose()?, excluded })
    }
}

/// host-local's prefix, which has no host bits.
fn strict(key: &str, text: &str) -> Result<IpNet, Error> {
    let subnet: IpNet = text
        .parse()
        .map_err(|_| Error::Config(format!("{key}.subnet {text:?}: expected a subnet such as 10.1.0.0/16")))?;
    if subnet != subnet.trunc() {
        return Err(Error::Config(format!("{key}.subnet {subnet} has host bits set; hint: use {}", subnet.trunc())));
    }
    Ok(subnet)
}

/// whereabouts' range: `10.1.0.7/16`, all of the prefix, or `10.1.0.5-10.1.0.9/16`.
fn whereabouts(key: &str, text: &str) -> Result<(IpNet, Option<IpAddr>, Option<IpAddr>), Error> {
    let wrong =
        || Error::Config(format!("{key}.range {text:?}: expected a range such as 10.1.0.0/16 or 10.1.0.5-10.1.0.9/16"));
    let Some((first, last)) = text.split_once('-') else {
        return text.parse::<IpNet>().map(|net| (net.trunc(), None, None)).map_err(|_| wrong());
    };
    let (first, last): (IpAddr, IpNet) =
        (first.trim().parse().map_err(|_| wrong())?, last.trim().parse().map_err(|_| wrong())?);
    if last.contains(&first) { Ok((last.trunc(), Some(first), Some(last.addr()))) } else { Err(wrong()) }
}

/// Takes prefixes out of a range: what is left of it, and the addresses that lie between those.
fn exclude(key: &str, range: AddressRange, prefixes: &[String]) -> Result<(AddressRange, Vec<IpAddr>), Error> {
    let mut holes: Vec<IpNet> = Vec::new();
    for text in prefixes {
        let read = text.trim().parse::<IpNet>().or_else(|_| text.trim().parse::<IpAddr>().map(IpNet::from));
        let hole = read.map_err(|_| {
            Error::Config(format!("{key}.exclude {text:?}: expected an IP address or a subnet such as 10.1.0.16/28"))
        })?;
        holes.push(hole.trunc());
    }
    let (mut first, mut last) = (range.first(), range.last());
    let nothing = || Error::Config(format!("{key}.exclude covers the entire range {range}"));
    // One may reach into the next.
    while let Some(hole) = holes.iter().find(|hole| hole.contains(&first)) {
        first = step(hole.broadcast(), true).filter(|next| *next <= last).ok_or_else(nothing)?;
    }
    while let Some(hole) = holes.iter().find(|hole| hole.contains(&last)) {
        last = step(hole.network(), false).filter(|next| *next >= first).ok_or_else(nothing)?;
    }
    let mut between: Vec<IpAddr> = Vec::new();
    for hole in holes.iter().filter(|hole| first < hole.network() && hole.network() < last) {
        let mut address = Some(hole.network());
        while let Some(next) = address.filter(|next| hole.contains(next)) {
            if between.len() == MOST_EXCLUDED {
                return Err(Error::Unsupported {
                    key: format!("{key}.exclude"),
                    value: hole.to_string(),
                    remedy: "exclude at most 256 addresses from the middle of a range, or narrow the range with \
                             rangeStart and rangeEnd",
                });
            }
            between.push(next);
            address = step(next, true);
        }
    }
    between.sort_unstable();
    between.dedup();
    Ok((AddressRange::span(first, last).ok_or_else(nothing)?, between))
}

/// The next address, or the one before.
fn step(address: IpAddr, up: bool) -> Option<IpAddr> {
    match address {
        IpAddr::V4(a) => {
            let bits = if up { a.to_bits().checked_add(1) } else { a.to_bits().checked_sub(1) };
            bits.map(|bits| IpAddr::V4(bits.into()))
        }
        IpAddr::V6(a) => {
            let bits = if up { a.to_bits().checked_add(1) } else { a.to_bits().checked_sub(1) };
            bits.map(|bits| IpAddr::V6(bits.into()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(range: &str, exclude: &[&str]) -> Result<(String, usize), u32> {
        let exclude = Some(exclude.iter().map(|text| (*text).to_owned()).collect());
        let range = Range { range: Some(range.into()), exclude, ..Range::default() };
        let read = ReadRange::of("ipam", &range).map_err(|error| error.code())?;
        Ok((read.range.map_or_else(|| read.subnet.to_string(), |range| range.to_string()), read.excluded.len()))
    }

    #[test]
    fn as_whereabouts_has_it() {
        for (range, exclude, expected, between) in [
            ("192.0.2.5/24", &[][..], "192.0.2.0/24", 0),
            ("192.0.2.5-192.0.2.9/24", &[], "192.0.2.5-192.0.2.9", 0),
            ("192.0.2.0/24", &["192.0.2.0/28", "192.0.2.16", "192.0.2.128/25"], "192.0.2.17-192.0.2.127", 0),
            ("192.0.2.0/24", &["192.0.2.64/30", "192.0.2.66/32"], "192.0.2.0/24", 4),
            ("192.0.2.5-192.0.2.9/24", &["198.51.100.0/24"], "192.0.2.5-192.0.2.9", 0),
            ("2001:db8::/64", &["2001:db8::/120"], "2001:db8::100-2001:db8::ffff:ffff:ffff:ffff", 0),
        ] {
            assert_eq!(read(range, exclude), Ok((expected.to_owned(), between)), "{range} {exclude:?}");
        }
        for (range, exclude, code) in [
            ("192.0.2.9-192.0.2.5/24", &[][..], 7),
            ("192.0.1.9-192.0.2.5/24", &[], 7),
            ("192.0.2.0", &[], 7),
            ("192.0.2.0/24", &["x"], 7),
            ("192.0.2.0/24", &["192.0.2.0/25", "192.0.2.128/25"], 7),
            ("10.0.0.0/8", &["10.1.0.0/16"], 2),
        ] {
            assert_eq!(read(range, exclude), Err(code), "{range} {exclude:?}");
        }
    }
}
