//! Captures packets on this host, and follows the containers that start and stop in the meantime.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use engine::{Engine, EventSubscriber, RecvResult};
use model::capture::Ending;
use model::view::EndpointView;
use model::{ErrorCode, NamespaceId, NetworkId};

use crate::app::App;
use crate::diagnosis::capture::query::CaptureQuery;
use crate::diagnosis::capture::queue::Queue;
use crate::diagnosis::capture::taps::Taps;
use crate::diagnosis::capture::target::Target;
use crate::diagnosis::capture::{taps, target};
use crate::http::response::ApiError;

/// Interval for closing the sockets of stopped containers, which keep their namespaces alive until then.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum interval for listing the endpoints, and for looking for the interfaces that have no socket yet.
const LIST_INTERVAL: Duration = Duration::from_millis(500);

/// The endpoints to capture.
enum Selection {
    Namespace(NamespaceId),
    Network(NetworkId),
    /// An exposed address, which shares its namespace with the others.
    Exposed(model::EndpointId),
}

impl Selection {
    /// Returns the selection and a description for the log.
    fn new(engine: &Engine, target: &Target, endpoints: &[EndpointView]) -> Result<(Self, String), ApiError> {
        let ids = match target {
            Target::Container(ids) => ids,
            Target::Network(id) => {
                let network = engine.network(id.as_str())?;
                return Ok((Self::Network(id.clone()), format!("network {}", network.name)));
            }
        };

        let mut matches = endpoints.iter().filter(|endpoint| ids.contains(&endpoint.id));
        let first = matches.next().ok_or_else(not_running)?;
        if let Some(other) = matches.find(|other| !other.is_same_container(first)) {
            let first = format!("{} ({})", first.name, first.id.short());
            let other = format!("{} ({})", other.name, other.id.short());
            let hint = "use an IP address or an ID from `trunkline endpoint ls`";
            return Err(target::ambiguous(format!(
                "several containers match, such as {first} and {other}; hint: {hint}"
            )));
        }
        if first.exposed.is_some() {
            return Ok((Self::Exposed(first.id.clone()), format!("the exposed address of {}", first.name)));
        }
        Ok((Self::Namespace(first.namespace.clone()), format!("container {}", first.name)))
    }

    fn filter(&self, mut endpoints: Vec<EndpointView>) -> Vec<EndpointView> {
        endpoints.retain(|endpoint| match self {
            Self::Namespace(namespace) => endpoint.namespace == *namespace,
            Self::Network(network) => endpoint.network_id == *network,
            Self::Exposed(id) => endpoint.id == *id,
        });
        endpoints
    }
}

/// Adds this host's packets to `queue` until the capture ends. `caller` is the ID of the host that requested it.
pub(super) fn run(
    app: &App,
    query: &CaptureQuery,
    caller: &str,
    queue: &Queue,
    ready: &dyn Fn(),
) -> Result<Ending, ApiError> {
    let Some(managed) = &app.managed else {
        return Err(ApiError::invalid("this server cannot capture packets").with_code(ErrorCode::Unsupported));
    };
    let engine = &*app.engine;
    let kernel = &*managed.kernel;

    let (_, events) = engine.subscribe_events(None);
    let endpoints = local_endpoints(engine);
    let (selection, description) = Selection::new(engine, &query.target, &endpoints)?;

    let mut taps = Taps::new(query, kernel, queue);
    let include_down = true;
    taps.add(&selection.filter(endpoints), include_down)?;
    if taps.is_empty() && matches!(selection, Selection::Namespace(_)) {
        return Err(not_running());
    }

    let user = &query.user;
    let filtered = !query.filter.is_empty();
    tracing::info!(user, from = caller, of = description, filtered, "capture started");
    ready();

    let selection = &selection;
    let (updates, received) = channel();
    let (running, finished) = channel();
    let (ending, packets) = thread::scope(|scope| {
        // Dropping the sender stops the watcher, for which the scope waits.
        let _running = running;
        let watcher = thread::Builder::new()
            .name("capture-watch".into())
            .spawn_scoped(scope, move || watch(engine, selection, events, &updates, &finished));
        let ending = match watcher {
            Ok(_) => read(&mut taps, query, queue, &received),
            Err(error) => Err(super::failed("start a thread", error)),
        };
        (ending, taps.finish())
    });

    tracing::info!(user, from = caller, of = description, packets, "capture ended");
    ending
}

/// A change to the selected endpoints.
enum Update {
    Endpoints(Vec<EndpointView>),
    NetworkRemoved,
}

fn read(
    taps: &mut Taps<'_>,
    query: &CaptureQuery,
    queue: &Queue,
    updates: &Receiver<Update>,
) -> Result<Ending, ApiError> {
    let started = Instant::now();
    let duration = query.duration_seconds.map_or(Duration::MAX, Duration::from_secs);
    let mut endpoints = Vec::new();
    let mut searched = started;

    while !queue.is_stopped() && started.elapsed() < duration {
        taps.read_for(CHECK_INTERVAL.min(duration.saturating_sub(started.elapsed())))?;
        taps.remove_detached()?;

        match updates.try_iter().last() {
            Some(Update::Endpoints(latest)) => endpoints = latest,
            Some(Update::NetworkRemoved) => return Ok(Ending::NetworkRemoved),
            None => {}
        }
        if searched.elapsed() >= LIST_INTERVAL {
            let include_down = false;
            taps.add(&endpoints, include_down)?;
            searched = Instant::now();
        }
        if taps.is_empty() && matches!(query.target, Target::Container(_)) {
            return Ok(Ending::ContainerStopped);
        }
    }
    Ok(Ending::Complete)
}

/// Sends updates after events, until the sender of `finished` is dropped. It has its own thread, because listing the
/// endpoints can wait for the store.
fn watch(
    engine: &Engine,
    selection: &Selection,
    mut events: EventSubscriber,
    updates: &Sender<Update>,
    finished: &Receiver<()>,
) {
    let mut is_stale = true;
    let mut listed = Instant::now();
    while finished.recv_timeout(CHECK_INTERVAL) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
        let mut has_network_event = false;
        loop {
            match events.next(Duration::ZERO) {
                RecvResult::Event(event) if event.object == "network" => has_network_event = true,
                RecvResult::Event(event) if event.object == "endpoint" => is_stale = true,
                RecvResult::Event(_) => {}
                RecvResult::Lagged => {
                    events = engine.subscribe_events(None).1;
                    is_stale = true;
                }
                RecvResult::Timeout | RecvResult::Closed => break,
            }
        }

        if has_network_event
            && let Selection::Network(id) = selection
            && engine.network(id.as_str()).is_err()
        {
            let _ = updates.send(Update::NetworkRemoved);
            return;
        }
        if is_stale && listed.elapsed() >= LIST_INTERVAL {
            let endpoints = local_endpoints(engine);
            // There is no event when Docker moves an interface into its container.
            is_stale = endpoints.iter().any(taps::is_handed_off);
            let _ = updates.send(Update::Endpoints(selection.filter(endpoints)));
            listed = Instant::now();
        }
    }
}

fn local_endpoints(engine: &Engine) -> Vec<EndpointView> {
    let this = engine.cached_hosts().into_iter().find(|host| host.this);
    let mut endpoints = engine.endpoints();
    let Some(this) = this else { return Vec::new() };

    endpoints.retain(|endpoint| endpoint.host == this.id);
    for endpoint in &mut endpoints {
        endpoint.host_name = Some(this.name.clone());
    }
    endpoints
}

fn not_running() -> ApiError {
    let message = "the container is not running, or its interface is missing; hint: run `trunkline check` on its host";
    ApiError::new(StatusCode::NOT_FOUND, message).with_code(ErrorCode::EndpointNotFound)
}
