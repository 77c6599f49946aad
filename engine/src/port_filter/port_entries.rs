//! Keeps each port's entries, flow tables and tc filters in line with its interface and its policies.

use kernel::{Error, Netns, PortFilter};
use model::PortProtocol;
use plan::port_filter::maps::{self, Entry};
use plan::port_filter::{Attachment, Isolation, MAX_PORT, Role, delta, scope};
use plan::shaping::{Change, Hook};

use crate::port_filter::state::State;
use crate::port_filter::{Interface, PortId, Readiness, Segment, Subject};

/// ENODEV and ENOSPC.
const NO_DEVICE: i32 = 19;
const NO_SPACE: i32 = 28;

/// A port, which exists while it has an interface or policies.
#[derive(Clone)]
pub(super) struct Port {
    number: u16,
    pub(super) interface: Option<Interface>,
    pub(super) isolation: Option<Isolation>,
    /// See [`Subject::sandbox`].
    sandbox: Option<Netns>,
    has_flow_tables: bool,
    /// Whether the interface has been open without flow tables, so that it may have connections that they lack.
    was_open: bool,
    /// Whether the tc filters may differ from those that the port needs.
    is_stale: bool,
}

impl State {
    /// Returns a port, after creating it if necessary.
    fn port(&mut self, id: &PortId) -> Result<Port, Error> {
        if let Some(port) = self.ports.get(id) {
            return Ok(port.clone());
        }

        // Numbers take turns, because a tc filter can outlive its port by a moment.
        let last = self.last_port_number;
        let free = (last + 1..=MAX_PORT).chain(1..=last).find(|number| !self.port_numbers.contains(number));
        let errno = NO_SPACE;
        let number = free.ok_or(Error::Rejected { op: "add a port to the BPF filter".into(), errno, extack: None })?;
        self.last_port_number = number;
        self.port_numbers.insert(number);
        Ok(Port {
            number,
            interface: None,
            isolation: None,
            sandbox: None,
            has_flow_tables: false,
            was_open: false,
            is_stale: true,
        })
    }

    /// Saves a port, or removes it if nothing is left of it.
    fn save(&mut self, id: &PortId, port: Port) {
        if port.interface.is_some() || port.isolation.is_some() {
            self.ports.insert(id.clone(), port);
            return;
        }

        self.ports.remove(id);
        let untracked = match &self.program {
            Some(program) if port.has_flow_tables => program.untrack(port.number),
            _ => Ok(()),
        };
        if let Err(error) = untracked {
            tracing::warn!(%error, "failed to delete the flow tables of a port");
        }
        self.port_numbers.remove(&port.number);
    }

    pub(super) fn ports_in(&self, segment: &Segment) -> Vec<PortId> {
        let is_inside = |port: &Port| port.interface.as_ref().is_some_and(|it| it.segment.as_ref() == Some(segment));
        self.ports.iter().filter(|(_, port)| is_inside(port)).map(|(id, _)| id.clone()).collect()
    }

    /// Returns the numbers of the ports that have flow tables.
    pub(super) fn tracked_ports(&self) -> Vec<u16> {
        self.ports.values().filter(|port| port.has_flow_tables).map(|port| port.number).collect()
    }

    /// Returns the ID of the segment of `interface` and the index of its uplink. Each is 0 if there is none.
    fn surroundings(&self, interface: &Interface) -> (u32, u32) {
        let segment = interface.segment.as_ref().and_then(|segment| self.segments.get(segment));
        segment.map_or((0, 0), |segment| (segment.id, segment.uplink))
    }

    /// Returns the entries that lead from its addresses to the `interface` of the port with this number.
    fn address_entries(&self, interface: &Interface, number: u16) -> Vec<Entry> {
        let (segment, _) = self.surroundings(interface);
        let owned = interface.routed.iter().map(|address| maps::owner(segment, *address, number));
        owned.chain(maps::station(interface.role, segment, interface.index)).collect()
    }

    /// Updates a port's own entry. An isolated port drops its traffic until [`Self::converge`] gives it flow tables.
    fn describe(&mut self, port: &Port) {
        let Some(interface) = &port.interface else {
            self.entries.remove(&maps::port_key(port.number));
            return;
        };
        let (segment, uplink) = self.surroundings(interface);
        self.entries.put(maps::port(port.number, interface.role, segment, uplink, port.isolation));
    }

    pub(super) fn forget_interface(&mut self, id: &PortId) {
        if self.ports.contains_key(id) {
            // Only the creation of a port can fail.
            let _ = self.set_interface(id, None);
        }
    }

    pub(super) fn set_interface(&mut self, id: &PortId, interface: Option<Interface>) -> Result<(), Error> {
        let mut port = self.port(id)?;
        if let Some(old) = &port.interface
            && port.interface != interface
        {
            for (key, value) in self.address_entries(old, port.number) {
                // A later container may already have taken over the address.
                if self.entries.get(&key) == Some(&value) {
                    self.entries.remove(&key);
                }
            }
        }

        if let Some(new) = &interface {
            self.join_segment(new, port.number);
            // A container's own interface may be up before the filter can be attached to it.
            port.was_open |= port.isolation.is_none() || (new.role == Role::SANDBOX && !port.has_flow_tables);
        }
        port.interface = interface;
        port.is_stale = true;
        self.describe(&port);
        self.save(id, port);
        Ok(())
    }

    /// Lets the other ports of its segment forward frames to `interface`.
    fn join_segment(&mut self, interface: &Interface, number: u16) {
        let Some(segment) = &interface.segment else { return };
        let state = self.segment(segment);
        if interface.role.is_uplink() && state.uplink != interface.index {
            state.uplink = interface.index;
            for id in self.ports_in(segment) {
                if let Some(port) = self.ports.get(&id).cloned() {
                    self.describe(&port);
                }
            }
        }

        for entry in self.address_entries(interface, number) {
            self.entries.put(entry);
        }
    }

    /// Changes the policies of a port. The caller must flush the entries.
    pub(super) fn set_isolation(&mut self, id: &PortId, subject: Option<Subject>) -> Result<(), Error> {
        let isolation = subject.as_ref().map(|subject| subject.isolation);
        if isolation.is_none() && !self.ports.contains_key(id) {
            return Ok(());
        }

        let mut port = self.port(id)?;
        port.is_stale |= port.isolation.is_some() != isolation.is_some();
        port.was_open |= isolation.is_none();
        port.isolation = isolation;
        port.sandbox = subject.and_then(|subject| subject.sandbox);
        let is_stale = port.is_stale;
        self.describe(&port);
        self.save(id, port);

        if isolation.is_some() {
            self.load()?;
        }
        if is_stale && self.program.is_some() { self.converge_unless_gone(id) } else { Ok(()) }
    }

    /// See [`super::PortFilters::is_attached`]. Any program counts until this engine may replace it with its own.
    pub(super) fn is_attached(&self, id: &PortId, netns: &Netns, index: u32) -> Result<bool, Error> {
        let mut observed = self.kernel.observe_shaper(netns, &scope(vec![index]))?;
        let queues = observed.links.remove(&index).unwrap_or_default();
        let known = self.ports.get(id).and_then(|port| Some((port, port.interface.as_ref()?.role)));
        let Some((port, role)) = known else { return Ok(queues.port_filter(Hook::Receive).is_some()) };

        let is_isolated = port.isolation.is_some();
        if self.program.is_some() && is_isolated && !port.has_flow_tables {
            // See `describe`.
            return Ok(false);
        }

        let hooks = role.hooks(is_isolated);
        if let Some(program) = &self.program
            && self.readiness == Readiness::All
        {
            let own = Attachment { program: program.id(), port: port.number };
            return Ok(hooks.iter().all(|hook| queues.port_filter(*hook) == Some(own)));
        }
        Ok(hooks.iter().all(|hook| queues.port_filter(*hook).is_some()))
    }

    /// Updates the ports that may be stale. Failures are logged.
    pub(super) fn converge_all(&mut self) {
        if self.program.is_none() {
            return;
        }

        let stale: Vec<PortId> =
            self.ports.iter().filter(|(_, port)| port.is_stale).map(|(id, _)| id.clone()).collect();
        for id in stale {
            if let Err(error) = self.converge_unless_gone(&id) {
                tracing::warn!(port = ?id, %error, "failed to attach the BPF filter; will retry");
            }
        }
    }

    /// Works like [`Self::converge`], but an interface that has disappeared needs no filter.
    fn converge_unless_gone(&mut self, id: &PortId) -> Result<(), Error> {
        match self.converge(id) {
            Err(error) if error.is_namespace_gone() || error.errno() == Some(NO_DEVICE) => Ok(()),
            result => result,
        }
    }

    /// Compares a port's flow tables and tc filters with the kernel's, and updates them.
    pub(super) fn converge(&mut self, id: &PortId) -> Result<(), Error> {
        let program = self.load()?;
        let Some(mut port) = self.ports.get(id).cloned() else { return Ok(()) };
        let Some(Interface { netns, index, role, .. }) = port.interface.clone() else { return Ok(()) };

        let mut observed = self.kernel.observe_shaper(&netns, &scope(vec![index]))?;
        let queues = observed.links.remove(&index).unwrap_or_default();
        let predecessor = queues.port_filters.into_iter().flatten().find(|filter| filter.program != program.id());

        let is_isolated = port.isolation.is_some();
        // The port gets its filters even if this fails, because it would otherwise stay open.
        let mut tracked = Ok(());
        if is_isolated && !port.has_flow_tables {
            tracked = self.start_tracking(&*program, &mut port, predecessor);
            self.save(id, port.clone());
        }
        self.flush()?;

        let needed = match predecessor {
            Some(_) => Readiness::All,
            None if is_isolated => Readiness::Isolated,
            None => Readiness::New,
        };
        if self.readiness < needed {
            return tracked;
        }

        let filter = Attachment { program: program.id(), port: port.number };
        let mut changes = delta(index, filter, role.hooks(is_isolated), &queues);
        if !changes.is_empty() {
            if role.needs_all_multicast() {
                changes.insert(0, Change::ReceiveAllMulticast(index));
            }
            self.kernel.shape(&netns, &changes)?;
        }

        if is_isolated && port.has_flow_tables && port.was_open {
            // The container could open further connections until now. From here on, its word no longer counts.
            tracked = self.add_older_flows(&*program, &port);
            port.was_open = tracked.is_err();
        }
        if !is_isolated && port.has_flow_tables {
            program.untrack(port.number)?;
            port.has_flow_tables = false;
        }
        port.is_stale = tracked.is_err();
        self.save(id, port);
        tracked
    }

    /// Gives a port the flow tables of its predecessor, or new ones with the connections that it already has.
    fn start_tracking(
        &self,
        program: &dyn PortFilter,
        port: &mut Port,
        predecessor: Option<Attachment>,
    ) -> Result<(), Error> {
        let is_inherited = program.track(port.number, predecessor)?;
        port.has_flow_tables = true;
        port.was_open = !is_inherited && (port.was_open || predecessor.is_some());
        if port.was_open { self.add_older_flows(program, port) } else { Ok(()) }
    }

    /// Tells the program who opened the container's connections. It would otherwise take the next sender as the client.
    fn add_older_flows(&self, program: &dyn PortFilter, port: &Port) -> Result<(), Error> {
        let Some(sandbox) = &port.sandbox else { return Ok(()) };
        let mut connections = match self.kernel.connections(sandbox) {
            Err(error) if error.is_namespace_gone() => return Ok(()),
            connections => connections?,
        };

        // A container can fake an inbound datagram on its loopback interface, and no rule would limit the replies.
        if port.isolation.is_some_and(|isolation| isolation.ingress == 0) {
            connections.retain(|connection| connection.protocol == PortProtocol::Tcp || !connection.is_inbound);
        }
        program.add_flows(port.number, &connections)
    }
}
