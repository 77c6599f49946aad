//! Normalizes and validates the field names of a CNI configuration.
//!
//! Names are case-insensitive, as in the reference plugins, which use Go's `encoding/json`. Unlike those plugins,
//! Trunkline rejects unknown fields, because ignoring a misspelled VLAN field would select the wrong LAN.

use crate::Error;
use serde_json::{Map, Value};

/// The fields allowed in one JSON object.
struct Keys {
    /// The fields that Trunkline uses, each with the schema of its value.
    known: &'static [(&'static str, &'static Keys)],
    /// Fields that are safe to ignore.
    ignored: &'static [&'static str],
    /// Whether unlisted fields are also ignored.
    allow_unknown: bool,
}

/// Schema for a scalar, or for an object whose fields are not checked.
const ANY: &Keys = &Keys { known: &[], ignored: &[], allow_unknown: true };

const CONFIG: &Keys = &Keys {
    known: &[
        ("cniVersion", ANY),
        ("name", ANY),
        ("socket", ANY),
        ("network", ANY),
        ("driver", ANY),
        ("master", ANY),
        ("mode", ANY),
        ("vlan", ANY),
        ("vlanId", ANY),
        ("mtu", ANY),
        ("mac", ANY),
        ("internal", ANY),
        ("options", ANY),
        ("linkInContainer", ANY),
        ("bcqueuelen", ANY),
        ("ipam", IPAM),
        ("dns", DNS),
        ("runtimeConfig", RUNTIME),
        ("args", ARGS),
        ("prevResult", ANY),
        ("cni.dev/valid-attachments", ANY),
        ("cni.dev/attachments", ANY),
    ],
    ignored: &[
        // Fields used by the container runtime.
        "type",
        "capabilities",
        "cniVersions",
        "disableCheck",
        "disableGC",
        "loadOnlyInlinedPlugins",
        // Bridge plugin fields, which remain in converted configurations. The reference macvlan and ipvlan plugins
        // ignore them too.
        "isGateway",
        "isDefaultGateway",
        "forceAddress",
        "hairpinMode",
        "ipMasq",
        "promiscMode",
        // Logging and Kubernetes settings of other plugins.
        "logLevel",
        "logFile",
        "log_level",
        "log_file",
        "logToStderr",
        "kubeconfig",
        "kubernetes",
    ],
    allow_unknown: false,
};

const IPAM: &Keys = &Keys {
    known: &[
        ("type", ANY),
        ("subnet", ANY),
        ("rangeStart", ANY),
        ("rangeEnd", ANY),
        ("gateway", ANY),
        ("ranges", RANGE),
        ("routes", ROUTE),
        ("addresses", ADDRESS),
        ("resolvConf", ANY),
        ("dns", DNS),
        ("range", ANY),
        ("range_start", ANY),
        ("range_end", ANY),
        ("exclude", ANY),
        ("ipRanges", RANGE),
        ("priority", ANY),
        ("request", DHCP_OPTION),
        ("provide", DHCP_OPTION),
    ],
    ignored: &[
        "name",
        "dataDir",
        // The socket of the dhcp plugin's daemon, which Trunkline's daemon replaces.
        "daemonSocketPath",
        // Storage and coordination settings of whereabouts, which the daemon's IPAM replaces.
        "configuration_path",
        "datastore",
        "enable_overlapping_ranges",
        "etcd_ca_cert_file",
        "etcd_cert_file",
        "etcd_host",
        "etcd_key_file",
        "etcd_password",
        "etcd_username",
        "kubernetes",
        "leader_lease_duration",
        "leader_renew_deadline",
        "leader_retry_period",
        "log_file",
        "log_level",
        "network_name",
        "node_slice_size",
        "overlapping_ranges",
        "reconciler_cron_expression",
        "sleep_for_race",
    ],
    allow_unknown: false,
};

const RANGE: &Keys = &Keys {
    known: &[
        ("subnet", ANY),
        ("rangeStart", ANY),
        ("rangeEnd", ANY),
        ("gateway", ANY),
        ("range", ANY),
        ("range_start", ANY),
        ("range_end", ANY),
        ("exclude", ANY),
    ],
    ignored: &[],
    allow_unknown: false,
};

const ROUTE: &Keys = &Keys {
    known: &[
        ("dst", ANY),
        ("gw", ANY),
        ("priority", ANY),
        ("mtu", ANY),
        ("advmss", ANY),
        ("table", ANY),
        ("scope", ANY),
    ],
    ignored: &[],
    allow_unknown: false,
};

const ADDRESS: &Keys =
    &Keys { known: &[("address", ANY), ("gateway", ANY)], ignored: &["version"], allow_unknown: false };

const DHCP_OPTION: &Keys = &Keys {
    known: &[("option", ANY), ("value", ANY), ("fromArg", ANY), ("skipDefault", ANY)],
    ignored: &[],
    allow_unknown: false,
};

const DNS: &Keys = &Keys {
    known: &[("nameservers", ANY), ("domain", ANY), ("search", ANY), ("options", ANY)],
    ignored: &[],
    allow_unknown: false,
};

/// Schema for `runtimeConfig`, which can also contain fields for other plugins in the chain.
const RUNTIME: &Keys = &Keys {
    known: &[
        ("ips", ANY),
        ("mac", ANY),
        ("ipRanges", RANGE),
        ("bandwidth", BANDWIDTH),
        ("dns", RUNTIME_DNS),
        ("aliases", ANY),
    ],
    ignored: &[],
    allow_unknown: true,
};

const BANDWIDTH: &Keys = &Keys {
    known: &[("ingressRate", ANY), ("ingressBurst", ANY), ("egressRate", ANY), ("egressBurst", ANY)],
    ignored: &[],
    allow_unknown: false,
};

const RUNTIME_DNS: &Keys =
    &Keys { known: &[("servers", ANY), ("searches", ANY), ("options", ANY)], ignored: &[], allow_unknown: true };

/// Schema for `args`. The specification requires plugins to ignore unknown arguments.
const ARGS: &Keys = &Keys { known: &[("cni", CNI_ARGS)], ignored: &[], allow_unknown: true };

const CNI_ARGS: &Keys =
    &Keys { known: &[("ips", ANY), ("mac", ANY), ("labels", ANY)], ignored: &[], allow_unknown: true };

/// Rewrites field names to their canonical case and returns the paths of unknown fields.
///
/// # Errors
/// Returns [`Error::Decode`] if a field appears twice with different values.
pub(crate) fn normalize(config: &mut Value) -> Result<Vec<String>, Error> {
    let mut unknown = Vec::new();
    normalize_level(config, CONFIG, "", &mut unknown)?;
    Ok(unknown)
}

fn normalize_level(value: &mut Value, keys: &Keys, prefix: &str, unknown: &mut Vec<String>) -> Result<(), Error> {
    match value {
        Value::Array(items) => {
            for (n, item) in items.iter_mut().enumerate() {
                normalize_level(item, keys, &format!("{prefix}[{n}]"), unknown)?;
            }
        }
        Value::Object(object) if !keys.known.is_empty() => {
            for (given, mut value) in std::mem::take(object) {
                let path = if prefix.is_empty() { given.clone() } else { format!("{prefix}.{given}") };
                let Some((key, nested)) = keys.known.iter().find(|(key, _)| key.eq_ignore_ascii_case(&given)) else {
                    unknown.extend((!keys.ignores(&given)).then_some(path));
                    continue;
                };
                normalize_level(&mut value, nested, &path, unknown)?;
                put(object, key, value, &path)?;
            }
        }
        _ => {}
    }
    Ok(())
}

fn put(object: &mut Map<String, Value>, key: &str, value: Value, path: &str) -> Result<(), Error> {
    match object.insert(key.to_owned(), value) {
        Some(other) if object.get(key) != Some(&other) => {
            let reason = format!(
                "duplicate field {path} conflicts with the value {other}; hint: field names are case-insensitive, so \
                 remove one of them"
            );
            Err(Error::Decode { what: "the network configuration", reason })
        }
        _ => Ok(()),
    }
}

impl Keys {
    fn ignores(&self, given: &str) -> bool {
        let comment = given.starts_with(['_', '#', '/', '$']) || ["comment", "description"].contains(&given);
        let known = || self.ignored.iter().any(|key| key.eq_ignore_ascii_case(given));
        // The specification reserves the `cni.dev/` prefix for container runtimes.
        self.allow_unknown || comment || given.starts_with("cni.dev/") || known()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn normalize_fixes_case_of_nested_fields() {
        let mut config = json!({
            "CNIVersion": "1.0.0", "vlanid": 7, "MTU": 1400, "Options": { "Own": "kept" }, "PREVRESULT": { "IPs": [] },
            "ipam": { "Type": "host-local", "rangestart": "a", "Ranges": [[{ "SUBNET": "s" }]],
            "Routes": [{ "DST": "d" }] },
            "runtimeconfig": { "IPs": ["i"], "ipranges": [[{ "Subnet": "s" }]] }, "Args": { "CNI": { "Ips": ["i"] } },
        });
        assert_eq!(normalize(&mut config).unwrap(), [""; 0]);
        let expected = json!({
            "cniVersion": "1.0.0", "vlanId": 7, "mtu": 1400, "options": { "Own": "kept" }, "prevResult": { "IPs": [] },
            "ipam": { "type": "host-local", "rangeStart": "a", "ranges": [[{ "subnet": "s" }]],
            "routes": [{ "dst": "d" }] },
            "runtimeConfig": { "ips": ["i"], "ipRanges": [[{ "subnet": "s" }]] }, "args": { "cni": { "ips": ["i"] } },
        });
        assert_eq!(config, expected);
    }

    #[test]
    fn normalize_reports_unknown_and_conflicting_fields() {
        let mut config = json!({
            "type": "macvlan", "ipmasq": true, "_note": 1, "cni.dev/later": [], "vlanTag": 7, "args": { "labels": [] },
            "ipam": { "log_level": "debug", "leases": 3, "routes": [{ "dst": "d" }, { "dst": "d", "metric": 5 }] },
        });
        assert_eq!(normalize(&mut config).unwrap(), ["ipam.leases", "ipam.routes[1].metric", "vlanTag"]);
        assert!(normalize(&mut json!({ "vlan": 5, "VLAN": 6 })).is_err());
        assert!(normalize(&mut json!({ "vlan": 5, "VLAN": 5 })).is_ok());
        // Rejecting a non-object is left to the parser.
        assert!(normalize(&mut json!([1])).unwrap().is_empty());
    }
}
