//! Group membership messages: IGMP (RFC 2236 and RFC 3376) and its IPv6 equivalent, MLD (RFC 2710 and RFC 3810).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use etherparse::igmp::{GroupAddress, MaxResponseCode, MembershipQueryWithSourcesHeader};
use etherparse::{
    Icmpv6Slice, Icmpv6Type, IgmpHeader, IgmpType, IpDscp, IpHeaders, IpNumber, Ipv4Header, Ipv6Extensions, Ipv6Header,
    Ipv6RawExtHeader, PacketBuilder,
};
use model::MacAddr;

use crate::build::encode;
use crate::{Ethernet, protocol};

// etherparse has no types for MLD.
const MLD_QUERY: u8 = 130;
const MLD_V1_REPORT: u8 = 131;
const MLD_DONE: u8 = 132;
const MLD_V2_REPORT: u8 = 143;

// Record types (RFC 3376 section 4.2.12).
const MODE_IS_INCLUDE: u8 = 1;
const MODE_IS_EXCLUDE: u8 = 2;
const CHANGE_TO_INCLUDE_MODE: u8 = 3;
const CHANGE_TO_EXCLUDE_MODE: u8 = 4;
const ALLOW_NEW_SOURCES: u8 = 5;

/// The IPv4 Router Alert option (RFC 2113).
const ROUTER_ALERT_V4: [u8; 4] = [0x94, 4, 0, 0];
/// The hop-by-hop options of MLD: Router Alert (RFC 2711) and padding.
const ROUTER_ALERT_V6: [u8; 6] = [5, 2, 0, 0, 1, 0];
/// The DSCP of IGMP messages, "internetwork control" (RFC 3376 section 4).
const INTERNETWORK_CONTROL: u8 = 48;
const QUERY_HOP_LIMIT: u8 = 1;

/// The number of times that a member repeats the report of a change, which a query sets (RFC 3376 section 8.1).
const ROBUSTNESS: u8 = 2;

/// An IGMP or MLD message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// A query that was sent to all stations.
    Query,
    /// A report or a leave message.
    Report {
        /// The sender's MAC address.
        station: MacAddr,
        /// Each group, and whether the sender is a member. Source filters count as membership of the whole group.
        groups: Vec<(IpAddr, bool)>,
    },
}

impl Message {
    /// Parses an untagged Ethernet frame. Returns `None` if it is malformed or contains another kind of message.
    pub fn parse(frame: &[u8]) -> Option<Self> {
        let ethernet = Ethernet::parse(frame)?;
        let packet = ethernet.whole_ip()?;
        let message = if packet.source.is_ipv4() {
            Self::parse_igmp(ethernet.source, packet.payload_of(protocol::IGMP)?)?
        } else {
            Self::parse_mld(ethernet.source, packet.payload_of(protocol::ICMPV6)?)?
        };
        if message == Self::Query && !ethernet.destination.is_multicast() {
            return None;
        }
        Some(message)
    }

    fn parse_igmp(station: MacAddr, bytes: &[u8]) -> Option<Self> {
        let (header, body) = IgmpHeader::from_slice(bytes).ok()?;
        let groups = match header.igmp_type {
            IgmpType::MembershipQuery(_) | IgmpType::MembershipQueryWithSources(_) => return Some(Self::Query),
            IgmpType::MembershipReportV1(report) => vec![(report.group_address.octets.into(), true)],
            IgmpType::MembershipReportV2(report) => vec![(report.group_address.octets.into(), true)],
            IgmpType::LeaveGroup(leave) => vec![(leave.group_address.octets.into(), false)],
            IgmpType::MembershipReportV3(report) => records::<4>(report.num_of_records, body)?,
            IgmpType::Unknown(_) => return None,
        };
        Some(Self::report(station, groups))
    }

    fn parse_mld(station: MacAddr, bytes: &[u8]) -> Option<Self> {
        let message = Icmpv6Slice::from_slice(bytes).ok()?;
        let groups = match message.type_u8() {
            MLD_QUERY => return Some(Self::Query),
            kind @ (MLD_V1_REPORT | MLD_DONE) => {
                let group = *message.payload().first_chunk::<16>()?;
                vec![(group.into(), kind != MLD_DONE)]
            }
            MLD_V2_REPORT => {
                let [_, _, high, low] = message.bytes5to8();
                records::<16>(u16::from_be_bytes([high, low]), message.payload())?
            }
            _ => return None,
        };
        Some(Self::report(station, groups))
    }

    /// Creates a report of those `groups` that are multicast addresses.
    fn report(station: MacAddr, mut groups: Vec<(IpAddr, bool)>) -> Self {
        groups.retain(|(group, _)| group.is_multicast());
        Self::Report { station, groups }
    }
}

/// Reads the group records of an IGMPv3 or MLDv2 report. They differ only in the length `N` of an address.
fn records<const N: usize>(count: u16, mut rest: &[u8]) -> Option<Vec<(IpAddr, bool)>>
where
    IpAddr: From<[u8; N]>,
{
    let mut groups = Vec::new();
    for _ in 0..count {
        let (&[kind, auxiliary_words, high, low], record) = rest.split_first_chunk::<4>()?;
        let (&group, record) = record.split_first_chunk::<N>()?;
        let sources = usize::from(u16::from_be_bytes([high, low]));
        match kind {
            MODE_IS_INCLUDE | CHANGE_TO_INCLUDE_MODE => groups.push((group.into(), sources > 0)),
            MODE_IS_EXCLUDE | CHANGE_TO_EXCLUDE_MODE | ALLOW_NEW_SOURCES => groups.push((group.into(), true)),
            // After BLOCK_OLD_SOURCES, the station may still want other sources.
            _ => {}
        }
        rest = record.get(N * sources + 4 * usize::from(auxiliary_words)..)?;
    }
    Some(groups)
}

/// A general query, which asks its receivers to report all of their groups.
#[derive(Debug, Clone, Copy)]
pub struct Query {
    /// The source MAC address.
    pub source: MacAddr,
    /// The time over which the receivers spread their reports, at most 12.7 seconds.
    pub response_time: Duration,
    /// The time between periodic queries, at most 127 seconds.
    pub interval: Duration,
}

impl Query {
    /// The MAC address of 224.0.0.1, the group of all IPv4 systems.
    pub const ALL_SYSTEMS: MacAddr = MacAddr([0x01, 0x00, 0x5e, 0, 0, 1]);

    /// Builds an IGMPv3 query from 0.0.0.0, which marks it as coming from a switch (RFC 4541 section 2.1.1).
    pub fn igmp(&self, destination: MacAddr) -> Vec<u8> {
        let tenths = (self.response_time.as_millis() / 100).min(127) as u8;
        let query = IgmpType::MembershipQueryWithSources(MembershipQueryWithSourcesHeader {
            max_response_code: MaxResponseCode(tenths),
            group_address: GroupAddress::new([0; 4]),
            raw_byte_8: ROBUSTNESS,
            qqic: self.interval_code(),
            num_of_sources: 0,
        });
        let header = Ipv4Header {
            dscp: IpDscp::try_new(INTERNETWORK_CONTROL).unwrap_or_default(),
            time_to_live: QUERY_HOP_LIMIT,
            destination: Ipv4Addr::new(224, 0, 0, 1).octets(),
            options: ROUTER_ALERT_V4.into(),
            ..Ipv4Header::default()
        };

        let ip = IpHeaders::Ipv4(header, Default::default());
        let builder = PacketBuilder::ethernet2(self.source.0, destination.0).ip(ip).igmp(query);
        encode(|frame| builder.write_to_vec(frame, &[]))
    }

    /// Builds an MLDv2 query. Its source is fe80::, because receivers require a link-local address.
    pub fn mld(&self, destination: MacAddr) -> Vec<u8> {
        let [high, low] = (self.response_time.as_millis().min(0x7fff) as u16).to_be_bytes();
        let query = Icmpv6Type::Unknown { type_u8: MLD_QUERY, code_u8: 0, bytes5to8: [high, low, 0, 0] };
        let source_count = [0; 2];
        let body = [&Ipv6Addr::UNSPECIFIED.octets()[..], &[ROBUSTNESS, self.interval_code()], &source_count].concat();

        let header = Ipv6Header {
            hop_limit: QUERY_HOP_LIMIT,
            source: Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0).octets(),
            destination: Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1).octets(),
            ..Ipv6Header::default()
        };
        let hop_by_hop_options = Ipv6RawExtHeader::new_raw(IpNumber::IPV6_ICMP, &ROUTER_ALERT_V6).ok();
        let ip = IpHeaders::Ipv6(header, Ipv6Extensions { hop_by_hop_options, ..Ipv6Extensions::default() });
        let builder = PacketBuilder::ethernet2(self.source.0, destination.0).ip(ip).icmpv6(query);
        encode(|frame| builder.write_to_vec(frame, &body))
    }

    fn interval_code(&self) -> u8 {
        self.interval.as_secs().min(127) as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATION: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);
    const QUERY: Query =
        Query { source: STATION, response_time: Duration::from_secs(1), interval: Duration::from_secs(60) };

    /// Replaces the message of a query with `body`.
    fn frame(ipv6: bool, body: &[u8]) -> Vec<u8> {
        let (mut frame, start, length_at, counted) =
            if ipv6 { (QUERY.mld(STATION), 62, 18, 8) } else { (QUERY.igmp(STATION), 38, 16, 24) };
        frame.truncate(start);
        frame[length_at..length_at + 2].copy_from_slice(&(counted + body.len() as u16).to_be_bytes());
        [&frame, body].concat()
    }

    fn report(groups: &[(&str, bool)]) -> Option<Message> {
        let groups = groups.iter().map(|(group, is_member)| (group.parse().unwrap(), *is_member)).collect();
        Some(Message::Report { station: STATION, groups })
    }

    #[test]
    fn queries_have_the_router_alert_option_and_valid_checksums() {
        let igmp = QUERY.igmp(STATION);
        assert_eq!(igmp[14..24], [0x46, 0xc0, 0, 36, 0, 0, 0x40, 0, 1, 2]);
        assert_eq!(igmp[34..40], [0x94, 4, 0, 0, 0x11, 10]);
        assert_eq!(igmp[42..], [0, 0, 0, 0, 2, 60, 0, 0]);
        assert_eq!([&igmp[14..38], &igmp[38..]].map(crate::internet_checksum), [0, 0]);

        let mld = QUERY.mld(STATION);
        assert_eq!(mld[18..22], [0, 36, 0, 1]);
        assert_eq!(mld[54..63], [58, 0, 5, 2, 0, 0, 1, 0, 130]);
        assert_eq!(crate::icmpv6_checksum("fe80::".parse().unwrap(), "ff02::1".parse().unwrap(), &mld[62..]), 0);
    }

    #[test]
    fn only_queries_to_all_stations_count() {
        for build in [Query::igmp, Query::mld] {
            assert_eq!(Message::parse(&build(&QUERY, Query::ALL_SYSTEMS)), Some(Message::Query));
            assert_eq!(Message::parse(&build(&QUERY, STATION)), None);
        }
    }

    #[test]
    fn reports_of_all_versions_are_parsed() {
        let v6 = "ff05::9".parse::<Ipv6Addr>().unwrap().octets();
        for (ipv6, body, expected) in [
            (false, vec![0x16, 0, 0, 0, 239, 1, 1, 1], report(&[("239.1.1.1", true)])),
            (false, vec![0x17, 0, 0, 0, 239, 1, 1, 1], report(&[("239.1.1.1", false)])),
            (false, vec![0x16, 0, 0, 0, 10, 1, 1, 1], report(&[])),
            (true, [&[131, 0, 0, 0, 0, 0, 0, 0][..], &v6].concat(), report(&[("ff05::9", true)])),
            (true, [&[143, 0, 0, 0, 0, 0, 0, 1, 3, 0, 0, 0][..], &v6].concat(), report(&[("ff05::9", false)])),
        ] {
            assert_eq!(Message::parse(&frame(ipv6, &body)), expected, "{body:?}");
        }
    }

    #[test]
    fn records_with_sources_are_parsed_and_truncated_ones_rejected() {
        let body = [
            &[0x22, 0, 0, 0, 0, 0, 0, 3][..],
            &[1, 0, 0, 1, 232, 1, 1, 1, 10, 0, 0, 1],
            &[6, 0, 0, 1, 232, 1, 1, 2, 10, 0, 0, 1],
            &[4, 0, 0, 0, 239, 1, 1, 3],
        ]
        .concat();
        assert_eq!(Message::parse(&frame(false, &body)), report(&[("232.1.1.1", true), ("239.1.1.3", true)]));
        for length in 0..body.len() {
            assert_eq!(Message::parse(&frame(false, &body[..length])), None);
        }
    }
}
