//! What drivers make of networks and endpoints. [`links`]: an endpoint's links, whatever its driver. The rest is what a
//! network needs on the host besides: overlays' namespaces with their peers, the egress bridge, the host's own link on
//! a macvlan network (`host_access`), the name server's, and questions to the LAN.

pub(crate) mod advertised;
pub(crate) mod dhcp;
pub(crate) mod dhcp_change;
pub(crate) mod dhcp_renewal;
pub(crate) mod dhcp_subnet;
pub(crate) mod drift;
pub(crate) mod egress;
pub(crate) mod host_access;
pub(crate) mod lan_findings;
pub(crate) mod lan_listen;
pub(crate) mod lan_probe;
pub(crate) mod links;
pub(crate) mod mtu;
pub(crate) mod names;
pub(crate) mod overlay;
pub(crate) mod peers;
pub(crate) mod published_ports;
pub(crate) mod test_link;
