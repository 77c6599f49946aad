//! Chooses the change that lets a blocked flow pass.
//!
//! It is a narrow exception instead of the deletion of the rule, which may protect other services.

use explain::remedy::{Chain, Packet, Remedy};

use crate::firewall::events::Hit;
use crate::firewall::{Direction, Flow, Owner, Protocol};

/// Returns the exception for a packet that `chain` dropped, in the tool that manages the chain. `accepts_replies` is
/// whether the chain accepts established connections before it drops.
pub(crate) fn exception(flow: &Flow, hit: &Hit, owner: Owner, chain: Chain, accepts_replies: bool) -> Option<Remedy> {
    let chain = match owner {
        Owner::Trunkline => return None,
        // Docker rewrites its own chains, and evaluates DOCKER-USER before them.
        Owner::Docker if chain.iptables && chain.table == "filter" => Chain { name: "DOCKER-USER".into(), ..chain },
        _ => chain,
    };

    let protocol = match flow.protocol {
        Protocol::Tcp => explain::Protocol::Tcp,
        Protocol::Udp => explain::Protocol::Udp,
        Protocol::Icmp => explain::Protocol::Icmp,
        Protocol::Neighbor if owner == Owner::Firewalld => return None,
        Protocol::Neighbor => {
            let family = explain::Family::of(flow.destination);
            return Some(Remedy::AcceptNeighbors(chain, family));
        }
    };

    let headers = hit.headers?;
    let hook = hit.hook.clone().unwrap_or_default();
    let is_reply = hit.direction == Direction::Reply;
    let ports = if flow.protocol == Protocol::Icmp { None } else { headers.ports };
    let port = ports.map(|(source, destination)| if is_reply { source } else { destination });
    let is_tracked = matches!(hit.place.family, "ip" | "ip6" | "inet") && matches!(&*hook, "input" | "forward");

    let source = headers.source;
    let destination = headers.destination;
    let packet = Packet { source, destination, protocol, port, is_reply, established: is_reply && is_tracked };
    let reply = Packet { source: destination, destination: source, is_reply: true, established: true, ..packet };

    match owner {
        Owner::Firewalld if is_reply => None,
        Owner::Firewalld => Some(Remedy::Firewalld(hook, packet)),
        Owner::Ufw if !is_reply && port.is_some() => Some(Remedy::Ufw(hook, packet)),
        _ => {
            // Replies pass through the same chain.
            let blocks_replies = !is_reply && is_tracked && hook == "forward" && !accepts_replies;
            let packets = if blocks_replies { vec![reply, packet] } else { vec![packet] };
            Some(Remedy::Accept(chain, packets))
        }
    }
}
