//! The options of one container's connection to a network, which all container runtimes share.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::option::{DHCP, DriverOption, EGRESS_RATE, INGRESS_RATE, VENDOR_CLASS};
use crate::web::{self, Scheme};
use crate::{Bandwidth, Error, Labels, Limit, VendorClass, option};

const IP: DriverOption = DriverOption { key: "ip", ..DHCP };
const WEB_PORT: &str = "web_port";
const WEB_SCHEME: &str = "web_scheme";
const KEYS: [&str; 6] = [INGRESS_RATE.key, EGRESS_RATE.key, IP.key, VENDOR_CLASS.key, WEB_PORT, WEB_SCHEME];

/// The options of an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct EndpointOptions {
    /// Bandwidth limits that override the network's defaults.
    #[serde(skip_serializing_if = "Bandwidth::is_empty")]
    pub bandwidth: Bandwidth,
    /// Labels by which network policies select the endpoint.
    #[serde(skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// Metric of the default route, which is lowered if another interface has that metric. By default, endpoints
    /// attached earlier take priority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metric: Option<u32>,
    /// IPv4 address to request from the DHCP server (option 50). The attach fails if the server grants another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ip: Option<Ipv4Addr>,
    /// DHCP vendor class identifier (option 60), which overrides the network's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vendor_class: Option<VendorClass>,
    /// The container's port to which port 80 or 443 of its LAN address leads. Overrides the label `trunkline.port`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub web_port: Option<u16>,
    /// The protocol on that port. Defaults to HTTPS for ports such as 8443, and otherwise to HTTP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub web_scheme: Option<Scheme>,
}

impl EndpointOptions {
    /// The prefix of the options that set labels, as in `label.app=db`.
    pub const LABEL_PREFIX: &str = "label.";

    /// Parses `KEY=VALUE` options. Except for labels, keys can be in uppercase, as is usual in `CNI_ARGS`.
    ///
    /// `given` must not contain the keys that the caller handles itself. List those in `other_keys`, so that an error
    /// can suggest them.
    ///
    /// # Errors
    /// Fails if a key is unknown or a value is invalid.
    pub fn parse(
        given: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
        other_keys: &[&str],
    ) -> Result<Self, Error> {
        let mut options = Self::default();
        let mut labels = Vec::new();
        for (key, value) in given {
            let key = key.as_ref();
            let value = value.as_ref();
            if let Some(label) = key.strip_prefix(Self::LABEL_PREFIX) {
                labels.push((label.to_owned(), value.to_owned()));
            } else if key.eq_ignore_ascii_case(INGRESS_RATE.key) {
                options.bandwidth.ingress = Limit::from_option(key, value)?;
            } else if key.eq_ignore_ascii_case(EGRESS_RATE.key) {
                options.bandwidth.egress = Limit::from_option(key, value)?;
            } else if key.eq_ignore_ascii_case(IP.key) {
                options.ip = parse_ip(value)?;
            } else if key.eq_ignore_ascii_case(VENDOR_CLASS.key) {
                options.vendor_class = VendorClass::from_option(value)?;
            } else if key.eq_ignore_ascii_case(WEB_PORT) {
                options.web_port = Some(web::parse_port(WEB_PORT, value)?);
            } else if key.eq_ignore_ascii_case(WEB_SCHEME) {
                options.web_scheme = Some(value.parse()?);
            } else {
                return Err(unknown(key, other_keys));
            }
        }

        Ok(Self { labels: Labels::new(labels)?, ..options })
    }

    /// Returns whether [`Self::parse`] accepts `key`.
    pub fn is_key(key: &str) -> bool {
        key.starts_with(Self::LABEL_PREFIX) || KEYS.iter().any(|known| known.eq_ignore_ascii_case(key))
    }
}

/// Parses the value of the `ip` option. An empty value counts as unset.
fn parse_ip(text: &str) -> Result<Option<Ipv4Addr>, Error> {
    if text.is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|_| IP.invalid(text, "an IPv4 address"))
}

fn unknown(key: &str, other_keys: &[&str]) -> Error {
    let keys = [&KEYS, other_keys].concat();
    let nearest = |key: &str| option::nearest(key, keys.iter().copied());
    let hint = match nearest(key).or_else(|| nearest(&key.to_ascii_lowercase())) {
        Some(nearest) => format!("did you mean {nearest}?"),
        None => format!("use {} or {}KEY", keys.join(", "), EndpointOptions::LABEL_PREFIX),
    };
    Error::UnknownOption { option: key.into(), scope: "a container".into(), hint: Some(hint) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_and_labels_are_parsed() {
        let given = [("INGRESS_RATE", "2mbit"), ("egress_rate", ""), ("label.App", "db")];
        let options = EndpointOptions::parse(given, &[]).unwrap();
        assert_eq!((options.bandwidth.to_string().as_str(), options.labels["App"].as_str()), ("in 2mbit", "db"));
        for invalid in [("egress_rate", "fast"), ("label.", "x"), ("label.db.password", "x")] {
            assert!(EndpointOptions::parse([invalid], &[]).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn dhcp_options_are_validated() {
        let options = EndpointOptions::parse([("ip", "10.0.0.9"), ("VENDOR_CLASS", "MSFT 5.0")], &[]).unwrap();
        assert_eq!((options.ip, options.vendor_class.unwrap().as_str()), (Some([10, 0, 0, 9].into()), "MSFT 5.0"));
        for invalid in [("ip", "fd00::9"), ("vendor_class", "a\nb"), ("vendor_class", &"a".repeat(256))] {
            assert!(EndpointOptions::parse([invalid], &[]).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn unknown_key_error_suggests_or_lists_the_valid_keys() {
        for (key, hint) in [
            ("EGRES_RATE", "did you mean egress_rate?"),
            ("mac-address", "did you mean mac_address?"),
            ("mtu", "use ingress_rate, egress_rate, ip, vendor_class, web_port, web_scheme, mac_address or label.KEY"),
        ] {
            let error = EndpointOptions::parse([(key, "1")], &["mac_address"]).unwrap_err();
            assert_eq!(error.to_string(), format!("unknown option {key:?} for a container; hint: {hint}"));
        }
    }

    #[test]
    fn requests_reject_unknown_fields_and_records_ignore_them() {
        #[derive(Deserialize)]
        struct Record {
            #[serde(flatten)]
            options: EndpointOptions,
        }
        let fields =
            || serde::de::value::MapDeserializer::<_, serde::de::value::Error>::new([("future", 1_u32)].into_iter());
        assert!(EndpointOptions::deserialize(fields()).is_err());
        assert_eq!(Record::deserialize(fields()).unwrap().options, EndpointOptions::default());
    }
}
