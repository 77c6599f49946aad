//! Tests the HTTP API over a real socket, using an engine with a fake kernel.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Instant;

use api::call::{self, Call};
use api::{Client, ClientError, ErrorBody};
use engine::{Engine, EngineConfig, Outcome};
use kernel::fake::FakeKernel;
use model::request::{ConnectRequest, EndpointSpec, Target};
use model::view::{Event, Finding, NetworkView, StoreState};
use model::{FindingCode, NetworkSpec, Subject, Timestamp};
use store::Redb;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;

type Server = JoinHandle<()>;

/// Serves a new engine's API on the socket `s` in `directory`.
fn serve(runtime: &Runtime, directory: &Path) -> (Arc<Engine>, watch::Sender<bool>, Server) {
    let kernel = FakeKernel::new();
    kernel.add_physical("eth0");
    kernel.add_namespace(Path::new("/proc/thread-self/ns/net"));
    let store = Redb::in_memory().unwrap();
    let engine = Engine::open(EngineConfig::new(directory), Arc::new(kernel), Arc::new(store)).unwrap();
    let (stop, stopping) = watch::channel(false);
    let router = trunkline_daemon::router(Arc::clone(&engine), stopping.clone());
    let listener = UnixListener::bind(directory.join("s")).unwrap();
    let _guard = runtime.enter();
    let server =
        trunkline_daemon::Server::start(vec![(listener, router, trunkline_daemon::Limits::API)], stopping).unwrap();
    (engine, stop, runtime.spawn(server.join()))
}

/// An API server that listens in a temporary directory.
struct TestServer {
    directory: TempDir,
    runtime: Runtime,
    engine: Arc<Engine>,
    stop: watch::Sender<bool>,
    server: Server,
}

impl TestServer {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let runtime = trunkline_daemon::Server::runtime().unwrap();
        let (engine, stop, server) = serve(&runtime, directory.path());
        Self { directory, runtime, engine, stop, server }
    }

    fn socket(&self) -> PathBuf {
        self.directory.path().join("s")
    }

    fn client(&self) -> Client {
        Client::connect(&self.socket()).unwrap()
    }

    /// Sends a raw HTTP request. Returns the status and the error message, which is empty on success.
    fn raw(&self, method: &str, path: &str, headers: &str, body: &[u8]) -> (u16, String) {
        let mut stream = UnixStream::connect(self.socket()).unwrap();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}Content-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(head.as_bytes()).unwrap();
        // The server may reject an oversized body before reading all of it.
        let _ = stream.write_all(body);
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        let line = serde_json::from_str::<ErrorBody>(body).map(|b| b.code.annotate(&b.message())).unwrap_or_default();
        assert!(!line.contains('\n'), "{line}");
        (status, line)
    }

    fn post(&self, path: &str, body: &str) -> (u16, String) {
        self.raw("POST", path, "", body.as_bytes())
    }
}

fn spec(name: &str) -> NetworkSpec {
    NetworkSpec {
        name: name.into(),
        driver: "macvlan".into(),
        subnets: vec!["192.168.1.0/24".into()],
        options: [("parent".to_owned(), "eth0".to_owned())].into(),
        ..NetworkSpec::default()
    }
}

#[test]
fn network_can_be_created_listed_and_pruned() {
    let fixture = TestServer::start();
    let mut client = fixture.client();
    let created = client.send(&call::create_network(&spec("mcv"))).unwrap();
    let network: NetworkView = client.send(&call::network("mcv")).unwrap();
    assert_eq!(network.id, created.id);
    assert_eq!(client.send(&call::network(created.id.short())).unwrap().name, "mcv");
    let other = NetworkSpec { subnets: vec!["10.7.0.0/24".into()], ..spec("other") };
    assert!(!client.send(&call::plan_network(&other)).unwrap().commands.is_empty());
    assert_eq!(client.send(&call::networks()).unwrap().len(), 1);
    assert_eq!(client.send(&call::status()).unwrap().networks, 1);
    assert!(client.send(&call::parents()).unwrap().iter().any(|parent| parent.name == "eth0"));
    assert!(client.send(&call::check()).unwrap().findings.is_empty());
    assert_eq!(client.send(&call::prune_networks()).unwrap().removed, ["mcv"]);
    assert!(client.send(&call::networks()).unwrap().is_empty());
}

#[test]
fn errors_include_status_code_and_message() {
    let fixture = TestServer::start();
    let mut client = fixture.client();
    let status_and_message = |error: ClientError| (error.status().unwrap(), error.code().annotate(&error.to_string()));
    client.send(&call::create_network(&spec("mcv"))).unwrap();
    let (status, line) = status_and_message(client.send(&call::create_network(&spec("mcv"))).unwrap_err());
    assert!(status == 409, "{status} {line}");
    assert!(line.contains("mcv"), "{status} {line}");
    assert!(line.contains("[network_exists]"), "{status} {line}");
    let (status, line) = status_and_message(client.send(&call::network("no/such?one")).unwrap_err());
    assert!(status == 404, "{status} {line}");
    assert!(line.contains("no/such?one"), "{status} {line}");
    assert!(line.contains("[network_not_found]; hint: "), "{line}");
    let (status, line) = status_and_message(client.send(&call::create_network(&spec("-bad-"))).unwrap_err());
    assert!(status == 400, "{status} {line}");
    assert!(line.contains("-bad-"), "{status} {line}");
    let request =
        ConnectRequest { target: Target::Path("/nonexistent".into()), endpoint: EndpointSpec::default(), define: None };
    let (status, line) = status_and_message(client.send(&call::connect("mcv", &request)).unwrap_err());
    assert!(status < 500, "{status} {line}");
    assert!(line.contains("/nonexistent"), "{status} {line}");
    // The connection remains usable after error responses.
    assert_eq!(client.send(&call::networks()).unwrap().len(), 1);
}

#[test]
fn invalid_body_returns_400_with_cause() {
    let fixture = TestServer::start();
    for (body, part) in [
        ("", "not valid JSON"),
        ("{", "not valid JSON"),
        ("\u{fffd}", "not valid JSON"),
        ("[]", "expected an object"),
        ("7", "invalid type"),
        (r#"{"name":"a","color":"red"}"#, "unknown field `color`"),
        (r#"{"name":7}"#, "field name: invalid type: integer `7`, expected a string"),
        (r#"{"name":"a","subnets":["10.0.0.0/8",{}]}"#, "field subnets[1]: invalid type: map"),
        (r#"{"name":"a","options":{"parent":1}}"#, "field options.parent: invalid type: integer `1`"),
    ] {
        let (status, line) = fixture.post("/v1/networks", body);
        assert!(status == 400, "{body}: {status} {line}");
        assert!(line.contains(part), "{body}: {status} {line}");
    }
    let (status, line) = fixture.raw("POST", "/v1/networks", "", &[0xff, 0xfe, b'{']);
    assert!(status == 400, "{status} {line}");
    assert!(line.contains("not valid JSON"), "{status} {line}");
    assert!(fixture.client().send(&call::networks()).unwrap().is_empty());
}

#[test]
fn content_type_is_ignored() {
    let fixture = TestServer::start();
    let body = |name: &str| serde_json::to_vec(&spec(name)).unwrap();
    assert_eq!(fixture.raw("POST", "/v1/networks?dry_run", "", &body("a")).0, 200);
    assert_eq!(fixture.raw("POST", "/v1/networks", "Content-Type: text/plain\r\n", &body("b")).0, 201);
}

#[test]
fn request_body_is_limited_to_one_mebibyte() {
    let fixture = TestServer::start();
    let padded = |length: usize| {
        let mut body = serde_json::to_vec(&spec("mcv")).unwrap();
        body.resize(length, b' ');
        body
    };
    let (status, line) = fixture.raw("POST", "/v1/networks", "", &padded(api::MAX_BODY + 1));
    assert!(status == 413, "{status} {line}");
    assert!(line.contains("1048576"), "{status} {line}");
    assert!(fixture.client().send(&call::networks()).unwrap().is_empty());
    assert_eq!(fixture.raw("POST", "/v1/networks", "", &padded(api::MAX_BODY)).0, 201);
}

#[test]
fn invalid_path_method_or_query_is_rejected() {
    let fixture = TestServer::start();
    for (method, path, expected) in [
        ("GET", "/", 404),
        ("GET", "/v2/networks", 404),
        ("GET", "/v1/networks/", 404),
        ("PUT", "/v1/networks", 405),
        ("DELETE", "/v1/status", 405),
        ("GET", "/v1/gc", 405),
        ("POST", "/v1/gc?dryrun=true", 400),
        ("POST", "/v1/gc?dry_run=perhaps", 400),
        ("GET", "/v1/events?since=yesterday", 400),
        ("GET", "/v1/networks/%ff", 400),
    ] {
        let (status, line) = fixture.raw(method, path, "", b"");
        assert!(status == expected, "{method} {path}: {status} {line}");
        assert!(!line.is_empty(), "{method} {path}: {status} {line}");
    }
}

#[test]
fn event_stream_includes_past_and_live_events() {
    let fixture = TestServer::start();
    fixture.client().send(&call::create_network(&spec("one"))).unwrap();
    let subscriber = subscribe(&fixture, call::events(Some(Timestamp(0)), true));
    assert_eq!(subscriber.recv().unwrap().name, "one");
    fixture.client().send(&call::remove_network("one")).unwrap();
    let event = subscriber.recv().unwrap();
    assert_eq!((event.object.as_str(), event.action.as_str()), ("network", "remove"));
    assert_eq!(subscribe(&fixture, call::events(None, false)).iter().count(), 2);
}

/// Reads an event stream on a background thread and forwards the events to the returned channel.
fn subscribe(fixture: &TestServer, call: Call<Event>) -> mpsc::Receiver<Event> {
    let (sender, receiver) = mpsc::channel();
    let client = fixture.client();
    std::thread::spawn(move || client.lines(&call, None, |event| sender.send(event).is_ok()).unwrap());
    receiver
}

#[test]
fn prune_rejects_query_parameters_and_removes_nothing() {
    let fixture = TestServer::start();
    fixture.client().send(&call::create_network(&spec("mcv"))).unwrap();
    assert_eq!(fixture.post("/v1/networks/prune?dry_run=true", "").0, 400);
    assert_eq!(fixture.client().send(&call::networks()).unwrap().len(), 1);
}

/// Enough events to overflow both the engine's event log and the connection's buffers.
const OVERFLOW_EVENTS: usize = engine::EVENT_LOG_CAPACITY + MAX_IN_FLIGHT_EVENTS;

/// Upper bound for the number of events buffered in the socket and the server for a client that is not reading.
const MAX_IN_FLIGHT_EVENTS: usize = 1024;

/// The least size of a generated event. [`MAX_IN_FLIGHT_EVENTS`] of them exceed a socket's buffer several times over.
const EVENT_BYTES: usize = 1024;

/// Emits the event with this `number`, which raises a finding if it is even, and clears that finding if it is odd.
///
/// This needs neither a request nor a transaction, so thousands of events are cheap.
fn emit_event(fixture: &TestServer, number: usize) {
    let outcome = if number.is_multiple_of(2) {
        let problem = "x".repeat(EVENT_BYTES);
        let name = (number / 2).to_string();
        Outcome::Confirmed(Finding::new(FindingCode::GatewayUnreachable, Subject::Network, &name, problem).into())
    } else {
        Outcome::Passed
    };
    fixture.engine.diagnosis().record("events", "mcv", Instant::now(), outcome);
}

/// Subscribes to events and stops reading after the HTTP status code.
fn stalled_subscriber(fixture: &TestServer) -> UnixStream {
    let mut stream = UnixStream::connect(fixture.socket()).unwrap();
    stream.write_all(b"GET /v1/events?follow=true HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    stream.read_exact(&mut [0; 12]).unwrap();
    stream
}

#[test]
fn slow_subscriber_is_disconnected_without_affecting_others() {
    let fixture = TestServer::start();
    emit_event(&fixture, 0);
    let follow = |on_event: &mut dyn FnMut(usize) -> bool| {
        let mut events: Vec<Event> = Vec::new();
        let result = fixture.client().lines(&call::events(Some(Timestamp(0)), true), None, |event| {
            events.push(event);
            on_event(events.len())
        });
        (events, result)
    };
    let stalled = stalled_subscriber(&fixture);
    let (started_tx, started_rx) = std::sync::mpsc::channel();
    let (resume_tx, resume_rx) = std::sync::mpsc::channel::<()>();
    let read_by_quick = &AtomicUsize::new(0);
    let (slow, quick) = std::thread::scope(|scope| {
        let slow_started_tx = started_tx.clone();
        let slow = scope.spawn(move || {
            follow(&mut |count| {
                if count == 1 {
                    slow_started_tx.send(()).unwrap();
                    resume_rx.recv().unwrap();
                }
                true
            })
        });
        let quick = scope.spawn(move || {
            follow(&mut |count| {
                if count == 1 {
                    started_tx.send(()).unwrap();
                }
                read_by_quick.store(count, Ordering::SeqCst);
                count <= OVERFLOW_EVENTS
            })
        });
        started_rx.iter().take(2).for_each(drop);
        for number in 1..=OVERFLOW_EVENTS {
            // Events are cheaper to emit than to read, and the quick subscriber must not fall behind too.
            testkit::until!(number - read_by_quick.load(Ordering::SeqCst) < MAX_IN_FLIGHT_EVENTS);
            emit_event(&fixture, number);
        }
        let quick = quick.join().unwrap();
        resume_tx.send(()).unwrap();
        (slow.join().unwrap(), quick)
    });
    let (events, result) = quick;
    result.unwrap();
    assert_eq!(events.len(), OVERFLOW_EVENTS + 1);
    for (number, event) in events.iter().enumerate() {
        assert_eq!(event.name, (number / 2).to_string(), "events are missing or out of order");
        assert_eq!(event.action, ["raise", "clear"][number % 2]);
    }
    let (received, result) = slow;
    assert!(received.len() < MAX_IN_FLIGHT_EVENTS, "{} events were buffered for the slow subscriber", received.len());
    assert_eq!(received, events[..received.len()]);
    let result = result.unwrap_err();
    assert!(matches!(&result, ClientError::StreamAborted { .. }), "{result}");
    assert!(result.to_string().contains("fell more than 4096 events behind"), "{result}");
    // The stalled subscriber stayed connected throughout without blocking the others.
    drop(stalled);
}

#[test]
fn shutdown_closes_streams_and_idle_connections() {
    let fixture = TestServer::start();
    fixture.client().send(&call::create_network(&spec("one"))).unwrap();
    let idle = fixture.client();
    let subscriber = subscribe(&fixture, call::events(Some(Timestamp(0)), true));
    // Wait until the subscription is active.
    subscriber.recv().unwrap();
    let TestServer { runtime, stop, server, .. } = fixture;
    stop.send_replace(true);
    assert!(subscriber.recv().is_err());
    runtime.block_on(server).unwrap();
    drop(idle);
}

#[test]
fn shutdown_does_not_hang_on_stalled_subscriber() {
    let fixture = TestServer::start();
    let stalled_subscriber = stalled_subscriber(&fixture);
    for number in 0..MAX_IN_FLIGHT_EVENTS {
        emit_event(&fixture, number);
    }
    // By the time that a later subscriber has read all events, the server is blocked on the stalled one.
    let reader = subscribe(&fixture, call::events(Some(Timestamp(0)), true));
    assert_eq!(reader.iter().take(MAX_IN_FLIGHT_EVENTS).count(), MAX_IN_FLIGHT_EVENTS);

    let TestServer { runtime, stop, server, .. } = fixture;
    stop.send_replace(true);
    runtime.block_on(server).unwrap();
    drop(stalled_subscriber);
}

#[test]
fn client_reconnects_after_daemon_restart() {
    let fixture = TestServer::start();
    let mut client = fixture.client();
    client.send(&call::status()).unwrap();
    let TestServer { runtime, stop, server, directory, .. } = fixture;
    stop.send_replace(true);
    runtime.block_on(server).unwrap();
    let unreachable = client.send(&call::status()).unwrap_err();
    assert!(unreachable.is_transient(), "{unreachable}");
    std::fs::remove_file(directory.path().join("s")).unwrap();
    let _restarted = serve(&runtime, directory.path());
    client.send(&call::status()).unwrap();
}

#[test]
fn connect_error_suggests_starting_the_daemon() {
    let error = Client::connect(Path::new("/nonexistent/s")).unwrap_err().to_string();
    // The command depends on whether this machine has the package.
    let start = model::Installation::detect(Path::exists).restart_command("trunkline");
    assert_eq!(
        error,
        format!(
            "failed to connect to the daemon at /nonexistent/s: No such file or directory; \
             hint: start the daemon with `{start}`"
        )
    );
}

#[test]
fn single_host_lists_itself_and_rejects_cluster_operations() {
    let fixture = TestServer::start();
    let mut client = fixture.client();
    client.send(&call::create_network(&spec("mcv"))).unwrap();
    let hosts = client.send(&call::hosts()).unwrap();
    assert!(hosts.len() == 1);
    assert!(hosts[0].this);
    let status = client.send(&call::status()).unwrap();
    assert!(matches!(status.store_state, StoreState::Reachable { .. }));
    assert!(status.members.is_empty());
    assert_eq!(fixture.raw("DELETE", &format!("/v1/hosts/{}", hosts[0].name), "", b"").0, 409);
    assert_eq!(fixture.raw("DELETE", "/v1/hosts/nobody", "", b"").0, 404);
    let (status, line) = fixture.raw("GET", "/v1/networks/mcv/peers", "", b"");
    assert!(status == 400, "{status} {line}");
    assert!(line.contains("[unsupported]"), "{status} {line}");
    assert_eq!(fixture.raw("GET", "/v1/networks/none/peers", "", b"").0, 404);
    let (status, line) = fixture.post("/v1/check/peers", "");
    assert!(status == 503, "{status} {line}");
    assert!(line.contains("--store etcd://HOST:PORT"), "{status} {line}");
    assert_eq!(fixture.raw("GET", "/v1/check/peers", "", b"").0, 405);
}

#[test]
fn export_returns_shared_records_as_json_lines() {
    let fixture = TestServer::start();
    fixture.client().send(&call::create_network(&spec("mcv"))).unwrap();
    let mut lines = Vec::new();
    let read = |line: Box<serde_json::value::RawValue>| {
        lines.push(line.get().to_owned());
        true
    };
    fixture.client().lines(&call::export(), None, read).unwrap();
    assert_eq!(lines[0], "{\"trunkline_store\":3 }");
    assert!(lines.iter().any(|line| line.starts_with("{\"key\":\"network-name/mcv/\"")), "{lines:?}");
    assert!(!lines.iter().any(|line| line.contains("host-id")), "{lines:?}");
    let empty = Redb::in_memory().unwrap();
    let file = lines.join("\n");
    let imported = store::transfer::import(&empty, store::transfer::ImportMode::Empty, file.as_bytes()).unwrap();
    assert_eq!(imported.written, lines.len() - 1);
}

#[test]
fn metrics_format_follows_the_accept_header() {
    let fixture = TestServer::start();
    for (accept, content_type, counter) in [
        ("*/*", "text/plain; version=0.0.4", "# TYPE trunkline_misses_total counter"),
        ("application/openmetrics-text;version=1.0.0,*/*;q=0.1", "application/openmetrics-text", "# EOF"),
    ] {
        let mut stream = UnixStream::connect(fixture.socket()).unwrap();
        write!(stream, "GET /metrics HTTP/1.1\r\nHost: x\r\nAccept: {accept}\r\nConnection: close\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        assert!(response.contains(content_type), "{response}");
        assert!(response.contains("\ntrunkline_networks 0\n"), "{response}");
        assert!(response.contains(counter), "{response}");
    }
}
