//! `trunkline network ls`.

use model::Timestamp;
use model::view::NetworkView;

use crate::output;
use crate::output::filter;
use crate::output::filter::Filtered;
use crate::output::listing::Row;

impl Filtered for NetworkView {
    const KEYS: &'static [&'static str] = &["name", "id", "ip", "driver", "label", "parent", "scope"];

    fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "name" => self.name.contains(value),
            "id" => self.id.as_str().starts_with(value),
            "ip" => filter::overlaps(value, self.subnets.iter().map(|usage| usage.subnet.prefix)),
            "driver" => self.driver.to_string() == value,
            "label" => filter::has_label(&self.labels, value),
            "parent" => self.parent == value,
            _ => self.scope == value,
        }
    }
}

impl Row for NetworkView {
    const HEADERS: &'static [&'static str] = &["NETWORK ID", "NAME", "DRIVER", "SCOPE", "PARENT", "SUBNETS"];
    const OPTIONAL: &'static [&'static str] = &["SCOPE", "NETWORK ID"];

    fn cells(&self, _: Timestamp) -> Vec<String> {
        vec![
            self.id.short().into(),
            self.name.clone(),
            format!("{}{}", self.driver, if self.settings.encrypted { " (encrypted)" } else { "" }),
            self.scope.clone(),
            output::list([&self.parent]),
            output::list(self.subnets.iter().map(|usage| usage.subnet.prefix)),
        ]
    }

    fn key(&self) -> &str {
        self.id.short()
    }
}
