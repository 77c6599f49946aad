//! Identifies the container for which Docker is calling the plugin, if the requests do not name it.
//!
//! Docker emits no event and changes no listing before it requests an address. However, it holds the container's lock
//! until the container has started, and inspecting a container needs that lock (`containerStart` and
//! `ContainerInspect` in moby). The daemon therefore inspects the containers that could be connecting, and eliminates
//! those for which Docker responds.

use std::io;
use std::time::{Duration, Instant};

use engine::BoundNetwork;
use model::Container;
use parking_lot::Mutex;

use crate::runtimes::docker::client::{Client, POLL_INTERVAL, PendingRequest};
use crate::runtimes::docker::objects::ContainerSummary;

/// The maximum number of containers to inspect at once.
const MAX_INSPECTIONS: usize = 256;
/// How many rounds of how many running containers a stopped one must outlast to count as locked.
const ROUNDS: usize = 3;
const ROUND_SIZE: usize = 4;
/// How long to wait for another response before concluding that several containers are starting.
const LONG_WAIT: Duration = Duration::from_millis(250);
/// Replaces [`LONG_WAIT`] if no address depends on the result, or if the same containers were just found starting.
const SHORT_WAIT: Duration = Duration::from_millis(20);
/// How long containers that were found starting together are assumed to still be starting.
const BATCH_LIFETIME: Duration = Duration::from_secs(2);

/// Finds starting containers, and remembers the last batch so that only its first container waits long.
#[derive(Debug, Default)]
pub(super) struct StartingContainers {
    batch: Mutex<Option<(Instant, Vec<Container>)>>,
}

impl StartingContainers {
    /// Returns the containers that Docker may be connecting to one of `networks`.
    pub(super) fn find(
        &self,
        client: &Client,
        networks: &[BoundNetwork],
        decides_address: bool,
    ) -> io::Result<Vec<Container>> {
        let include_stopped = true;
        let listed = client.containers(include_stopped)?;
        let (stopped, running) = possible_containers(&listed, networks);
        if stopped.len() + running.len() < 2 {
            return Ok([stopped, running].concat());
        }

        let starting = self.find_locked(client, &stopped, &running, decides_address)?;
        if decides_address {
            *self.batch.lock() = Some((Instant::now(), starting.clone()));
        }
        Ok(starting)
    }

    /// Inspects the `stopped` containers, and all `running` ones only if none of those is locked.
    ///
    /// Most calls are for a container that starts, and must not cost more on a host with many containers. If several
    /// are stopped, a few running ones show how fast Docker responds, so that a slow response is not taken for a lock.
    fn find_locked(
        &self,
        client: &Client,
        stopped: &[Container],
        running: &[Container],
        decides_address: bool,
    ) -> io::Result<Vec<Container>> {
        if let [only] = stopped
            && is_locked(client, only)?
        {
            return Ok(stopped.to_vec());
        }

        let mut pending = Vec::new();
        inspect(client, stopped, &mut pending)?;

        let mut remaining = running;
        for _ in 0..ROUNDS {
            let (round, later) = remaining.split_at(remaining.len().min(ROUND_SIZE));
            remaining = later;
            inspect(client, round, &mut pending)?;
            self.eliminate(&mut pending, decides_address);
            // Several containers are left only after a full wait.
            if pending.len() > 1 || remaining.is_empty() {
                break;
            }
        }

        let is_start = pending.iter().any(|(container, _)| stopped.contains(container));
        if !is_start && !remaining.is_empty() {
            inspect(client, remaining, &mut pending)?;
            self.eliminate(&mut pending, decides_address);
        }
        Ok(pending.into_iter().map(|(container, _)| container).collect())
    }

    /// Removes the inspections that Docker answers, until at most one is left or it stops answering.
    fn eliminate(&self, pending: &mut Vec<(Container, PendingRequest)>, decides_address: bool) {
        let batch = self.recent_batch();
        let mut last_response = Instant::now();
        while pending.len() > 1 {
            let is_known = pending.iter().all(|(container, _)| batch.contains(container));
            let wait = if decides_address && !is_known { LONG_WAIT } else { SHORT_WAIT };
            let is_over = last_response.elapsed() > wait;

            let before = pending.len();
            pending.retain(|(_, inspection)| !inspection.is_answered());
            if pending.len() < before {
                last_response = Instant::now();
            } else if is_over {
                break;
            } else {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }

    /// Returns the containers that were just found starting together.
    fn recent_batch(&self) -> Vec<Container> {
        match &*self.batch.lock() {
            Some((found, batch)) if found.elapsed() < BATCH_LIFETIME => batch.clone(),
            _ => Vec::new(),
        }
    }
}

/// Returns whether Docker holds the lock of `container`, without asking about any other.
///
/// Even the only stopped container needs this test. `docker network connect` would otherwise give its name and its
/// address to a running one.
fn is_locked(client: &Client, container: &Container) -> io::Result<bool> {
    let Some(id) = &container.id else { return Ok(false) };
    let inspection = client.start_inspection(id)?;
    // A listing is about as much work as an inspection, so the wait grows with Docker's load.
    for _ in 0..ROUNDS {
        client.list_one(id)?;
        std::thread::sleep(POLL_INTERVAL);
        if inspection.is_answered() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Starts inspecting `containers`, and adds them to `pending`.
fn inspect(
    client: &Client,
    containers: &[Container],
    pending: &mut Vec<(Container, PendingRequest)>,
) -> io::Result<()> {
    for container in containers.iter().take(MAX_INSPECTIONS.saturating_sub(pending.len())) {
        let Some(id) = &container.id else { continue };
        pending.push((container.clone(), client.start_inspection(id)?));
    }
    Ok(())
}

/// Returns whether `key` is the name of `network` or a prefix of its ID.
pub(super) fn refers_to(key: &str, network: &BoundNetwork) -> bool {
    let is_id_prefix = !key.is_empty() && network.id.starts_with(key);
    is_id_prefix || (network.name.is_some() && network.name == Container::sanitized_field(key))
}

/// Returns the stopped containers on `networks`, and the running containers that could be connected to them.
fn possible_containers(listed: &[ContainerSummary], networks: &[BoundNetwork]) -> (Vec<Container>, Vec<Container>) {
    let mut stopped = Vec::new();
    let mut running = Vec::new();
    for container in listed {
        let name = container.name().and_then(Container::field);
        // A container that is still starting may already have its endpoint.
        if let [network] = networks
            && let Some(name) = &name
            && network.attached.contains(name)
        {
            continue;
        }

        let possible = Container { id: Container::field(&container.id), name, ..Container::default() };
        match (container.state.is_running(), is_member(container, networks)) {
            (false, true) => stopped.push(possible),
            (true, false) => running.push(possible),
            _ => {}
        }
    }
    (stopped, running)
}

fn is_member(container: &ContainerSummary, networks: &[BoundNetwork]) -> bool {
    container.network_settings.networks.keys().any(|key| refers_to_any(key, networks))
}

pub(super) fn refers_to_any(key: &str, networks: &[BoundNetwork]) -> bool {
    networks.iter().any(|network| refers_to(key, network))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::{UnixListener, UnixStream};

    use serde_json::json;

    use super::*;

    fn names(containers: &[Container]) -> Vec<String> {
        containers.iter().map(|container| container.name.as_ref().unwrap().to_string()).collect()
    }

    /// Answers every inspection except that of `locked`, until it gets an empty request. Returns their number.
    fn serve(listener: &UnixListener, locked: &str) -> usize {
        let mut unanswered = Vec::new();
        let mut count = 0;
        loop {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let request: String = lines.take_while(|line| !line.is_empty()).collect();
            if request.is_empty() {
                return count;
            }
            if request.contains("/containers/json") {
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]").unwrap();
                continue;
            }
            count += 1;
            if request.contains(&format!("/{locked}/")) {
                unanswered.push(stream);
            }
        }
    }

    /// Looks for `locked` among `stopped` and 50 running containers. Returns the number of inspections.
    fn find(stopped: &[&str], locked: &'static str) -> usize {
        let container =
            |name: &str| Container { id: Container::field(name), name: Container::field(name), ..Container::default() };
        let stopped: Vec<Container> = stopped.iter().copied().map(container).collect();
        let running: Vec<Container> = (0..50).map(|number| container(&format!("c{number}"))).collect();
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("docker.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let server = std::thread::spawn(move || serve(&listener, locked));

        let client = Client::new(model::Runtime::Docker, socket.clone());
        let _permit = client.permit();
        let found = StartingContainers::default().find_locked(&client, &stopped, &running, true).unwrap();
        drop(UnixStream::connect(&socket).unwrap());
        assert!(names(&found).contains(&locked.to_owned()), "{locked}: {found:?}");
        server.join().unwrap()
    }

    #[test]
    fn all_running_containers_are_inspected_only_if_no_stopped_one_is_locked() {
        for (locked, inspects_all) in [("new", false), ("c0", true), ("c49", true)] {
            assert_eq!(find(&["old", "new"], locked) == 52, inspects_all, "{locked}");
        }
    }

    #[test]
    fn start_of_the_only_stopped_container_inspects_no_other() {
        assert_eq!(find(&["new"], "new"), 1);
        assert!(find(&["old"], "c49") > 50);
    }

    #[test]
    fn only_stopped_members_and_running_non_members_can_be_connecting() {
        let container = |name: &str, state: &str, network: &str| {
            json!({
                "Id": format!("id-{name}"), "Names": [format!("/linker/{name}"), format!("/{name}")], "State": state,
                "NetworkSettings": { "Networks": { network: { "EndpointID": "" } } },
            })
        };
        let listed: Vec<ContainerSummary> = serde_json::from_value(json!([
            container("guest", "running", "bridge"),
            container("member", "running", "my lan"),
            container("stopped", "exited", "my lan"),
            container("by-id", "created", "f0e1"),
            container("attached", "created", "my lan"),
            container("elsewhere", "exited", "bridge"),
            { "Id": "bare", "Names": null, "State": "dead", "NetworkSettings": null },
        ]))
        .unwrap();
        let network = BoundNetwork {
            id: "f0e1d2".into(),
            name: Container::field("my-lan"),
            needs_name: false,
            pools: Vec::new(),
            placeholders: Vec::new(),
            dhcp_pool: None,
            has_previous_addresses: true,
            attached: Container::field("attached").into_iter().collect(),
        };
        let (stopped, running) = possible_containers(&listed, &[network]);
        assert_eq!(names(&stopped), ["stopped", "by-id"]);
        assert_eq!(names(&running), ["guest"]);
    }
}
