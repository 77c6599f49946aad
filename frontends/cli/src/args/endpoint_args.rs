//! The flags that `trunkline run` and `trunkline network connect` share.

use model::option::{EGRESS_RATE, INGRESS_RATE, VENDOR_CLASS};
use model::request::EndpointSpec;
use model::{EndpointOptions, PublishedPorts};

use crate::error::Error;

#[derive(Debug, clap::Args)]
pub(crate) struct EndpointArgs {
    /// Static IPv4 address. Repeat the flag for several addresses
    #[arg(long, value_name = "IP")]
    ip: Vec<String>,
    /// Static IPv6 address. Repeat the flag for several addresses
    #[arg(long, value_name = "IP")]
    ip6: Vec<String>,
    /// Static MAC address
    #[arg(long, value_name = "MAC")]
    mac_address: Option<String>,
    /// Vendor class identifier to send to the DHCP server (option 60)
    #[arg(long, value_name = "TEXT")]
    vendor_class: Option<String>,
    /// Set a label by which network policies can select the container
    #[arg(short, long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// Publish a port on the container's own address, or on this host if the network is an overlay
    #[arg(short, long, value_name = "[ADDRESS:]HOST_PORT:PORT[/udp]")]
    publish: Vec<PublishedPorts>,
    /// Limit incoming traffic, as in `20mbit`. `0` removes the network's default limit
    #[arg(long, value_name = "RATE")]
    ingress_rate: Option<String>,
    /// Limit outgoing traffic, as in `20mbit`. `0` removes the network's default limit
    #[arg(long, value_name = "RATE")]
    egress_rate: Option<String>,
}

impl EndpointArgs {
    /// Builds the request for an endpoint on `network`.
    pub(crate) fn spec(&self, network: &str) -> Result<EndpointSpec, Error> {
        let mut options = Vec::new();
        for (key, value) in crate::args::options::pairs("label", &self.label)? {
            options.push((format!("{}{key}", EndpointOptions::LABEL_PREFIX), value));
        }
        let flags =
            [(INGRESS_RATE, &self.ingress_rate), (EGRESS_RATE, &self.egress_rate), (VENDOR_CLASS, &self.vendor_class)];
        for (option, value) in flags {
            if let Some(value) = value {
                options.push((option.key.to_owned(), value.clone()));
            }
        }

        let secondary = self.ip.iter().skip(1).chain(self.ip6.iter().skip(1));
        Ok(EndpointSpec {
            network: network.into(),
            ip: non_empty(self.ip.first()),
            ip6: non_empty(self.ip6.first()),
            secondary_ips: secondary.filter(|text| !text.is_empty()).cloned().collect(),
            mac_address: non_empty(self.mac_address.as_ref()),
            publish: self.publish.clone(),
            options: EndpointOptions::parse(options, &[])?,
            ..EndpointSpec::default()
        })
    }

    /// Returns one of the flags that are set, and its value.
    pub(crate) fn any_flag(&self) -> Option<(&'static str, String)> {
        let flags = [
            ("--ip", self.ip.first()),
            ("--ip6", self.ip6.first()),
            ("--mac-address", self.mac_address.as_ref()),
            ("--vendor-class", self.vendor_class.as_ref()),
            ("--label", self.label.first()),
            ("--ingress-rate", self.ingress_rate.as_ref()),
            ("--egress-rate", self.egress_rate.as_ref()),
        ];

        for (flag, value) in flags {
            if let Some(value) = non_empty(value) {
                return Some((flag, value));
            }
        }
        self.publish.first().map(|ports| ("--publish", ports.to_string()))
    }
}

/// Returns a flag's value, treating an empty string as unset like Docker does.
pub(crate) fn non_empty(text: Option<&String>) -> Option<String> {
    text.filter(|text| !text.is_empty()).cloned()
}
