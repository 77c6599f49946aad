//! The state file, which is replaced atomically and is the only record of this host's membership.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use model::{ErrorCode, HostId};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::etcd::Version;
use crate::plan::VOTERS;
use crate::records::{self, Directory, Enrollment, Invitation, Member};
use crate::system;
use crate::trust::Serial;
use crate::trust::authority::{Authority, Identity};
use crate::trust::signed::Signed;

/// Returns whether the host whose state is in `state_dir` belongs to a managed cluster.
pub fn is_configured(state_dir: &Path) -> bool {
    Paths::new(state_dir).state().exists()
}

/// The files in `STATE_DIR/cluster`.
#[derive(Debug, Clone)]
pub(crate) struct Paths {
    pub(crate) root: PathBuf,
}

impl Paths {
    pub(crate) fn new(state_dir: &Path) -> Self {
        Self { root: state_dir.join("cluster") }
    }

    pub(crate) fn state(&self) -> PathBuf {
        self.root.join("state.json")
    }

    pub(crate) fn ca(&self) -> PathBuf {
        self.root.join("ca.pem")
    }

    /// The certificate and private key with which the host connects to the store.
    pub(crate) fn identity(&self) -> PathBuf {
        self.root.join("host.pem")
    }

    /// The private key of a join that has not completed.
    pub(crate) fn join_key(&self) -> PathBuf {
        self.root.join("join.key")
    }

    /// The records with which a recovery fills the new store.
    pub(crate) fn seed(&self) -> PathBuf {
        self.root.join("seed.jsonl")
    }

    pub(crate) fn snapshots(&self) -> PathBuf {
        self.root.join("snapshots")
    }
}

/// How far a host has come. The daemon resumes an unfinished phase when it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    /// The host is creating a new store, with itself as the only voter.
    Founding {
        /// Whether the store is filled from [`Paths::seed`].
        recovering: bool,
        /// Whether the host was standalone, and must therefore go through [`Phase::Joining`].
        was_standalone: bool,
    },
    /// The host is copying its standalone records to the cluster.
    Joining,
    Joined,
    /// The host is rebuilding its standalone records.
    Leaving {
        /// Whether it was the only host, and therefore keeps all networks.
        was_last: bool,
    },
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) phase: Phase,
    /// The local address to which one-to-one NAT forwards this host's advertised address.
    #[serde(default)]
    pub(crate) translated: Option<IpAddr>,
    /// The address from which the members last saw this client connect, if it is behind any other kind of NAT.
    pub(crate) nat: Option<IpAddr>,
    /// Whether this host joined behind NAT or with a token for a client. Members cannot change this later.
    #[serde(default)]
    pub(crate) joined_as_client: bool,
    /// The address from which each member or candidate last asked to be admitted to this host's etcd.
    #[serde(default)]
    pub(crate) sources: BTreeMap<Serial, IpAddr>,
    /// The cluster CA's certificate, in PEM format.
    pub(crate) ca: String,
    pub(crate) identity: Identity,
    pub(crate) host: Signed<Enrollment>,
    pub(crate) directory: Signed<Directory>,
    /// The CA keys, while this host is a member.
    pub(crate) authority: Option<Authority>,
    /// The certificate that etcd accepts, while this host has the CA keys.
    pub(crate) etcd_identity: Option<Identity>,
    /// Every enrollment that this host has seen as a member. Entries are never deleted and revocations are never
    /// undone, so neither a malicious host nor a restore can make the cluster forget them.
    pub(crate) roster: BTreeMap<Serial, Signed<Enrollment>>,
    /// The tokens that this host has seen as a member, so that a malicious host can neither hide one nor undo its
    /// revocation.
    #[serde(default)]
    pub(crate) tokens: BTreeMap<Serial, Signed<Invitation>>,
    /// The [`Member::incarnation`] that etcd's data directory belongs to.
    pub(crate) data_of: Option<u32>,
    /// The version of etcd that last worked with that data directory.
    pub(crate) data_version: Option<Version>,
    /// The address that this host last announced in the store.
    pub(crate) announced: Option<IpAddr>,
    /// The voters that the operator confirmed to be off when this host recovered the store from its own copy.
    #[serde(default)]
    pub(crate) lost_voters: Vec<HostId>,
    /// The number of revoked members when etcd last started. Those that were revoked since may still be connected.
    pub(crate) enforced: usize,
    /// Whether a removed host may still have records in the store.
    pub(crate) must_purge: bool,
    /// The number of removals that have revoked a host, but not yet released it.
    #[serde(default)]
    pub(crate) removals: u32,
}

impl State {
    pub(crate) fn new(
        phase: Phase,
        ca: String,
        identity: Identity,
        host: Signed<Enrollment>,
        directory: Signed<Directory>,
    ) -> Self {
        let roster = BTreeMap::from([(host.serial, host.clone())]);
        Self {
            phase,
            translated: None,
            nat: None,
            joined_as_client: false,
            sources: BTreeMap::new(),
            ca,
            identity,
            host,
            directory,
            authority: None,
            etcd_identity: None,
            roster,
            tokens: BTreeMap::new(),
            data_of: None,
            data_version: None,
            announced: None,
            lost_voters: Vec::new(),
            enforced: 0,
            must_purge: false,
            removals: 0,
        }
    }

    /// Reads the state file. Returns `None` if the host is not in a managed cluster.
    pub(crate) fn load(paths: &Paths) -> Result<Option<Self>> {
        let path = paths.state();
        let bytes = match std::fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Error::io("read", &path)(error)),
        };

        serde_json::from_slice(&bytes).map_err(|error| {
            let line = error.line();
            let message = format!("{} is corrupt at line {line}; hint: restore it from a backup", path.display());
            Error::new(ErrorCode::InvalidRecord, message)
        })
    }

    pub(crate) fn save(&self, paths: &Paths) -> Result<()> {
        system::create_directory(&paths.root, 0o700)?;
        system::write_file(&paths.state(), &serde_json::to_vec_pretty(self)?, None)
    }

    /// Writes the certificates to the files that the store client reads.
    pub(crate) fn export_certificates(&self, paths: &Paths) -> Result<()> {
        system::create_directory(&paths.root, 0o700)?;
        system::write_file(&paths.ca(), self.ca.as_bytes(), None)?;
        let identity = self.etcd_identity.as_ref().unwrap_or(&self.identity);
        system::write_file(&paths.identity(), identity.bundle().as_bytes(), None)
    }

    /// Issues a new certificate for etcd on a member, and drops it on any other host.
    pub(crate) fn renew_etcd_identity(&mut self) -> Result<()> {
        let subject = self.directory.subject(&self.host);
        self.etcd_identity = match &self.authority {
            Some(authority) => Some(authority.etcd_client_identity(&subject, self.directory.store_name.as_deref())?),
            None => None,
        };
        Ok(())
    }

    /// Returns this host's entry in the directory, or `None` if it is a client or was removed.
    pub(crate) fn own_member(&self) -> Option<&Member> {
        if self.host.revoked {
            return None;
        }
        self.directory.member(self.host.serial)
    }

    /// Returns the servers that this host may connect to: etcd on a member, and otherwise the members' daemons.
    pub(crate) fn servers(&self) -> Vec<store::Endpoint> {
        if self.host.revoked {
            return Vec::new();
        }
        if self.authority.is_none() {
            return self.other_members().iter().map(Member::gateway).collect();
        }
        self.directory.members.iter().map(|member| self.endpoint(member)).collect()
    }

    /// Returns whether another of the [`Self::servers`] can take over. A learner's daemon can, but not its etcd.
    pub(crate) fn has_redundant_servers(&self) -> bool {
        self.authority.is_none() || self.directory.voters().count() > 1
    }

    /// Returns the address at which this host reaches `member`. NAT may not let a host reach its own public address.
    pub(crate) fn address_of(&self, member: &Member) -> IpAddr {
        match self.translated {
            Some(local) if member.serial == self.host.serial => local,
            _ => member.address,
        }
    }

    /// Returns the client port of `member`'s etcd, as this host reaches it.
    pub(crate) fn endpoint(&self, member: &Member) -> store::Endpoint {
        records::endpoint(self.address_of(member))
    }

    /// Returns the CA keys, or an error that names the hosts on which the operator can run `command`.
    pub(crate) fn require_authority(&self, command: &str) -> Result<&Authority> {
        self.require_access()?;
        self.authority.as_ref().ok_or_else(|| {
            let members: Vec<String> = self.other_members().into_iter().map(|member| member.name).collect();
            let hint = format!("run `trunkline cluster {command}` on {}", members.join(" or "));
            Error::state(format!("host {} is a client of the store and has no CA keys; hint: {hint}", self.host.name))
        })
    }

    /// Fails if this host was removed.
    pub(crate) fn require_access(&self) -> Result<()> {
        if self.host.revoked {
            let message = "this host was removed from the cluster; hint: run `trunkline cluster leave`";
            return Err(Error::new(ErrorCode::HostRemoved, message));
        }
        Ok(())
    }

    /// Returns whether this host's certificate was issued for the current store.
    pub(crate) fn has_store_certificate(&self) -> bool {
        self.directory.store_name.as_ref().is_none_or(|name| self.identity.has_name(name))
    }

    /// Returns the other members, voters first.
    pub(crate) fn other_members(&self) -> Vec<Member> {
        let mut others: Vec<_> =
            self.directory.members.iter().filter(|member| member.serial != self.host.serial).cloned().collect();
        others.sort_by_key(|member| !member.voter);
        others
    }

    /// Returns the hosts that have access to the cluster.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &Signed<Enrollment>> {
        self.roster.values().filter(|host| !host.revoked)
    }

    /// Returns whether enough hosts may become members for the store to survive a failure, without the `absent`.
    pub(crate) fn has_enough_members(&self, absent: &BTreeSet<Serial>) -> bool {
        let present = self.hosts().filter(|host| !absent.contains(&host.serial));
        present.filter(|host| self.may_be_member(host) || !host.replaces.is_disjoint(absent)).count() >= VOTERS
    }

    /// Returns whether `host` may get the CA keys if the store needs another member.
    pub(crate) fn may_be_member(&self, host: &Enrollment) -> bool {
        let is_needed = host.replaces.iter().any(|old| self.roster.get(old).is_none_or(|old| old.revoked));
        !host.client_only
            && (host.replaces.is_empty() || is_needed || self.directory.key_holders.contains(&host.serial))
    }

    /// Returns the removed hosts that have had a certificate for etcd.
    pub(crate) fn revoked(&self) -> Vec<Serial> {
        let removed = self.roster.values().filter(|host| host.revoked).map(|host| host.serial);
        removed.filter(|serial| self.directory.key_holders.contains(serial)).collect()
    }

    /// Adopts `directory` if it is newer than the current one.
    pub(crate) fn merge_directory(&mut self, directory: Signed<Directory>) {
        // The signed text breaks a tie, so that all hosts choose the same one of two concurrent changes.
        let order = |signed: &Signed<Directory>| (signed.generation, signed.version, signed.raw().clone());
        if order(&directory) > order(&self.directory) {
            // Another host's later recovery supersedes one that failed here.
            if matches!(self.phase, Phase::Founding { was_standalone: false, .. }) {
                self.phase = Phase::Joined;
            }
            self.directory = directory;
        }
    }

    /// Returns the tokens that are valid, used or revoked, or that expired recently.
    pub(crate) fn tokens(&self) -> impl Iterator<Item = &Signed<Invitation>> {
        self.tokens.values().filter(|token| token.is_retained(&self.directory, system::now()))
    }

    /// Adds a token or its revocation, and drops the obsolete tokens.
    pub(crate) fn merge_token(&mut self, token: Signed<Invitation>) {
        if self.tokens.get(&token.serial).is_none_or(|known| token.revoked && !known.revoked) {
            self.tokens.insert(token.serial, token);
        }
        self.tokens.retain(|_, token| token.is_retained(&self.directory, system::now()));
    }

    /// Adds an enrollment or a revocation to the roster.
    pub(crate) fn merge_host(&mut self, host: Signed<Enrollment>) {
        if self.roster.get(&host.serial).is_none_or(|known| host.revoked && !known.revoked) {
            if host.serial == self.host.serial {
                self.host = host.clone();
            }
            if host.revoked {
                self.sources.remove(&host.serial);
            }
            self.roster.insert(host.serial, host);
        }
    }
}
