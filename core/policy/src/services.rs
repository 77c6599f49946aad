//! Sets of IP protocols and destination ports.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;

use model::{PortMap, PortProtocol};

/// The protocols that have a name in policy files, with their IANA numbers. `ICMP` also stands for ICMPv6.
pub(crate) const PROTOCOLS: [(&str, u8); 9] = [
    ("TCP", TCP),
    ("UDP", UDP),
    ("SCTP", SCTP),
    ("ICMP", ICMP),
    ("ICMPv6", ICMPV6),
    ("VRRP", 112),
    ("GRE", 47),
    ("ESP", 50),
    ("AH", 51),
];
pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;
pub(crate) const SCTP: u8 = 132;
pub(crate) const ICMP: u8 = 1;
pub(crate) const ICMPV6: u8 = 58;
pub(crate) const ALL_PORTS: RangeInclusive<u16> = 0..=u16::MAX;

/// Every combination of a range of IP protocols and a range of destination ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Services {
    /// One IP protocol number, or all of them.
    pub protocols: RangeInclusive<u8>,
    /// The destination ports. For a protocol without ports, this is the whole range.
    pub ports: RangeInclusive<u16>,
}

impl Services {
    /// All protocols and ports.
    pub const ALL: Self = Self { protocols: 0..=u8::MAX, ports: ALL_PORTS };

    /// Returns whether the set contains a packet's protocol and destination port.
    pub fn contains(&self, protocol: u8, port: u16) -> bool {
        self.protocols.contains(&protocol) && self.ports.contains(&port)
    }

    /// Returns the services to which clients connect to reach these ones, if `map` translates their ports.
    pub(crate) fn behind(&self, map: &PortMap) -> Vec<Self> {
        let protocol = PortProtocol::ALL.into_iter().find(|protocol| self.protocols.contains(&protocol.number()));
        let Some(protocol) = protocol else { return vec![self.clone()] };
        if self.ports == ALL_PORTS {
            return vec![self.clone()];
        }

        let mut ports: BTreeSet<u16> = self.ports.clone().collect();
        for (published, own) in map.pairs(protocol) {
            if self.ports.contains(&own) {
                ports.insert(published);
            } else {
                ports.remove(&published);
            }
        }

        let mut runs: Vec<Self> = Vec::new();
        for port in ports {
            match runs.last_mut() {
                Some(run) if *run.ports.end() == port - 1 => run.ports = *run.ports.start()..=port,
                _ => runs.push(Self { protocols: self.protocols.clone(), ports: port..=port }),
            }
        }
        runs
    }

    /// Returns the bounds, for use as a sort key.
    pub(crate) fn bounds(&self) -> (u8, u8, u16, u16) {
        (*self.protocols.start(), *self.protocols.end(), *self.ports.start(), *self.ports.end())
    }
}

/// Returns the union of `services` as sorted sets that do not overlap.
pub(crate) fn union<'a>(services: impl IntoIterator<Item = &'a Services>) -> Vec<Services> {
    let mut sorted: Vec<&Services> = services.into_iter().collect();
    if sorted.iter().any(|services| **services == Services::ALL) {
        return vec![Services::ALL];
    }
    sorted.sort_by_key(|services| services.bounds());

    let mut merged: Vec<Services> = Vec::new();
    for next in sorted {
        match merged.last_mut() {
            Some(last) if last.protocols == next.protocols && next.ports.start() <= last.ports.end() => {
                last.ports = *last.ports.start()..=*last.ports.end().max(next.ports.end());
            }
            _ => merged.push(next.clone()),
        }
    }
    merged
}

impl fmt::Display for Services {
    /// Formats the set as `TCP/80`, `UDP/5000-5010`, `VRRP` or `protocol 89`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::ALL {
            return f.write_str("all ports");
        }

        let (protocol, _, first, last) = self.bounds();
        let Some((name, _)) = PROTOCOLS.iter().find(|(_, number)| *number == protocol) else {
            return write!(f, "protocol {protocol}");
        };
        if self.ports == ALL_PORTS {
            f.write_str(name)
        } else if first == last {
            write!(f, "{name}/{first}")
        } else {
            write!(f, "{name}/{first}-{last}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_port_is_allowed_exactly_if_its_target_is() {
        let map = PortMap::new(&["80:81", "81:80", "90-92:8000-8002", "85:9/udp"].map(|text| text.parse().unwrap()));
        for ports in [80..=80, 81..=91, 8001..=9000, 90..=92, 0..=9, ALL_PORTS] {
            let own = Services { protocols: TCP..=TCP, ports };
            let outside = own.behind(&map);
            for port in ALL_PORTS {
                let is_allowed = outside.iter().any(|services| services.contains(TCP, port));
                assert_eq!(is_allowed, own.contains(TCP, map.target(PortProtocol::Tcp, port)), "{own} {port}");
            }
        }
        assert_eq!(Services::ALL.behind(&map), [Services::ALL]);
    }
}
