//! This test counts the threads of its process, so it must be the only test in its binary.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::io::Write;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;

use engine::{Engine, EngineConfig};
use kernel::fake::FakeKernel;
use store::Redb;
use testkit::until;
use trunkline_daemon::{Limits, Server};

/// Counts the threads that forward events to subscribers.
fn event_threads() -> usize {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap().flatten();
    let names = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("comm")).ok());
    names.filter(|name| name.trim_end() == "events").count()
}

#[test]
fn event_thread_exits_when_subscriber_disconnects() {
    let directory = tempfile::tempdir().unwrap();
    let kernel = FakeKernel::new();
    kernel.add_namespace(Path::new("/proc/thread-self/ns/net"));
    let store = Arc::new(Redb::in_memory().unwrap());
    let engine = Engine::open(EngineConfig::new(directory.path()), Arc::new(kernel), store).unwrap();
    let (_stop, stopping) = tokio::sync::watch::channel(false);
    let socket = directory.path().join("api.sock");
    let router = trunkline_daemon::router(engine, stopping.clone());
    let runtime = Server::runtime().unwrap();
    let _guard = runtime.enter();
    let _server = Server::start(vec![(UnixListener::bind(&socket).unwrap(), router, Limits::API)], stopping).unwrap();

    let subscribers = [(); 3].map(|()| {
        let mut stream = UnixStream::connect(&socket).unwrap();
        stream.write_all(b"GET /v1/events?follow=true HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        stream
    });
    until!(event_threads() == 3);
    drop(subscribers);
    until!(event_threads() == 0);
}
