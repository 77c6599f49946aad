//! The context of one request: typed queries, and the hosts that did not answer.

mod unknown_runtime;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;

use model::{HostId, MacAddr};

use self::unknown_runtime::UnknownRuntime;
use crate::inventory::{Inventory, Site};
use crate::observer::{Action, Answer, Entry, Flow, Link, Observer, Outcome, Query, Route, Silence, Space, State};
use crate::report::step;
use crate::{Place, Protocol, Step, Url};

/// How long the first probe waits, in milliseconds. It allows for one retransmitted SYN.
pub(crate) const FIRST_WAIT_MS: u32 = 1300;
/// The source ports of probes: Linux's ephemeral range, within which egress NAT preserves a port.
const MARKS: Range<u16> = 32_768..61_000;

/// The state that all steps of one request share, and their means of querying the hosts.
pub(crate) struct RequestContext<'a> {
    pub(crate) inventory: &'a Inventory,
    pub(crate) observer: &'a dyn Observer,
    /// The destination, if the request has it as a URL.
    pub(crate) url: Option<Url>,
    /// Whether the source is any device on the LAN.
    pub(crate) is_from_lan: bool,
    /// The URL on the same host to which the server redirects, and the step that says so.
    pub(crate) redirect: RefCell<Option<(Url, Step)>>,
    /// The hosts that failed to answer, with the reason. They are not asked again.
    uninspected: RefCell<BTreeMap<HostId, String>>,
    /// Those of them that were not asked, because the request had run out of time.
    out_of_time: RefCell<BTreeSet<HostId>>,
    /// A runtime that could not be asked. Its host's other answers remain valid.
    unknown_runtime: RefCell<Option<UnknownRuntime>>,
    /// The answers to lookups that several steps need.
    remembered: RefCell<Vec<(Site, Action, Option<Answer>)>>,
}

impl<'a> RequestContext<'a> {
    pub(crate) fn new(inventory: &'a Inventory, observer: &'a dyn Observer) -> Self {
        Self {
            inventory,
            observer,
            url: None,
            is_from_lan: false,
            redirect: RefCell::default(),
            uninspected: RefCell::default(),
            out_of_time: RefCell::default(),
            unknown_runtime: RefCell::default(),
            remembered: RefCell::default(),
        }
    }

    pub(crate) fn ask(&self, host: &HostId, query: &Query) -> Option<Answer> {
        if !self.is_inspected(host) {
            return None;
        }

        match self.observer.ask(host, query) {
            Ok(Answer::OutOfTime) => {
                self.out_of_time.borrow_mut().insert(host.clone());
                self.give_up(host, "the time limit was reached".into());
                None
            }
            Ok(answer) => Some(answer),
            Err(reason) => {
                self.give_up(host, reason);
                None
            }
        }
    }

    pub(crate) fn this_host(&self) -> Site {
        Site::host(&self.inventory.this)
    }

    pub(crate) fn give_up(&self, host: &HostId, reason: String) {
        self.uninspected.borrow_mut().entry(host.clone()).or_insert(reason);
    }

    /// Remembers a silent runtime. A slow one takes precedence, because it is certainly in use.
    pub(crate) fn record_silence(&self, host: &HostId, silence: Silence) {
        let runtime = UnknownRuntime { silence, host: self.inventory.host_name(host) };
        let mut known = self.unknown_runtime.borrow_mut();
        if known.is_none() || runtime.is_slow() {
            *known = Some(runtime);
        }
    }

    pub(crate) fn unknown_runtime(&self) -> Option<UnknownRuntime> {
        self.unknown_runtime.borrow().clone()
    }

    pub(crate) fn is_inspected(&self, host: &HostId) -> bool {
        !self.uninspected.borrow().contains_key(host)
    }

    /// Returns each host that failed to answer as `NAME: REASON`.
    pub(crate) fn uninspected(&self) -> Vec<String> {
        self.uninspected
            .borrow()
            .iter()
            .map(|(host, reason)| format!("{}: {reason}", self.inventory.host_name(host)))
            .collect()
    }

    /// Returns the fix for a test that could not run. That is `otherwise`, unless only the time limit has stopped it.
    pub(crate) fn fix_for_untested<'f>(&self, otherwise: &'f str) -> &'f str {
        let late = self.out_of_time.borrow().len();
        if late > 0 && late == self.uninspected.borrow().len() {
            return "The test ran out of time, as it can on a busy host. Run it again";
        }
        otherwise
    }

    pub(crate) fn act(&self, site: &Site, action: Action) -> Option<Answer> {
        self.ask(&site.host, &Query::In(site.space.clone(), action))
    }

    fn act_once(&self, site: &Site, action: Action) -> Option<Answer> {
        for (known_site, known_action, answer) in self.remembered.borrow().iter() {
            if known_site == site && *known_action == action {
                return answer.clone();
            }
        }

        let answer = self.act(site, action.clone());
        self.remembered.borrow_mut().push((site.clone(), action, answer.clone()));
        answer
    }

    /// Returns a flow with a new mark.
    pub(crate) fn flow(&self, protocol: Protocol, source: Option<IpAddr>, destination: SocketAddr) -> Flow {
        let offset = self.observer.random() % u64::from(MARKS.end - MARKS.start);
        Flow { protocol, source, mark: MARKS.start + offset as u16, destination }
    }

    pub(crate) fn probe(&self, site: &Site, flow: Flow, wait_ms: u32) -> Option<Outcome> {
        let Answer::Outcome(outcome) = self.act(site, Action::Probe { flow, wait_ms })? else { return None };
        Some(outcome)
    }

    pub(crate) fn route(&self, site: &Site, flow: Flow, input: Option<u32>) -> Option<Route> {
        let Answer::Route(route) = self.act_once(site, Action::Route { flow, input })? else { return None };
        Some(route)
    }

    /// Returns the priority of the routing rule that sends `flow` to `table`, or that rejects it.
    pub(crate) fn rule(&self, site: &Site, flow: Flow, table: Option<u32>) -> Option<u32> {
        let Answer::Rule(priority) = self.act_once(site, Action::Rule { flow, table })? else { return None };
        priority
    }

    /// Looks up the route for a local packet of any protocol.
    pub(crate) fn route_to(&self, site: &Site, address: IpAddr) -> Option<Route> {
        let flow = Flow { protocol: Protocol::Icmp, source: None, mark: 0, destination: (address, 0).into() };
        self.route(site, flow, None)
    }

    /// Returns the route to an arbitrary distant address (RFC 5737, RFC 3849).
    pub(crate) fn default_route(&self, site: &Site, ipv6: bool) -> Option<Route> {
        let distant: [IpAddr; 2] = if ipv6 {
            [0xffff, 0x7fff].map(|group| [0x2001, 0xdb8, group, 0, 0, 0, 0, 1].into())
        } else {
            [[203, 0, 113, 254].into(), [198, 51, 100, 254].into()]
        };

        // A local subnet may cover one of them.
        let routes = distant.into_iter().filter_map(|address| self.route_to(site, address));
        routes.min_by_key(|route| !matches!(route, Route::Via { gateway: Some(_), .. }))
    }

    pub(crate) fn entries(&self, site: &Site, lookup: Action) -> Option<Vec<Entry>> {
        let Answer::Entries(entries) = self.act_once(site, lookup)? else { return None };
        Some(entries)
    }

    /// Asks for `targets` on an interface's link. Returns `None` if the requests could not be sent.
    pub(crate) fn solicit(&self, at: Interface<'_>, targets: &[IpAddr]) -> Option<Vec<(IpAddr, MacAddr)>> {
        let action = Action::Solicit { link: at.link.index, targets: targets.to_vec() };
        let Answer::Owners(owners) = self.act_once(at.site, action)? else { return None };
        Some(owners)
    }

    pub(crate) fn place(&self, site: &Site) -> Place {
        self.inventory.place(site, |_| true)
    }

    pub(crate) fn place_of(&self, at: Interface<'_>) -> Place {
        let place = self.inventory.place(at.site, |endpoint| endpoint.ips().any(|address| at.has(address)));
        Place { interface: Some(at.link.name.clone()), ..place }
    }

    pub(crate) fn name(&self, site: &Site) -> String {
        self.inventory.describe(site)
    }

    /// Returns an interface's name for use in a sentence, such as `eth0 of web`.
    pub(crate) fn name_of(&self, at: Interface<'_>) -> String {
        format!("{} of {}", at.link.name, self.name(at.site))
    }

    /// Returns the instruction to set a network's option, or the reason why Trunkline would reject that.
    pub(crate) fn set_option(&self, network: &str, key: &str, value: &str) -> String {
        self.set_options(network, &[(key, value)])
    }

    /// Works like [`Self::set_option`], for options that help only together.
    pub(crate) fn set_options(&self, network: &str, options: &[(&str, &str)]) -> String {
        let mut command = format!("trunkline network update {network}");
        for (key, value) in options {
            if let Err(error) = self.observer.try_option(network, key, value) {
                // `check` uses this text as a hint, so it must not have one of its own.
                let (reason, hint) = model::split_hint(&error);
                let remedy = hint.map(|hint| format!(". {}", step::sentence(&hint))).unwrap_or_default();
                return format!(
                    "The option {key}={value} would help, but network {network} rejects it: {reason}{remedy}"
                );
            }
            command += &format!(" -o {key}={value}");
        }
        format!("Run `{command}`")
    }

    /// Returns the instruction to run `command` in the namespace at `path`, which is empty for the host.
    pub(crate) fn run_in(&self, site: &Site, path: &str, command: &str) -> String {
        let prefix = if path.is_empty() { String::new() } else { format!("nsenter --net={} ", quote(path)) };
        let command = command.replace(" && ", &format!(" && {prefix}"));
        format!("On {}, run `{prefix}{command}`", self.inventory.host_name(&site.host))
    }

    /// Like [`Self::run_in`], for a command that names the interface `at` and no other.
    ///
    /// A container can rename its interfaces, and root runs the command, so the name is quoted.
    pub(crate) fn run_at(&self, at: Interface<'_>, command: &str) -> String {
        self.run_in(at.site, &at.state.path, &command.replace(&at.link.name, &quote(&at.link.name)))
    }
}

/// Quotes `text` for a POSIX shell, unless it has no special characters.
fn quote(text: &str) -> String {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '/'));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// An interface in a watched namespace.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Interface<'a> {
    pub(crate) site: &'a Site,
    pub(crate) state: &'a State,
    pub(crate) link: &'a Link,
}

impl Interface<'_> {
    /// Returns whether the interface passes a unicast frame for `mac` to IP. A request for an exposed address is
    /// redirected to the host's parent interface, and keeps the MAC address of the interface that it came through.
    pub(crate) fn accepts(self, mac: MacAddr) -> bool {
        self.link.mac == Some(mac) || (self.site.space == Space::Host && mac == plan::exposed::HOST_MAC)
    }

    pub(crate) fn is(self, other: Interface<'_>) -> bool {
        self.site == other.site && self.link.index == other.link.index
    }

    pub(crate) fn has(self, address: IpAddr) -> bool {
        self.link.addresses.iter().any(|own| own.addr() == address)
    }

    pub(crate) fn master(self) -> Option<Self> {
        let index = self.link.master?;
        self.state.links.iter().find(|link| link.index == index).map(|link| Self { link, ..self })
    }

    /// Returns whether this is a macvlan or ipvlan interface.
    pub(crate) fn shares_parent(self) -> bool {
        matches!(self.link.kind.as_str(), "macvlan" | "ipvlan")
    }

    /// Returns whether this is a WireGuard interface. wireguard-go uses a TUN device.
    pub(crate) fn encrypts(self) -> bool {
        self.site.space == Space::Transit && self.link.kind != "loopback"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_syntax_in_names_is_quoted() {
        assert_eq!(["eth0.10", "$(id>x)", "a';b"].map(quote), ["eth0.10", "'$(id>x)'", r"'a'\'';b'"]);
    }
}
