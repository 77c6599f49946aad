//! Describes what a container gets as facts that are comparable between drivers.
//!
//! Drivers may allocate addresses in any order, so the facts include an address only if the combination requests it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use model::AddressRange;
use serde_json::Value;
use testkit::wait_for;

use super::Combination;
use crate::fixtures::testbed::{Container, EXTERNAL_NAME, INTERNET, Interface, Rejected, Testbed, connects};

/// How long to wait for the answer to a probe. Many probes are expected to fail on the reference driver.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// How long to retry a probe on Trunkline that succeeded on the reference driver.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// The static IP and MAC addresses that options request.
const STATIC: [&str; 4] = ["192.168.1.77", "192.168.1.78", "fd00:1::77", "02:00:00:00:00:77"];
/// The route metrics that options request. Default metrics matter only through the order of the routes.
const METRICS: [u64; 2] = [50, 300];
/// The router's address in each subnet.
const ROUTER: [&str; 4] = ["192.168.1.1", "192.168.2.1", "192.168.3.1", "fd00:1::1"];

/// The properties of a container at each step, keyed by step and aspect.
#[derive(Default)]
pub(super) struct Facts {
    /// Settings, which must be equal on both drivers.
    pub(super) settings: BTreeMap<(&'static str, &'static str), String>,
    /// Things that work, such as reaching the router. Trunkline may have more of them than the reference driver.
    pub(super) abilities: BTreeSet<(&'static str, String)>,
    /// The step that failed, and the error message.
    pub(super) rejected: Option<(&'static str, String)>,
}

/// The name of an ability and a function that tries it once.
type Probe<'a> = (String, Box<dyn Fn() -> bool + Sync + 'a>);

/// Collects the facts of one run.
pub(super) struct Observer<'a> {
    bed: &'a Testbed<'a>,
    combination: &'a Combination,
    reference: Option<&'a Facts>,
    facts: Facts,
    step: &'static str,
    /// The name and interfaces of the container in the first step.
    first: Option<(&'static str, Vec<Interface>)>,
}

impl<'a> Observer<'a> {
    pub(super) fn new(bed: &'a Testbed<'a>, combination: &'a Combination, reference: Option<&'a Facts>) -> Self {
        Self { bed, combination, reference, facts: Facts::default(), step: "", first: None }
    }

    /// Performs `action`, then records the facts of the container `name`.
    pub(super) fn step(
        &mut self,
        step: &'static str,
        name: &'static str,
        action: impl FnOnce() -> Result<(), Rejected>,
    ) -> Result<(), Rejected> {
        self.step = step;
        action()?;
        let container = self.bed.runtime.container(name);
        let is_pending = |link: &Interface| link.has_address_flag("tentative") && !link.has_address_flag("dadfailed");
        let interfaces = wait_for("duplicate address detection ends", || {
            Some(container.interfaces()).filter(|interfaces| !interfaces.iter().any(is_pending))
        });
        // Only Trunkline adds a multicast route, as the guide says.
        let mut routes = container.routes();
        routes.retain(|route| route["dst"] != "224.0.0.0/4" && route["dst"] != "255.255.255.255");
        let settings = settings(&container, &interfaces, routes.clone())
            .map(|(aspect, values)| ((step, aspect), values.join(", ")));
        self.facts.settings.extend(settings);
        let mut abilities = self.address_abilities(name, &interfaces);
        let has_requested_metric = |route: &&Value| METRICS.iter().any(|metric| route["metric"] == *metric);
        let metric = |route: &Value| format!("has metric {} for {}", route["metric"], text(&route["dst"]));
        abilities.extend(routes.iter().filter(has_requested_metric).map(metric));
        abilities.extend(self.run_probes(&self.probes(name, &container, &interfaces)));
        self.facts.abilities.extend(abilities.into_iter().map(|ability| (step, ability)));
        self.first.get_or_insert((name, interfaces));
        Ok(())
    }

    pub(super) fn reject(&mut self, Rejected(message): Rejected) {
        self.facts.rejected = Some((self.step, message));
    }

    pub(super) fn finish(self) -> Facts {
        self.facts
    }

    /// Returns the static addresses and ranges that the container's addresses match, and which addresses it kept.
    fn address_abilities(&self, name: &str, interfaces: &[Interface]) -> Vec<String> {
        let Some(own) = interfaces.first() else { return Vec::new() };
        let addresses = || own.addresses.iter().map(|address| address.addr());
        let all = addresses().map(|address| address.to_string()).chain([own.mac.clone()]);
        let mut abilities: Vec<String> = all.filter(|a| STATIC.contains(&&**a)).map(|a| format!("has {a}")).collect();
        for text in self.combination.settings(|choice| choice.range) {
            let range: AddressRange = text.parse().unwrap();
            if addresses().any(|address| (range.first()..=range.last()).contains(&address)) {
                abilities.push(format!("has an address in {text}"));
            }
        }
        if let Some((_, first)) = self.first.as_ref().filter(|(first, _)| *first == name && self.step != "redefine") {
            let kept = [("IP", own.addresses == first[0].addresses), ("MAC", own.mac == first[0].mac)];
            abilities.extend(kept.iter().filter(|kept| kept.1).map(|(kind, _)| format!("keeps its {kind} address")));
        }
        abilities
    }

    fn probes<'p>(&'p self, name: &str, container: &'p Container, interfaces: &'p [Interface]) -> Vec<Probe<'p>> {
        let reaches = |address| Box::new(move || container.reaches(address, PROBE_TIMEOUT));
        let resolves = |name: &'static str| Box::new(move || !container.resolve(name).is_empty());
        let mut probes: Vec<Probe<'_>> = vec![("resolves external names".into(), resolves(EXTERNAL_NAME))];
        for target in INTERNET.into_iter().chain(ROUTER) {
            probes.push((format!("reaches {target}"), reaches(target.parse().unwrap())));
        }
        let router = self.bed.router;
        for own in interfaces.iter().flat_map(|interface| &interface.addresses) {
            let probe = move || router.enter(|| connects(own.addr(), PROBE_TIMEOUT)).unwrap();
            probes.push((format!("is reachable in {}", own.trunc()), Box::new(probe)));
        }
        if let Some((neighbor, interfaces)) = self.first.as_ref().filter(|(first, _)| *first != name) {
            probes.push(("resolves its neighbor".into(), resolves(neighbor)));
            for other in &interfaces[0].addresses {
                probes.push((format!("reaches its neighbor in {}", other.trunc()), reaches(other.addr())));
            }
        }
        probes
    }

    /// Runs probes concurrently and returns the names of those that succeed. On Trunkline, runs only the probes that
    /// succeeded on the reference driver, and retries them unless different routes already explain a failure.
    fn run_probes(&self, probes: &[Probe<'_>]) -> Vec<String> {
        let routes = |facts: &Facts| facts.settings.get(&(self.step, "routes")).cloned();
        let retries = self.reference.is_some_and(|reference| routes(reference) == routes(&self.facts));
        let deadline = Instant::now() + if retries { RETRY_TIMEOUT } else { Duration::ZERO };
        let is_expected = |(name, _): &&Probe<'_>| {
            self.reference.is_none_or(|reference| reference.abilities.contains(&(self.step, name.clone())))
        };
        std::thread::scope(|scope| {
            let threads = probes.iter().filter(is_expected).map(|(name, probe)| {
                let attempt = move || Some(probe()).filter(|works| *works || Instant::now() > deadline);
                scope.spawn(move || wait_for(name, attempt).then(|| name.clone()))
            });
            threads.collect::<Vec<_>>().into_iter().filter_map(|thread| thread.join().unwrap()).collect()
        })
    }
}

/// Returns the values of each aspect that must be equal on both drivers.
fn settings(
    container: &Container,
    interfaces: &[Interface],
    mut routes: Vec<Value>,
) -> [(&'static str, Vec<String>); 7] {
    let each = |describe: &dyn Fn(&Interface) -> String| interfaces.iter().map(describe).collect();
    let subnets = |link: &Interface| link.addresses.iter().map(|a| a.trunc().to_string()).collect::<Vec<_>>();

    // The stable sort keeps the routes to one destination in order of preference.
    routes.sort_by_key(|route| text(&route["dst"]));
    let resolver = container.resolv_conf.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    [
        ("interface name", each(&|interface| interface.name.clone())),
        ("link", each(&link)),
        ("MTU", each(&|interface| interface.details["mtu"].to_string())),
        ("addresses", each(&|interface| subnets(interface).join(" "))),
        ("IPv6", each(&|interface| ipv6(container, interface).to_owned())),
        ("routes", routes.iter().map(|one| route(one, interfaces)).collect()),
        ("resolver", resolver.map(str::to_owned).collect()),
    ]
}

/// Describes an interface's type, parent and mode.
fn link(interface: &Interface) -> String {
    let details = &interface.details;
    let info = &interface.details["linkinfo"];
    let mut words = vec![text(&info["info_kind"]), format!("on host interface {}", details["link_index"])];
    words.extend(fields(&info["info_data"], &["mode", "bclim", "bcqueuelen"]));
    words.join(" ")
}

fn ipv6(container: &Container, interface: &Interface) -> &'static str {
    let is_set = |key: &str| container.sysctl(&format!("ipv6/conf/{}/{key}", interface.name)) != "0";
    match (is_set("disable_ipv6"), is_set("accept_ra"), is_set("autoconf")) {
        (true, ..) => "disabled",
        (false, false, _) => "enabled",
        (false, true, false) => "enabled with advertised routes",
        (false, true, true) => "enabled with advertised routes and addresses",
    }
}

/// Describes a route. Its interface is identified by position, because interface names are a separate aspect.
/// Its MTU and MSS are omitted, because the CNI macvlan plugin accepts them without applying them.
fn route(route: &Value, interfaces: &[Interface]) -> String {
    let mut words = vec![text(&route["dst"])];
    let position = interfaces.iter().position(|interface| route["dev"] == interface.name);
    words.extend(position.map(|position| format!("interface {position}")));
    words.extend(fields(route, &["type", "gateway", "table"]));

    words.join(" ")
}

fn fields(object: &Value, keys: &[&str]) -> Vec<String> {
    keys.iter().filter_map(|key| Some(format!("{key} {}", text(object.get(key)?)))).collect()
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
