//! Derives etcd's configuration.
//!
//! It is passed in environment variables, because systemd can restart an upgraded etcd before the daemon has adapted
//! them. etcd ignores variables that it does not know, but rejects unknown flags.

use std::net::{IpAddr, SocketAddr};

use crate::error::Result;
use crate::etcd::Version;
use crate::records::{Directory, Member};
use crate::trust::Serial;
use crate::trust::authority::{Authority, Identity};
use crate::{STORE_PORT, records};

/// The settings that are the same for every member.
const FIXED: &str = "\
ETCD_DATA_DIR=/proc/self/cwd/data
ETCD_CLIENT_CERT_AUTH=true
# Only members have a certificate from this CA.
ETCD_TRUSTED_CA_FILE=/proc/self/cwd/tls/peer-ca.pem
ETCD_CERT_FILE=/proc/self/cwd/tls/server.pem
ETCD_KEY_FILE=/proc/self/cwd/tls/server.pem
ETCD_CLIENT_CRL_FILE=/proc/self/cwd/tls/peer.crl
ETCD_PEER_CLIENT_CERT_AUTH=true
ETCD_PEER_TRUSTED_CA_FILE=/proc/self/cwd/tls/peer-ca.pem
ETCD_PEER_CERT_FILE=/proc/self/cwd/tls/peer.pem
ETCD_PEER_KEY_FILE=/proc/self/cwd/tls/peer.pem
ETCD_PEER_CRL_FILE=/proc/self/cwd/tls/peer.crl
ETCD_ENABLE_GRPC_GATEWAY=false
ETCD_AUTO_COMPACTION_MODE=periodic
ETCD_AUTO_COMPACTION_RETENTION=1h
# A member that returns from a partition must not depose the leader. This is the default since etcd 3.5.
ETCD_PRE_VOTE=true
ETCD_LOGGER=zap
ETCD_LOG_LEVEL=warn
# The daemon reads the times in the log.
TZ=UTC
";

/// The invalid value that [`upgrade_guard`] sets. etcd quotes it when it exits.
pub(super) const SKIPPED_VERSION: &str = "upgrade-to-3.5-first";

/// Returns a setting that etcd 3.4 and 3.5 ignore, and with which later versions refuse to start.
///
/// etcd 3.6 accepts the data of 3.4, and then commits a log entry that crashes every member that still runs 3.4.
fn upgrade_guard(data_version: Option<Version>, members: usize) -> String {
    if data_version == Some(Version(4)) && members > 1 {
        format!("# Keeps etcd 3.6 from crashing members that run 3.4.\nETCD_MAX_LEARNERS={SKIPPED_VERSION}\n")
    } else {
        String::new()
    }
}

/// Returns the settings that depend on etcd's version.
///
/// Peers skip the check of addresses, because a host may connect from one that is not in its certificate. By default,
/// etcd before 3.6 keeps 100,000 log entries in memory.
fn for_version(version: Option<Version>) -> &'static str {
    if version >= Some(Version(6)) {
        "ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION=true\n"
    } else {
        "ETCD_EXPERIMENTAL_PEER_SKIP_CLIENT_SAN_VERIFICATION=true\nETCD_SNAPSHOT_COUNT=10000\n"
    }
}

/// The contents of etcd's configuration files.
pub(crate) struct Settings {
    /// Lines of `NAME=VALUE`, and comments.
    pub(crate) environment: String,
    /// The names and contents of the files in `tls/`.
    pub(crate) tls_files: Vec<(&'static str, Vec<u8>)>,
}

/// Everything that etcd's configuration depends on.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Inputs {
    /// The installed version, if it is known.
    pub(crate) version: Option<Version>,
    /// The version that last used the data, if any has.
    pub(crate) data_version: Option<Version>,
    pub(crate) member: Member,
    pub(crate) directory: Directory,
    pub(crate) authority: Authority,
    pub(crate) server: Identity,
    pub(crate) peer: Identity,
    pub(crate) revoked: Vec<Serial>,
    /// Whether etcd creates a new cluster if it has no data. Otherwise it joins the other members.
    pub(crate) is_founder: bool,
    /// The address on which etcd accepts its peers. Behind one-to-one NAT, it is not the member's address.
    pub(crate) local: IpAddr,
    /// The address on which etcd accepts clients.
    pub(crate) listen: IpAddr,
}

impl Inputs {
    /// Returns whether these inputs change a setting of the `running` etcd that it reads only when it starts.
    pub(crate) fn need_restart(&self, running: &Self) -> bool {
        self.local != running.local || for_version(self.version) != for_version(running.version)
    }

    pub(crate) fn settings(&self) -> Result<Settings> {
        let client_url = |address| format!("https://{}", SocketAddr::new(address, STORE_PORT));
        let peers: Vec<_> = self
            .directory
            .members
            .iter()
            .map(|member| format!("{}={}", member.etcd_name(), records::peer_url(member.address)))
            .collect();

        let mut variables = vec![
            ("NAME", self.member.etcd_name()),
            ("LISTEN_CLIENT_URLS", client_url(self.listen)),
            ("ADVERTISE_CLIENT_URLS", client_url(self.member.address)),
            ("LISTEN_PEER_URLS", records::peer_url(self.local)),
            ("INITIAL_ADVERTISE_PEER_URLS", records::peer_url(self.member.address)),
            ("INITIAL_CLUSTER", peers.join(",")),
            ("INITIAL_CLUSTER_STATE", if self.is_founder { "new" } else { "existing" }.to_owned()),
            // This gives a recovered store a new cluster ID, so that etcd rejects the members of the old one.
            ("INITIAL_CLUSTER_TOKEN", self.member.etcd_name()),
        ];
        if let Some(name) = &self.directory.store_name {
            variables.push(("CLIENT_CERT_ALLOWED_HOSTNAME", name.clone()));
        }
        let variables: String = variables.iter().map(|(name, value)| format!("ETCD_{name}={value}\n")).collect();

        let peer = &self.authority.peer;
        let tls_files = vec![
            ("peer-ca.pem", peer.certificate.clone().into()),
            ("server.pem", self.server.bundle().into()),
            ("peer.pem", self.peer.bundle().into()),
            ("peer.crl", peer.revocation_list(&self.revoked)?),
        ];
        let guard = upgrade_guard(self.data_version, self.directory.members.len());
        let environment =
            format!("# Written by the Trunkline daemon.\n{variables}{FIXED}{guard}{}", for_version(self.version));
        Ok(Settings { environment, tls_files })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_could_crash_others_is_kept_from_skipping_a_version() {
        for (minor, members, expected) in
            [(Some(4), 2, true), (Some(4), 1, false), (Some(5), 3, false), (None, 3, false)]
        {
            let guard = upgrade_guard(minor.map(Version), members);
            assert_eq!(guard.contains(SKIPPED_VERSION), expected, "{minor:?}, {members}");
        }
    }
}
