//! Reads a runtime's events, and stops as soon as Docker begins to shut down.
//!
//! Docker stops accepting connections, and then sends the events of its stopping containers. A request in response
//! to one would wait in systemd's socket, and start Docker again. Docker also closes its idle connections at once
//! (`Server.Shutdown` in Go's net/http), so one of those reveals the shutdown in time.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::Duration;

use crate::runtimes::docker::client::EVENTS;
use crate::runtimes::docker::objects::Event;
use crate::runtimes::docker::socket::Socket;

const PING: &[u8] = b"HEAD /_ping HTTP/1.1\r\nHost: docker\r\n\r\n";
/// Some versions of Docker close a connection that has been idle for five minutes.
const PING_INTERVAL: Duration = Duration::from_secs(120);

/// The events of one connection.
struct Events<I> {
    events: I,
    idle: UnixStream,
}

impl<I: Iterator<Item = serde_json::Result<Event>>> Iterator for Events<I> {
    type Item = Event;

    fn next(&mut self) -> Option<Event> {
        self.events.next()?.ok()
    }
}

impl<I> Drop for Events<I> {
    fn drop(&mut self) {
        let _ = self.idle.shutdown(Shutdown::Both);
    }
}

/// Subscribes on `stream`, which is connected to `socket`. Blocks until the runtime responds.
pub(super) fn subscribe(stream: UnixStream, socket: &Socket) -> io::Result<impl Iterator<Item = Event> + use<>> {
    let body = BufReader::new(api::get(stream.try_clone()?, EVENTS)?);
    let idle = socket.connect()?;
    idle.set_read_timeout(Some(PING_INTERVAL))?;

    let watched = idle.try_clone()?;
    thread::Builder::new().name("docker-exit".into()).spawn(move || {
        if is_docker(&watched).unwrap_or(false) {
            await_close(&watched);
            let _ = stream.shutdown(Shutdown::Both);
        }
    })?;
    Ok(Events { events: serde_json::Deserializer::from_reader(body).into_iter(), idle })
}

/// Returns whether Docker itself keeps the connection open. Podman closes idle ones at any time.
fn is_docker(mut idle: &UnixStream) -> io::Result<bool> {
    idle.write_all(PING)?;
    let mut buffer = [0; 1024];
    let length = idle.read(&mut buffer)?;
    let head = String::from_utf8_lossy(&buffer[..length]);
    Ok(head.contains("\r\nServer: Docker/") && !head.contains("\r\nConnection: close"))
}

fn await_close(mut idle: &UnixStream) {
    loop {
        let is_open = match idle.read(&mut [0; 1024]) {
            Ok(length) => length > 0,
            Err(error) if error.kind() == ErrorKind::WouldBlock => idle.write_all(PING).is_ok(),
            Err(error) => error.kind() == ErrorKind::Interrupted,
        };
        if !is_open {
            return;
        }
    }
}
