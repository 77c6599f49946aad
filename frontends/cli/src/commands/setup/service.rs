//! Starts a service with the user's own runtime, and opens its URL from another address on the LAN.
//!
//! The container's [program](super::image) only sleeps, so setup itself listens in its network namespace.

use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use kernel::Namespace;
use model::ErrorCode;
use model::mdns::SUFFIX;
use probe::path::liveness;

use super::runtime::Runtime;
use super::trial::POLL_INTERVAL;
use super::{image, podman};
use crate::error::Error;
use crate::output;

/// The port on which the service listens. It differs from that of the URL, as it does in most images.
pub(super) const PORT: u16 = 8080;
const URL_PORT: u16 = 80;
/// The time for a running container to get its name and its port mapping.
const READY_TIMEOUT: Duration = Duration::from_secs(15);
/// The time in which that usually happens.
const EXPECTED_TIME: Duration = Duration::from_secs(3);
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(250);
/// The time for a connection, which covers a lost ARP request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A process that has an address on the LAN, and acts as the user's device.
pub(super) struct Visitor {
    pub(super) pid: u32,
    pub(super) address: IpAddr,
}

/// Runs the container `name` on the runtime's `network`, and returns its URL once that has opened.
/// Stops waiting for that if `is_hopeless` returns true.
pub(super) fn prove(
    runtime: &Runtime,
    network: &str,
    name: &str,
    visitor: &Visitor,
    is_hopeless: &dyn Fn() -> bool,
) -> Result<String, Error> {
    let product = runtime.kind().product_name();
    let archive = image::archive()
        .ok_or_else(|| super::failure(ErrorCode::Unsupported, "setup has no test image for this architecture"))?;
    let started = match runtime {
        Runtime::Docker(docker) => docker.start_service(name, network, &archive),
        Runtime::Podman => podman::start_service(name, network, &archive),
    };
    let opened = started.map(|pid| open(name, pid, visitor, is_hopeless));

    let removed = match runtime {
        Runtime::Docker(docker) => docker.remove_service(name),
        Runtime::Podman => podman::remove_service(name),
    };
    if let Err(error) = removed {
        output::warn(&error.to_string());
    }

    let url = format!("http://{name}{SUFFIX}");
    let Err(error) = opened? else { return Ok(url) };
    let message = format!(
        "{product} started a test container, but {url} does not open: {error}; hint: read the daemon's log, and check \
         that the daemon can use {product}'s socket and see its processes and its mount namespace"
    );
    Err(super::failure(ErrorCode::RuntimeUnavailable, message))
}

/// Waits until the name and port of the container with the process `pid` lead `visitor` to it.
fn open(name: &str, pid: u32, visitor: &Visitor, is_hopeless: &dyn Fn() -> bool) -> io::Result<()> {
    let listener = namespace_of(pid)?.run(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)))?;
    listener.set_nonblocking(true)?;

    let started = Instant::now();
    loop {
        let result = visit(name, visitor, &listener);
        if result.is_ok() || started.elapsed() > READY_TIMEOUT || (started.elapsed() > EXPECTED_TIME && is_hopeless()) {
            return result;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn visit(name: &str, visitor: &Visitor, listener: &TcpListener) -> io::Result<()> {
    let namespace = namespace_of(visitor.pid)?;
    let found = liveness::mdns_addresses(&namespace, visitor.address, name, ATTEMPT_TIMEOUT)?;
    let address = *found.first().ok_or_else(|| io::Error::other("the name does not resolve"))?;

    let connected = namespace.run(|| TcpStream::connect_timeout(&(address, URL_PORT).into(), CONNECT_TIMEOUT));
    connected
        .map_err(|error| io::Error::other(format!("failed to connect to port {URL_PORT} of {address}: {error}")))?;
    listener.accept().map_err(|_| io::Error::other(format!("another server answers at {address}")))?;
    Ok(())
}

fn namespace_of(pid: u32) -> io::Result<Namespace> {
    Namespace::open(Path::new(&format!("/proc/{pid}/ns/net")), None)
}
