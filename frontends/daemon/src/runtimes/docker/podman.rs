//! Reads the labels of Podman's containers from its Docker-compatible API, because Podman passes none to plugins.
//!
//! Podman locks a container while it attaches it, so the labels arrive just after the container has started. So do
//! its `--dns` servers, and its capabilities, which Podman's files have too. Its socket is disabled by default.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use engine::{Engine, EventSubscriber, RecvResult};
use model::{EndpointId, Name, ResolvConf};

use crate::runtimes::docker::client::Client;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// The most bytes to read from a container's resolv.conf, which the container can write to.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// Starts a thread that looks up labels through `socket` after every event, until the engine stops.
pub(crate) fn start(engine: Arc<Engine>, socket: PathBuf) -> io::Result<JoinHandle<()>> {
    let client = Client::new(socket);
    let (_, events) = engine.subscribe_events(None);
    thread::Builder::new().name("podman-labels".into()).spawn(move || watch(&engine, &client, events))
}

fn watch(engine: &Engine, client: &Client, mut events: EventSubscriber) {
    // Connecting starts Podman's service, so each endpoint gets only one response.
    let mut answered: BTreeSet<EndpointId> = BTreeSet::new();
    let mut inspected: BTreeSet<EndpointId> = BTreeSet::new();
    loop {
        let mut pending = engine.unlabeled_containers();
        if !client.socket.exists() {
            read_capabilities(engine, &pending, &mut inspected);
            pending.clear();
        }
        answered.retain(|endpoint| pending.contains_key(endpoint));
        pending.retain(|endpoint, _| !answered.contains(endpoint));

        for (endpoint, container) in &pending {
            match copy_details(engine, client, endpoint, container.as_str()) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    tracing::debug!(%container, %error, "failed to get labels from Podman; will retry");
                    // Without a response, the other containers would only delay a shutdown.
                    if error.kind() == ErrorKind::WouldBlock {
                        break;
                    }
                }
                _ => {
                    answered.insert(endpoint.clone());
                }
            }
        }

        let is_idle = client.socket.exists() && pending.keys().all(|endpoint| answered.contains(endpoint));
        match events.next(if is_idle { IDLE_INTERVAL } else { RETRY_INTERVAL }) {
            RecvResult::Closed => return,
            // The next round covers the events that have piled up.
            _ => events = engine.subscribe_events(None).1,
        }
    }
}

/// Reads the capabilities of the `pending` containers from their files, and adds those that have one to `inspected`.
fn read_capabilities(engine: &Engine, pending: &BTreeMap<EndpointId, Name>, inspected: &mut BTreeSet<EndpointId>) {
    inspected.retain(|endpoint| pending.contains_key(endpoint));
    for (endpoint, container) in pending {
        if inspected.contains(endpoint) {
            continue;
        }
        let Some(net_admin) = engine::podman_has_net_admin(container) else { continue };
        match engine.describe_container(endpoint, None, net_admin, None) {
            Ok(()) => {
                inspected.insert(endpoint.clone());
            }
            Err(error) => tracing::debug!(%container, %error, "failed to record capabilities; will retry"),
        }
    }
}

fn copy_details(engine: &Engine, client: &Client, endpoint: &EndpointId, container: &str) -> io::Result<()> {
    let details = client.container(container)?;
    let labels = client.own_labels(&details.image, &details.config.labels)?;
    let chosen: Vec<IpAddr> = details.host_config.dns.iter().filter_map(|server| server.parse().ok()).collect();
    if !chosen.is_empty()
        && !details.resolv_conf_path.is_empty()
        && let Err(error) = restore_servers(engine, endpoint, &details.resolv_conf_path, &chosen)
    {
        tracing::warn!(container, %error, "failed to put the container's --dns servers into its resolv.conf");
    }

    let net_admin = details.host_config.has_net_admin();
    engine.describe_container(endpoint, Some(&labels), net_admin, Some(chosen)).map_err(io::Error::other)
}

/// Replaces the servers that a network without DNS has put into the resolv.conf at `path`, such as those of a lease.
///
/// Podman drops the `chosen` servers as soon as a plugin returns any. On such a network, Trunkline's DNS server never
/// sees the queries, so it cannot forward them.
fn restore_servers(engine: &Engine, id: &EndpointId, path: &str, chosen: &[IpAddr]) -> io::Result<()> {
    let found = engine.endpoints().into_iter().find(|endpoint| endpoint.id == *id && endpoint.name_servers.is_empty());
    let Some(endpoint) = found else { return Ok(()) };
    let provided: Vec<String> = endpoint.resolver.servers.iter().map(ToString::to_string).collect();
    let chosen: Vec<String> = chosen.iter().map(ToString::to_string).collect();

    let mut contents = Vec::new();
    File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut contents)?;
    let mut config = ResolvConf::parse(&contents);
    if config.servers == chosen || config.servers.iter().all(|server| !provided.contains(server)) {
        return Ok(());
    }

    config.servers.retain(|server| !provided.contains(server) && !chosen.contains(server));
    config.servers.extend(chosen);
    fs::write(path, config.to_string())
}
