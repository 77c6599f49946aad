//! A YAML tree whose nodes know their line, so that validation errors can name it.

use std::collections::BTreeSet;

use saphyr_parser::{Event, Parser, ScalarStyle};

/// The maximum nesting of lists and mappings. A policy needs 10 levels, and `kubectl` adds some in its metadata.
const MAX_DEPTH: usize = 32;

/// The reason why a policy file is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct ParseError {
    /// The line of the file, from 1.
    pub line: usize,
    /// The problem, optionally followed by `; hint: ` and a suggestion.
    pub message: String,
}

pub(super) struct Node {
    line: usize,
    value: Value,
}

enum Value {
    Null,
    Scalar(String),
    List(Vec<Node>),
    Map(Vec<(Node, Node)>),
}

/// The entries of a mapping whose keys have been checked.
pub(super) struct Fields<'a> {
    node: &'a Node,
    name: &'a str,
    entries: Vec<(&'a str, &'a Node, &'a Node)>,
}

/// Parses one document that starts at line `first_line` of its file. Returns `None` if it has only comments.
pub(super) fn read(text: &str, first_line: usize) -> Result<Option<Node>, ParseError> {
    let last_line = text.lines().count().max(1);
    // The parser reports an unexpected end of the input on the line after the last one.
    let file_line = |line: usize| first_line + line.clamp(1, last_line) - 1;
    let error = |line: usize, message: &str| ParseError { line: file_line(line), message: message.to_owned() };

    // Each open list or mapping, with its line and the nodes read so far.
    let mut open = Vec::<(usize, Vec<Node>)>::new();
    let mut root = None;
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|e| error(e.marker().line(), &format!("invalid YAML: {}", e.info())))?;
        let here = span.start.line();
        match event {
            // An alias can expand a small file into a huge one.
            Event::Alias(_) => return Err(error(here, "YAML aliases are not supported; hint: repeat the value")),
            Event::Scalar(.., Some(_)) | Event::SequenceStart(_, Some(_)) | Event::MappingStart(_, Some(_)) => {
                return Err(error(here, "YAML tags are not supported; hint: quote a value that starts with !"));
            }
            Event::SequenceStart(..) | Event::MappingStart(..) if open.len() == MAX_DEPTH => {
                return Err(error(here, "the document is nested too deeply"));
            }
            Event::SequenceStart(..) | Event::MappingStart(..) => {
                open.push((here, Vec::new()));
                continue;
            }
            _ => {}
        }
        let Some((line, value)) = complete_value(event, here, &mut open) else { continue };

        let node = Node { line: file_line(line), value };
        match open.last_mut() {
            Some((_, siblings)) => siblings.push(node),
            None if root.is_some() => return Err(node.error("expected a line with --- before the next document")),
            None => root = Some(node),
        }
    }
    Ok(root.filter(|root| !root.is_null()))
}

/// Returns the value that `event` at line `here` completes, and its first line. Removes a list or mapping from `open`.
fn complete_value(event: Event<'_>, here: usize, open: &mut Vec<(usize, Vec<Node>)>) -> Option<(usize, Value)> {
    match event {
        Event::Scalar(text, ScalarStyle::Plain, ..) if matches!(&*text, "" | "~" | "null" | "Null" | "NULL") => {
            Some((here, Value::Null))
        }
        Event::Scalar(text, ..) => Some((here, Value::Scalar(text.into_owned()))),
        Event::SequenceEnd | Event::MappingEnd => {
            let Some((line, nodes)) = open.pop() else { return Some((here, Value::Null)) };
            let value = if matches!(event, Event::SequenceEnd) { Value::List(nodes) } else { pairs(nodes) };
            Some((line, value))
        }
        _ => None,
    }
}

fn pairs(nodes: Vec<Node>) -> Value {
    let mut nodes = nodes.into_iter();
    let mut entries = Vec::new();
    while let Some(key) = nodes.next()
        && let Some(value) = nodes.next()
    {
        entries.push((key, value));
    }
    Value::Map(entries)
}

/// Returns whether a scalar can be written without quotes.
fn is_plain(text: &str) -> bool {
    let is_word = text.chars().all(|c| c.is_ascii_alphanumeric() || "./_-".contains(c));
    is_word && text.starts_with(char::is_alphanumeric) && !text.eq_ignore_ascii_case("null")
}

/// Escapes a character for a double-quoted scalar.
fn escape(c: char) -> String {
    match c {
        '"' | '\\' | '\n' => c.escape_default().to_string(),
        ' '..='~' => c.to_string(),
        _ => format!("\\U{:08x}", u32::from(c)),
    }
}

impl Node {
    pub(super) fn error(&self, message: impl Into<String>) -> ParseError {
        ParseError { line: self.line, message: message.into() }
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    /// Returns the text of a scalar. `name` describes the node in errors, here and in the methods below.
    pub(super) fn text(&self, name: &str) -> Result<&str, ParseError> {
        match &self.value {
            Value::Scalar(text) if text.contains(char::is_control) => {
                Err(self.error(format!("{name} must not contain control characters")))
            }
            Value::Scalar(text) => Ok(text),
            Value::Null => Err(self.error(format!("{name} needs a value"))),
            _ => Err(self.error(format!("{name} must be a single value, not a list or mapping"))),
        }
    }

    pub(super) fn list(&self, name: &str) -> Result<&[Node], ParseError> {
        match &self.value {
            Value::List(items) => Ok(items),
            _ => Err(self.error(format!("{name} must be a list"))),
        }
    }

    /// Returns the items of a list. Any other node has none.
    pub(super) fn items(&self) -> &[Node] {
        self.list("").unwrap_or_default()
    }

    /// Returns the value of `field`, if this is a mapping that has it.
    pub(super) fn child(&self, field: &str) -> Option<&Node> {
        self.entries("").ok()?.into_iter().find(|(text, ..)| *text == field).map(|(.., value)| value)
    }

    /// Returns the text, key and value of each entry of a mapping. Fails if a key is repeated.
    pub(super) fn entries(&self, name: &str) -> Result<Vec<(&str, &Node, &Node)>, ParseError> {
        let Value::Map(entries) = &self.value else { return Err(self.error(format!("{name} must be a mapping"))) };

        let mut seen = BTreeSet::new();
        let mut checked = Vec::new();
        for (key, value) in entries {
            let text = key.text("a key")?;
            if !seen.insert(text) {
                return Err(key.error(format!("duplicate key {text:?} in {name}")));
            }
            checked.push((text, key, value));
        }
        Ok(checked)
    }

    /// Writes the node as YAML that can follow a key or a dash, with nested lines indented by `depth` levels.
    pub(super) fn to_yaml(&self, depth: usize) -> String {
        let line = |key: &str, value: &Self| format!("\n{}{key}{}", "  ".repeat(depth), value.to_yaml(depth + 1));
        match &self.value {
            Value::Null => " null".into(),
            Value::Scalar(text) if is_plain(text) => format!(" {text}"),
            Value::Scalar(text) => format!(" \"{}\"", text.chars().map(escape).collect::<String>()),
            Value::List(items) if items.is_empty() => " []".into(),
            Value::Map(entries) if entries.is_empty() => " {}".into(),
            Value::List(items) => items.iter().map(|item| line("-", item)).collect(),
            Value::Map(all) => {
                all.iter().map(|(key, value)| line(&format!("{}:", key.to_yaml(0).trim()), value)).collect()
            }
        }
    }

    /// Returns the entries of a mapping. Fails if a key is not in `known`.
    pub(super) fn fields<'a>(&'a self, name: &'a str, known: &[&str]) -> Result<Fields<'a>, ParseError> {
        let entries = self.entries(name)?;
        if let Some((text, key, _)) = entries.iter().find(|(text, ..)| !known.contains(text)) {
            let message = format!("unknown field {text:?} in {name}; hint: the fields are {}", known.join(", "));
            return Err(key.error(message));
        }
        Ok(Fields { node: self, name, entries })
    }
}

impl<'a> Fields<'a> {
    /// Returns the value of a field, or `None` if it is absent or null.
    pub(super) fn get(&self, field: &str) -> Option<&'a Node> {
        self.entry(field).map(|(_, value)| value).filter(|value| !value.is_null())
    }

    /// Returns the key and the value of a field, even if the value is null.
    pub(super) fn entry(&self, field: &str) -> Option<(&'a Node, &'a Node)> {
        self.entries.iter().find(|(text, ..)| *text == field).map(|(_, key, value)| (*key, *value))
    }

    pub(super) fn required(&self, field: &str) -> Result<&'a Node, ParseError> {
        self.get(field).ok_or_else(|| self.error(field, format!("{} needs a value for {field}", self.name)))
    }

    /// Returns the items of a list, which are none if the field is absent or null.
    pub(super) fn list(&self, field: &str) -> Result<&'a [Node], ParseError> {
        match self.get(field) {
            Some(node) => node.list(field),
            None => Ok(&[]),
        }
    }

    /// Returns the entries of a mapping, which are none if the field is absent or null.
    pub(super) fn mapping(&self, field: &str) -> Result<Vec<(&'a str, &'a Node, &'a Node)>, ParseError> {
        match self.get(field) {
            Some(node) => node.entries(field),
            None => Ok(Vec::new()),
        }
    }

    /// Returns an error at the line of `field`, or at the start of the mapping if the field is absent.
    pub(super) fn error(&self, field: &str, message: impl Into<String>) -> ParseError {
        self.entry(field).map_or(self.node, |(key, _)| key).error(message)
    }
}
