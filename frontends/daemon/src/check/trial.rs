//! The attempt to use something that a network promises to a container.

use std::net::IpAddr;

use explain::Request;
use model::FindingCode as Code;

use crate::check::sample::Subject;

/// A guarantee of a network. Later promises can depend on earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Promise {
    Gateway,
    /// A gateway that answers ARP also exchanges IP packets with the container.
    GatewayTraffic,
    HostAccess,
    Egress,
    Peer,
    Name,
    LocalName,
    Upstream,
}

impl Promise {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Gateway => "gateway",
            Self::GatewayTraffic => "gateway traffic",
            Self::HostAccess => "host access",
            Self::Egress => "egress",
            Self::Peer => "overlay traffic",
            Self::Name => "container name",
            Self::LocalName => ".local name",
            Self::Upstream => "upstream DNS",
        }
    }

    pub(super) fn code(self) -> Code {
        match self {
            Self::Gateway | Self::GatewayTraffic => Code::GatewayUnreachable,
            Self::HostAccess => Code::HostAccessUnavailable,
            Self::Egress => Code::EgressBlocked,
            Self::Peer => Code::OverlayTrafficLost,
            Self::Name | Self::LocalName => Code::DnsLookupFailed,
            Self::Upstream => Code::DnsUpstreamUnreachable,
        }
    }

    /// Returns the findings about the host that already explain a failure.
    pub(super) fn known_causes(self) -> &'static [Code] {
        match self {
            Self::Gateway => &[Code::ConfigurationDrift],
            Self::GatewayTraffic => &[Code::ConfigurationDrift, Code::AddressConflict],
            Self::HostAccess => &[Code::ConfigurationDrift],
            Self::Egress => &[Code::ConfigurationDrift, Code::EgressBlocked],
            Self::Peer => &[Code::ConfigurationDrift, Code::MtuMismatch, Code::StoreUnreachable],
            Self::Name | Self::LocalName => &[Code::DnsNotRunning],
            Self::Upstream => &[Code::DnsNotRunning, Code::DnsUpstreamUnreachable, Code::UnderlayDown],
        }
    }

    /// Returns whether the probe is a ping, which a healthy container may ignore.
    pub(super) fn uses_ping(self) -> bool {
        matches!(self, Self::GatewayTraffic | Self::HostAccess | Self::Egress | Self::Peer)
    }
}

pub(super) struct Trial<'a> {
    pub(super) subject: &'a Subject<'a>,
    pub(super) promise: Promise,
    pub(super) outcome: Outcome<'a>,
}

impl Trial<'_> {
    pub(super) fn has_failed(&self) -> bool {
        matches!(self.outcome, Outcome::Failed(_))
    }
}

pub(super) enum Outcome<'a> {
    Passed,
    /// There is no result, for this reason.
    Untested(String),
    /// The promise seems broken, but there is no proof. The message has the symptom and a hint.
    Inconclusive(String),
    Failed(Failure<'a>),
}

/// A probe that got no reply. It becomes a finding only after a diagnosis and another attempt.
pub(super) struct Failure<'a> {
    /// The symptom, with the hint for when the diagnosis has no fix.
    pub(super) message: String,
    /// The address that did not respond.
    pub(super) target: IpAddr,
    /// The question for `explain`.
    pub(super) request: Request,
    /// Repeats the probe, and returns whether it got a reply.
    pub(super) retry: Box<dyn Fn() -> bool + Send + Sync + 'a>,
}
