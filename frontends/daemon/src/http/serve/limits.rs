//! Connection limits and timeouts, which prevent unprivileged users from locking root out of the API.

use std::sync::{Arc, Weak};
use std::time::Duration;

use engine::Caller;

/// The connection limits and timeouts of one listener.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum number of open connections. Further connections wait in the listener's backlog.
    pub max_connections: usize,
    /// Maximum number of connections from all non-root users together. Further connections are closed immediately.
    pub max_unprivileged: usize,
    /// Maximum number of connections from one non-root user. Further connections are closed immediately.
    pub max_per_user: usize,
    /// Timeout for receiving a request's headers, and again for its body. This also limits idle time.
    pub request_timeout: Duration,
    /// Maximum lifetime of a connection, or `None` for no limit.
    pub connection_timeout: Option<Duration>,
}

impl Limits {
    /// Limits for the API socket.
    pub const API: Self = Self {
        max_connections: 1024,
        max_unprivileged: 512,
        max_per_user: 256,
        request_timeout: Duration::from_secs(5),
        connection_timeout: None,
    };

    /// Limits for the public socket, which any local user can open. A connection must outlast a viewer's `explain`.
    pub const PUBLIC: Self = Self {
        max_connections: 128,
        max_unprivileged: 96,
        max_per_user: 32,
        connection_timeout: Some(Duration::from_secs(30)),
        ..Self::API
    };

    /// Limits for the socket of rootless Podman, which any local user can open. An attach may wait for a DHCP server.
    pub const ROOTLESS: Self = Self { connection_timeout: Some(Duration::from_secs(600)), ..Self::PUBLIC };

    /// Limits for the unauthenticated TCP metrics listener, which must not use up the daemon's file descriptors.
    pub const METRICS: Self =
        Self { max_connections: 64, connection_timeout: Some(Duration::from_secs(20)), ..Self::API };
}

/// The permits that one listener has issued. Root's connections are not counted.
#[derive(Default)]
pub(super) struct UserConnections(Vec<Weak<u32>>);

/// Counts a connection toward the limits of a user ID until it is dropped.
pub(super) type UserPermit = Arc<u32>;

impl UserConnections {
    /// Counts a new connection. Returns `None` if it would exceed a limit for non-root users.
    pub(super) fn try_acquire(&mut self, caller: Caller, limits: &Limits) -> Option<UserPermit> {
        if caller.is_root() {
            return Some(Arc::new(caller.uid));
        }

        let subuid = std::fs::read_to_string("/etc/subuid").unwrap_or_default();
        let permit = Arc::new(range_start(&subuid, caller.uid).unwrap_or(caller.uid));

        self.0.retain(|permit| permit.strong_count() > 0);
        let from_user = self.0.iter().filter_map(Weak::upgrade).filter(|uid| *uid == permit).count();
        if from_user >= limits.max_per_user || self.0.len() >= limits.max_unprivileged {
            return None;
        }

        self.0.push(Arc::downgrade(&permit));
        Some(permit)
    }
}

/// Returns the first ID of the range in subuid(5) that contains `uid`. One user can act as all IDs in a range.
fn range_start(subuid: &str, uid: u32) -> Option<u32> {
    subuid.lines().find_map(|line| {
        let mut numbers = line.split(':').skip(1).map(|field| field.trim().parse::<u32>().ok());
        let start = numbers.next()??;
        let count = numbers.next()??;
        (uid.checked_sub(start)? < count).then_some(start)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subordinate_ids_count_as_one_user() {
        let starts = [1000, 100_000, 165_535, 165_536].map(|uid| range_start("invalid\nalice:100000:65536\n", uid));
        assert_eq!(starts, [None, Some(100_000), Some(100_000), None]);
    }

    #[test]
    fn user_limits_apply_to_all_users_except_root() {
        let limits = Limits { max_unprivileged: 3, max_per_user: 2, ..Limits::API };
        let mut users = UserConnections::default();
        let mut acquire = |uid| users.try_acquire(Caller { uid }, &limits);
        let mut permits = vec![acquire(1).unwrap(), acquire(1).unwrap()];
        assert!(acquire(1).is_none());
        permits.push(acquire(2).unwrap());
        assert!(acquire(3).is_none());
        permits.extend([0; 4].map(|root| acquire(root).unwrap()));
        permits.remove(0);
        assert!(acquire(1).is_some());
        permits.clear();
        let _permit = acquire(3).unwrap();
        assert_eq!(users.0.len(), 1);
    }
}
