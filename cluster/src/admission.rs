//! Creates join tokens and admits the hosts that present them. Only members can do either.

use crate::control::{Admission, Application, Preview};
use crate::error::{Error, Result};
use crate::node::Node;
use crate::plan::VOTERS;
use crate::records::{self, Enrollment, Invitation};
use crate::state::State;
use crate::system::{now, random, timestamp};
use crate::trust::Serial;
use crate::trust::authority::{MAX_CLOCK_SKEW, fingerprint};
use crate::trust::signed::Signed;
use crate::trust::token::Token;
use model::ErrorCode;
use model::cluster::{JoinToken, TokenRequest};
use store::Txn;

const DEFAULT_TTL: u64 = 86_400;
const MAX_TTL: u64 = 365 * 86_400;
/// Seconds for which an expired token is kept, so that it is reported as expired instead of unknown.
const EXPIRED_RETENTION: u64 = 7 * 86_400;
/// Maximum number of attempts while other hosts are being admitted.
const ATTEMPTS: usize = 100;

pub(crate) fn create_token(node: &Node, request: &TokenRequest) -> Result<JoinToken> {
    let state = node.state();
    let authority = state.require_authority("token")?;
    let ttl = request.ttl_seconds.unwrap_or(DEFAULT_TTL);
    if !(1..=MAX_TTL).contains(&ttl) {
        return Err(Error::new(ErrorCode::InvalidArgument, "a token's lifetime must be from 1 second to 365 days"));
    }
    let members = state.own_member().cloned().into_iter().chain(state.other_members());
    let addresses = members.map(|member| member.address).collect();
    let token = Token { ca_hash: fingerprint(&state.ca)?, secret: random()?, addresses };
    let (serial, expires) = (Serial::from_secret(&token.secret), now() + ttl);
    let invitation = Signed::new(Invitation { serial, expires, client_only: request.client_only }, authority)?;
    node.store.commit(Txn::new().put(records::key(records::TOKENS, serial), invitation.to_bytes()))?;
    Ok(JoinToken { token: token.reveal(), expires: timestamp(expires) })
}

/// Deletes the tokens that expired long ago.
pub(crate) fn prune_tokens(node: &Node) -> Result<()> {
    let ca = &node.state().ca;
    let is_current =
        |value| Signed::<Invitation>::parse(value, ca).is_ok_and(|t| t.expires + EXPIRED_RETENTION > now());
    let (tokens, _) = node.store.list(records::TOKENS)?;
    let mut obsolete = tokens.iter().filter(|entry| !is_current(&entry.value));
    obsolete.try_for_each(|entry| Ok(node.store.commit(Txn::new().delete(entry.key.clone())).map(drop)?))
}

/// Checks an application without using its token.
pub(crate) fn preview(node: &Node, application: &Application) -> Result<Preview> {
    let invitation = invitation(node, application)?;
    let state = node.load_roster()?;
    let host = decide(&state, &invitation, application, now())?;
    let (networks, _) = node.store.list(engine::transfer::NETWORKS)?;
    Ok(Preview {
        networks: networks.into_iter().map(|entry| (entry.key, String::from_utf8_lossy(&entry.value).into())).collect(),
        voters: state.directory.voters().map(|voter| voter.address).collect(),
        needs_etcd: !host.client_only && state.directory.members.len() < VOTERS,
    })
}

/// Uses a token to enroll a host, and issues the host's certificate.
pub(crate) fn admit(node: &Node, application: &Application) -> Result<Admission> {
    for _ in 0..ATTEMPTS {
        let invitation = invitation(node, application)?;
        let txn = match node.store.get(records::ADMISSIONS)? {
            Some(entry) => Txn::new().unchanged(entry.key, entry.revision),
            None => Txn::new().absent(records::ADMISSIONS),
        };
        let state = node.load_roster()?;
        let authority = state.require_authority("token")?;
        let host = Signed::new(decide(&state, &invitation, application, now())?, authority)?;
        let token = records::key(records::TOKENS, invitation.serial);
        let mut txn = txn.exists(token.clone()).put(records::ADMISSIONS, "");
        if !state.roster.contains_key(&host.serial) {
            txn = txn.put(records::key(records::HOSTS, host.serial), host.to_bytes());
        } else if host.serial != invitation.serial {
            // The host repeats an interrupted join with a new token, so no enrollment will mark that token as used.
            txn = txn.delete(token);
        }
        match node.store.commit(txn) {
            Err(error) if error.is_conflict() => continue,
            outcome => outcome?,
        };
        node.update(|state| state.merge_host(host.clone()))?;
        tracing::info!(host = host.name, address = %host.address, "admitted a host to the cluster");
        return Ok(Admission {
            ca: state.ca.clone(),
            certificate: authority.host_certificate(&state.directory.subject(&host), &application.request)?,
            host: host.raw().clone(),
            directory: state.directory.raw().clone(),
        });
    }
    Err(Error::new(ErrorCode::Busy, "too many hosts are joining at the same time; hint: try again"))
}

/// Returns the invitation that an application's secret refers to.
fn invitation(node: &Node, application: &Application) -> Result<Signed<Invitation>> {
    let serial = Serial::from_secret(&application.secret);
    // The client is not authenticated yet, so it learns nothing about the store's servers.
    let unavailable = |_| {
        let message = "the cluster's store is unavailable; hint: run `trunkline cluster status` on one of its hosts";
        Error::new(ErrorCode::ClusterUnreachable, message)
    };
    let entry = node.store.get(&records::key(records::TOKENS, serial)).map_err(unavailable)?;
    let signed = entry.and_then(|entry| Signed::<Invitation>::parse(&entry.value, &node.state().ca).ok());
    signed.filter(|invitation| invitation.serial == serial).ok_or_else(|| invalid_token("is not known to the cluster"))
}

/// Returns the applicant's enrollment, which exists already if it is repeating an interrupted join.
fn decide(state: &State, invitation: &Invitation, application: &Application, now: u64) -> Result<Enrollment> {
    let Application { id, name, address, time, request, .. } = application;
    let key = request.fingerprint()?;
    if state.roster.get(&invitation.serial).is_some_and(|user| user.revoked || user.key != key) {
        return Err(invalid_token("has already been used"));
    }
    if now >= invitation.expires {
        return Err(invalid_token(&format!("expired at {}", timestamp(invitation.expires))));
    }
    if time.abs_diff(now) > MAX_CLOCK_SKEW {
        let (seconds, direction) = (time.abs_diff(now), if *time > now { "ahead of" } else { "behind" });
        let message =
            format!("this host's clock is {seconds}s {direction} the cluster's; hint: synchronize both with NTP");
        return Err(Error::new(ErrorCode::ClockSkew, message));
    }
    if !(1..=128).contains(&name.len()) || !name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) {
        return Err(Error::new(ErrorCode::InvalidArgument, "the host name is invalid"));
    }
    let Invitation { serial, client_only, .. } = *invitation;
    let (id, name) = (id.clone(), name.clone());
    let new = Enrollment { serial, id, name, address: *address, key, joined: now, client_only, revoked: false };
    let Some(other) = state.hosts().find(|other| other.id == new.id || other.name == new.name || other.key == new.key)
    else {
        return Ok(new);
    };
    let remove = format!("run `trunkline cluster remove {}` on {}", other.name, state.host.name);
    let message = if (&other.id, &other.name, &other.key) == (&new.id, &new.name, &new.key) {
        return Ok(Enrollment::clone(other));
    } else if other.id == new.id {
        format!(
            "this host, or a clone of it, is already in the cluster as {}; hint: if it is not a clone, {remove}",
            other.name
        )
    } else {
        format!("the cluster already has a host named {}; hint: change this host's name, or {remove}", other.name)
    };
    Err(Error::new(ErrorCode::HostExists, message))
}

fn invalid_token(reason: &str) -> Error {
    let message = format!("the join token {reason}; hint: create a new one with `trunkline cluster token`");
    Error::new(ErrorCode::InvalidToken, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::Directory;
    use crate::state::Phase;
    use crate::trust::authority::{Authority, SigningRequest, generate_key};
    use model::HostId;

    const NOW: u64 = 1_000_000;

    fn application(name: &str, id: u8) -> Application {
        let request = SigningRequest::new(&generate_key().unwrap()).unwrap();
        let (id, address) = (HostId::from_entropy([id; 32]), [192, 0, 2, id].into());
        Application { secret: [0; 24], id, name: name.into(), address, time: NOW, request }
    }

    fn token(secret: u8, expires: u64) -> Invitation {
        Invitation { serial: Serial::from_secret(&[secret]), expires, client_only: false }
    }

    /// Returns the state of a cluster that `first` joined with token 1.
    fn cluster(first: &Application, revoked: bool) -> State {
        let authority = Authority::generate().unwrap();
        let (id, name, key) = (first.id.clone(), first.name.clone(), first.request.fingerprint().unwrap());
        let (serial, address) = (token(1, 0).serial, first.address);
        let host = Enrollment { serial, id, name, address, key, joined: 0, client_only: false, revoked };
        let directory =
            Directory { generation: 0, version: 0, cert_lifetime: 60, members: Vec::new(), key_holders: [].into() };
        let (host, directory) = (Signed::new(host, &authority).unwrap(), Signed::new(directory, &authority).unwrap());
        State::new(Phase::Joined, authority.cluster.certificate.clone(), authority.cluster, host, directory)
    }

    #[test]
    fn applications_are_decided_by_token_clock_and_identity() {
        use ErrorCode::{ClockSkew, HostExists, InvalidArgument, InvalidToken};

        let (first, used, fresh) = (application("a", 1), token(1, NOW + 1), token(2, NOW + 1));
        let at = |time| Application { time, ..application("b", 2) };
        for (case, removed, token, applicant, expected) in [
            ("new host", false, &fresh, at(NOW + MAX_CLOCK_SKEW), Ok(fresh.serial)),
            ("clock ahead", false, &fresh, at(NOW + MAX_CLOCK_SKEW + 1), Err(ClockSkew)),
            ("clock behind", false, &fresh, at(0), Err(ClockSkew)),
            ("expired token", false, &token(2, NOW), at(NOW), Err(InvalidToken)),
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
}
