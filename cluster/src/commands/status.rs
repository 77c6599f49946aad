//! Describes the cluster and the failures that it survives.

use std::collections::BTreeMap;

use engine::Engine;
use model::FindingCode::{
    CertificateInvalid, HostAddressChanged, StoreDiskFull, StoreDiskSlow, StoreMemberDamaged, StoreMemberDown,
};
use model::cluster::{ClusterHost, ClusterMode, ClusterView, StoreRole};
use model::view::{Finding, HostView, StoreState};

use crate::health::{self, Health};
use crate::node::Node;
use crate::plan::VOTERS;
use crate::records::{self, Enrollment, Member, Presence};
use crate::state::State;
use crate::trust::authority::Details;
use crate::trust::{Serial, authority};
use crate::{expiry, node, redundancy, system, trust};

const TRAFFIC: &str = "Running containers stay connected";
const UNENROLLED: &str = "The store was recovered, and this host has no certificate for it yet. If this persists, run \
                          `trunkline cluster join` here with a new token.";

/// Describes a standalone host, or one that uses an external store.
pub(super) fn unmanaged(engine: &Engine, is_external: bool) -> ClusterView {
    let quorum = matches!(engine.store_state(), StoreState::Reachable { .. });
    let summary = if !is_external {
        "This host is not in a cluster. Create one with `trunkline cluster init`, or join one with \
         `trunkline cluster join TOKEN`."
            .to_owned()
    } else if quorum {
        "The store is external, so its own servers determine which failures it survives. Any Trunkline \
         host can fail without affecting the others."
            .to_owned()
    } else {
        format!("The external store is unavailable; see `trunkline status`. {TRAFFIC}.")
    };

    let mode = if is_external { ClusterMode::External } else { ClusterMode::Standalone };
    let views = if is_external { engine.diagnosis().with_problems(engine.cached_hosts()) } else { Vec::new() };
    let hosts = views.into_iter().map(|view| unmanaged_host(view, quorum)).collect();

    ClusterView {
        mode,
        store: engine.status().store,
        quorum,
        summary,
        converged: true,
        hosts,
        ..ClusterView::default()
    }
}

fn unmanaged_host(view: HostView, quorum: bool) -> ClusterHost {
    ClusterHost {
        id: view.id,
        name: view.name,
        this: view.this,
        address: view.vtep,
        role: StoreRole::Client,
        status: quorum.then_some(view.status),
        problems: view.problems,
        store_online: None,
        store_problem: None,
        note: None,
    }
}

pub(super) fn managed(node: &Node, engine: &Engine) -> ClusterView {
    let listed = if node.store.health().reachable { node.store.list(records::PREFIX).ok() } else { None };
    let quorum = listed.is_some();
    let (entries, _) = listed.unwrap_or_default();
    // The status then describes the state as it was last saved.
    let _ = node.merge_entries(&entries);

    let state = node.state();
    let presence: BTreeMap<Serial, Presence> = entries.iter().filter_map(parse_presence).collect();
    let views = engine.diagnosis().with_problems(engine.cached_hosts());
    let health = health::survey(node, &state);
    let mut hosts = hosts(&state, &health, &presence);
    if quorum {
        for host in &mut hosts {
            let Some(view) = views.iter().find(|view| view.id == host.id) else { continue };
            host.status = Some(view.status);
            host.problems.clone_from(&view.problems);
            // The survey above is more recent.
            host.problems.retain(|code| ![StoreMemberDown, StoreMemberDamaged, StoreDiskFull].contains(code));
        }
    }

    let reported = health.iter().filter(|health| health.reported.is_some());
    let faults: Vec<Finding> = reported.filter_map(|health| health.finding.clone()).collect();
    let invalid_certificate = expiry::of_this_host(&state);
    let (tolerated, summary) = if state.host.revoked {
        (0, "This host was removed from the cluster. Run `trunkline cluster leave` to use it on its own.".into())
    } else if !state.has_store_certificate() {
        (0, UNENROLLED.to_owned())
    } else if invalid_certificate.is_some() {
        (0, format!("This host's certificate is not valid at its current time. {TRAFFIC}."))
    } else {
        tolerance(&hosts, quorum, &faults)
    };

    let expiry = Details::from_pem(&state.identity.certificate).map_or(0, |details| details.not_after);
    let mut warnings = warnings(&state, engine, expiry);
    warnings.extend(invalid_certificate.as_ref().map(finding_warning));
    warnings.extend(faults.into_iter().chain(redundancy::warning(node)).map(|finding| finding_warning(&finding)));
    if quorum {
        let orphans = views.iter().filter(|view| !state.hosts().any(|host| host.id == view.id));
        warnings.extend(orphans.map(orphan_warning));
    }

    ClusterView {
        mode: ClusterMode::Managed,
        id: authority::fingerprint(&state.ca).ok().map(|hash| trust::hex(&hash[..6])),
        store: node::store_address(state.directory.members.iter().map(Member::endpoint).collect()).to_string(),
        quorum,
        failures_tolerated: Some(tolerated),
        summary,
        converged: quorum
            && !matches!(engine.store_state(), StoreState::Recovering { .. })
            && is_converged(&state, &presence, &hosts),
        hosts,
        certificate_expires: Some(system::timestamp(expiry)),
        warnings,
        ..ClusterView::default()
    }
}

fn parse_presence(entry: &store::Entry) -> Option<(Serial, Presence)> {
    let serial = records::serial(records::PRESENCE, &entry.key)?;
    let presence = serde_json::from_slice(&entry.value).ok()?;
    Some((serial, presence))
}

fn finding_warning(finding: &Finding) -> String {
    model::join_hint(&finding.problem, finding.hint.as_deref())
}

fn orphan_warning(view: &HostView) -> String {
    let name = &view.name;
    let id = view.id.short();
    format!(
        "host {name} has records but no access to the store; hint: run `trunkline cluster join` on it with a new \
         token, or run `trunkline cluster remove --force {id}`"
    )
}

fn hosts(state: &State, health: &[Health], presence: &BTreeMap<Serial, Presence>) -> Vec<ClusterHost> {
    let members = state.directory.members.iter().zip(health).map(|(member, health)| member_host(state, member, health));
    let clients = state
        .hosts()
        .filter(|host| state.directory.member(host.serial).is_none())
        .map(|host| client_host(state, host, presence.get(&host.serial)));

    let mut hosts: Vec<ClusterHost> = members.chain(clients).collect();
    hosts.sort_by(|a, b| a.name.cmp(&b.name));
    hosts
}

fn member_host(state: &State, member: &Member, health: &Health) -> ClusterHost {
    ClusterHost {
        id: member.id.clone(),
        name: member.name.clone(),
        this: member.serial == state.host.serial,
        address: Some(member.address),
        role: if member.voter { StoreRole::Voter } else { StoreRole::Learner },
        status: None,
        problems: Vec::new(),
        store_online: Some(health.online),
        store_problem: health.reported,
        note: None,
    }
}

fn client_host(state: &State, host: &Enrollment, presence: Option<&Presence>) -> ClusterHost {
    let note = if host.client_only {
        Some("joined with a client token".to_owned())
    } else if !state.may_be_member(host) {
        let replaced = state.hosts().filter(|old| host.replaces.contains(&old.serial));
        let names: Vec<&str> = replaced.map(|old| old.name.as_str()).collect();
        Some(format!("joined to replace {}, which has not been removed", names.join(" or ")))
    } else if state.directory.members.len() < VOTERS {
        presence.and_then(|presence| presence.ineligible_reason.clone())
    } else {
        None
    };

    ClusterHost {
        id: host.id.clone(),
        name: host.name.clone(),
        this: host.serial == state.host.serial,
        address: Some(presence.map_or(host.address, |presence| presence.address)),
        role: StoreRole::Client,
        status: None,
        problems: Vec::new(),
        store_online: None,
        store_problem: None,
        note,
    }
}

/// Returns whether the coordinator has nothing left to do.
fn is_converged(state: &State, presence: &BTreeMap<Serial, Presence>, hosts: &[ClusterHost]) -> bool {
    let voters = state.directory.voters().count();
    if voters != 1 {
        return voters == VOTERS;
    }

    let mut clients =
        state.hosts().filter(|host| state.may_be_member(host) && state.directory.member(host.serial).is_none());
    let has_waiting_client = clients.any(|host| match presence.get(&host.serial) {
        Some(found) if found.generation == state.directory.generation => found.ineligible_reason.is_none(),
        _ => host.serial == state.host.serial,
    });
    let has_starting_learner =
        hosts.iter().any(|host| host.role == StoreRole::Learner && host.store_online == Some(false));
    !has_waiting_client && !has_starting_learner
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum EtcdState {
    Online,
    Offline,
}

/// Returns the names of the members with `role` whose etcd is in `state`.
fn member_names(hosts: &[ClusterHost], role: StoreRole, state: EtcdState) -> Vec<&str> {
    let online = state == EtcdState::Online;
    hosts
        .iter()
        .filter(|host| host.role == role && host.store_online == Some(online))
        .map(|host| host.name.as_str())
        .collect()
}

/// Returns how many more voters can fail, and a description for the operator. `faults` are printed with it.
fn tolerance(hosts: &[ClusterHost], quorum: bool, faults: &[Finding]) -> (usize, String) {
    let up = member_names(hosts, StoreRole::Voter, EtcdState::Online);
    let down = member_names(hosts, StoreRole::Voter, EtcdState::Offline);
    let learners = member_names(hosts, StoreRole::Learner, EtcdState::Online);
    let majority = (up.len() + down.len()) / 2 + 1;
    let spare = up.len().checked_sub(majority);

    let voters = up.join(" or ");
    let lost = down.join(" and ");
    let faulty: Vec<_> =
        hosts.iter().filter(|host| host.role == StoreRole::Voter && host.store_problem.is_some()).collect();
    let full = faulty
        .iter()
        .filter(|host| host.store_problem == Some(StoreDiskFull))
        .map(|host| host.name.as_str())
        .collect::<Vec<_>>()
        .join(" and ");

    let rejecting = faulty.iter().filter(|host| host.store_problem == Some(CertificateInvalid));
    let rejecting = Vec::from_iter(rejecting.map(|host| host.name.as_str()));

    let summary = if !full.is_empty() {
        // The data is intact, so a recovery could only lose changes.
        let effect = if quorum { "which puts the store at risk" } else { "and the store has no quorum" };
        format!("The disk on {full} is full, {effect}. {TRAFFIC}. Free some space there.")
    } else if !rejecting.is_empty() {
        // The host is running, so neither a removal nor a recovery would help.
        let names = rejecting.join(" and ");
        format!("This host cannot connect to {names}, because one side rejects the other's certificate. {TRAFFIC}.")
    } else if !quorum {
        let fix = match spare {
            Some(_) if faulty.iter().any(|host| host.store_problem == Some(StoreDiskSlow)) => {
                "Its voters respond, but a disk is too slow.".to_owned()
            }
            Some(_) => format!(
                "Its voters respond, so check the network between them: that {}.",
                crate::connection_requirements()
            ),
            None => outage_advice(hosts, &[&up[..], &learners].concat(), faults),
        };
        format!("The store has no quorum. {TRAFFIC}, but new ones may fail to start. {fix}")
    } else if spare.is_some_and(|spare| spare > 0) {
        "The cluster survives the loss of any one host.".to_owned()
    } else if spare.is_none() {
        format!("This host is connected to the store, but {lost} did not accept a new connection.")
    } else if faulty.iter().any(|host| is_lost(host)) || hosts.iter().any(|host| host.this && is_lost(host)) {
        format!("The store on {lost} is down, so the cluster does not survive the loss of {voters}.")
    } else if !down.is_empty() {
        format!(
            "The store on {lost} is unreachable from here, so the cluster does not survive the loss of {voters}. \
             Confirm from another machine that {lost} is really off. If it is gone permanently, \
             run `trunkline cluster remove --force {lost}`."
        )
    } else {
        let recovery = match learners.first() {
            Some(learner) => format!("you run `trunkline cluster recover` on {learner}"),
            None => "you restore a backup".to_owned(),
        };
        format!(
            "If {voters} fails, running containers stay connected, but new ones may fail to start until it \
             returns or {recovery}. Three voters would survive the loss of any one host."
        )
    };

    let tolerated = if quorum { spare.unwrap_or(0) } else { 0 };
    (tolerated, summary)
}

fn is_lost(host: &ClusterHost) -> bool {
    host.role == StoreRole::Voter && host.store_online == Some(false)
}

/// Says what to do if most voters are down. `copies` are the members whose etcd still runs.
///
/// Two recoveries would split the cluster, so this names no host for one if one of the `faults` already does.
fn outage_advice(hosts: &[ClusterHost], copies: &[&str], faults: &[Finding]) -> String {
    let mut sentences = Vec::new();
    if hosts.iter().any(|host| host.this && is_lost(host)) {
        sentences.push("The store on this host is down, so follow the advice of `trunkline check`.".to_owned());
    }

    let others = hosts.iter().filter(|host| !host.this && is_lost(host));
    let lost = Vec::from_iter(others.map(|host| host.name.as_str())).join(" and ");
    if !lost.is_empty() {
        sentences.push(format!(
            "This host cannot reach {lost}, so check its own network, and confirm the outage from another machine. \
             Bring back {lost}."
        ));
    }

    // Without a quorum, the hints of these findings say where to recover.
    if !faults.iter().any(|fault| matches!(fault.code, HostAddressChanged | StoreMemberDamaged)) {
        let place = if copies.is_empty() { "a voter or learner, or with a backup".into() } else { copies.join(" or ") };
        sentences.push(format!("If that is impossible, run `trunkline cluster recover` on {place}."));
    }
    sentences.join(" ")
}

fn warnings(state: &State, engine: &Engine, expiry: u64) -> Vec<String> {
    let mut warnings = Vec::new();
    if let StoreState::Full { reason, .. } | StoreState::Recovering { reason, .. } | StoreState::Stale { reason, .. } =
        engine.store_state()
    {
        warnings.push(reason);
    }

    if expiry.checked_sub(system::now()).is_some_and(|left| left < state.directory.cert_lifetime / 4) {
        warnings.push("this host's certificate could not be renewed; hint: see the daemon's log".to_owned());
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses hosts such as `V`, an online voter, or `l`, an offline learner. They are named a, b and c.
    /// `F` is a voter with a full disk.
    fn hosts(text: &str) -> Vec<ClusterHost> {
        let host = |(letter, name): (char, char)| ClusterHost {
            id: model::HostId::from_entropy([0; 32]),
            name: name.into(),
            this: false,
            address: None,
            role: if letter.eq_ignore_ascii_case(&'l') { StoreRole::Learner } else { StoreRole::Voter },
            status: None,
            problems: Vec::new(),
            store_online: Some(letter.is_uppercase()),
            store_problem: letter.eq_ignore_ascii_case(&'f').then_some(StoreDiskFull),
            note: None,
        };
        text.chars().zip('a'..).map(host).collect()
    }

    #[test]
    fn tolerance_names_the_hosts_that_matter() {
        for (members, quorum, tolerated, fragment) in [
            ("V", true, 0, "you restore a backup"),
            ("VL", true, 0, "recover` on b"),
            ("Vl", true, 0, "you restore a backup"),
            ("vL", false, 0, "Bring back a. If that is impossible, run `trunkline cluster recover` on b."),
            ("vL", false, 0, "confirm the outage from another machine"),
            ("VvV", true, 0, "Confirm from another machine that b is really off"),
            ("VVV", true, 1, "survives the loss of any one host"),
            ("VvV", true, 0, "the loss of a or c"),
            ("vvV", false, 0, "Bring back a and b"),
            ("vvv", false, 0, "with a backup"),
            ("v", true, 0, "a did not accept a new connection"),
            ("fL", false, 0, "The disk on a is full"),
            ("FL", true, 0, "The disk on a is full"),
            ("VVV", false, 0, "check the network"),
        ] {
            let (count, summary) = tolerance(&hosts(members), quorum, &[]);
            assert!(count == tolerated, "{members}: {count}, {summary}");
            assert!(summary.contains(fragment), "{members}: {count}, {summary}");
        }
    }

    #[test]
    fn host_is_not_told_to_bring_itself_back() {
        let mut members = hosts("vvV");
        members[0].this = true;
        let (_, summary) = tolerance(&members, false, &[]);
        assert!(summary.contains("The store on this host is down"), "{summary}");
        assert!(summary.contains("Bring back b. If that is impossible"), "{summary}");

        for (code, names_recovery) in
            [(HostAddressChanged, false), (StoreMemberDamaged, false), (StoreMemberDown, true)]
        {
            let fault = Finding::new(code, model::Subject::Member, "a", "etcd is down; hint: see its log on a");
            let (_, summary) = tolerance(&members, false, &[fault]);
            assert_eq!(summary.contains("recover"), names_recovery, "{summary}");
        }
    }
}
