//! Normalizes and validates the field names of a CNI configuration.
//!
//! Names are case-insensitive, as in the reference plugins, which use Go's `encoding/json`. Unlike those plugins,
//! Trunkline rejects unknown fields, because ignoring a misspelled VLAN field would select the wrong LAN.

use serde_json::{Map, Value};

use crate::Error;

/// The fields allowed in one JSON object.
struct Keys {
    /// The fields that Trunkline uses whose value is a scalar, or an object whose fields are not checked.
    plain: &'static [&'static str],
    /// The other fields that Trunkline uses, each with the schema of its value.
    nested: &'static [(&'static str, &'static Keys)],
    /// Fields that are safe to ignore.
    ignored: &'static [&'static str],
    /// Whether unlisted fields are also ignored.
    allow_unknown: bool,
}

const STRICT: Keys = Keys { plain: &[], nested: &[], ignored: &[], allow_unknown: false };
const LENIENT: Keys = Keys { allow_unknown: true, ..STRICT };

const CONFIG: &Keys = &Keys {
    plain: &[
        "cniVersion",
        "name",
        "socket",
        "network",
        "driver",
        "master",
        "mode",
        "vlan",
        "vlanId",
        "mtu",
        "mac",
        "internal",
        "options",
        "linkInContainer",
        "bcqueuelen",
        "prevResult",
        "cni.dev/valid-attachments",
        "cni.dev/attachments",
    ],
    nested: &[("ipam", IPAM), ("dns", DNS), ("runtimeConfig", RUNTIME), ("args", ARGS)],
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
    ..STRICT
};

const IPAM: &Keys = &Keys {
    plain: &[
        "type",
        "subnet",
        "rangeStart",
        "rangeEnd",
        "gateway",
        "resolvConf",
        "range",
        "range_start",
        "range_end",
        "exclude",
        "priority",
    ],
    nested: &[
        ("ranges", RANGE),
        ("routes", ROUTE),
        ("addresses", ADDRESS),
        ("dns", DNS),
        ("ipRanges", RANGE),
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
    ..STRICT
};

const RANGE: &Keys = &Keys {
    plain: &["subnet", "rangeStart", "rangeEnd", "gateway", "range", "range_start", "range_end", "exclude"],
    ..STRICT
};

const ROUTE: &Keys = &Keys { plain: &["dst", "gw", "priority", "mtu", "advmss", "table", "scope"], ..STRICT };

const ADDRESS: &Keys = &Keys { plain: &["address", "gateway"], ignored: &["version"], ..STRICT };

const DHCP_OPTION: &Keys = &Keys { plain: &["option", "value", "fromArg", "skipDefault"], ..STRICT };

const DNS: &Keys = &Keys { plain: &["nameservers", "domain", "search", "options"], ..STRICT };

/// Schema for `runtimeConfig`, which can also contain fields for other plugins in the chain.
const RUNTIME: &Keys = &Keys {
    plain: &["ips", "mac", "aliases"],
    nested: &[("ipRanges", RANGE), ("bandwidth", BANDWIDTH), ("dns", RUNTIME_DNS), ("portMappings", PORT_MAPPING)],
    ..LENIENT
};

const BANDWIDTH: &Keys = &Keys { plain: &["ingressRate", "ingressBurst", "egressRate", "egressBurst"], ..STRICT };

const PORT_MAPPING: &Keys = &Keys { plain: &["hostPort", "containerPort", "protocol", "hostIP"], ..LENIENT };

const RUNTIME_DNS: &Keys = &Keys { plain: &["servers", "searches", "options"], ..LENIENT };

/// Schema for `args`. The specification requires plugins to ignore unknown arguments.
const ARGS: &Keys = &Keys { nested: &[("cni", CNI_ARGS)], ..LENIENT };

const CNI_ARGS: &Keys = &Keys { plain: &["ips", "mac", "labels"], ..LENIENT };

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
        Value::Object(object) => {
            for (given, mut value) in std::mem::take(object) {
                let path = if prefix.is_empty() { given.clone() } else { format!("{prefix}.{given}") };
                if let Some(key) = keys.plain.iter().find(|key| key.eq_ignore_ascii_case(&given)) {
                    put(object, key, value, &path)?;
                } else if let Some((key, nested)) = keys.nested.iter().find(|(key, _)| key.eq_ignore_ascii_case(&given))
                {
                    normalize_level(&mut value, nested, &path, unknown)?;
                    put(object, key, value, &path)?;
                } else if !keys.ignores(&given) {
                    unknown.push(path);
                }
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
        let known = self.ignored.iter().any(|key| key.eq_ignore_ascii_case(given));
        // The specification reserves the `cni.dev/` prefix for container runtimes.
        self.allow_unknown || comment || given.starts_with("cni.dev/") || known
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
