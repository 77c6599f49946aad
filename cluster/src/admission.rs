//! Admits the hosts that present a join token. Only members can do this.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::ErrorCode;
use store::Txn;

use crate::control::{Admission, Application, Preview};
use crate::error::{Error, Result};
use crate::node::Node;
use crate::plan::VOTERS;
use crate::records::{self, Enrollment, Invitation};
use crate::state::State;
use crate::trust::Serial;
use crate::trust::authority::MAX_CLOCK_SKEW;
use crate::trust::signed::{Signed, Unverified};
use crate::trust::token::Secret;
use crate::{system, tokens};

/// Maximum number of attempts while other hosts are being admitted.
const ATTEMPTS: usize = 100;

/// Checks an application without using its token.
pub(crate) fn preview(node: &Node, application: &Application, from: IpAddr) -> Result<Preview> {
    let (invitation, _) = tokens::read(node, &application.secret)?;
    let state = node.load_roster()?;
    let host = decide(&state, &invitation, application, system::now())?;

    let networks = engine::transfer::checked_records(&*node.store)?;

    // A host behind NAT stays a client, and may share its address with strangers.
    let needs_etcd = !host.client_only && state.directory.members.len() < VOTERS && from == application.address;
    if needs_etcd {
        node.admit(host.serial, from)?;
    }

    Ok(Preview {
        networks: networks.into_iter().map(|entry| (entry.key, String::from_utf8_lossy(&entry.value).into())).collect(),
        members: state.directory.members.iter().map(|member| member.address).collect(),
        needs_etcd,
    })
}

/// Uses a token to enroll a host, and issues the host's certificate.
pub(crate) fn admit(node: &Node, application: &Application) -> Result<Admission> {
    for _ in 0..ATTEMPTS {
        let (invitation, revision) = tokens::read(node, &application.secret)?;
        let txn = match node.store.get(records::ADMISSIONS)? {
            Some(entry) => Txn::new().unchanged(entry.key, entry.revision),
            None => Txn::new().absent(records::ADMISSIONS),
        };

        let state = node.load_roster()?;
        let authority = state.require_authority("token")?;
        let enrollment = decide(&state, &invitation, application, system::now())?;
        let host = Signed::new(enrollment, authority)?;

        let token = records::key(records::TOKENS, invitation.serial);
        let mut txn = txn.unchanged(token.clone(), revision).put(records::ADMISSIONS, "");
        if !state.roster.contains_key(&host.serial) {
            txn = txn.put(records::key(records::HOSTS, host.serial), host.to_bytes());
        } else if host.serial != invitation.serial {
            // The host repeats an interrupted join with a new token, so no enrollment will mark that token as used.
            let used = tokens::revocation(&invitation, authority)?;
            txn = txn.put(token, used.to_bytes());
        }
        match node.store.commit(txn) {
            Err(error) if error.is_conflict() => continue,
            outcome => outcome?,
        };

        node.update(|state| state.merge_host(host.clone()))?;
        tracing::info!(host = host.name, address = %host.address, "admitted a host to the cluster");
        return Ok(Admission {
            ca: state.ca.clone(),
            certificate: state.directory.certify(authority, &host, &application.request)?,
            host: host.raw().clone(),
            directory: state.directory.raw().clone(),
        });
    }

    Err(Error::new(ErrorCode::Busy, "too many hosts are joining at the same time; hint: try again"))
}

/// Uses a token to restore the enrollment of `caller`, which a recovery has lost. The host can then renew its
/// certificate. It keeps its serial number, so that one revocation still covers all of its certificates.
pub(crate) fn readmit(node: &Node, caller: Serial, secret: &Secret, host: Unverified) -> Result<()> {
    let (invitation, revision) = tokens::read(node, secret)?;
    let state = node.load_roster()?;
    let authority = state.require_authority("token")?;
    let host = host.verify::<Enrollment>(&state.ca)?;

    if host.serial != caller {
        return Err(Error::new(ErrorCode::PermissionDenied, "the enrollment belongs to another certificate"));
    }
    if state.roster.contains_key(&caller) {
        return Ok(());
    }

    let mut replaced = Vec::new();
    for old in decide_readmission(&state, &invitation, &host, system::now())? {
        let revocation = Signed::new(Enrollment { revoked: true, ..old.clone() }, authority)?;
        replaced.push(revocation);
    }

    let used = tokens::revocation(&invitation, authority)?;
    let token = records::key(records::TOKENS, invitation.serial);
    let txn = Txn::new().unchanged(token.clone(), revision).put(token, used.to_bytes()).put(records::ADMISSIONS, "");
    node.store.commit(txn.put(records::key(records::HOSTS, caller), host.to_bytes()))?;
    tracing::info!(host = host.name, "readmitted a host to the cluster");

    node.update(|state| {
        state.merge_token(used);
        for revocation in replaced {
            state.merge_host(revocation);
        }
        state.merge_host(host);
    })
}

/// Returns the enrollments that `host` replaces. The backup has one if the host left and joined again after it.
fn decide_readmission<'s>(
    state: &'s State,
    invitation: &Invitation,
    host: &Enrollment,
    now: u64,
) -> Result<Vec<&'s Enrollment>> {
    check_token(state, invitation, &host.key, now)?;
    if invitation.client_only && !host.client_only {
        let hint = "create one with `trunkline cluster token --member`";
        let message = format!("the join token is for a client, but this host may become a member; hint: {hint}");
        return Err(Error::new(ErrorCode::InvalidToken, message));
    }

    let replaced: Vec<&Enrollment> = state.hosts().map(|other| &**other).filter(|other| other.id == host.id).collect();
    let clone =
        replaced.iter().find(|other| other.joined >= host.joined || state.directory.member(other.serial).is_some());
    if let Some(clone) = clone {
        let hint = "run `trunkline cluster leave --force`";
        let message = format!("a clone of this host is in the cluster as {}; hint: {hint}", clone.name);
        return Err(Error::new(ErrorCode::HostExists, message));
    }
    Ok(replaced)
}

/// Fails unless the host whose key has the hash `key` can use a token.
fn check_token(state: &State, invitation: &Invitation, key: &str, now: u64) -> Result<()> {
    if state.roster.get(&invitation.serial).is_some_and(|user| user.revoked || user.key != key) {
        return Err(tokens::invalid_token("has already been used"));
    }
    if invitation.revoked {
        return Err(tokens::invalid_token("was revoked or has already been used"));
    }
    if now >= invitation.expires {
        return Err(tokens::invalid_token(&format!("expired at {}", system::timestamp(invitation.expires))));
    }
    Ok(())
}

/// Returns the applicant's enrollment, which exists already if it is repeating an interrupted join.
fn decide(state: &State, invitation: &Invitation, application: &Application, now: u64) -> Result<Enrollment> {
    let Application { id, name, address, time, request, .. } = application;
    let key = request.fingerprint()?;
    check_token(state, invitation, &key, now)?;

    if time.abs_diff(now) > MAX_CLOCK_SKEW {
        let seconds = time.abs_diff(now);
        let direction = if *time > now { "ahead of" } else { "behind" };
        let message =
            format!("this host's clock is {seconds}s {direction} the cluster's; hint: synchronize both with NTP");
        return Err(Error::new(ErrorCode::ClockSkew, message));
    }
    if !(1..=128).contains(&name.len()) || !name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) {
        return Err(Error::new(ErrorCode::InvalidArgument, "the host name is invalid"));
    }

    let Invitation { serial, client_only, standby, .. } = *invitation;
    // Tokens that were created in advance must not add more candidates for the CA keys than the operator expects.
    let client_only = client_only || (!standby && state.has_enough_members(&invitation.absent));
    let replaces = if client_only || standby { BTreeSet::new() } else { replaced_members(state, invitation) };
    let new = Enrollment {
        serial,
        id: id.clone(),
        name: name.clone(),
        address: *address,
        key,
        joined: now,
        client_only,
        replaces,
        revoked: false,
    };

    // The short ID must be unique, because it marks the host's endpoints.
    let Some(other) = state
        .hosts()
        .find(|other| other.id.short() == new.id.short() || other.name == new.name || other.key == new.key)
    else {
        return Ok(new);
    };
    if other.id == new.id && other.name == new.name && other.key == new.key {
        return Ok(Enrollment::clone(other));
    }

    let remove = format!("run `trunkline cluster remove --force {}` on {}", other.name, state.host.name);
    let message = if other.id.short() == new.id.short() {
        format!(
            "this host, or a clone of it, is already in the cluster as {}; hint: if it is not a clone, {remove}",
            other.name
        )
    } else {
        let hint = format!("if this host replaces it, {remove} and join again; otherwise change this host's name");
        format!("the cluster already has a host named {}; hint: {hint}", other.name)
    };
    Err(Error::new(ErrorCode::HostExists, message))
}

/// Returns the members whose silence is the only reason that `invitation` is not for a client. They may just have been
/// rebooting.
fn replaced_members(state: &State, invitation: &Invitation) -> BTreeSet<Serial> {
    let members: BTreeSet<Serial> = state.directory.members.iter().map(|member| member.serial).collect();
    if !state.has_enough_members(&(&invitation.absent - &members)) {
        return BTreeSet::new();
    }
    &invitation.absent & &members
}

#[cfg(test)]
mod tests {
    use model::HostId;

    use super::*;
    use crate::records::{Directory, Member};
    use crate::state::Phase;
    use crate::trust::authority::{Authority, SigningRequest, generate_key};

    const NOW: u64 = 1_000_000;

    fn application(name: &str, id: u8) -> Application {
        let request = SigningRequest::new(&generate_key().unwrap()).unwrap();
        let (id, address) = (HostId::from_entropy([id; 32]), [192, 0, 2, id].into());
        Application { secret: [0; 24], id, name: name.into(), address, time: NOW, request }
    }

    fn token(secret: u8, expires: u64) -> Invitation {
        Invitation {
            serial: Serial::from_secret(&[secret]),
            expires,
            client_only: false,
            standby: false,
            absent: [].into(),
            generation: None,
            revoked: false,
        }
    }

    /// Returns the state of a cluster that `first` joined with token 1.
    fn cluster(first: &Application, revoked: bool) -> State {
        let authority = Authority::generate().unwrap();
        let id = first.id.clone();
        let name = first.name.clone();
        let key = first.request.fingerprint().unwrap();
        let serial = token(1, 0).serial;
        let address = first.address;
        let host =
            Enrollment { serial, id, name, address, key, joined: 0, client_only: false, replaces: [].into(), revoked };
        let directory = Directory { cert_lifetime: 60, ..Directory::default() };
        let host = Signed::new(host, &authority).unwrap();
        let directory = Signed::new(directory, &authority).unwrap();
        State::new(Phase::Joined, authority.cluster.certificate.clone(), authority.cluster, host, directory)
    }

    #[test]
    fn applications_are_decided_by_token_clock_and_identity() {
        use ErrorCode::{ClockSkew, HostExists, InvalidArgument, InvalidToken};

        let first = application("a", 1);
        let used = token(1, NOW + 1);
        let fresh = token(2, NOW + 1);
        let at = |time| Application { time, ..application("b", 2) };
        for (case, removed, token, applicant, expected) in [
            ("new host", false, &fresh, at(NOW + MAX_CLOCK_SKEW), Ok(fresh.serial)),
            ("clock ahead", false, &fresh, at(NOW + MAX_CLOCK_SKEW + 1), Err(ClockSkew)),
            ("clock behind", false, &fresh, at(0), Err(ClockSkew)),
            ("expired token", false, &token(2, NOW), at(NOW), Err(InvalidToken)),
            ("revoked token", false, &Invitation { revoked: true, ..fresh.clone() }, at(NOW), Err(InvalidToken)),
            ("used token", false, &used, at(NOW), Err(InvalidToken)),
            ("used token, same name and ID", false, &used, application("a", 1), Err(InvalidToken)),
            ("repeated join", false, &used, first.clone(), Ok(used.serial)),
            ("repeated join, new token", false, &fresh, first.clone(), Ok(used.serial)),
            (
                "used token and key, other name",
                false,
                &used,
                Application { request: first.request.clone(), ..at(NOW) },
                Err(HostExists),
            ),
            ("removed host, old token", true, &used, first.clone(), Err(InvalidToken)),
            ("removed host, new token", true, &fresh, first.clone(), Ok(fresh.serial)),
            ("same name", false, &fresh, application("a", 2), Err(HostExists)),
            ("same ID", false, &fresh, application("b", 1), Err(HostExists)),
            ("name that injects a setting", false, &fresh, application("b\nETCD_X=", 2), Err(InvalidArgument)),
        ] {
            let outcome = decide(&cluster(&first, removed), token, &applicant, NOW);
            assert_eq!(outcome.map(|host| host.serial).map_err(|error| error.code), expected, "{case}");
        }
    }

    #[test]
    fn only_a_standby_token_admits_a_fourth_candidate_for_the_ca_keys() {
        let mut state = cluster(&application("a", 1), false);
        let authority = Authority::generate().unwrap();
        for (n, standby, client_only) in [(2, false, false), (3, false, false), (4, false, true), (5, true, false)] {
            let token = Invitation { standby, ..token(n, NOW + 1) };
            let host = decide(&state, &token, &application(&n.to_string(), n), NOW).unwrap();
            assert_eq!(host.client_only, client_only, "host {n}");
            state.merge_host(Signed::new(host, &authority).unwrap());
        }
    }

    #[test]
    fn absent_host_gets_one_replacement_but_not_from_a_client_token() {
        let mut state = cluster(&application("a", 1), false);
        let authority = Authority::generate().unwrap();
        for (n, client_only, expected) in
            [(2, false, false), (3, false, false), (4, true, true), (5, false, false), (6, false, true)]
        {
            let token = Invitation { client_only, absent: [state.host.serial].into(), ..token(n, NOW + 1) };
            let host = decide(&state, &token, &application(&n.to_string(), n), NOW).unwrap();
            assert_eq!(host.client_only, expected, "host {n}");
            state.merge_host(Signed::new(host, &authority).unwrap());
        }
    }

    #[test]
    fn replacement_gets_the_ca_keys_only_if_the_silent_member_is_removed() {
        let mut state = cluster(&application("a", 1), false);
        let authority = Authority::generate().unwrap();
        let mut members = Vec::new();
        for n in [2, 3] {
            let host = decide(&state, &token(n, NOW + 1), &application(&n.to_string(), n), NOW).unwrap();
            let Enrollment { serial, id, name, address, .. } = host.clone();
            members.push(Member { serial, id, name, address, voter: true, etcd_id: 0, incarnation: 0 });
            state.merge_host(Signed::new(host, &authority).unwrap());
        }
        let silent = members[0].serial;
        let other = members[1].serial;
        state.directory = Signed::new(state.directory.with_members(members), &authority).unwrap();

        let invitation = Invitation { absent: [silent].into(), ..token(4, NOW + 1) };
        let replacement = decide(&state, &invitation, &application("4", 4), NOW).unwrap();
        state.merge_host(Signed::new(replacement.clone(), &authority).unwrap());
        assert!(!state.may_be_member(&replacement));
        assert!(state.has_enough_members(&invitation.absent));

        for (removed, expected) in [(other, false), (silent, true)] {
            let mut state = state.clone();
            let revocation = Enrollment { revoked: true, ..Enrollment::clone(&state.roster[&removed]) };
            state.merge_host(Signed::new(revocation, &authority).unwrap());
            assert_eq!(state.may_be_member(&replacement), expected);
            assert_eq!(state.has_enough_members(&BTreeSet::new()), expected);
        }
    }

    #[test]
    fn readmission_needs_an_unused_token_and_replaces_only_an_older_enrollment() {
        use ErrorCode::{HostExists, InvalidToken};

        let state = cluster(&application("a", 1), false);
        let fresh = token(2, NOW + 1);
        let host = |id, joined| {
            let serial = token(3, 0).serial;
            let id = HostId::from_entropy([id; 32]);
            Enrollment { serial, id, joined, key: "new".into(), ..Enrollment::clone(&state.host) }
        };
        for (case, token, host, expected) in [
            ("unknown host", &fresh, host(2, 1), Ok(0)),
            ("host that joined again", &fresh, host(1, 1), Ok(1)),
            ("superseded enrollment", &fresh, host(1, 0), Err(HostExists)),
            ("used token", &token(1, NOW + 1), host(2, 1), Err(InvalidToken)),
            ("expired token", &token(2, NOW), host(2, 1), Err(InvalidToken)),
            ("client-only token", &Invitation { client_only: true, ..fresh.clone() }, host(2, 1), Err(InvalidToken)),
        ] {
            let outcome = decide_readmission(&state, token, &host, NOW);
            assert_eq!(outcome.map(|replaced| replaced.len()).map_err(|error| error.code), expected, "{case}");
        }
    }
}
