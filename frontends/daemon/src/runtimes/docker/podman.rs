//! Reads the labels of Podman's containers from its Docker-compatible API, because Podman passes none to plugins.
//!
//! Podman locks a container while it attaches it, so the labels arrive just after the container has started. So do
//! its `--dns` servers, for which its first DNS queries wait, and its capabilities, which Podman's files have too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use engine::{Engine, EventSubscriber, RecvResult};
use model::{EndpointId, Name, ResolvConf, Runtime};
use parking_lot::Mutex;

use crate::runtimes::docker::client::Client;
use crate::runtimes::docker::podman_projects;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// How many containers are inspected at once. One that Podman keeps locked must not delay the others.
const MAX_REQUESTS: usize = 8;

/// The most bytes to read from a container's resolv.conf, which the container can write to.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// Held while a resolv.conf is rewritten, because the endpoints of one container are inspected at the same time.
static REWRITING: Mutex<()> = Mutex::new(());

/// Starts a thread that looks up labels through `socket` after every event, until the engine stops.
pub(crate) fn start(engine: Arc<Engine>, socket: PathBuf) -> io::Result<JoinHandle<()>> {
    let (_, events) = engine.subscribe_events(None);
    let (described, wakeups) = mpsc::sync_channel(1);
    let projects = podman_projects::start(Arc::clone(&engine), Client::new(Runtime::Podman, socket.clone()), wakeups)?;
    engine.runtimes().set_unanswered_containers(&BTreeSet::new());

    thread::Builder::new().name("podman-labels".into()).spawn(move || {
        watch(&engine, &Client::new(Runtime::Podman, socket), events, described);
        let _ = projects.join();
    })
}

#[expect(clippy::needless_pass_by_value, reason = "dropping the sender stops the other thread")]
fn watch(engine: &Engine, client: &Client, mut events: EventSubscriber, described: mpsc::SyncSender<()>) {
    // The result of the latest request for each endpoint, and when it ended.
    let mut results: BTreeMap<EndpointId, (Result<(), ErrorKind>, Instant)> = BTreeMap::new();
    let mut inspected: BTreeSet<EndpointId> = BTreeSet::new();
    loop {
        let pending = engine.runtimes().unlabeled_containers();
        results.retain(|endpoint, _| pending.contains_key(endpoint));
        // Connecting starts Podman's service, so each endpoint gets only one response.
        let mut due = Vec::from_iter(&pending);
        due.retain(|(endpoint, _)| !matches!(results.get(*endpoint), Some((Ok(()) | Err(ErrorKind::NotFound), _))));
        due.sort_by_key(|(endpoint, _)| results.get(*endpoint).map(|(_, ended)| *ended));

        let mut pause = if due.is_empty() { IDLE_INTERVAL } else { RETRY_INTERVAL };
        let mut unanswered = pending.clone();
        if client.socket.exists() {
            for (endpoint, result) in inspect_all(engine, client, &due[..due.len().min(MAX_REQUESTS)]) {
                // Other endpoints may be next, and one whose request has timed out has already waited.
                if !results.contains_key(endpoint) || matches!(result, Ok(()) | Err(ErrorKind::WouldBlock)) {
                    pause = Duration::ZERO;
                }
                results.insert(endpoint.clone(), (result, Instant::now()));
                let _ = described.try_send(());
            }
            // A socket that has been stopped leaves its file behind.
            let has_failed = |(result, _): &(Result<(), ErrorKind>, Instant)| {
                result.is_err_and(|kind| kind != ErrorKind::WouldBlock)
            };
            unanswered.retain(|endpoint, _| results.get(endpoint).is_some_and(has_failed));
        }
        engine.runtimes().set_unanswered_containers(&unanswered.keys().cloned().collect());
        read_capabilities(engine, &unanswered, &mut inspected);

        match events.next(pause) {
            RecvResult::Closed => return,
            // The next round covers the events that have piled up.
            _ => events = engine.subscribe_events(None).1,
        }
    }
}

/// Records the details of `containers` concurrently, and returns the result for each endpoint.
fn inspect_all<'a>(
    engine: &Engine,
    client: &Client,
    containers: &[(&'a EndpointId, &Name)],
) -> Vec<(&'a EndpointId, Result<(), ErrorKind>)> {
    thread::scope(|scope| {
        let mut requests = Vec::new();
        for &(endpoint, container) in containers {
            let request = move || copy_details(engine, client, endpoint, container.as_str());
            requests.push((endpoint, container, thread::Builder::new().spawn_scoped(scope, request)));
        }

        let mut results = Vec::new();
        for (endpoint, container, request) in requests {
            let result = request.and_then(|request| request.join().unwrap_or_else(|_| Err(ErrorKind::Other.into())));
            if let Err(error) = &result {
                tracing::debug!(%container, %error, "failed to get labels from Podman");
            }
            results.push((endpoint, result.map_err(|error| error.kind())));
        }
        results
    })
}

/// Reads the capabilities of the `pending` containers from their files, and adds those that have one to `inspected`.
fn read_capabilities(engine: &Engine, pending: &BTreeMap<EndpointId, Name>, inspected: &mut BTreeSet<EndpointId>) {
    inspected.retain(|endpoint| pending.contains_key(endpoint));
    for (endpoint, container) in pending {
        if inspected.contains(endpoint) {
            continue;
        }
        let Some(net_admin) = engine::podman_has_net_admin(container) else { continue };
        match engine.runtimes().describe_container(endpoint, None, net_admin, None) {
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
    engine.runtimes().describe_container(endpoint, Some(&labels), net_admin, Some(chosen)).map_err(io::Error::other)
}

/// Removes the servers from the resolv.conf at `path` through which queries would bypass the `chosen` ones, such as
/// those of a lease.
///
/// Podman drops the chosen servers as soon as a plugin returns any. They return to the file if Trunkline's DNS server
/// does not forward the queries, because the network is internal or has no DNS.
fn restore_servers(engine: &Engine, id: &EndpointId, path: &str, chosen: &[IpAddr]) -> io::Result<()> {
    let Some(endpoint) = engine.endpoints().into_iter().find(|endpoint| endpoint.id == *id) else { return Ok(()) };
    let network = engine.network(endpoint.network_id.as_str()).map_err(io::Error::other)?;
    let mut provided = endpoint.resolver.servers;
    if !endpoint.name_servers.is_empty() {
        provided.retain(|server| network.settings.via.contains(server));
        provided.extend(endpoint.lease.iter().flat_map(|lease| &lease.dns).map(|server| IpAddr::from(*server)));
    }
    let provided: Vec<String> = provided.iter().map(ToString::to_string).collect();
    let chosen: Vec<String> = chosen.iter().map(ToString::to_string).collect();

    let _rewriting = REWRITING.lock();
    let mut contents = Vec::new();
    File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut contents)?;
    let mut config = ResolvConf::parse(&contents);
    if config.servers == chosen || config.servers.iter().all(|server| !provided.contains(server)) {
        return Ok(());
    }

    config.servers.retain(|server| !provided.contains(server) && !chosen.contains(server));
    if endpoint.name_servers.is_empty() || network.internal || config.servers.is_empty() {
        config.servers.extend(chosen);
    }
    fs::write(path, config.to_string())
}
