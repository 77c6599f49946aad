//! Prepares `init` and `recover`, which both create a store with this host as its only voter.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::cluster::{InitRequest, RecoverRequest};
use model::{ErrorCode, HostId};
use store::transfer::{self, ImportMode};
use store::{Redb, Store};

use crate::backup::Backup;
use crate::commands::{Advertised, Cluster};
use crate::control::server;
use crate::error::{Error, Result};
use crate::etcd::Version;
use crate::node::Node;
use crate::records::{self, Directory, Enrollment, Member};
use crate::state::{Phase, State};
use crate::trust::authority::{Authority, CA_LIFETIME, Identity, SigningRequest};
use crate::trust::signed::Signed;
use crate::trust::{Serial, authority};
use crate::{CLUSTER_PORT, PEER_PORT, STORE_PORT, backup, redundancy, system};

const DEFAULT_CERT_LIFETIME: u64 = 365 * 86_400;
const MIN_CERT_LIFETIME: u64 = 60;

pub(super) fn init(cluster: &Cluster, request: &InitRequest, advertised: Advertised) -> Result<()> {
    let cert_lifetime = request.cert_expiry_seconds.unwrap_or(DEFAULT_CERT_LIFETIME);
    if !(MIN_CERT_LIFETIME..=CA_LIFETIME).contains(&cert_lifetime) {
        return Err(Error::new(
            ErrorCode::InvalidArgument,
            "a certificate's lifetime must be from 1 minute to 30 years",
        ));
    }

    let directory = Directory { cert_lifetime, ..Directory::default() };
    let authority = Authority::generate()?;
    let state = new_state(cluster, authority, directory, advertised)?;
    engine::transfer::prepare_first_host(&*cluster.local, request.encrypted)?;
    state.save(&cluster.paths)
}

/// Fails if a repeated `init` asks for something that the host's cluster does not have.
pub(super) fn check_repetition(node: &Node, request: &InitRequest, address: Option<IpAddr>) -> Result<()> {
    let state = node.state();
    state.require_access()?;
    let (advertised, _) = node.addresses()?;
    let lifetime = state.directory.cert_lifetime;
    let is_encrypted = node.engine()?.encryption().view().default;

    let difference = if address.is_some_and(|address| address != advertised) {
        format!("the address {advertised}; hint: omit --advertise")
    } else if request.cert_expiry_seconds.is_some_and(|seconds| seconds != lifetime) {
        format!("certificates that last {lifetime}s; hint: omit --cert-expiry")
    } else if let Some(wanted) = request.encrypted.filter(|wanted| *wanted != is_encrypted) {
        format!("another default for encryption; hint: run `trunkline cluster update --encrypted={wanted}`")
    } else {
        return Ok(());
    };
    Err(Error::state(format!("this host is already in a cluster, with {difference}")))
}

pub(super) fn recover(
    cluster: &Cluster,
    node: Option<&Node>,
    request: &RecoverRequest,
    advertised: Advertised,
) -> Result<()> {
    if !request.voters_are_off {
        return Err(Error::new(
            ErrorCode::InvalidRequest,
            "recovery requires confirmation that the other voters are off",
        ));
    }

    let backup = request.backup.as_deref().map(Backup::read).transpose()?;
    match (node, backup) {
        (Some(node), backup) => recover_in_place(node, backup, advertised),
        (None, Some(backup)) => recover_on_new_host(cluster, &backup, advertised),
        (None, None) => Err(Error::state("this host is not in a cluster; hint: pass a backup with --backup FILE")),
    }
}

fn recover_in_place(node: &Node, backup: Option<Backup>, advertised: Advertised) -> Result<()> {
    let state = node.state();
    state.require_access()?;
    if backup.as_ref().is_some_and(|backup| backup.ca != state.ca) {
        return Err(Error::state("the backup is from another cluster; hint: run `trunkline cluster leave` first"));
    }

    let authority = match backup.as_ref().and_then(|backup| backup.authority.clone()) {
        Some(authority) => authority,
        None => state.require_authority("recover")?.clone(),
    };
    Version::installed()?;
    ensure_no_quorum(node, &state, backup.is_some())?;

    // A backup can bring back the records of a removed host.
    let must_purge = state.must_purge || backup.is_some();
    let lost_voters = if backup.is_some() { Vec::new() } else { lost_voters(node, &state) };
    let backup = match backup {
        Some(backup) => Some(backup),
        // An earlier attempt failed after it had set aside the old data.
        None if matches!(state.phase, Phase::Founding { .. }) => None,
        None => Some(stop_and_snapshot(node, &state)?),
    };

    let mut next = State { lost_voters, must_purge, ..State::clone(&state) };
    if let Some(backup) = &backup {
        restore(&mut next, backup, &authority)?;
        system::write_file(&node.paths.seed(), backup.records.as_bytes(), None)?;
    }

    let directory = founding_directory(next_generation(&next.directory), &next.host, advertised.address)?;
    let key = authority::generate_key()?;
    next.identity = issue(&authority, &directory, &next.host, key)?;
    next.directory = Signed::new(directory, &authority)?;
    next.translated = advertised.translated();
    next.phase = Phase::Founding { recovering: true, was_standalone: false };
    next.authority = Some(authority);
    next.renew_etcd_identity()?;
    node.finish(|state| *state = next)
}

/// Returns the voters whose daemon is silent too. The others may have newer records, which are worth waiting for.
///
/// The evidence is the operator's confirmation that all of them are off. A response only overrules it.
fn lost_voters(node: &Node, state: &State) -> Vec<HostId> {
    let absent = redundancy::absent_candidates(node, state);
    state.directory.voters().filter(|voter| absent.contains(&voter.serial)).map(|voter| voter.id.clone()).collect()
}

/// Stops etcd and saves the records in its database as a snapshot.
fn stop_and_snapshot(node: &Node, state: &State) -> Result<Backup> {
    let entries = node.with_etcd(|etcd| {
        etcd.stop()?;
        etcd.read_records()
    })?;

    let backup = Backup::new(state, entries)?;
    backup::save_snapshot(&node.paths.snapshots(), &backup)?;
    Ok(backup)
}

/// Fails if the store works, unless this host is its only voter and is being rolled back to a backup.
fn ensure_no_quorum(node: &Node, state: &State, has_backup: bool) -> Result<()> {
    let hint = "remove lost hosts with `trunkline cluster remove --force HOST` instead";
    if state.authority.is_none() && node.store.get(records::DIRECTORY).is_ok() {
        return Err(Error::state(format!("the store has a quorum and needs no recovery; hint: {hint}")));
    }

    let voters: Vec<&Member> =
        state.directory.voters().filter(|voter| !has_backup || voter.serial != state.host.serial).collect();
    let has_quorum = system::in_parallel(&voters, |voter| node.admin.members(&state.endpoint(voter)).is_ok());
    let Some((Member { name, .. }, _)) = voters.iter().zip(has_quorum).find(|(_, works)| *works) else { return Ok(()) };

    Err(Error::state(format!("the store on {name} has a quorum and needs no recovery; hint: {hint}")))
}

fn recover_on_new_host(cluster: &Cluster, backup: &Backup, advertised: Advertised) -> Result<()> {
    let Some(authority) = backup.authority.clone() else {
        let hint = "recover on a voter or learner, or use a file from `trunkline cluster backup`";
        return Err(Error::state(format!("the file is a snapshot, which has no CA keys; hint: {hint}")));
    };

    let old = backup.directory.clone().verify::<Directory>(&backup.ca)?;
    let mut state = new_state(cluster, authority.clone(), next_generation(&old), advertised)?;
    state.phase = Phase::Founding { recovering: true, was_standalone: true };
    state.must_purge = true;
    let entries = restore(&mut state, backup, &authority)?;
    engine::transfer::check(&*cluster.local, &entries)?;

    // If this host is in the backup, its new enrollment replaces the old one.
    let replaced: Vec<_> = state
        .hosts()
        .filter(|old| old.id == state.host.id && old.serial != state.host.serial)
        .map(|old| Enrollment { revoked: true, ..Enrollment::clone(old) })
        .collect();
    for old in replaced {
        state.merge_host(Signed::new(old, &authority)?);
    }

    system::create_directory(&cluster.paths.root, 0o700)?;
    system::write_file(&cluster.paths.seed(), backup.records.as_bytes(), None)?;
    state.save(&cluster.paths)
}

/// Verifies a backup, adds its hosts to `state` and returns its records.
fn restore(state: &mut State, backup: &Backup, authority: &Authority) -> Result<Vec<store::Entry>> {
    if !authority.belongs_to(&backup.ca) {
        return Err(Error::new(ErrorCode::InvalidArgument, "the backup's CA key does not match its certificate"));
    }

    for host in &backup.roster {
        state.merge_host(host.clone().verify(&backup.ca)?);
    }

    let scratch = Redb::in_memory()?;
    transfer::import(&scratch, ImportMode::Empty, backup.records.as_bytes())?;
    let (entries, _) = scratch.list("")?;
    Ok(entries)
}

/// Enrolls this standalone host as the only voter of `directory`.
fn new_state(cluster: &Cluster, authority: Authority, directory: Directory, advertised: Advertised) -> Result<State> {
    let Advertised { address, local } = advertised;
    Version::installed()?;
    for port in [CLUSTER_PORT, STORE_PORT, PEER_PORT] {
        server::listen(local, port)?;
    }

    let key = authority::generate_key()?;
    let host = Enrollment {
        serial: Serial::from_secret(&system::random::<32>()?),
        id: engine::transfer::host_id(&*cluster.local)?,
        name: cluster.settings.host_name.clone(),
        address,
        key: SigningRequest::new(&key)?.fingerprint()?,
        joined: system::now(),
        client_only: false,
        replaces: BTreeSet::new(),
        revoked: false,
    };

    let directory = founding_directory(directory, &host, address)?;
    let identity = issue(&authority, &directory, &host, key)?;
    let host = Signed::new(host, &authority)?;
    let directory = Signed::new(directory, &authority)?;

    let phase = Phase::Founding { recovering: false, was_standalone: true };
    let state = State::new(phase, authority.cluster.certificate.clone(), identity, host, directory);
    let mut state = State { translated: advertised.translated(), authority: Some(authority), ..state };
    state.renew_etcd_identity()?;
    Ok(state)
}

fn next_generation(old: &Directory) -> Directory {
    let generation = system::now().max(old.generation + 1);
    let store_name = Some(format!("{generation}.store.trunkline.internal"));
    Directory { generation, version: 0, store_name, ..old.clone() }
}

fn founding_directory(directory: Directory, host: &Enrollment, address: IpAddr) -> Result<Directory> {
    let founder = Member {
        serial: host.serial,
        id: host.id.clone(),
        name: host.name.clone(),
        address,
        voter: true,
        etcd_id: 0,
        incarnation: u32::from_ne_bytes(system::random()?),
    };
    Ok(directory.with_members(vec![founder]))
}

fn issue(authority: &Authority, directory: &Directory, host: &Enrollment, key: String) -> Result<Identity> {
    let request = SigningRequest::new(&key)?;
    let certificate = directory.certify(authority, host, &request)?;
    Ok(Identity { certificate, key })
}
