//! Driver options (`-o KEY=VALUE`). One table drives parsing, help, shell completions and the man page.

mod declaration;
mod given;
mod protection;
mod table;

use std::collections::BTreeMap;

pub use declaration::{DriverOption, Update, Values};
pub(crate) use given::Given;
pub use protection::{Protection, missing_protections};
pub use table::*;

use crate::{DriverKind, Error};

/// The prefix of the options of Docker's built-in drivers.
const DOCKER_PREFIX: &str = "com.docker.network.";

/// An option that is only valid when a container runtime creates the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RuntimeOption {
    /// The key.
    pub key: &'static str,
    /// The runtimes that support the option, in human-readable form.
    pub runtimes: &'static str,
    /// The accepted values, in human-readable form.
    pub values: &'static str,
    /// The description, without a final period.
    pub help: &'static str,
}

impl RuntimeOption {
    fn misuse_error(&self) -> Error {
        let Self { key, runtimes, .. } = self;
        Error::Options(format!(
            "option {key} applies only to networks created with {runtimes}; hint: see `trunkline network create \
             --help` for the available options"
        ))
    }
}

/// Checks that the options of a new network include none that only a container runtime's plugin can apply.
///
/// # Errors
/// Returns [`Error::Options`] for the first such option.
pub fn reject_runtime_options(given: &BTreeMap<String, String>) -> Result<(), Error> {
    match RUNTIME_OPTIONS.iter().find(|option| given.contains_key(option.key)) {
        Some(option) => Err(option.misuse_error()),
        None => Ok(()),
    }
}

/// Returns the option with this key or alias.
pub fn find(key: &str) -> Option<&'static DriverOption> {
    TABLE.iter().find(|option| option.key == key || option.alias == Some(key))
}

/// Returns whether this version implements the option `key`, or knows that it can be ignored.
pub fn is_known(key: &str) -> bool {
    find(key).is_some() || key.starts_with(DOCKER_PREFIX) || RUNTIME_OPTIONS.iter().any(|option| option.key == key)
}

/// Returns the canonical key for a key or alias. Unknown keys are returned unchanged.
pub fn canonical_key(key: &str) -> &str {
    find(key).map_or(key, |option| option.key)
}

/// Returns the known options that differ from their defaults, by canonical key.
pub fn effective(options: &BTreeMap<String, String>) -> BTreeMap<&'static str, String> {
    let mut values = BTreeMap::new();
    for option in TABLE {
        let Some(given) = options.get(option.key).or_else(|| options.get(option.alias?)) else { continue };
        let value = option.canonical_value(given);
        if !value.is_empty() && Some(value) != option.default {
            values.insert(option.key, value.to_owned());
        }
    }
    values
}

/// Returns whether an overlay's `options` name its peers with `remote` or `group`, so that it needs no store.
pub fn names_peers(options: &BTreeMap<String, String>) -> bool {
    let values = effective(options);
    values.contains_key(REMOTE.key) || values.contains_key(GROUP.key)
}

/// Returns the options that apply to `driver`, by canonical key, and warnings about ignored options.
///
/// Options of other drivers are ignored for compatibility with existing Docker scripts.
///
/// # Errors
/// Fails if an option is unknown or runtime-specific, or if its key and alias have conflicting values.
pub fn normalize(
    driver: DriverKind,
    given: &BTreeMap<String, String>,
) -> Result<(BTreeMap<&'static str, String>, Vec<String>), Error> {
    let mut accepted = BTreeMap::<_, String>::new();
    let mut warnings = Vec::new();

    for (key, value) in given {
        let Some(known) = find(key) else {
            warnings.push(ignore_unknown(driver, key)?);
            continue;
        };

        if !known.applies_to(driver) {
            if known.key == HOST_ACCESS.key && !known.values_match(value, "false") {
                return Err(Error::Options(format!(
                    "option {key} does not work with ipvlan, whose containers share the host's MAC address; hint: use \
                     the macvlan driver"
                )));
            }
            warnings.push(format!("ignoring option {key}, which applies only to {}", known.drivers.join(" and ")));
            continue;
        }

        let previous = accepted.insert(known.key, value.clone());
        if previous.is_some_and(|previous| !known.values_match(&previous, value)) {
            let key = known.key;
            let alias = known.alias.unwrap_or(known.key);
            return Err(Error::Options(format!(
                "options {key} and {alias} have conflicting values; hint: set only {key}"
            )));
        }
    }

    Ok((accepted, warnings))
}

/// Returns the warning for an option that no driver has, or an error if it cannot be ignored.
fn ignore_unknown(driver: DriverKind, key: &str) -> Result<String, Error> {
    // Docker's built-in drivers ignore each other's options, so only warn about these.
    if key.starts_with(DOCKER_PREFIX) {
        return Ok(format!("ignoring unsupported Docker option {}", key.escape_debug()));
    }

    if let Some(option) = RUNTIME_OPTIONS.iter().find(|option| option.key == key) {
        // Existing network records may contain this key, so only `reject_runtime_options` rejects it.
        if key == "network" {
            return Ok(format!("ignoring option {key}, which applies only to {}", option.runtimes));
        }
        return Err(option.misuse_error());
    }

    Err(Error::UnknownOption {
        option: key.to_owned(),
        scope: format!("driver {driver}"),
        hint: nearest(key, TABLE.iter().map(|option| option.key)).map(|key| format!("did you mean {key}?")),
    })
}

/// Returns the candidate closest to `input`, or `None` if the edit distance exceeds a third of the input's length.
///
/// One edit is always allowed. Swapping adjacent characters counts as one edit.
pub fn nearest<'a>(input: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let (distance, closest) = candidates.map(|candidate| (strsim::osa_distance(input, candidate), candidate)).min()?;
    (distance <= input.chars().count().max(3) / 3).then_some(closest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect()
    }

    #[test]
    fn options_of_other_drivers_are_ignored_with_warning() {
        let (accepted, warnings) =
            normalize(DriverKind::Ipvlan, &given(&[("macvlan_mode", "l3"), ("parent", "eth0.69")])).unwrap();
        assert_eq!(accepted.into_iter().collect::<Vec<_>>(), [("parent", "eth0.69".to_owned())]);
        assert_eq!(warnings, ["ignoring option macvlan_mode, which applies only to macvlan"]);
    }

    #[test]
    fn docker_bridge_options_are_ignored_with_warning() {
        let left_over = given(&[("com.docker.network.bridge.name", "mv0"), ("parent", "eth0")]);
        let (accepted, warnings) = normalize(DriverKind::Macvlan, &left_over).unwrap();
        assert_eq!((accepted.len(), warnings.len()), (1, 1));
        assert!(warnings[0].contains("com.docker.network.bridge.name"));
    }

    #[test]
    fn unknown_option_error_suggests_closest_key() {
        let error = normalize(DriverKind::Macvlan, &given(&[("macvlan_mod", "bridge")])).unwrap_err();
        assert_eq!(
            error.to_string(),
            "unknown option \"macvlan_mod\" for driver macvlan; hint: did you mean macvlan_mode?"
        );
        let error = normalize(DriverKind::Macvlan, &given(&[("zzz", "1")])).unwrap_err();
        assert_eq!(error.to_string(), "unknown option \"zzz\" for driver macvlan");
    }

    fn resolve(driver: &str, options: &[(&str, &str)]) -> Result<crate::Resolved, Error> {
        let name = "lan".into();
        let driver = driver.into();
        let options = given(options);
        crate::NetworkSpec { name, driver, options, ..Default::default() }.resolve()
    }

    #[test]
    fn encrypted_accepts_dockers_spellings() {
        let enabling = ["", "true", "True", "yes", "1", "on", "aes"].map(|value| (value, true));
        for (value, expected) in enabling.into_iter().chain(["false", "FALSE", "no", "0", "off"].map(|v| (v, false))) {
            for key in ["encrypted", "secure"] {
                let resolved = resolve("overlay", &[(key, value)]).unwrap();
                assert_eq!((resolved.settings.encrypted, resolved.encrypted), (expected, Some(expected)), "{value}");
                assert_eq!(effective(&given(&[(key, value)])).contains_key(ENCRYPTED.key), expected);
            }
        }
        assert_eq!(resolve("overlay", &[]).unwrap().encrypted, None);
    }

    #[test]
    fn request_for_encryption_is_never_ignored() {
        for (driver, options) in [
            ("macvlan", &[("encrypted", "")][..]),
            ("ipvlan", &[("secure", "yes")]),
            ("overlay", &[("com.docker.network.driver.overlay.encrypted", "true")]),
            ("overlay", &[("encrypted", ""), ("secure", "false")]),
            ("overlay", &[("encrypted", ""), ("remote", "192.0.2.1"), ("vxlanid_list", "7")]),
        ] {
            assert!(matches!(resolve(driver, options), Err(Error::Options(_))), "{options:?}");
        }
        assert!(resolve("macvlan", &[("encrypted", "false")]).is_ok());
    }

    #[test]
    fn explicit_default_equals_omitted_option() {
        for option in TABLE {
            let Some(default) = option.default else { continue };
            for driver in option.drivers {
                let base: &[_] = if *driver == "overlay" { &[] } else { &[("parent", "eth0.10")] };
                let explicit = resolve(driver, &[base, &[(option.key, default)]].concat()).unwrap();
                // Only an explicit `encrypted=false` overrides the cluster's default.
                let explicit = crate::Resolved { encrypted: None, ..explicit };
                assert_eq!(explicit, resolve(driver, base).unwrap(), "{}", option.key);
            }
        }
    }

    /// Fails for an option that is declared but never read, or whose parser disagrees with its declaration.
    #[test]
    fn every_option_accepts_its_declared_values_and_rejects_others() {
        for option in TABLE {
            let is_rejected = |value: &str| {
                let driver = option.drivers[0];
                let base: &[_] = if driver == "overlay" { &[] } else { &[("parent", "eth0.10")] };
                match resolve(driver, &[base, &[(option.key, value)]].concat()) {
                    Err(Error::OptionValue { option: key, .. }) => key == option.key,
                    result => matches!(result, Err(Error::LinkName { .. } | Error::VlanId { .. } | Error::Vni { .. })),
                }
            };
            let valid = match option.values {
                Values::Choice(words) => words.iter().map(ToString::to_string).collect(),
                Values::Boolean => vec!["true".into(), "false".into(), String::new()],
                Values::Number(min, max) => vec![min.to_string(), max.to_string()],
                Values::Text(_) => Vec::new(),
            };
            assert!(!valid.iter().any(|value| is_rejected(value)), "{}", option.key);
            // `encrypted` accepts any value, and `link` is parsed only together with `vlan`.
            assert_eq!(is_rejected("in/valid\n"), ![ENCRYPTED, LINK].contains(option), "{}", option.key);
        }
    }

    #[test]
    fn runtime_options_are_reported_outside_their_runtime() {
        let error = resolve("macvlan", &[("name", "lan")]).unwrap_err();
        assert!(matches!(&error, Error::Options(message) if message.contains("Docker")), "{error}");
        assert_eq!(resolve("macvlan", &[("network", "lan")]).unwrap().warnings.len(), 1);
    }

    #[test]
    fn key_and_alias_must_have_same_value() {
        let long = "com.docker.network.driver.mtu";
        assert!(normalize(DriverKind::Macvlan, &given(&[("mtu", "1400"), (long, "1400")])).is_ok());
        assert!(normalize(DriverKind::Macvlan, &given(&[("mtu", "1400"), (long, "1300")])).is_err());
    }
}
