//! Reports drift in the tunnel, and tests whether other hosts are reachable through it.

use std::time::Duration;

use kernel::WireguardLink;
use model::view::Finding;
use model::{FindingCode, HostId, Problem, Subject};
use plan::wireguard::{Change, address};

use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::managers::wireguard::{WireguardManager, kernel_peers, record, silence, tunnel};
use crate::{Error, findings};

impl WireguardManager {
    /// Warns if the tunnel uses wireguard-go.
    pub(crate) fn warning(&self, cx: &Context) -> Option<Finding> {
        if !self.members.lock().link.as_ref()?.userspace {
            return None;
        }
        Some(Finding::new(
            FindingCode::WireguardUserspace,
            Subject::Tunnel,
            &cx.this_host.name,
            tunnel::USERSPACE_WARNING,
        ))
    }

    /// Reports what is missing from the tunnel.
    pub(super) fn check_tunnel(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        let state = self.tunnel.lock();
        if self.members.lock().active.is_empty() {
            return Ok(Vec::new());
        }

        let finding = |code, problem: String| Finding::new(code, Subject::Tunnel, &cx.this_host.name, problem);
        let drift =
            |problem: String| finding(FindingCode::ConfigurationDrift, format!("{problem}; hint: {AUTO_REPAIR_HINT}"));
        let Some(namespace) = tunnel::transit_namespace(cx) else {
            return Ok(vec![drift("transit namespace is missing".into())]);
        };
        let link = match tunnel::link_drift(cx, namespace) {
            Ok((link, ops)) if ops.is_empty() => link,
            Ok((link, ops)) => return Ok(vec![drift(format!("{}: {}", link.name, findings::changes(&ops)))]),
            Err(error) => return Ok(vec![finding(FindingCode::ConfigurationDrift, error.to_string())]),
        };

        let mut findings = Vec::new();
        if state.key.as_ref().is_some_and(|key| !self.is_published(cx, key)) {
            let problem = "this host's public key is not in the store; hint: check that the store is reachable";
            findings.push(finding(FindingCode::WireguardKeyMissing, problem.into()));
        }

        let members = self.members.lock();
        match cx.kernel.wireguard(&link) {
            Ok(device) => {
                let mut changes = match &state.key {
                    Some(key) => tunnel::device_drift(cx, &device, key),
                    None => Vec::new(),
                };
                changes.extend(kernel_peers::peer_drift(cx, &members, &device));
                findings.extend(changes.into_iter().filter_map(describe).map(drift));
            }
            Err(error) => findings.push(finding(FindingCode::InspectionFailed, error.to_string())),
        }
        Ok(findings)
    }

    /// Returns whether the interface has a peer for `host`, whatever the records say.
    pub(crate) fn has_configured_peer(&self, cx: &Context, host: &HostId) -> Result<bool, Error> {
        let Some(link) = self.members.lock().link.clone() else { return Ok(false) };
        let device = cx.kernel.wireguard(&link).map_err(Error::kernel("inspect", &link.name))?;
        Ok(device.by_address().contains_key(&address(host).into()))
    }

    /// Returns the interface if `host` is one of its peers.
    fn link_to(&self, host: &HostId) -> Option<WireguardLink> {
        let members = self.members.lock();
        if members.is_peer(host) { members.link.clone() } else { None }
    }

    /// Sends echo requests to `host` through the tunnel. Returns `None` if it is not a peer.
    ///
    /// A reply needs no daemon, and unlike a probe of the host's advertised address, it works through NAT.
    pub(crate) fn probe_peer(&self, cx: &Context, host: &HostId, timeout: Duration) -> Option<Result<(), Problem>> {
        self.probe_peer_with_size(cx, host, 0, timeout)
    }

    /// Works like [`Self::probe_peer`], with packets of at least `size` bytes before encryption.
    pub(crate) fn probe_peer_with_size(
        &self,
        cx: &Context,
        host: &HostId,
        size: u32,
        timeout: Duration,
    ) -> Option<Result<(), Problem>> {
        let link = self.link_to(host)?;
        Some(match cx.kernel.probe_wireguard(&link, address(host).into(), size, timeout) {
            Ok(true) => Ok(()),
            Ok(false) => {
                let record = self.members.lock().records.get(host).copied();
                Err(silence::problem(cx, host, record))
            }
            Err(error) => Err(Problem::new(FindingCode::InspectionFailed, error)),
        })
    }
}

/// Describes the drift that `change` would repair. A learned endpoint that has expired is not drift.
fn describe(change: Change) -> Option<String> {
    match change {
        Change::SetPrivateKey(_) => Some("private key was changed".into()),
        Change::SetPort(port) => Some(format!("UDP port is not {port}")),
        Change::PutPeer { address: None, endpoint: Some(_), .. } => None,
        Change::PutPeer { key, .. } => Some(format!("peer {} is missing or was modified", record::encode_key(key.0))),
        Change::RemovePeer(key) => Some(format!("unexpected peer {}", record::encode_key(key.0))),
    }
}
