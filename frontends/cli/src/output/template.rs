//! The subset of Go templates that scripts commonly use with Docker: field access, `json` and `index`. Fields can be
//! referenced by their Docker name or their JSON path.

use std::str::FromStr;

use serde::Serialize;
use serde_json::Value;

use crate::error::Error;
use crate::output;

/// A parsed template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Template(Vec<Part>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(String),
    /// Prints a field: `{{.A.B}}`.
    Field(String),
    /// Prints a field as JSON: `{{json .A.B}}`.
    Json(String),
    /// Prints a map entry or array element: `{{index .A "key"}}`.
    Index(String, String),
}

/// Maps Docker's field names to Trunkline's.
const ALIASES: &[(&str, &str)] = &[
    ("ID", "id"),
    ("EnableIPv6", "ipv6"),
    ("Containers", "endpoints"),
    ("IPAM.Config", "subnets"),
    ("Subnet", "prefix"),
    ("IPRange", "range"),
    ("AuxiliaryAddresses", "aux"),
    ("Names", "name"),
];

impl FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some((literal, opened)) = rest.split_once("{{") {
            let (expression, after) = opened.split_once("}}").ok_or("missing }} in template")?;
            parts.push(Part::Text(unescape(literal)));
            parts.push(action(expression.trim())?);
            rest = after;
        }
        parts.push(Part::Text(unescape(rest)));
        Ok(Self(parts))
    }
}

/// Expands newline and tab escapes, as the Docker CLI does in templates.
fn unescape(text: &str) -> String {
    text.replace("\\n", "\n").replace("\\t", "\t")
}

fn field_path(text: &str) -> Result<String, String> {
    match text.strip_prefix('.') {
        Some(path) if !path.contains(char::is_whitespace) => Ok(path.to_owned()),
        _ => Err(format!("unsupported expression {text:?}: expected a field such as .Name")),
    }
}

fn action(text: &str) -> Result<Part, String> {
    if let Some(rest) = text.strip_prefix("json ") {
        return field_path(rest.trim()).map(Part::Json);
    }
    if let Some(rest) = text.strip_prefix("index ") {
        let (field, key) = rest.trim().split_once(' ').ok_or("index requires a field and a key")?;
        return Ok(Part::Index(field_path(field)?, key.trim().trim_matches('"').to_owned()));
    }
    field_path(text).map(Part::Field)
}

impl Template {
    /// Returns the header row, with field names in uppercase as in Docker.
    pub(crate) fn headers(&self) -> String {
        let mut headers = String::new();
        for part in &self.0 {
            match part {
                Part::Text(literal) => headers += literal,
                Part::Field(path) | Part::Json(path) => headers += &header(path),
                Part::Index(_, key) => headers += &header(key),
            }
        }
        headers
    }

    /// Renders the template with the fields of `value`.
    pub(crate) fn render(&self, value: &impl Serialize) -> Result<String, Error> {
        // Serialize to a string first, because `serde_json::to_value` rejects integers wider than 64 bits.
        let json = serde_json::to_string(value).map_err(|error| Error::Output(error.into()))?;
        let value: Value = serde_json::from_str(&json).map_err(|error| Error::Output(error.into()))?;

        let mut text = String::new();
        for part in &self.0 {
            match part {
                Part::Text(literal) => text += literal,
                Part::Field(path) => {
                    let found = lookup(&value, path)?;
                    text += &plain(found);
                }
                Part::Json(path) => {
                    let found = lookup(&value, path)?;
                    text += &output::sanitize_json(found.to_string());
                }
                Part::Index(path, key) => {
                    let found = lookup(&value, path)?;
                    let item = match key.parse::<usize>() {
                        Ok(index) => found.get(index),
                        Err(_) => found.get(key),
                    };
                    // Go prints nothing for a missing map key.
                    text += &item.map(plain).unwrap_or_default();
                }
            }
        }
        Ok(text)
    }
}

fn header(path: &str) -> String {
    let name = path.rsplit('.').next().unwrap_or_default();
    snake(name).replace('_', " ").to_uppercase()
}

fn lookup<'a>(value: &'a Value, path: &str) -> Result<&'a Value, Error> {
    if let Some(found) = alias(path).and_then(|name| value.get(name)) {
        return Ok(found);
    }

    let mut current = value;
    for name in path.split('.').filter(|name| !name.is_empty()) {
        current = field(current, name).ok_or_else(|| unknown_field(path, current))?;
    }
    Ok(current)
}

/// Looks up a field by its JSON name, its Go-style name or its name in Docker.
fn field<'a>(parent: &'a Value, name: &str) -> Option<&'a Value> {
    if let Some(found) = parent.get(name).or_else(|| parent.get(snake(name))) {
        return Some(found);
    }
    alias(name).and_then(|name| parent.get(name))
}

fn unknown_field(path: &str, parent: &Value) -> Error {
    let expected = match parent.as_object() {
        Some(object) => {
            let fields: Vec<_> = object.keys().map(|key| format!(".{key}")).collect();
            format!("valid fields are {}", fields.join(", "))
        }
        None => format!("{} has no fields", plain(parent)),
    };
    Error::Value { what: "template field", text: format!(".{path}"), expected }
}

fn alias(name: &str) -> Option<&'static str> {
    ALIASES.iter().find(|(docker, _)| *docker == name).map(|(_, field)| *field)
}

/// Converts a name such as `NetworkId` or `NetworkID` to `network_id`.
fn snake(name: &str) -> String {
    let mut snake = String::new();
    let mut lower = false;
    for c in name.chars() {
        if c.is_ascii_uppercase() && lower {
            snake.push('_');
        }
        lower = !c.is_ascii_uppercase();
        snake.push(c.to_ascii_lowercase());
    }
    snake
}

/// Formats a value as a Go template would.
fn plain(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".into(),
        Value::String(text) => text.clone(),
        // IPv6 address counts can exceed 64 bits, in which case they are parsed as floats.
        Value::Number(number) => match number.as_f64() {
            Some(float) if number.is_f64() && float.fract() == 0.0 => format!("{float:.0}"),
            _ => number.to_string(),
        },
        Value::Bool(_) => value.to_string(),
        Value::Array(items) => {
            let items: Vec<_> = items.iter().map(plain).collect();
            format!("[{}]", items.join(" "))
        }
        Value::Object(map) => {
            let entries: Vec<_> = map.iter().map(|(key, value)| format!("{key}:{}", plain(value))).collect();
            format!("map[{}]", entries.join(" "))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn render(template: &str) -> String {
        let value = json!({
            "id": "abc", "name": "mcv", "ipv6": true, "network_id": "n1", "parent": "eth0.215",
            "subnets": [{"prefix": "10.0.0.0/24"}], "options": {"parent": "eth0.215", "com.docker.x": "1"},
            "settings": {"mtu": null, "driver": {"kind": "macvlan"}}, "big": 18_446_744_073_709_551_616.0f64,
        });
        match template.parse::<Template>() {
            Ok(template) => template.render(&value).unwrap_or_else(|error| error.to_string()),
            Err(error) => error,
        }
    }

    #[test]
    fn fields_resolve_by_docker_or_json_name() {
        assert_eq!(render("{{.Id}} {{ .ID }}\\t{{.Name}}"), "abc abc\tmcv");
        assert_eq!(render("{{.EnableIPv6}} {{.NetworkID}} {{.network_id}}"), "true n1 n1");
        assert_eq!(render("{{.Settings.Driver.Kind}} {{.settings.mtu}}"), "macvlan <nil>");
        assert_eq!(render("{{.big}}"), "18446744073709551616");
        assert_eq!(render("plain"), "plain");
    }

    #[test]
    fn maps_and_arrays_render_like_go() {
        assert_eq!(render("{{.IPAM.Config}}"), "[map[prefix:10.0.0.0/24]]");
        assert_eq!(render("{{json .Options}}"), r#"{"com.docker.x":"1","parent":"eth0.215"}"#);
        assert_eq!(render("{{index .Options \"com.docker.x\"}}{{index .Options \"none\"}}"), "1");
        assert_eq!(render("{{index .Subnets 0}}"), "map[prefix:10.0.0.0/24]");
        assert_eq!(render("{{json .}}").chars().next(), Some('{'));
    }

    #[test]
    fn invalid_templates_report_descriptive_errors() {
        assert_eq!(render("{{.Id"), "missing }} in template");
        assert_eq!(
            render("{{range .Subnets}}"),
            "unsupported expression \"range .Subnets\": expected a field such as .Name"
        );
        assert!(render("{{.Nope}}").starts_with("invalid template field \".Nope\": valid fields are .big, .id"));
        assert_eq!(render("{{.Id.X}}"), "invalid template field \".Id.X\": abc has no fields");
    }

    #[test]
    fn braces_outside_of_an_action_are_text() {
        assert_eq!(render("}} {{.Id}}"), "}} abc");
    }

    proptest::proptest! {
        #[test]
        fn render_never_panics(text in "\\PC{0,40}|[{}.a-zA-Z ]{0,40}") {
            render(&text);
        }
    }
}
