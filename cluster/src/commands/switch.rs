//! Completes the saved phase while no engine is running. Every step can be repeated after a crash.

use std::fs::{self, File};
use std::io::BufReader;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use model::ErrorCode;
use store::transfer::{self, ImportMode};
use store::{EtcdMember, Store};

use crate::agent::maintenance;
use crate::commands::Cluster;
use crate::error::{Error, Result};
use crate::etcd::Etcd;
use crate::firewall::Firewall;
use crate::node::{Node, Restart};
use crate::records::{self, Member};
use crate::state::{Phase, State};
use crate::system;
use crate::trust::signed::Signed;

/// Time for a new etcd to serve requests.
const START_TIMEOUT: Duration = Duration::from_secs(45);
/// Number of times that a failed transfer of the standalone records is repeated.
const TRANSFER_RETRIES: u32 = 3;
/// Time for which the engine waits for etcd to be started.
const LAUNCH_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the node if the host is in a cluster, and the error if the pending command failed.
pub(super) fn resume(cluster: &Cluster) -> Result<(Option<Arc<Node>>, Option<Error>)> {
    let mut failure = None;
    while let Some(state) = State::load(&cluster.paths)? {
        let phase = state.phase;
        if let Phase::Leaving { was_last } = phase {
            engine::transfer::to_standalone(&*cluster.local, was_last)?;
            cluster.etcd().erase()?;
            Firewall::new(cluster.firewall()).remove();
            system::ignore_missing(fs::remove_dir_all(&cluster.paths.root))
                .map_err(Error::io("remove", &cluster.paths.root))?;
            tracing::info!("left the cluster");
            break;
        }

        let node = Node::open(cluster.paths.clone(), state, cluster.etcd(), cluster.firewall())?;
        let outcome = match phase {
            Phase::Founding { recovering, was_standalone } if failure.is_none() => {
                found(cluster, &node, recovering, was_standalone)
            }
            Phase::Joining => carry_over(cluster, &node),
            _ => {
                let node = Arc::new(node);
                start(Arc::clone(&node))?;
                return Ok((Some(node), failure));
            }
        };

        if let Err(error) = outcome {
            tracing::error!(%error, "failed to complete the cluster command");
            failure = Some(error);
            // A host that was in the cluster stays in it, and repeats the recovery when it next starts.
            if !matches!(phase, Phase::Founding { was_standalone: false, .. }) {
                roll_back(cluster)?;
            }
        }
    }
    Ok((None, failure))
}

/// Starts etcd if this host is a member. The agent retries and reports a failure.
fn start(node: Arc<Node>) -> Result<()> {
    let (done, finished) = mpsc::channel::<()>();
    let spawned = thread::Builder::new().name("cluster-start".into()).spawn(move || {
        // After a reboot, a former voter must learn of a recovery before it brings the old store back.
        node.with_etcd(|etcd| {
            if node.state().data_of.is_some() && !etcd.is_running() {
                maintenance::locate(&node);
            }
        });
        let _ = node.sync_etcd(Restart::Staggered);
        drop(done);
    });
    spawned.map_err(Error::internal("start a thread"))?;

    // Hosts that are off take seconds to time out, which must not delay this host's containers.
    let _ = finished.recv_timeout(LAUNCH_TIMEOUT);
    Ok(())
}

/// Creates a new store.
fn found(cluster: &Cluster, node: &Node, recovering: bool, was_standalone: bool) -> Result<()> {
    let state = node.state();
    let Some((member, authority)) = state.own_member().zip(state.authority.as_ref()) else {
        return Err(Error::state("this host is not in the directory of the store that it should create"));
    };

    node.sync_etcd(Restart::Now)?;
    let address = if recovering { Ipv4Addr::LOCALHOST.into() } else { state.address_of(member) };
    let etcd_members = await_etcd(node, address)?;
    let etcd_id = etcd_members.first().map_or(0, |etcd| etcd.id);
    if recovering {
        let store = cluster.connect(address)?;
        seed_store(&*store, node, &state)?;
        // The next start makes etcd listen on the advertised address.
        node.with_etcd(Etcd::stop)?;
    }

    let directory = Signed::new(state.directory.with_members(vec![Member { etcd_id, ..member.clone() }]), authority)?;
    let phase = if was_standalone { Phase::Joining } else { Phase::Joined };
    node.update(|state| {
        state.phase = phase;
        state.directory = directory;
    })?;
    let _ = fs::remove_file(node.paths.seed());

    node.sync_etcd(Restart::Now)?;
    await_etcd(node, state.address_of(member))?;
    Ok(())
}

/// Fills a recovered store with the saved records.
fn seed_store(store: &dyn Store, node: &Node, state: &State) -> Result<()> {
    let path = node.paths.seed();
    let seed = File::open(&path).map_err(Error::io("read", &path))?;
    transfer::import(store, ImportMode::Replace { replaced: |_| true }, BufReader::new(seed))?;

    // A backup can contain removed hosts, which the agent releases only after the engines have loaded them.
    let removed = state.roster.values().filter(|old| !state.hosts().any(|host| host.id == old.id));
    for host in removed {
        engine::isolate_host(store, &host.id)?;
    }
    if state.must_purge {
        engine::announce_removal(store)?;
    }

    // The engines then start a new epoch, and reject the old store permanently.
    engine::promote_store(store)?;
    Ok(())
}

fn await_etcd(node: &Node, address: IpAddr) -> Result<Vec<EtcdMember>> {
    system::retry(START_TIMEOUT, || Ok(node.admin.members(&records::endpoint(address))?)).map_err(|error| {
        let etcd = node.etcd_files();
        let cause = etcd.last_crash().map_or_else(|| error.cause().to_owned(), |crash| crash.message);
        Error::new(ErrorCode::EtcdFailed, format!("etcd did not start: {cause}; hint: see {}", etcd.log_location()))
    })
}

/// Copies this host's standalone records to the cluster.
fn carry_over(cluster: &Cluster, node: &Node) -> Result<()> {
    node.sync_etcd(Restart::Staggered)?;

    // The transfer is idempotent, so it can be repeated after a leader election or a lost race for a subnet.
    let mut retries = 0;
    while let Err(error) = engine::transfer::to_cluster(&*cluster.local, &*node.store) {
        if retries == TRANSFER_RETRIES {
            return Err(error.into());
        }
        retries += 1;
        thread::sleep(Duration::from_secs(1));
    }

    node.update(|state| state.phase = Phase::Joined)?;
    let _ = fs::remove_file(node.paths.join_key());
    tracing::info!("joined the cluster");
    Ok(())
}

/// Makes the host standalone after a failed command. The key for repeating a join stays.
///
/// The failure may be only a timeout, so etcd's data and the state file are renamed instead of deleted.
fn roll_back(cluster: &Cluster) -> Result<()> {
    cluster.etcd().retire()?;
    Firewall::new(cluster.firewall()).remove();
    let paths = &cluster.paths;
    system::archive(&paths.state())?;

    for path in [paths.seed(), paths.identity(), paths.ca()] {
        system::ignore_missing(fs::remove_file(&path)).map_err(Error::io("remove", &path))?;
    }
    Ok(())
}
