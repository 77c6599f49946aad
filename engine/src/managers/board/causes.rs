//! Decides which faults are only symptoms or repetitions of others.

use std::collections::BTreeMap;

use model::view::Finding;
use model::{Severity, Subject};

use crate::context::Context;
use crate::managers::board::outcome::{Culprit, Fault};

/// How the subjects on this host contain each other: a parent interface has networks, and a network has endpoints.
#[derive(Default)]
pub(super) struct Layout {
    host: String,
    /// The parent interface of each network that has one.
    parents: BTreeMap<String, String>,
    /// The networks of each container.
    networks: BTreeMap<String, Vec<String>>,
}

impl Layout {
    pub(super) fn read(cx: &Context) -> Self {
        let registry = cx.registry.lock();
        let mut layout = Self { host: cx.this_host.name.clone(), ..Self::default() };
        for network in registry.ready_networks() {
            if let Some(parent) = &network.parent {
                layout.parents.insert(network.name.to_string(), parent.to_string());
            }
            for endpoint in registry.endpoints.on(&network.id) {
                layout.networks.entry(endpoint.display_name()).or_default().push(network.name.to_string());
            }
        }
        layout
    }

    /// Returns whether the subject of `outer` is that of `inner`, or something that the latter depends on.
    pub(super) fn contains(&self, outer: &Finding, inner: &Finding) -> bool {
        let has_same_name = outer.name == inner.name;
        let networks = self.networks_of(inner);
        match (outer.object, inner.object) {
            (Subject::Host, _) if outer.name == self.host => true,
            (one, other) if one == other => has_same_name,
            (Subject::Host | Subject::Member, Subject::Host | Subject::Member) | (Subject::Parent, Subject::Link) => {
                has_same_name
            }
            // Any host may run the store, and the whole host uses the others.
            (Subject::Host | Subject::Member, Subject::Store)
            | (Subject::Link | Subject::Egress | Subject::Tunnel | Subject::Dns | Subject::Store, _) => true,
            (Subject::Parent, _) => networks.iter().any(|network| self.parents.get(network) == Some(&outer.name)),
            // The host's own address comes from the same LAN.
            (Subject::Network, Subject::Link) => self.parents.get(&outer.name) == Some(&inner.name),
            (Subject::Network | Subject::Overlay, _) => networks.contains(&outer.name),
            _ => false,
        }
    }

    fn networks_of<'a>(&'a self, finding: &'a Finding) -> &'a [String] {
        match finding.object {
            Subject::Network | Subject::Overlay => std::slice::from_ref(&finding.name),
            Subject::Endpoint => self.networks.get(&finding.name).map(Vec::as_slice).unwrap_or_default(),
            _ => &[],
        }
    }

    /// Returns whether `symptom` follows from `cause`.
    pub(super) fn explains(&self, cause: &Fault, symptom: &Fault) -> bool {
        // A proven fault is the likely reason for any unexplained silence.
        if symptom.finding.code.severity() == Severity::Inconclusive {
            return cause.finding.code.is_fault();
        }
        if !symptom.finding.code.is_caused_by(cause.finding.code) {
            return false;
        }

        let is_behind = symptom.router.is_some_and(|router| cause.culprits.contains(&Culprit::Machine(router)));
        is_behind || share_culprit(cause, symptom) || self.contains(&cause.finding, &symptom.finding)
    }

    /// Returns whether `outer` reports the problem of `inner`, for the same subject or a larger one.
    pub(super) fn includes(&self, outer: &Finding, inner: &Finding) -> bool {
        outer.code == inner.code && self.contains(outer, inner)
    }

    /// Returns the faults to report, in their original order. Each comes with the key of the result that has it. The
    /// faults of one result never count as repetitions of each other.
    pub(super) fn select<'a, K: PartialEq + Copy>(&self, faults: &[(K, &'a Fault)]) -> Vec<(K, &'a Fault)> {
        let mut selected: Vec<(K, &Fault)> = Vec::new();
        for &(key, fault) in faults {
            let finding = &fault.finding;
            let is_symptom = faults.iter().any(|(_, cause)| self.explains(cause, fault));
            let is_part = faults.iter().any(|(other_key, other)| {
                *other_key != key && self.includes(&other.finding, finding) && !self.contains(finding, &other.finding)
            });
            let is_repetition = selected.iter().any(|(earlier_key, earlier)| {
                *earlier_key != key && (self.includes(&earlier.finding, finding) || share_culprit(earlier, fault))
            });

            if !is_symptom && !is_part && !is_repetition {
                selected.push((key, fault));
            }
        }
        selected
    }
}

fn share_culprit(one: &Fault, other: &Fault) -> bool {
    one.culprits.iter().any(|culprit| other.culprits.contains(culprit))
}

#[cfg(test)]
mod tests {
    use model::FindingCode as Code;

    use super::*;

    fn fault(code: Code, object: Subject, name: &str) -> Fault {
        Finding::new(code, object, name, "").into()
    }

    /// Returns the indexes of the faults that h0 reports, where `web` is on `lan` and eth0, and `iot` is on eth1.
    fn select(faults: &[Fault]) -> Vec<usize> {
        let layout = Layout {
            host: "h0".into(),
            parents: [("lan".into(), "eth0".into()), ("iot".into(), "eth1".into())].into(),
            networks: [("web".into(), vec!["lan".into()])].into(),
        };
        let keyed: Vec<_> = faults.iter().enumerate().collect();
        layout.select(&keyed).into_iter().map(|(index, _)| index).collect()
    }

    #[test]
    fn cause_hides_only_the_symptoms_of_the_subjects_that_it_contains() {
        let faults = [
            fault(Code::GatewayUnreachable, Subject::Network, "lan"),
            fault(Code::DhcpLeaseExpired, Subject::Endpoint, "web"),
            fault(Code::ParentNoCarrier, Subject::Parent, "eth0"),
            fault(Code::GatewayUnreachable, Subject::Network, "iot"),
            fault(Code::AddressConflict, Subject::Endpoint, "web"),
        ];
        assert_eq!(select(&faults), [2, 3, 4]);
    }

    #[test]
    fn dead_router_is_one_finding_but_another_dead_server_is_a_second() {
        let router = [192, 168, 1, 1].into();
        let on_router = |code, name| Fault::of(Culprit::Machine(router), fault(code, Subject::Network, name).finding);
        let faults = [
            Fault { router: Some(router), ..fault(Code::DnsUpstreamUnreachable, Subject::Dns, "9.9.9.9") },
            fault(Code::DhcpServerUnreachable, Subject::Network, "lan"),
            on_router(Code::GatewayUnreachable, "lan"),
            on_router(Code::GatewayUnreachable, "iot"),
            fault(Code::DnsUpstreamUnreachable, Subject::Dns, "10.0.0.53"),
            fault(Code::CheckInconclusive, Subject::Network, "lan"),
        ];
        assert_eq!(select(&faults), [2, 4]);
    }

    #[test]
    fn dead_voter_is_one_finding_but_another_dead_host_is_a_second() {
        let faults = [
            fault(Code::StoreUnreachable, Subject::Store, "etcd"),
            fault(Code::HostUnreachable, Subject::Host, "vps"),
            fault(Code::WireguardPeerUnreachable, Subject::Host, "vps"),
            fault(Code::StoreMemberDown, Subject::Member, "vps"),
            fault(Code::HostUnreachable, Subject::Host, "h2"),
        ];
        assert_eq!(select(&faults), [3, 4]);
    }

    #[test]
    fn problem_that_two_tests_find_is_reported_for_the_larger_subject() {
        let on_network = fault(Code::MacAddressFiltered, Subject::Network, "lan");
        let on_parent = fault(Code::MacAddressFiltered, Subject::Parent, "eth0");
        assert_eq!(select(&[on_network, on_parent.clone(), on_parent]), [1]);
    }
}
