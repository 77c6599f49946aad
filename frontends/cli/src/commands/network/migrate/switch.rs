//! Gives a network one driver or the other, from whatever state it is in.

use std::collections::BTreeSet;
use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use ::daemon::ContainerStatus;

use super::definition::Driver;
use super::journal::Migration;
use super::members::Member;
use crate::commands::run::signals::Signals;
use crate::docker::{self, Container, Docker};
use crate::error::Error;

/// The number of attempts to roll back. Docker may still be working on the request that failed.
const RESTORE_ATTEMPTS: u32 = 3;
const RESTORE_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for a container that has exited without its network, and that Docker is about to restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How a migration has ended.
pub(super) enum Outcome {
    Migrated,
    /// The network and its containers are back on Docker's driver.
    Restored {
        cause: Error,
    },
    /// The rollback has failed too, because of `obstacle`.
    Unfinished {
        cause: Error,
        obstacle: Error,
    },
}

/// One attempt to perform a migration.
pub(super) struct Switch<'a> {
    docker: &'a Docker,
    migration: &'a Migration,
    network: &'a str,
    /// Holds back signals, so that they take effect only between steps, and never during a rollback.
    signals: &'a Signals,
    pub(super) warnings: BTreeSet<String>,
}

impl<'a> Switch<'a> {
    pub(super) fn new(docker: &'a Docker, migration: &'a Migration, signals: &'a Signals) -> Self {
        Self { docker, migration, network: &migration.definition.name, signals, warnings: BTreeSet::new() }
    }

    /// Moves the network to Trunkline's driver, or else back to Docker's.
    pub(super) fn run(&mut self) -> Outcome {
        let Err(cause) = self.migrate() else { return Outcome::Migrated };

        let mut attempts = 1;
        while let Err(obstacle) = self.restore() {
            if attempts == RESTORE_ATTEMPTS {
                return Outcome::Unfinished { cause, obstacle };
            }
            attempts += 1;
            sleep(RESTORE_DELAY);
        }
        Outcome::Restored { cause }
    }

    fn migrate(&mut self) -> Result<(), Error> {
        self.signals.check()?;
        self.replace_network(Driver::Trunkline)?;
        let network_id = self.network_id()?;
        for member in &self.migration.members {
            self.signals.check()?;
            self.connect(member, &network_id)?;
        }
        Ok(())
    }

    /// Returns to Docker's driver. After a failure, it still connects what it can to whichever network exists.
    fn restore(&mut self) -> Result<(), Error> {
        let mut result = self.replace_network(Driver::BuiltIn);
        let network_id = match self.network_id() {
            Ok(id) => id,
            Err(error) => return result.and(Err(error)),
        };

        for member in &self.migration.members {
            let connected = self.connect(member, &network_id);
            result = result.and(connected);
        }
        result
    }

    /// Makes sure that the network exists and has `driver`.
    fn replace_network(&mut self, driver: Driver) -> Result<(), Error> {
        let definition = &self.migration.definition;
        let wanted = Some(definition.driver_name(driver));
        let current = self.current_driver()?;

        // A request can fail although its work is done: the response is lost, or a killed run has sent it too.
        if current.is_some() && current != wanted {
            for member in &self.migration.members {
                self.disconnect(member).map_err(docker::failed(&format!("disconnect container {}", member.name)))?;
            }
            let removed = self.docker.remove_network(self.network);
            if removed.is_err() && self.current_driver()?.is_some() {
                return removed;
            }
        }
        if current != wanted {
            let created = self.docker.add_network(self.network, definition.request(driver, self.docker.version));
            if created.is_err() && self.current_driver()? != wanted {
                return created;
            }
        }

        if let Some(parent) = &self.migration.parent {
            self.warnings.extend(parent.restore()?);
        }
        Ok(())
    }

    fn current_driver(&self) -> Result<Option<String>, Error> {
        Ok(self.docker.network(self.network)?.map(|network| network.driver))
    }

    fn network_id(&self) -> Result<String, Error> {
        let Some(network) = self.docker.network(self.network)? else {
            let message = format!("Docker network {} was removed during the migration", self.network);
            return Err(super::failure(model::ErrorCode::NetworkNotFound, message));
        };
        Ok(network.id)
    }

    /// Disconnects a running container. A stopped one does not keep Docker from removing the network.
    fn disconnect(&self, member: &Member) -> io::Result<()> {
        if self.docker.container(&member.id)?.is_some_and(|container| container.is_attached(self.network)) {
            self.docker.disconnect(&member.id, self.network)?;
        }
        Ok(())
    }

    /// Connects a container, and warns if it is gone or has another MAC address.
    fn connect(&mut self, member: &Member, network_id: &str) -> Result<(), Error> {
        let Member { name, config, .. } = member;
        let connected = self.connect_between_restarts(member, network_id);
        let Some(container) = connected.map_err(docker::failed(&format!("connect container {name}")))? else {
            self.warnings.insert(format!("container {name} no longer exists"));
            return Ok(());
        };

        // Older versions of Docker do not pass a MAC address to their own driver.
        let mac = &config.mac_address;
        let current = container.endpoint_field(self.network, "MacAddress");
        if !mac.is_empty() && container.is_attached(self.network) && !current.eq_ignore_ascii_case(mac) {
            self.warnings.insert(format!("Docker gave container {name} the MAC address {current} instead of {mac}"));
        }
        Ok(())
    }

    /// Connects a container to the network `network_id`, unless it already is. Returns its new state, if it exists.
    ///
    /// A program may exit when it loses its interface. Docker cannot connect the container while it waits to restart
    /// it, so this tries again in each of its runs.
    fn connect_between_restarts(&self, member: &Member, network_id: &str) -> io::Result<Option<Container>> {
        let Member { id, name, config, .. } = member;
        let started = Instant::now();
        while started.elapsed() < RESTART_TIMEOUT {
            let Some(before) = self.docker.container(id)? else { return Ok(None) };
            if self.is_connected(&before, network_id) {
                return Ok(Some(before));
            }
            if before.status() == ContainerStatus::Restarting {
                sleep(POLL_INTERVAL);
                continue;
            }

            let connected = self.docker.connect(id, self.network, config);
            let after = self.docker.container(id)?;
            let is_same_run = after.as_ref().is_some_and(|after| after.pid() == before.pid());
            if connected.is_ok() || is_same_run {
                return connected.map(|()| after);
            }
        }
        Err(io::Error::other(format!("it keeps restarting; hint: run `docker stop {name}`")))
    }

    fn is_connected(&self, container: &Container, network_id: &str) -> bool {
        if container.is_running() {
            return container.is_attached(self.network);
        }

        // Until its next start, a container without the network's ID finds it by name.
        let known_id = container.endpoint_field(self.network, "NetworkID");
        container.has_network(self.network) && (known_id.is_empty() || known_id == network_id)
    }
}
