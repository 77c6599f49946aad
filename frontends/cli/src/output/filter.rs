//! `--filter KEY=VALUE` for list commands. As in Docker, values of the same key are combined with OR, while different
//! keys and all labels are combined with AND.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::error::Error;

/// An item that can be selected with `--filter`.
pub(crate) trait Filtered {
    /// The supported filter keys.
    const KEYS: &'static [&'static str];

    /// Returns whether this item matches `key=value`. `key` is one of `KEYS`.
    fn matches(&self, key: &str, value: &str) -> bool;
}

/// Parsed `--filter` values, grouped by key.
#[derive(Debug, Clone, Default)]
pub(crate) struct Filters(BTreeMap<String, Vec<String>>);

impl Filters {
    /// Parses `KEY=VALUE` arguments, rejecting keys that `T` does not support.
    pub(crate) fn parse<T: Filtered>(texts: &[String]) -> Result<Self, Error> {
        let mut filters = BTreeMap::<_, Vec<_>>::new();
        for text in texts {
            let invalid = |expected| Error::Value { what: "filter", text: text.clone(), expected };
            let (key, value) = text.split_once('=').ok_or_else(|| invalid("expected KEY=VALUE".into()))?;
            if !T::KEYS.contains(&key) {
                return Err(invalid(format!("valid keys are {}", T::KEYS.join(", "))));
            }
            if key == "ip" && parse_prefix(value).is_none() {
                return Err(invalid("expected an IP address or a subnet in CIDR notation".into()));
            }

            filters.entry(key.to_owned()).or_default().push(value.to_owned());
        }
        Ok(Self(filters))
    }

    /// Returns whether `item` matches the filters.
    pub(crate) fn pass<T: Filtered>(&self, item: &T) -> bool {
        self.0.iter().all(|(key, values)| {
            let matches = |value: &String| item.matches(key, value);
            if key == "label" { values.iter().all(matches) } else { values.iter().any(matches) }
        })
    }
}

fn parse_prefix(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

/// Returns whether the IP address or subnet `selector` has an address in common with any of `candidates`.
pub(crate) fn overlaps<T: Into<IpNet>>(selector: &str, candidates: impl IntoIterator<Item = T>) -> bool {
    let Some(selector) = parse_prefix(selector) else { return false };
    candidates.into_iter().map(Into::<IpNet>::into).any(|other| selector.contains(&other) || other.contains(&selector))
}

/// Returns whether `labels` matches `selector`, which is `KEY` or `KEY=VALUE`.
pub(crate) fn has_label(labels: &BTreeMap<String, String>, selector: &str) -> bool {
    match selector.split_once('=') {
        None => labels.contains_key(selector),
        Some((key, value)) => labels.get(key).is_some_and(|v| v == value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Thing(&'static str, BTreeMap<String, String>);

    impl Filtered for Thing {
        const KEYS: &'static [&'static str] = &["name", "label"];
        fn matches(&self, key: &str, value: &str) -> bool {
            if key == "label" { has_label(&self.1, value) } else { self.0.contains(value) }
        }
    }

    fn pass(filters: &[&str], thing: &Thing) -> bool {
        let texts: Vec<String> = filters.iter().map(|f| (*f).into()).collect();
        Filters::parse::<Thing>(&texts).unwrap().pass(thing)
    }

    #[test]
    fn filters_combine_like_docker() {
        let labels = [("a", "1"), ("b", "2")].map(|(k, v)| (k.to_owned(), v.to_owned()));
        let thing = Thing("web-1", labels.into());
        assert!(pass(&[], &thing));
        assert!(pass(&["name=web"], &thing));
        assert!(pass(&["name=db", "name=web"], &thing));
        assert!(!pass(&["name=db"], &thing));
        assert!(pass(&["label=a", "label=b=2"], &thing));
        assert!(!pass(&["label=a", "label=b=3"], &thing));
        assert!(!pass(&["name=web", "label=c"], &thing));
    }

    #[test]
    fn ip_filter_matches_addresses_and_subnets() {
        for (selector, candidate, expected) in [
            ("10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1", "10.0.0.10", false),
            ("10.0.0.0/28", "10.0.0.10", true),
            ("10.0.0.200", "10.0.0.0/24", true),
            ("10.0.1.0/24", "10.0.0.0/24", false),
            ("2001:DB8:0::1", "2001:db8::1", true),
            ("::/0", "10.0.0.1", false),
        ] {
            assert_eq!(overlaps(selector, parse_prefix(candidate)), expected, "{selector} and {candidate}");
        }
    }

    #[test]
    fn parse_rejects_unknown_key_and_missing_value() {
        let error = Filters::parse::<Thing>(&["color=red".into()]).unwrap_err().to_string();
        assert_eq!(error, "invalid filter \"color=red\": valid keys are name, label");
        assert!(Filters::parse::<Thing>(&["name".into()]).is_err());
    }
}
