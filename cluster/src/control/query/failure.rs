//! The ways in which a query fails, and their messages.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use model::{ErrorCode, Host};

use crate::CLUSTER_PORT;
use crate::error::Error;

/// The reason that a query failed.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) enum Failure {
    /// The connection failed. The query can be repeated if the connection was merely closed.
    Connection(#[from] io::Error),
    Final(#[from] Error),
}

pub(super) fn remaining(deadline: Instant) -> io::Result<Duration> {
    let time = deadline.saturating_duration_since(Instant::now());
    if time.is_zero() {
        return Err(ErrorKind::TimedOut.into());
    }
    Ok(time)
}

pub(super) fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}

pub(super) fn reported_by(host: &Host, error: Error) -> Error {
    Error::new(error.code, format!("host {}: {}", host.name, error.message))
}

pub(super) fn unreachable(host: &Host, error: &io::Error) -> Error {
    let cause = if is_closed(error) {
        "connection closed".to_owned()
    } else if error.raw_os_error().is_some() {
        error.kind().to_string()
    } else {
        error.to_string()
    };

    let name = &host.name;
    if host.nat.is_some() {
        let hint = format!("check that Trunkline is running there and can reach a member on TCP port {CLUSTER_PORT}");
        let message = format!("failed to query host {name}, which is behind NAT: {cause}; hint: {hint}");
        return Error::new(ErrorCode::ClusterUnreachable, message);
    }

    let hint = format!("check that Trunkline is running there and that {}", crate::connection_requirements());
    let address = SocketAddr::new(host.vtep, CLUSTER_PORT);
    Error::new(
        ErrorCode::ClusterUnreachable,
        format!("failed to query host {name} at {address}: {cause}; hint: {hint}"),
    )
}

pub(super) fn wrong_certificate(host: &Host) -> Error {
    let name = &host.name;
    let address = SocketAddr::new(host.vtep, CLUSTER_PORT);
    let hint = format!("check whether another daemon uses that address or TCP port {CLUSTER_PORT}");
    let message = format!("the certificate at {address} is not that of host {name}; hint: {hint}");
    Error::new(ErrorCode::ClusterUnreachable, message)
}
