//! Fills in templates of nftables rules.
//!
//! Only string literals and typed values can become [`Text`], so no input can change the structure of a script.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use ipnet::IpNet;
use model::{LinkName, PortProtocol};

/// Part of a script for `nft -f`, with one rule or one declaration of a set per line.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Text(String);

/// A table's protocol family (NFPROTO_*).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Family {
    /// IPv4 and IPv6 packets.
    Inet = 1,
    /// Bridged frames.
    Bridge = 7,
}

/// The declaration of a set or map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Set {
    /// The family of its table.
    pub family: Family,
    /// Whether the kernel adds or expires elements, in which case there is no desired state.
    pub is_dynamic: bool,
}

/// An interface name that is safe between quotes. nft has no way to escape the other names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct InterfaceName(pub(super) LinkName);

impl InterfaceName {
    /// Validates `name`.
    pub fn new(name: &str) -> Option<Self> {
        if name.contains(['"', '\\', '*', '$']) {
            return None;
        }
        name.parse().ok().map(Self)
    }
}

impl Family {
    /// All families in which Trunkline has tables.
    pub const ALL: [Self; 2] = [Self::Inet, Self::Bridge];
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Inet => "inet",
            Self::Bridge => "bridge",
        })
    }
}

impl Text {
    /// Reads a template, without its comments and indentation.
    pub(super) fn new(template: &'static str) -> Self {
        let lines = template.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        Self(lines.collect::<Vec<_>>().join("\n").replace("\\\n", ""))
    }

    /// Replaces `${name}` with `value`. If that is `None` or an empty set, omits the lines that have the placeholder.
    pub(super) fn with(self, name: &'static str, value: impl Literal) -> Self {
        let placeholder = format!("${{{name}}}");
        Self(match value.literal() {
            Some(value) => self.0.replace(&placeholder, &value),
            None => self.0.lines().filter(|line| !line.contains(&placeholder)).collect::<Vec<_>>().join("\n"),
        })
    }

    /// Keeps the lines that are marked with `${name}` only if `condition` holds.
    pub(super) fn when(self, name: &'static str, condition: bool) -> Self {
        self.with(name, condition.then_some(""))
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the number of rules in all chains.
    pub fn rule_count(&self) -> usize {
        let mut is_in_chain = false;
        let mut count = 0;
        for line in self.0.lines().map(str::trim) {
            if !is_in_chain {
                is_in_chain = line.starts_with("chain ");
            } else if line == "}" {
                is_in_chain = false;
            } else if !line.is_empty() && !line.starts_with("type ") {
                count += 1;
            }
        }
        count
    }

    /// Returns the declared sets and maps, whose names are unique across families.
    pub(super) fn sets(&self) -> BTreeMap<String, Set> {
        let mut sets = BTreeMap::new();
        let mut family = Family::Inet;
        for line in self.0.lines() {
            let mut words = line.split_ascii_whitespace();
            match (words.next(), words.next()) {
                (Some("table"), Some(name)) => {
                    family = Family::ALL.into_iter().find(|family| family.to_string() == name).unwrap_or(family);
                }
                (Some("set" | "map"), Some(name)) => {
                    // nft before 1.1.2 crashes on a set that a later version declared with `type`.
                    debug_assert!(line.contains("{ typeof "), "declare {name} with `typeof`");
                    let is_dynamic = line.contains("flags dynamic") || line.contains("flags timeout");
                    sets.insert(name.into(), Set { family, is_dynamic });
                }
                _ => {}
            }
        }
        sets
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Joins texts as consecutive lines.
impl FromIterator<Self> for Text {
    fn from_iter<T: IntoIterator<Item = Self>>(texts: T) -> Self {
        Self(texts.into_iter().map(|text| text.0).collect::<Vec<_>>().join("\n"))
    }
}

/// A value that can be written into rules. `String` is deliberately not one.
pub(super) trait Literal {
    /// Returns the value in the syntax of nft(8), or `None` if rules that need it should be omitted.
    fn literal(&self) -> Option<String>;
}

/// Bytes in network order, for a header field that has no name in some version of nft.
pub(super) struct Raw(pub(super) Vec<u8>);

macro_rules! literals {
    ($($type:ty: |$value:ident| $text:expr;)*) => {$(
        impl Literal for $type {
            fn literal(&self) -> Option<String> {
                let $value = self;
                Some($text)
            }
        }
    )*};
}

literals! {
    &'static str: |text| text.to_string();
    Text: |text| text.to_string();
    &Text: |text| text.to_string();
    u16: |number| number.to_string();
    u32: |number| number.to_string();
    IpAddr: |address| address.to_string();
    model::MacAddr: |mac| mac.to_string();
    IpNet: |prefix| prefix.trunc().to_string();
    PortProtocol: |protocol| protocol.to_string();
    SocketAddr: |at| format!("{} . {}", at.ip(), at.port());
    &InterfaceName: |name| format!("\"{}\"", name.0);
    crate::LinkTag: |tag| format!("{:08x}", tag.0);
}

impl Literal for RangeInclusive<u16> {
    fn literal(&self) -> Option<String> {
        if self.len() == 1 {
            return Some(self.start().to_string());
        }
        Some(format!("{}-{}", self.start(), self.end()))
    }
}

impl Literal for Raw {
    fn literal(&self) -> Option<String> {
        let digits: String = self.0.iter().map(|byte| format!("{byte:02x}")).collect();
        Some(format!("0x{digits}"))
    }
}

impl<T: Literal> Literal for Option<T> {
    fn literal(&self) -> Option<String> {
        self.as_ref()?.literal()
    }
}

/// An anonymous set, which nft does not allow to be empty.
impl<T: Literal> Literal for Vec<T> {
    fn literal(&self) -> Option<String> {
        let elements: Vec<String> = self.iter().filter_map(T::literal).collect();
        if elements.is_empty() {
            return None;
        }
        Some(format!("{{ {} }}", elements.join(", ")))
    }
}

/// Returns the IPv4 and the IPv6 prefixes.
pub(super) fn by_family(prefixes: impl IntoIterator<Item = IpNet>) -> (Vec<IpNet>, Vec<IpNet>) {
    prefixes.into_iter().partition(|prefix| prefix.addr().is_ipv4())
}
