//! Tests the server's concurrency, connection limits and graceful shutdown.

#![allow(clippy::panic, clippy::unwrap_used, reason = "tests fail by panicking")]

use std::io::{self, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::{Duration, Instant};

use axum::Router;
use axum::routing::get;
use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;
use testkit::until;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use trunkline_daemon::{Limits, Server};

/// A generous timeout that only a hung test should reach.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Serializes the tests, because they count the process's threads and change its resource limits.
fn lock_process() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    let guard = LOCK.lock();
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }).unwrap();
    until!("the previous test's threads did not exit", threads() == 0);
    guard
}

/// Counts the threads of the server's runtime.
fn threads() -> usize {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap().flatten();
    let named = |task: std::fs::DirEntry| std::fs::read_to_string(task.path().join("comm"));
    tasks.filter_map(|task| named(task).ok()).filter(|name| name.trim_end() == "api").count()
}

/// Blocks request handlers until the test calls `open`.
#[derive(Debug, Default)]
struct Gate {
    entered: Mutex<usize>,
    open: Mutex<bool>,
    opened: Condvar,
}

impl Gate {
    fn pass(&self) {
        *self.entered.lock() += 1;
        // Without a timeout, dropping the runtime would hang a failed test.
        self.opened.wait_while_for(&mut self.open.lock(), |open| !*open, 2 * TIMEOUT);
    }

    fn entered(&self) -> usize {
        *self.entered.lock()
    }

    fn open(&self) {
        *self.open.lock() = true;
        self.opened.notify_all();
    }
}

fn routes(gate: &Arc<Gate>) -> Router {
    let gate = Arc::clone(gate);
    let wait = async move || {
        gate.pass();
        "passed"
    };
    let fail = async || -> &'static str { panic!("intentional test panic") };
    Router::new().route("/quick", get("quick")).route("/wait", get(wait)).route("/fail", get(fail))
}

struct TestServer {
    directory: TempDir,
    gate: Arc<Gate>,
    stop: watch::Sender<bool>,
    runtime: Runtime,
    server: Server,
}

impl TestServer {
    /// Starts a server with the same routes on two sockets, `one` and `two`.
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let listeners = ["one", "two"].map(|name| UnixListener::bind(directory.path().join(name)).unwrap());
        Self::with(directory, listeners.into())
    }

    fn with(directory: TempDir, listeners: Vec<UnixListener>) -> Self {
        let gate = Arc::<Gate>::default();
        let (stop, stopping) = watch::channel(false);
        let listeners = listeners.into_iter().map(|listener| (listener, routes(&gate), Limits::API)).collect();
        let runtime = Server::runtime().unwrap();
        let server = runtime.block_on(async { Server::start(listeners, stopping) }).unwrap();
        Self { directory, gate, stop, runtime, server }
    }

    fn socket(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn send_get(&self, name: &str, path: &str) -> UnixStream {
        send_get(UnixStream::connect(self.socket(name)).unwrap(), path)
    }

    fn stop(self) {
        self.stop.send_replace(true);
        self.runtime.block_on(self.server.join());
    }
}

fn send_get(mut stream: UnixStream, path: &str) -> UnixStream {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    stream
}

/// Reads the response body. Returns an empty string if the connection closed without a response.
fn read_body(mut stream: UnixStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).unwrap_or_default()
}

#[test]
fn blocking_handlers_run_concurrently_and_idle_threads_exit() {
    let _guard = lock_process();
    let fixture = TestServer::start();
    let waiting: Vec<UnixStream> = (0..64).map(|n| fixture.send_get(["one", "two"][n % 2], "/wait")).collect();
    until!("handlers did not run concurrently", fixture.gate.entered() == waiting.len());
    assert_eq!(read_body(fixture.send_get("one", "/quick")), "quick");
    assert_eq!(read_body(fixture.send_get("two", "/quick")), "quick");
    fixture.gate.open();
    for stream in waiting {
        assert_eq!(read_body(stream), "passed");
    }
    until("idle threads did not exit", || threads() <= 16);
    assert_eq!(read_body(fixture.send_get("one", "/quick")), "quick");
    fixture.stop();
}

#[test]
fn sequential_requests_reuse_threads() {
    let _guard = lock_process();
    let fixture = TestServer::start();
    for n in 0..2000 {
        assert_eq!(read_body(fixture.send_get(["one", "two"][n % 2], "/quick")), "quick");
        // Allow some extra threads, because a request can arrive before the previous request's thread is idle.
        assert!(threads() <= 32, "{}", threads());
    }
    fixture.stop();
}

#[test]
fn connection_limit_applies_per_listener() {
    let _guard = lock_process();
    let fixture = TestServer::start();
    let mut idle: Vec<UnixStream> = Vec::new();
    for _ in 0..1023 {
        idle.push(UnixStream::connect(fixture.socket("one")).unwrap());
    }
    let waiting = fixture.send_get("one", "/wait");
    until!("the last connection within the limit was not served", fixture.gate.entered() == 1);
    let mut next = fixture.send_get("one", "/quick");
    assert_eq!(read_body(fixture.send_get("two", "/quick")), "quick");
    next.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    let early = next.read(&mut [0]).unwrap_err();
    assert_eq!(early.kind(), io::ErrorKind::WouldBlock, "a connection over the limit was served");
    next.set_read_timeout(Some(TIMEOUT)).unwrap();
    idle.pop();
    assert_eq!(read_body(next), "quick");
    assert_eq!(read_body(fixture.send_get("one", "/quick")), "quick");
    fixture.gate.open();
    assert_eq!(read_body(waiting), "passed");
    fixture.stop();
}

#[test]
fn connection_during_shutdown_is_served_after_restart() {
    let _guard = lock_process();
    let directory = tempfile::tempdir().unwrap();
    // Keep the socket open across restarts, as systemd does.
    let listener = UnixListener::bind(directory.path().join("one")).unwrap();
    let fixture = TestServer::with(directory, vec![listener.try_clone().unwrap()]);
    let in_flight = fixture.send_get("one", "/wait");
    until!("the handler did not start", fixture.gate.entered() == 1);
    fixture.stop.send_replace(true);
    let queued: Vec<UnixStream> = (0..8).map(|_| fixture.send_get("one", "/quick")).collect();
    let TestServer { directory, gate, stop: _stop, runtime, server } = fixture;
    let shutdown = runtime.spawn(server.join());
    // Give the server time to accept the queued connections, which it must not do.
    thread::sleep(Duration::from_millis(300));
    assert!(!shutdown.is_finished(), "shutdown did not wait for the request");
    gate.open();
    assert_eq!(read_body(in_flight), "passed");
    runtime.block_on(shutdown).unwrap();
    let next = TestServer::with(directory, vec![listener]);
    for stream in queued {
        assert_eq!(read_body(stream), "quick");
    }
    next.stop();
}

#[test]
fn slow_request_completes_after_drain_timeout() {
    let _guard = lock_process();
    let fixture = TestServer::start();
    let in_flight = fixture.send_get("one", "/wait");
    until!("the handler did not start", fixture.gate.entered() == 1);
    let TestServer { directory: _directory, gate, stop, runtime, server } = fixture;
    let shutdown = runtime.spawn(server.join());
    stop.send_replace(true);
    std::thread::sleep(Duration::from_secs(3));
    assert!(!shutdown.is_finished(), "shutdown did not wait for the request");
    gate.open();
    assert_eq!(read_body(in_flight), "passed");
    runtime.block_on(shutdown).unwrap();
}

#[test]
fn shutdown_waits_for_handler_after_client_disconnects() {
    let _guard = lock_process();
    let fixture = TestServer::start();
    let client = fixture.send_get("one", "/wait");
    until!(fixture.gate.entered() == 1);
    drop(client);
    let TestServer { directory: _directory, gate, stop, runtime, server } = fixture;
    let shutdown = runtime.spawn(server.join());
    stop.send_replace(true);
    thread::sleep(Duration::from_millis(300));
    let finished_early = shutdown.is_finished();
    gate.open();
    assert!(!finished_early);
    runtime.block_on(shutdown).unwrap();
}

#[test]
fn blocked_handlers_on_every_connection_do_not_delay_another_listener() {
    let _guard = lock_process();
    let fixture = TestServer::start();
    let blocked: Vec<_> = (0..Limits::API.max_connections).map(|_| fixture.send_get("one", "/wait")).collect();
    until!(fixture.gate.entered() == blocked.len());
    assert_eq!(read_body(fixture.send_get("two", "/quick")), "quick");
    fixture.gate.open();
    fixture.stop();
}

#[test]
fn connect_fails_during_shutdown_without_socket_activation() {
    let _guard = lock_process();
    let fixture = TestServer::start();
    let in_flight = fixture.send_get("one", "/wait");
    until!("the handler did not start", fixture.gate.entered() == 1);
    let TestServer { directory, gate, stop, runtime, server } = fixture;
    let shutdown = runtime.spawn(server.join());
    stop.send_replace(true);
    for name in ["one", "two"] {
        let is_closed = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        let connect = || UnixStream::connect(directory.path().join(name));
        until("the listener stayed open during shutdown", || connect().is_err_and(is_closed));
    }
    assert!(!shutdown.is_finished(), "shutdown did not wait for the request");
    gate.open();
    assert_eq!(read_body(in_flight), "passed");
    runtime.block_on(shutdown).unwrap();
}

#[test]
fn request_racing_with_restart_is_not_lost() {
    let _guard = lock_process();
    for n in 0..300 {
        let directory = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(directory.path().join("one")).unwrap();
        let stream = send_get(UnixStream::connect(directory.path().join("one")).unwrap(), "/quick");
        let fixture = TestServer::with(directory, vec![listener.try_clone().unwrap()]);
        let TestServer { directory, stop, runtime, server, .. } = fixture;
        // Vary the delay so that shutdown occurs before, during and after the request.
        let started = Instant::now();
        while started.elapsed() < Duration::from_micros(n * 2) {
            std::hint::spin_loop();
        }
        stop.send_replace(true);
        runtime.block_on(server.join());
        let next = TestServer::with(directory, vec![listener]);
        assert_eq!(read_body(stream), "quick");
        next.stop();
    }
}

#[test]
fn handler_panic_closes_only_its_connection() {
    let _guard = lock_process();
    let fixture = TestServer::start();
    for _ in 0..10 {
        assert_eq!(read_body(fixture.send_get("one", "/fail")), "");
    }
    assert_eq!(read_body(fixture.send_get("one", "/quick")), "quick");
    fixture.stop();
}

/// A log writer that only counts lines.
#[derive(Debug, Clone, Default)]
struct LineCounter(Arc<AtomicUsize>);

impl Write for LineCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.fetch_add(bytes.iter().filter(|byte| **byte == b'\n').count(), SeqCst);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn accept_backs_off_when_out_of_file_descriptors() {
    let _guard = lock_process();
    let lines = LineCounter::default();
    let limit = getrlimit(Resource::Nofile);
    let writer = lines.clone();
    tracing_subscriber::fmt().with_writer(move || writer.clone()).init();
    let fixture = TestServer::start();
    assert_eq!(read_body(fixture.send_get("one", "/quick")), "quick");
    let address = rustix::net::SocketAddrUnix::new(fixture.socket("one")).unwrap();
    let family = rustix::net::AddressFamily::UNIX;
    let socket = rustix::net::socket(family, rustix::net::SocketType::STREAM, None).unwrap();
    setrlimit(Resource::Nofile, Rlimit { current: Some(0), maximum: limit.maximum }).unwrap();
    rustix::net::connect(&socket, &address).unwrap();
    let stream = send_get(UnixStream::from(socket), "/quick");
    let start = Instant::now();
    while lines.0.load(SeqCst) == 0 || start.elapsed() < Duration::from_secs(1) {
        assert!(start.elapsed() < TIMEOUT, "no accept error was logged");
        thread::sleep(Duration::from_millis(5));
    }
    let tries = lines.0.load(SeqCst);
    let millis = start.elapsed().as_millis();
    setrlimit(Resource::Nofile, limit).unwrap();
    assert_eq!(read_body(stream), "quick");
    // The server retries ten times per second. A busy loop would log thousands of errors.
    assert!(tries as u128 <= millis / 25, "{tries} in {millis} ms");
    fixture.stop();
}
