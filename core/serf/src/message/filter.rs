//! Query filters, which select the members that handle a query.

use std::time::Duration;

use regex::RegexBuilder;

use crate::error;
use crate::error::{Error, Result};
use crate::msgpack::{Reader, Writer};
use crate::tags::Tags;

/// Memory limit in bytes for compiling an untrusted regular expression.
const EXPRESSION_LIMIT: usize = 256 << 10;

/// Maximum length of an untrusted regular expression, in bytes. Parsing it is not subject to [`EXPRESSION_LIMIT`].
const MAX_EXPRESSION_BYTES: usize = 256;

/// The number of regular expressions that a member compiles per second. Each can take milliseconds.
const EXPRESSIONS_PER_SECOND: u32 = 16;

/// Limits the rate at which received filters are compiled.
#[derive(Debug, Default)]
pub(crate) struct ExpressionBudget {
    second: u64,
    used: u32,
}

impl ExpressionBudget {
    /// Returns whether `filter` may be evaluated at the time `now`, and counts it.
    pub(crate) fn admit(&mut self, now: Duration, filter: &Filter) -> bool {
        let Filter::Tag { expression, .. } = filter else { return true };
        if self.second != now.as_secs() {
            *self = Self { second: now.as_secs(), used: 0 };
        }
        self.used = self.used.saturating_add(1);
        self.used <= EXPRESSIONS_PER_SECOND && expression.len() <= MAX_EXPRESSION_BYTES
    }
}

/// Restricts a query to matching members. A member must match all of a query's filters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Filter {
    /// Matches members with one of these names.
    Nodes(Vec<String>),
    /// Matches members whose tag value matches an unanchored regular expression.
    Tag {
        /// Tag name. A missing tag is treated as an empty string.
        name: String,
        /// Regular expression in RE2 syntax.
        expression: String,
    },
}

impl Filter {
    pub(crate) fn encode(&self) -> Vec<u8> {
        match self {
            Filter::Nodes(names) => {
                let mut writer = Writer::message(0);
                writer.array(names.len());
                for name in names {
                    writer.str(name);
                }
                writer.0
            }
            Filter::Tag { name, expression } => {
                let mut writer = Writer::message(1);
                writer.map(2);
                writer.str("Expr").str(expression);
                writer.str("Tag").str(name);
                writer.0
            }
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        match bytes.split_first() {
            Some((0, list)) => {
                let mut reader = Reader(list);
                let mut names = Vec::new();
                for _ in 0..reader.array()? {
                    names.push(reader.str()?.to_owned());
                }
                Ok(Filter::Nodes(names))
            }
            Some((1, map)) => {
                let mut name = "";
                let mut expression = "";
                Reader(map).fields(|key, value| {
                    match key {
                        b"Tag" => name = value.str()?,
                        b"Expr" => expression = value.str()?,
                        _ => value.skip()?,
                    }
                    Ok(())
                })?;
                Ok(Filter::Tag { name: name.to_owned(), expression: expression.to_owned() })
            }
            _ => error::malformed("query filter"),
        }
    }

    /// Returns whether a member with the given name and tags matches the filter.
    ///
    /// # Errors
    /// Returns [`Error::Malformed`] if the regular expression is invalid or too large.
    pub(crate) fn matches(&self, node: &str, tags: &Tags) -> Result<bool> {
        match self {
            Filter::Nodes(names) => Ok(names.iter().any(|name| name == node)),
            Filter::Tag { name, expression } => {
                let expression = RegexBuilder::new(expression)
                    .size_limit(EXPRESSION_LIMIT)
                    .dfa_size_limit(EXPRESSION_LIMIT)
                    .build()
                    .map_err(|_| Error::Malformed { what: "query filter expression" })?;
                Ok(expression.is_match(tags.get(name).map_or("", String::as_str)))
            }
        }
    }
}

#[test]
fn filters_match_by_name_and_tag() {
    let tags = Tags::from([("role".to_owned(), "web-7".to_owned())]);
    let tag = |name: &str, expression: &str| Filter::Tag { name: name.into(), expression: expression.into() };
    assert_eq!(tag("role", "^web-[0-9]$").matches("a", &tags), Ok(true));
    assert_eq!(tag("role", "eb").matches("a", &tags), Ok(true));
    assert_eq!(tag("role", "^db").matches("a", &tags), Ok(false));
    assert_eq!(tag("absent", "^$").matches("a", &tags), Ok(true));
    assert!(tag("role", "(").matches("a", &tags).is_err());
    assert!(tag("role", "((a{100}){100}){100}").matches("a", &tags).is_err());
    assert_eq!(Filter::Nodes(vec!["a".into(), "b".into()]).matches("b", &tags), Ok(true));
    assert_eq!(Filter::Nodes(vec![]).matches("b", &tags), Ok(false));
    for filter in [tag("role", "x"), Filter::Nodes(vec!["a".into()])] {
        assert_eq!(Filter::decode(&filter.encode()), Ok(filter));
    }
}

#[test]
fn only_a_few_short_expressions_are_compiled_per_second() {
    let tag = |expression: &str| Filter::Tag { name: "role".into(), expression: expression.into() };
    let mut budget = ExpressionBudget::default();
    assert_eq!((0..1000).filter(|_| budget.admit(Duration::ZERO, &tag("a"))).count(), 16);
    assert!(budget.admit(Duration::ZERO, &Filter::Nodes(Vec::new())));
    assert!(budget.admit(Duration::from_secs(1), &tag("a")));
    assert!(!budget.admit(Duration::from_secs(1), &tag(&"\\w".repeat(1000))));
}
