//! Runs single frames through the port filter with `BPF_PROG_TEST_RUN`. Requires root.

mod flows;
mod frames;
mod policies;
mod sources;

use std::net::IpAddr;
use std::sync::Arc;

use frames::{MAC, Packet};
use kernel::PortFilter;
use kernel::raw::PortFilterProgram;
use plan::Neighbor;
use plan::port_filter::{Isolation, Role, Rules, maps};
use policy::{Compiled, Direction, Subnets, Tables};

/// The only port that a test run can use.
const PORT: u16 = 0;

/// A program whose port belongs to a container with the address [`MAC`].
struct Filter {
    program: PortFilterProgram,
    isolation: Option<Isolation>,
}

impl Filter {
    fn load() -> Self {
        let program = PortFilterProgram::load().unwrap();
        program.track(PORT, None).unwrap();
        Self { program, isolation: None }
    }

    fn put(&self, (key, value): maps::Entry) {
        self.program.put(&key, &value).unwrap();
    }

    fn allow_source(&self, address: IpAddr) {
        self.put(maps::source(0, Neighbor { address, mac: MAC }));
    }

    /// Writes the changes to `rules`, and gives the port the profiles of `subject`.
    fn isolate(&mut self, rules: &mut Rules, tables: &Tables<usize>, subject: usize) {
        let changes = rules.take_changes();
        for entry in changes.puts {
            self.put(entry);
        }
        for key in &changes.deletions {
            self.program.delete(key).unwrap();
        }

        let profile = |direction| tables.profile_of(&subject, direction).map_or(0, |profile| profile.0);
        let ruleset = rules.id();
        self.isolation =
            Some(Isolation { ruleset, ingress: profile(Direction::Ingress), egress: profile(Direction::Egress) });
    }

    /// Gives the port new rules from a policy for all containers. `spec` is in YAML's flow style.
    fn apply(&mut self, spec: &str) -> (Rules, Tables<usize>) {
        let file =
            format!("{{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {{name: p}}, spec: {{{spec}}}}}");
        let mut tables = Tables::new(Arc::new(Compiled::new(policy::parse(&file).unwrap(), Subnets::new())));
        let mut rules = Rules::new(self.isolation.map_or(1, |previous| previous.ruleset + 1));
        rules.apply(tables.set_subject(0, &frames::identity("web", &[])));
        self.isolate(&mut rules, &tables, 0);
        (rules, tables)
    }

    fn passes_as(&self, role: Role, frame: &[u8]) -> bool {
        self.put(maps::port(PORT, role, 0, 0, self.isolation));
        self.program.passes(frame).unwrap()
    }

    /// Returns whether the container may send or receive `packet` from its own address.
    fn passes(&self, direction: Direction, packet: &Packet) -> bool {
        // A test run is always on the hook for received frames, so the role decides the direction.
        if direction == Direction::Ingress {
            return self.passes_as(Role::SANDBOX, &packet.frame());
        }
        self.allow_source(packet.source.ip());
        self.passes_as(Role::on_host(Some(MAC)), &packet.frame())
    }

    fn sends(&self, packet: &Packet) -> bool {
        self.passes(Direction::Egress, packet)
    }

    fn receives(&self, packet: &Packet) -> bool {
        self.passes(Direction::Ingress, packet)
    }
}
