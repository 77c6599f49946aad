//! The keys of a configuration. The reference plugins read them in any case, as Go's `encoding/json` does, and pass
//! over those that they don't know. Here they are read in any case too; but a key that is passed over may be the one
//! that names the VLAN, so one that is neither read nor known to be harmless is refused by its name.

use crate::Error;
use serde_json::{Map, Value};

/// The keys of one level.
struct Keys {
    /// Those that are read, with those below them.
    read: &'static [(&'static str, &'static Keys)],
    /// Those that change nothing of what Trunkline makes.
    harmless: &'static [&'static str],
    /// Whether all others are harmless, too.
    open: bool,
}

/// A value, or an object whose keys are somebody else's.
const ANY: &Keys = &Keys { read: &[], harmless: &[], open: true };

const CONFIG: &Keys = &Keys {
    read: &[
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
    harmless: &[
        // For the runtime.
        "type",
        "capabilities",
        "cniVersions",
        "disableCheck",
        "disableGC",
        "loadOnlyInlinedPlugins",
        // The reference bridge's: macvlan and ipvlan pass over them, and configurations that were a bridge's have them.
        "isGateway",
        "isDefaultGateway",
        "forceAddress",
        "hairpinMode",
        "ipMasq",
        "promiscMode",
        // Of plugins that log by themselves, or ask Kubernetes.
        "logLevel",
        "logFile",
        "log_level",
        "log_file",
        "logToStderr",
        "kubeconfig",
        "kubernetes",
    ],
    open: false,
};

const IPAM: &Keys = &Keys {
    read: &[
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
    ],
    harmless: &[
        "name",
        "dataDir",
        // whereabouts': where it keeps its addresses, and how it comes there. The daemon has the plan.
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
    open: false,
};

const RANGE: &Keys = &Keys {
    read: &[
        ("subnet", ANY),
        ("rangeStart", ANY),
        ("rangeEnd", ANY),
        ("gateway", ANY),
        ("range", ANY),
        ("range_start", ANY),
        ("range_end", ANY),
        ("exclude", ANY),
    ],
    harmless: &[],
    open: false,
};

const ROUTE: &Keys = &Keys {
    read: &[
        ("dst", ANY),
        ("gw", ANY),
        ("priority", ANY),
        ("mtu", ANY),
        ("advmss", ANY),
        ("table", ANY),
        ("scope", ANY),
    ],
    harmless: &[],
    open: false,
};

const ADDRESS: &Keys = &Keys { read: &[("address", ANY), ("gateway", ANY)], harmless: &["version"], open: false };

const DNS: &Keys = &Keys {
    read: &[("nameservers", ANY), ("domain", ANY), ("search", ANY), ("options", ANY)],
    harmless: &[],
    open: false,
};

/// What the runtime fills in for all plugins of a chain.
const RUNTIME: &Keys = &Keys {
    read: &[("ips", ANY), ("mac", ANY), ("ipRanges", RANGE), ("dns", RUNTIME_DNS), ("aliases", ANY)],
    harmless: &[],
    open: true,
};

const RUNTIME_DNS: &Keys =
    &Keys { read: &[("servers", ANY), ("searches", ANY), ("options", ANY)], harmless: &[], open: true };

/// The specification has plugins pass over arguments that they don't know.
const ARGS: &Keys = &Keys { read: &[("cni", CNI_ARGS)], harmless: &[], open: true };

const CNI_ARGS: &Keys = &Keys { read: &[("ips", ANY), ("mac", ANY)], harmless: &[], open: true };

/// Gives the keys of a configuration the case in which they are read; those that are not known, from the top.
///
/// # Errors
/// [`Error::Decode`] for a key that is there twice, with two values.
pub(crate) fn spell(config: &mut Value) -> Result<Vec<String>, Error> {
    let mut unknown = Vec::new();
    spell_below(config, CONFIG, "", &mut unknown)?;
    Ok(unknown)
}

fn spell_below(value: &mut Value, keys: &Keys, at: &str, unknown: &mut Vec<String>) -> Result<(), Error> {
    match value {
        Value::Array(items) => {
            for (n, item) in items.iter_mut().enumerate() {
                spell_below(item, keys, &format!("{at}[{n}]"), unknown)?;
            }
        }
        Value::Object(object) if !keys.read.is_empty() => {
            for (given, mut value) in std::mem::take(object) {
                let path = if at.is_empty() { given.clone() } else { format!("{at}.{given}") };
                let Some((key, below)) = keys.read.iter().find(|(key, _)| key.eq_ignore_ascii_case(&given)) else {
                    unknown.extend((!keys.passes_over(&given)).then_some(path));
                    continue;
                };
                spell_below(&mut value, below, &path, unknown)?;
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
    fn passes_over(&self, given: &str) -> bool {
        let comment = given.starts_with(['_', '#', '/', '$']) || ["comment", "description"].contains(&given);
        let known = || self.harmless.iter().any(|key| key.eq_ignore_ascii_case(given));
        // The specification keeps `cni.dev/` for runtimes.
        self.open || comment || given.starts_with("cni.dev/") || known()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn any_case_at_every_level() {
        let mut config = json!({
            "CNIVersion": "1.0.0", "vlanid": 7, "MTU": 1400, "Options": { "Own": "kept" }, "PREVRESULT": { "IPs": [] },
            "ipam": { "Type": "host-local", "rangestart": "a", "Ranges": [[{ "SUBNET": "s" }]],
            "Routes": [{ "DST": "d" }] },
            "runtimeconfig": { "IPs": ["i"], "ipranges": [[{ "Subnet": "s" }]] }, "Args": { "CNI": { "Ips": ["i"] } },
        });
        assert_eq!(spell(&mut config).unwrap(), [""; 0]);
        let expected = json!({
            "cniVersion": "1.0.0", "vlanId": 7, "mtu": 1400, "options": { "Own": "kept" }, "prevResult": { "IPs": [] },
            "ipam": { "type": "host-local", "rangeStart": "a", "ranges": [[{ "subnet": "s" }]],
            "routes": [{ "dst": "d" }] },
            "runtimeConfig": { "ips": ["i"], "ipRanges": [[{ "subnet": "s" }]] }, "args": { "cni": { "ips": ["i"] } },
        });
        assert_eq!(config, expected);
    }

    #[test]
    fn what_is_not_known_is_named() {
        let mut config = json!({
            "type": "macvlan", "ipmasq": true, "_note": 1, "cni.dev/later": [], "vlanTag": 7, "args": { "labels": [] },
            "ipam": { "log_level": "debug", "leases": 3, "routes": [{ "dst": "d" }, { "dst": "d", "metric": 5 }] },
        });
        assert_eq!(spell(&mut config).unwrap(), ["ipam.leases", "ipam.routes[1].metric", "vlanTag"]);
        assert!(spell(&mut json!({ "vlan": 5, "VLAN": 6 })).is_err());
        assert!(spell(&mut json!({ "vlan": 5, "VLAN": 5 })).is_ok());
        // Not an object: that is the reader's to say.
        assert!(spell(&mut json!([1])).unwrap().is_empty());
    }
}
