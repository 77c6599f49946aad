//! Explains why a member's etcd is down, and decides whether its data must be rebuilt.
//!
//! Each member diagnoses itself, because only it can read its log and its disk. Other hosts ask it on demand.

use std::net::{IpAddr, UdpSocket};
use std::time::{Duration, Instant};

use engine::StoreMonitor;
use model::FindingCode::{self, StoreDiskFull, StoreDiskSlow, StoreMemberDamaged, StoreMemberDown};
use model::view::Finding;
use model::{HostId, Subject};
use serde::{Deserialize, Serialize};
use store::Txn;

use crate::control::{Participation, Request};
use crate::error::Result;
use crate::etcd::crash::{Cause, Crash};
use crate::node::Node;
use crate::plan::VOTERS;
use crate::records::{self, Member};
use crate::state::State;
use crate::upgrade::VersionChange;
use crate::{connection_requirements, expiry, redundancy, relocation, system};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that a member gets to learn of the leader, as after an election or its own restart.
const LEADER_WAIT: Duration = Duration::from_secs(3);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Free space in MiB below which the disk counts as full.
const FULL_MIB: u64 = 8;
/// Free space in MiB that a new member needs. etcd preallocates two log files of 64 MB.
pub(crate) const NEW_MEMBER_MIB: u64 = 160;
/// The number of old data directories at which rebuilds stop, so that a failing disk is not filled with them.
const MAX_OLD_COPIES: usize = 5;
/// Lifetime of a request for a rebuild, which the member repeats for as long as it needs one.
const REBUILD_TTL: Duration = Duration::from_secs(20);
/// Seconds after a recovery for which the operator's confirmation that the old voters are off is valid.
const CONFIRMATION_TTL: u64 = 120;

/// A member's report on why its etcd does not work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fault {
    pub(crate) code: FindingCode,
    /// Completes the sentence "etcd ...".
    state: String,
    hint: String,
    wants_rebuild: bool,
}

impl Fault {
    fn new(code: FindingCode, state: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { code, state: state.into(), hint: hint.into(), wants_rebuild: false }
    }

    /// Describes the fault of `member`, with its effect on the cluster.
    fn finding(&self, node: &Node, member: &Member) -> Finding {
        let name = &member.name;
        let Self { code, state: condition, hint, .. } = self;
        let role = if member.voter { "voter" } else { "learner" };
        let effect = if !member.voter {
            "its copy of the store cannot be relied on"
        } else if *code == StoreDiskSlow {
            "new containers may start slowly or fail"
        } else if node.state().directory.voters().count() < VOTERS {
            "the store cannot accept changes without it"
        } else if !node.store.health().reachable {
            "the store is unavailable"
        } else {
            "the cluster does not survive the loss of another voter"
        };

        Finding::new(*code, Subject::Member, name, format!("etcd on {role} {name} {condition}; {effect}; hint: {hint}"))
    }
}

/// Returns what is wrong with this host's etcd, without using the network. Returns `None` on a client.
pub(crate) fn diagnose(node: &Node) -> Option<Fault> {
    failure(node).or_else(|| slow_disk(node))
}

fn slow_disk(node: &Node) -> Option<Fault> {
    let state = node.state();
    let name = &state.own_member()?.name;
    let etcd = node.etcd_files();
    let longest = etcd.slowest_sync()?;

    let hint = format!("reduce the load on the disk of {} on {name}, or use a faster one", etcd.directory().display());
    Some(Fault::new(StoreDiskSlow, format!("has a slow disk (an fsync took {longest:.1?} in the last minute)"), hint))
}

/// Returns why this host's etcd is down. Unlike [`diagnose`], this is cheap enough to call periodically.
fn failure(node: &Node) -> Option<Fault> {
    let state = node.state();
    let etcd = node.etcd_files();
    let failures = node.failures();
    let member = state.own_member()?;
    let log = format!("see {} on {}", etcd.log_location(), member.name);
    let crash = if failures.is_looping() { failures.crash.as_ref() } else { None };

    // A full disk comes first, because it can cause any other error.
    if etcd.free_mib().is_some_and(|free| free < FULL_MIB) || crash.is_some_and(|crash| crash.cause == Cause::NoSpace) {
        let hint = format!("free space for {} on {}, and etcd continues", etcd.directory().display(), member.name);
        return Some(Fault::new(StoreDiskFull, "has a full disk", format!("{hint}; {log}")));
    }

    let address = state.address_of(member);
    if UdpSocket::bind((address, 0)).is_err() {
        let hint = format!("restore that address on {}", member.name);
        return Some(Fault::new(StoreMemberDown, format!("needs the host's former address {address}"), hint));
    }

    if let Some(crash) = crash {
        return Some(crash_loop(node, member, crash, &log));
    }
    if let Some(error) = &failures.error {
        return Some(Fault::new(StoreMemberDown, format!("cannot start ({})", error.cause()), log));
    }
    if failures.is_looping() {
        let hint = match etcd.start_command() {
            Some(command) => format!("{log}, or run `{command}` there if you stopped it"),
            None => log,
        };
        return Some(Fault::new(StoreMemberDown, "is stopped or keeps exiting", hint));
    }
    None
}

fn crash_loop(node: &Node, member: &Member, crash: &Crash, log: &str) -> Fault {
    let change = VersionChange::find(node);
    let condition = match crash.cause {
        Cause::Damaged => "has damaged data",
        Cause::Outdated => "has outdated data",
        Cause::Incompatible => "has incompatible data",
        Cause::NoSpace | Cause::Other => "keeps crashing",
    };
    let since = change.map(|change| format!(" since its version changed from {} to {}", change.old, change.new));
    let state = format!("{condition}{} ({})", since.unwrap_or_default(), crash.message);

    if crash.cause == Cause::Other {
        let fix = change.map(|change| format!("install etcd {} again, or ", change.old)).unwrap_or_default();
        return Fault::new(StoreMemberDown, state, format!("{fix}{log}"));
    }

    let obstacle = rebuild_obstacle(node, member, crash.cause);
    let fix = obstacle.as_deref().unwrap_or("it is rebuilt automatically from the other voters");
    Fault { wants_rebuild: obstacle.is_none(), ..Fault::new(StoreMemberDamaged, state, format!("{fix}; {log}")) }
}

/// Returns what the operator must do if the other members cannot rebuild this one.
fn rebuild_obstacle(node: &Node, member: &Member, cause: Cause) -> Option<String> {
    let state = node.state();
    let etcd = node.etcd_files();
    let name = &member.name;
    let directory = etcd.directory().display();

    let required = VersionChange::find(node).and_then(VersionChange::required_version);
    let is_needed = member.voter && state.directory.voters().count() < VOTERS;
    if is_needed || !node.store.health().reachable {
        let condition = if is_needed { "" } else { "unless the other voters regain their quorum, " };
        let place = match redundancy::recovery_place(&state) {
            // A recovery reads the data of any version.
            Some(place) if cause == Cause::Incompatible => place,
            _ => {
                let snapshots = node.paths.snapshots();
                format!("another member, or on {name} with --backup and a file from {}", snapshots.display())
            }
        };
        let install = required.map(|version| format!("install etcd {version} on {name}, or ")).unwrap_or_default();
        Some(format!("{condition}{install}run `trunkline cluster recover` on {place}"))
    } else if let Some(version) = required {
        Some(format!(
            "install etcd {version} on {name}, because etcd cannot go back, and all members must run each version \
             before any runs the next"
        ))
    } else if etcd.free_mib().is_none_or(|free| free < NEW_MEMBER_MIB) {
        Some(format!("it is rebuilt once {directory} on {name} has {NEW_MEMBER_MIB} MiB of free space"))
    } else if etcd.old_copies() >= MAX_OLD_COPIES {
        Some(format!("check the disk on {name}, then delete {directory}/data.old-* to allow another rebuild"))
    } else {
        None
    }
}

/// Asks the coordinator to replace this member if etcd has rejected its data.
///
/// The write succeeds only if the other voters have a quorum, and so does the removal. This host sets its data aside
/// only after it has seen a signed directory without its membership.
pub(crate) fn request_rebuild(node: &Node) -> Result<()> {
    let state = node.state();
    // The recorded crashes concern the data directory, which can lag behind the membership.
    let Some(member) = state.own_member().filter(|own| state.data_of == Some(own.incarnation)) else { return Ok(()) };
    let Some(fault) = failure(node).filter(|fault| fault.wants_rebuild) else { return Ok(()) };

    let key = records::key(records::REBUILD, member.serial);
    let lease = node.store.grant(REBUILD_TTL)?;
    node.store.commit(Txn::new().put_leased(key, member.incarnation.to_string(), lease))?;
    tracing::warn!("this host's etcd {}; requested a new copy from the other members", fault.state);
    Ok(())
}

/// The state of a member, as this host sees it.
pub(crate) struct Health {
    /// Whether its etcd responds, and follows the leader if there is one.
    pub(crate) online: bool,
    /// The problem that its daemon or its etcd reports.
    pub(crate) reported: Option<FindingCode>,
    pub(crate) finding: Option<Finding>,
}

/// Contacts the etcd and the daemon of each member, and returns the results in the order of the directory.
pub(crate) fn survey(node: &Node, state: &State) -> Vec<Health> {
    // If the members reject this host, their silence says nothing about them.
    let has_access = !state.host.revoked && state.has_store_certificate();

    let responses = system::in_parallel(&state.directory.members, |member| {
        std::thread::scope(|scope| {
            let status = scope.spawn(|| node.participation(member));
            let answer = request_diagnosis(node, state, member);
            (status.join().unwrap_or_default(), answer)
        })
    });
    let has_leader = responses.iter().any(|(participation, _)| *participation == Participation::Active);
    let members: Vec<_> = state.directory.members.iter().zip(responses).collect();

    system::in_parallel(&members, |(member, (participation, answer))| {
        // An established connection outlasts its certificate, so such a member may still take part in the store.
        if *participation == Participation::Silent
            && let Some(finding) = answer.as_ref().err().and_then(|error| expiry::of_peer(&member.name, error))
        {
            return Health { online: false, reported: Some(finding.code), finding: Some(finding) };
        }
        if has_leader && *participation == Participation::Leaderless && stays_leaderless(node, member) {
            let fault = answer.clone().ok().flatten().filter(|fault| fault.code == StoreDiskFull);
            let fault = fault.unwrap_or_else(|| cut_off(member));
            return Health { online: false, reported: Some(fault.code), finding: Some(fault.finding(node, member)) };
        }

        // A slow disk also delays the status request.
        let is_slow = matches!(answer, Ok(Some(fault)) if fault.code == StoreDiskSlow);
        let online = *participation != Participation::Silent || is_slow;

        // A report of crashes outlasts the start that ended them.
        let reported = answer.clone().ok().flatten().filter(|fault| !online || is_slow || fault.code == StoreDiskFull);
        let fault = if reported.is_none() && !online && has_access {
            Some(unresponsive(node, member, answer))
        } else {
            reported.clone()
        };
        let moved = if online { None } else { relocation::of_member(node, state, member) };
        let finding = moved.or_else(|| fault.map(|fault| fault.finding(node, member)));
        Health { online, reported: reported.map(|fault| fault.code), finding }
    })
}

/// Returns whether the etcd of `member` still has no leader after [`LEADER_WAIT`].
fn stays_leaderless(node: &Node, member: &Member) -> bool {
    let started = Instant::now();
    while started.elapsed() < LEADER_WAIT {
        std::thread::sleep(LEADER_POLL_INTERVAL);
        if node.participation(member) == Participation::Active {
            return false;
        }
    }
    true
}

/// Describes an etcd that has no leader, although the other members do.
fn cut_off(member: &Member) -> Fault {
    let hint = format!("between {} and the other members, check that {}", member.name, connection_requirements());
    Fault::new(StoreMemberDown, "runs, but is cut off from the leader", hint)
}

fn request_diagnosis(node: &Node, state: &State, member: &Member) -> Result<Option<Fault>> {
    if member.serial == state.host.serial {
        return Ok(diagnose(node));
    }
    node.member(member)?.call(&Request::Diagnose, REQUEST_TIMEOUT)
}

/// Describes an etcd that does not respond, if the `answer` of its daemon does not explain why.
fn unresponsive(node: &Node, member: &Member, answer: &Result<Option<Fault>>) -> Fault {
    let name = &member.name;
    let requirements = connection_requirements();
    let hint = match answer {
        Ok(_) if member.serial == node.state().host.serial => {
            format!("it may be waiting for its disk or the other voters; see {}", node.etcd_files().log_location())
        }
        Ok(_) if node.state().authority.is_none() => format!("run `trunkline check` on {name}"),
        Ok(_) => format!("it may be waiting for the other voters; otherwise check that {requirements}"),
        Err(_) => format!(
            "{name} is unreachable from here, so check this host's own network first. Then start {name}, and check \
             that {requirements}. Confirm from another machine that it is really off. If it is permanently gone, {}",
            replacement_hint(node, member)
        ),
    };
    Fault::new(StoreMemberDown, "does not respond", hint)
}

/// Returns how to continue without `lost`. A removal needs a quorum, and both commands need the CA keys.
fn replacement_hint(node: &Node, lost: &Member) -> String {
    let state = node.state();
    let others: Vec<_> =
        state.directory.members.iter().filter(|member| *member != lost).map(|member| member.name.as_str()).collect();
    let place = state.own_member().map_or_else(|| others.join(" or "), |own| own.name.clone());

    let is_needed = lost.voter && state.directory.voters().count() < VOTERS;
    if others.is_empty() {
        "run `trunkline cluster recover --backup FILE`".to_owned()
    } else if is_needed || (lost.voter && !node.store.health().reachable) {
        format!("and the store has no quorum, run `trunkline cluster recover` on {place}")
    } else {
        format!("run `trunkline cluster remove --force {}` on {place}", lost.name)
    }
}

/// Gives the engine the members' problems, for `status` and `check`.
impl StoreMonitor for Node {
    fn local_findings(&self) -> Vec<Finding> {
        let state = self.state();
        if let Some(finding) = expiry::of_this_host(&state) {
            return vec![finding];
        }
        let Some(fault) = failure(self) else { return Vec::new() };
        let Some(member) = state.own_member() else { return Vec::new() };
        vec![relocation::of_member(self, &state, member).unwrap_or_else(|| fault.finding(self, member))]
    }

    fn findings(&self) -> Vec<Finding> {
        let state = self.state();
        // The other hosts then reject this one, or the reverse, which says nothing about them.
        if let Some(finding) = expiry::of_this_host(&state) {
            return vec![finding];
        }

        let members = survey(self, &state);
        let is_cut_off = members.iter().all(|health| !health.online && health.reported.is_none());

        let mut found: Vec<Finding> = members.into_iter().filter_map(|health| health.finding).collect();
        if is_cut_off {
            found.extend(relocation::of_client(self, &state));
        }
        found.extend(expiry::of_absent_clients(self, &state));
        found.extend(redundancy::warning(self));
        found
    }

    fn lost_voters(&self) -> Vec<HostId> {
        let state = self.state();
        let is_recent = system::now().abs_diff(state.directory.generation) < CONFIRMATION_TTL;
        if is_recent { state.lost_voters.clone() } else { Vec::new() }
    }

    fn nat(&self) -> Option<IpAddr> {
        let state = self.state();
        if state.own_member().is_some() { None } else { state.nat }
    }

    fn is_removed(&self) -> bool {
        self.state().host.revoked
    }

    fn is_member(&self, host: &HostId) -> bool {
        self.state().directory.members.iter().any(|member| member.id == *host)
    }

    fn is_client(&self) -> bool {
        let state = self.state();
        // A member stays a key holder while it is rebuilt.
        state.joined_as_client || !state.directory.key_holders.contains(&state.host.serial)
    }
}
