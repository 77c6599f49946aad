//! The traffic control objects that enforce bandwidth limits.
//!
//! A token bucket qdisc (tc-tbf(8)) can only queue the packets that one link transmits. To limit received packets, or
//! the sum of several links, a filter redirects them to an intermediate functional block (ifb) device. That device has
//! the qdisc, and afterward returns each packet to the place where it was taken (drivers/net/ifb.c).
//!
//! A policer would need no queue, but it drops whole segmentation offload packets, which keeps TCP far below a low
//! limit.
//!
//! An overlay endpoint has two links, whose bridge ports are in different namespaces. A filter cannot redirect to
//! another namespace, so only the container's own can hold a queue for their sum. The container could evade that one,
//! so each port has the same limit again. Splitting the rate between the ports would instead halve the speed of a
//! container that uses only one link.
//!
//! No record lists these objects. Devices are named after their endpoint, and a filter belongs to the endpoint whose
//! device it leads to, so one comparison serves attaches, updates, restarts and repairs.

use std::collections::BTreeMap;

use model::{Endpoint, EndpointId, Limit, Network};

use crate::LinkInfo;
use crate::port_filter::Attachment;

/// The link kind of the devices that hold the queues.
pub const DEVICE_KIND: &str = "ifb";

/// The handle of the token bucket qdiscs, which identifies them as Trunkline's. `tc` shows it as `746c:`.
pub const QDISC_HANDLE: u32 = 0x746c_0000;

/// The lowest priority value of the redirecting filters. Filters that were added without a priority run earlier.
pub const MIN_PRIORITY: u16 = 0xf000;

/// The number of digits of the endpoint ID that fit into a device name.
const OWNER_DIGITS: usize = 10;

/// The smallest burst in bytes. It holds a jumbo frame, so that the usual changes of the MTU do not affect the qdisc.
const MIN_BURST: u64 = 10 * 1024;

/// The largest burst and the largest queue, in bytes.
const MAX_BURST: u64 = 256 << 20;
const MAX_QUEUE: u64 = 16 << 20;

/// The size of the largest segmentation offload packet with the headers of all its segments, in bytes.
const MAX_GSO_BYTES: u64 = 72 * 1024;

/// The parameters of a token bucket qdisc.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenBucket {
    /// Rate in bytes per second.
    pub rate: u64,
    /// Size of the bucket in bytes. The qdisc splits larger offload packets, and drops other larger packets.
    pub burst: u32,
    /// Size of the queue in bytes.
    pub queue: u32,
}

impl TokenBucket {
    /// Chooses the parameters that enforce `limit` on links with an MTU of up to `mtu` bytes.
    ///
    /// The default burst of 25 ms makes up for late timers on a busy host. The queue holds 50 ms, because with longer
    /// queues, TCP takes so long to repair a loss that it falls more than 10% short of low rates.
    pub fn new(limit: Limit, mtu: u32) -> Self {
        let rate = limit.rate.clamp(Limit::MIN_RATE, Limit::MAX_RATE) / 8;

        // The kernel reports the burst as a duration, which overflows after 274 seconds.
        let burst = limit.burst.unwrap_or(rate / 40).min(rate * 200).min(MAX_BURST);
        let burst = burst.max(MIN_BURST).max(u64::from(mtu) + 64);

        // An offload packet that fits into the bucket is queued whole.
        let queue = (rate / 20).min(MAX_QUEUE).max(2 * burst.min(MAX_GSO_BYTES));
        Self { rate, burst: burst as u32, queue: queue as u32 }
    }

    /// Returns whether the kernel reports these parameters. It rounds the burst to multiples of 64 ns.
    fn matches(self, observed: Option<Self>) -> bool {
        let Some(observed) = observed else { return false };
        let tolerance = u64::from(self.burst) / 100 + self.rate / 5_000_000;
        self.rate == observed.rate
            && self.queue == observed.queue
            && u64::from(self.burst.abs_diff(observed.burst)) <= tolerance
    }

    /// Returns the priority of the filters that lead to this bucket. The first filter takes every packet, so a link
    /// that several endpoints share gets the lowest of their limits.
    ///
    /// The hooks never share a priority, or the kernel would list each filter under both (cls_u32.c, `u32_walk`).
    fn priority(self, hook: Hook) -> u16 {
        // Like a floating-point number with a 4-bit mantissa, the magnitude keeps the order of the rates.
        let exponent = self.rate.max(16).ilog2();
        let mantissa = (self.rate >> (exponent - 4)) & 0xf;
        let magnitude = ((exponent as u16) << 4) + mantissa as u16;
        MIN_PRIORITY + 2 * magnitude + u16::from(hook == Hook::Transmit)
    }
}

/// A direction, from the link's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hook {
    /// Packets that the link receives.
    Receive,
    /// Packets that the link transmits.
    Transmit,
}

impl Hook {
    /// Both directions.
    pub const BOTH: [Self; 2] = [Self::Receive, Self::Transmit];

    fn device_prefix(self) -> &'static str {
        match self {
            Self::Receive => "tlrx-",
            Self::Transmit => "tltx-",
        }
    }
}

/// Returns the part of an endpoint's ID that appears in the names of its devices.
pub fn owner(endpoint: &EndpointId) -> &str {
    &endpoint.as_str()[..OWNER_DIGITS]
}

/// Returns the [`owner`] of the device called `name`, or `None` if no [`Shaper`] uses such a name.
pub fn device_owner(name: &str) -> Option<&str> {
    let owner = Hook::BOTH.iter().find_map(|hook| name.strip_prefix(hook.device_prefix()))?;
    let is_id = owner.len() == OWNER_DIGITS && owner.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_id.then_some(owner)
}

/// The desired limits of one endpoint in one namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shaper {
    /// The endpoint, as returned by [`owner`]. Empty if the shaper only serves to observe links.
    pub owner: String,
    /// The indexes of the links whose traffic is limited in sum.
    pub links: Vec<u32>,
    /// Whether other endpoints may limit the same links, so that their root qdiscs cannot be used.
    pub has_other_owners: bool,
    /// Whether the links receive what the container sends, as its bridge ports do.
    pub is_port: bool,
    /// The indexes of other links that may still redirect to the endpoint's devices.
    pub released: Vec<u32>,
    /// The limit on received packets.
    pub receive: Option<TokenBucket>,
    /// The limit on transmitted packets.
    pub transmit: Option<TokenBucket>,
}

/// The observed state of the links and devices that a [`Shaper`] names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observed {
    /// The links, by index.
    pub links: BTreeMap<u32, Queues>,
    /// The devices that exist, by name.
    pub devices: BTreeMap<String, Device>,
}

/// The traffic control objects of a link.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Queues {
    /// The root qdisc, if it is a token bucket with [`QDISC_HANDLE`].
    pub root: Option<TokenBucket>,
    /// The number of packets that this token bucket has dropped.
    pub drops: u32,
    /// The redirecting filters with a priority of at least [`MIN_PRIORITY`].
    pub redirects: Vec<Redirect>,
    /// The [port filter](crate::port_filter) on each hook, in the order of [`Hook::BOTH`].
    pub port_filters: [Option<Attachment>; 2],
    /// The number of filters that are not in `redirects`.
    pub other_filters: usize,
    /// Whether the link's own checksum offload is off.
    pub completes_checksums: bool,
}

impl Queues {
    /// Returns the port filter on `hook`.
    pub fn port_filter(&self, hook: Hook) -> Option<Attachment> {
        self.port_filters[hook as usize]
    }
}

/// A filter that redirects all packets to a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Redirect {
    /// The packets that the filter receives.
    pub hook: Hook,
    /// The filter's priority.
    pub priority: u16,
    /// The handle that the kernel assigned.
    pub handle: u32,
    /// The device's index, or 0 if the device was deleted. The filter then drops all packets.
    pub target: u32,
}

/// An ifb device.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Device {
    /// The interface index.
    pub index: u32,
    /// Whether the device is administratively up.
    pub up: bool,
    /// The root qdisc, if it is a token bucket with [`QDISC_HANDLE`].
    pub root: Option<TokenBucket>,
    /// The number of packets that this token bucket has dropped.
    pub drops: u32,
}

/// A change to traffic control. Links are identified by index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Creates a device unless it exists, configures it and brings it up.
    PutDevice {
        /// The device's name.
        name: String,
        /// The root qdisc.
        bucket: TokenBucket,
    },
    /// Deletes a device.
    DeleteDevice(u32),
    /// Replaces a link's root qdisc.
    PutRoot(u32, TokenBucket),
    /// Restores a link's default root qdisc.
    DeleteRoot(u32),
    /// Adds a filter, and the `clsact` qdisc that holds it if the link has none.
    AddRedirect {
        /// The link.
        link: u32,
        /// The packets to redirect.
        hook: Hook,
        /// The filter's priority.
        priority: u16,
        /// The name of the device.
        device: String,
    },
    /// Adds a filter that makes whatever a link receives arrive on another one instead.
    AddIngressRedirect {
        /// The link.
        link: u32,
        /// The index of the other link.
        target: u32,
    },
    /// Deletes a link's filter.
    DeleteRedirect(u32, Redirect),
    /// Adds the [port filter](crate::port_filter) to a link, or replaces it without missing a frame.
    PutPortFilter {
        /// The link.
        link: u32,
        /// The frames to filter.
        hook: Hook,
        /// The program, and the link's number in its maps.
        filter: Attachment,
    },
    /// Removes the port filter from a link's hook.
    DeletePortFilter(u32, Hook),
    /// Makes a link receive all multicast groups (`IFF_ALLMULTI`).
    ReceiveAllMulticast(u32),
    /// Deletes a link's `clsact` qdisc.
    DeleteHooks(u32),
    /// Turns off a link's checksum offload, and thus its segmentation offload.
    DisableOffload(u32),
}

impl Observed {
    /// Returns whether `filter` is a limit that leads to one of the devices, or to a deleted one.
    fn owns(&self, filter: &Redirect) -> bool {
        let has_target = self.devices.values().any(|device| device.index == filter.target);
        filter.target == 0 || has_target
    }
}

impl Shaper {
    /// Plans the limits at one of an endpoint's bridge ports, from nothing that its container can change.
    pub fn for_port(network: &Network, endpoint: &Endpoint, port: Option<&LinkInfo>) -> Self {
        // An update changes the limits before it raises the MTU of the links.
        let mtu = port.map(|port| port.mtu).max(network.settings.mtu).unwrap_or_default();
        let limits = endpoint.options.bandwidth.effective(network.settings.bandwidth);

        Self {
            owner: owner(&endpoint.id).to_owned(),
            links: port.map(|port| vec![port.index]).unwrap_or_default(),
            is_port: true,
            receive: limits.egress.map(|limit| TokenBucket::new(limit, mtu)),
            transmit: limits.ingress.map(|limit| TokenBucket::new(limit, mtu)),
            ..Self::default()
        }
    }

    /// Plans the limits in an endpoint's guard. Each of its two links limits what it transmits, because the port filter
    /// forwards a frame before any other filter could queue it.
    pub fn for_guard(network: &Network, endpoint: &Endpoint, links: [Option<&LinkInfo>; 2]) -> [Self; 2] {
        let [uplink, port] = links.map(|link| Self::for_port(network, endpoint, link));
        [Self { is_port: false, transmit: uplink.receive, receive: None, ..uplink }, Self { receive: None, ..port }]
    }

    /// Returns the name of the device for `hook`.
    pub fn device(&self, hook: Hook) -> String {
        format!("{}{}", hook.device_prefix(), self.owner)
    }

    /// Returns the names of all devices that may exist.
    pub fn devices(&self) -> Vec<String> {
        if self.owner.is_empty() { Vec::new() } else { Hook::BOTH.map(|hook| self.device(hook)).into() }
    }

    /// Returns the root qdisc of the only link. It needs no device, and makes local sockets wait instead of dropping.
    fn root(&self) -> Option<TokenBucket> {
        if self.links.len() != 1 || self.has_other_owners {
            return None;
        }
        self.transmit
    }

    /// Returns the qdisc of the device for `hook`, or `None` if that device is not needed.
    fn redirected(&self, hook: Hook) -> Option<TokenBucket> {
        if self.links.is_empty() {
            return None;
        }
        match hook {
            Hook::Receive => self.receive,
            Hook::Transmit if self.root().is_some() => None,
            Hook::Transmit => self.transmit,
        }
    }

    /// Returns the number of packets that the qdisc for `hook` has dropped, or 0 if there is no such qdisc.
    pub fn drops(&self, hook: Hook, observed: &Observed) -> u32 {
        let drops = match self.links[..] {
            [link] if hook == Hook::Transmit && self.root().is_some() => observed.links.get(&link).map(|it| it.drops),
            _ => observed.devices.get(&self.device(hook)).map(|device| device.drops),
        };
        drops.unwrap_or_default()
    }

    /// Returns the changes that turn `observed` into this shaper. Additions come first, so that no packet passes
    /// without a limit, and no filter leads to a deleted device.
    pub fn delta(&self, observed: &Observed) -> Vec<Change> {
        let mut changes = Vec::new();
        let mut removals = Vec::new();
        for hook in Hook::BOTH {
            let name = self.device(hook);
            let device = observed.devices.get(&name);
            if let Some(bucket) = self.redirected(hook) {
                if !device.is_some_and(|device| device.up && bucket.matches(device.root)) {
                    changes.push(Change::PutDevice { name, bucket });
                }
            } else if let Some(device) = device {
                removals.push(Change::DeleteDevice(device.index));
            }
        }

        for (link, queues) in &observed.links {
            changes.extend(self.link_delta(*link, queues, observed));
        }
        changes.extend(removals);
        changes
    }

    fn link_delta(&self, link: u32, queues: &Queues, observed: &Observed) -> Vec<Change> {
        let is_limited = self.links.contains(&link);
        let mut stale: Vec<Redirect> =
            queues.redirects.iter().copied().filter(|filter| observed.owns(filter)).collect();

        let mut changes = Vec::new();
        if is_limited {
            for hook in Hook::BOTH {
                let Some(bucket) = self.redirected(hook) else { continue };
                let priority = bucket.priority(hook);
                let device = self.device(hook);
                let target = observed.devices.get(&device).map(|device| device.index);
                let current = stale
                    .iter()
                    .position(|old| Some(old.target) == target && old.hook == hook && old.priority == priority);
                if let Some(index) = current {
                    stale.remove(index);
                } else {
                    changes.push(Change::AddRedirect { link, hook, priority, device });
                }
            }
        }
        let ends_empty = changes.is_empty() && stale.len() == queues.redirects.len() + queues.other_filters;

        if is_limited {
            match self.root() {
                Some(bucket) if !bucket.matches(queues.root) => changes.push(Change::PutRoot(link, bucket)),
                None if queues.root.is_some() => changes.push(Change::DeleteRoot(link)),
                _ => {}
            }
        }

        if ends_empty && !stale.is_empty() {
            changes.push(Change::DeleteHooks(link));
        } else {
            changes.extend(stale.into_iter().map(|filter| Change::DeleteRedirect(link, filter)));
        }
        changes
    }
}

#[cfg(test)]
mod tests;
