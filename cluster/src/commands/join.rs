//! Prepares `join`: checks everything that can fail, and only then uses the token.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;

use model::ErrorCode;
use store::Entry;

use crate::agent::maintenance;
use crate::commands::{Advertised, Cluster};
use crate::control::client::Remote;
use crate::control::{Admission, Application, ClusterUpdate, Preview, Request, client, relay, server};
use crate::error::{Error, Result};
use crate::etcd::Version;
use crate::node::Node;
use crate::state::{Paths, Phase, State};
use crate::trust::authority;
use crate::trust::authority::{Identity, SigningRequest};
use crate::trust::token::Token;
use crate::{CLUSTER_PORT, STORE_PORT, system};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

const NAT_HINT: &str = ". If it is behind another network's NAT, run the cluster on a VPN such as Tailscale or \
    WireGuard, as docs/recipes/office-and-vps.md in the user guide describes";

pub(super) fn join(cluster: &Cluster, token: &Token, advertised: Advertised) -> Result<()> {
    let Advertised { address, local } = advertised;
    drop(server::listen(local, CLUSTER_PORT)?);

    let key = join_key(&cluster.paths)?;
    let application = Application {
        secret: token.secret,
        id: engine::transfer::host_id(&*cluster.local)?,
        name: cluster.settings.host_name.clone(),
        address,
        time: system::now(),
        request: SigningRequest::new(&key)?,
    };

    let addresses = reachable(token)?;
    let (member, preview) = client::first_response(&addresses, |address| {
        let member = Remote::member(token.ca_hash, *address)?;
        let preview: Preview = member.call(&Request::Preview(application.clone()), REQUEST_TIMEOUT)?;
        Ok((member, preview))
    })?;
    let nat = relay::reflect(&member)?.filter(|public| *public != address);
    check(cluster, preview)?;

    let Admission { ca, certificate, host, directory } = member.call(&Request::Join(application), REQUEST_TIMEOUT)?;
    if authority::fingerprint(&ca)? != token.ca_hash {
        return Err(Error::state("the cluster sent a CA certificate that does not match the token"));
    }

    let host = host.verify(&ca)?;
    let directory = directory.verify(&ca)?;
    let state = State::new(Phase::Joining, ca, Identity { certificate, key }, host, directory);
    let joined_as_client = nat.is_some() || state.host.client_only;
    State { translated: advertised.translated(), nat, joined_as_client, ..state }.save(&cluster.paths)
}

/// Tries all of a token's addresses at once, and returns those that accept connections on the cluster port.
fn reachable(token: &Token) -> Result<Vec<IpAddr>> {
    let outcomes = system::in_parallel(&token.addresses, |address| {
        // Hosts behind different NATs can have the same address, with which this host would reach only itself.
        if is_local(*address) {
            Err(ErrorKind::AddrInUse)
        } else {
            client::try_connect(*address, CLUSTER_PORT).map(drop).map_err(|error| error.kind())
        }
    });

    let tried: Vec<_> = token.addresses.iter().copied().zip(outcomes).collect();
    let open: Vec<IpAddr> = tried.iter().filter(|(_, outcome)| outcome.is_ok()).map(|(address, _)| *address).collect();
    let [(advertised, Err(failure)), others @ ..] = &tried[..] else { return Ok(open) };
    if !open.is_empty() {
        return Ok(open);
    }

    // A host listens only on its advertised address, so a refusal shows which other address would work.
    let refused = others.iter().find(|(_, outcome)| *outcome == Err(ErrorKind::ConnectionRefused));
    let choice = refused.map_or_else(|| "ADDRESS".to_owned(), |(address, _)| address.to_string());
    let fix = format!("run `trunkline cluster leave` and `trunkline cluster init --advertise {choice}` on it");
    let mut message = match failure {
        ErrorKind::AddrInUse => {
            format!("the inviting host advertises {advertised}, which this host has too; hint: {fix}")
        }
        _ => format!(
            "{}. If the inviting host must be reached at another address, such as a public one, {fix}",
            client::connect_error(*advertised, CLUSTER_PORT, *failure)
        ),
    };
    if is_private(*advertised) {
        message.push_str(NAT_HINT);
    }
    Err(Error::new(ErrorCode::ClusterUnreachable, message))
}

/// Returns whether `address` is for private networks (RFC 1918 and RFC 4193), so that its host may be behind NAT.
fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

/// Returns whether the kernel routes `address` to this host.
fn is_local(address: IpAddr) -> bool {
    client::source_for(address).is_ok_and(|source| source == address)
}

/// Returns the key for this host's first certificate. It is saved, so that an interrupted join can be repeated.
fn join_key(paths: &Paths) -> Result<String> {
    if let Ok(key) = std::fs::read_to_string(paths.join_key())
        && SigningRequest::new(&key).is_ok()
    {
        return Ok(key);
    }

    let key = authority::generate_key()?;
    system::create_directory(&paths.root, 0o700)?;
    system::write_file(&paths.join_key(), key.as_bytes(), None)?;
    Ok(key)
}

fn check(cluster: &Cluster, preview: Preview) -> Result<()> {
    if preview.needs_etcd {
        let alternative = "or join with a token from `trunkline cluster token --client-only`";
        Version::installed().map_err(|error| Error::new(error.code, format!("{error}, {alternative}")))?;
        client::first_response(&preview.members, |member| client::connect(*member, STORE_PORT))?;
    }

    let networks = preview.networks.into_iter().map(|(key, value)| Entry { key, value: value.into(), revision: 0 });
    Ok(engine::transfer::check(&*cluster.local, &networks.collect::<Vec<_>>())?)
}

/// Points a host at the new store of its own cluster, if it missed a recovery. The token is used up only if the
/// recovery lost this host's enrollment.
pub(super) fn rejoin(node: &Node, token: &Token, advertised: Advertised) -> Result<()> {
    let state = node.state();
    state.require_access()?;
    if authority::fingerprint(&state.ca)? != token.ca_hash {
        return Err(Error::state("this host is already in another cluster; hint: run `trunkline cluster leave` first"));
    }

    let is_own_token = token.addresses.first().is_some_and(|first| is_local(*first));
    let addresses = match reachable(token) {
        Err(_) if is_own_token => {
            return Err(Error::state(
                "this host is already in the token's cluster; hint: run this command on the host that you want to add",
            ));
        }
        result => result?,
    };
    let update: ClusterUpdate = client::first_response(&addresses, |address| {
        Remote::own_member(&state.ca, &state.identity, *address)?.call(&Request::Locate, REQUEST_TIMEOUT)
    })?;
    node.apply_update(update)?;

    let state = node.state();
    state.require_access()?;
    if maintenance::renew(node).is_err() {
        let request = Request::Readmit { secret: token.secret, host: state.host.raw().clone() };
        client::first_response(&state.other_members(), |member| {
            node.member(member)?.call::<()>(&request, REQUEST_TIMEOUT)
        })?;
        maintenance::renew(node)?;
    }

    node.finish(|state| state.translated = advertised.translated())
}
