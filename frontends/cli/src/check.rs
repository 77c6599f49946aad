//! `trunkline check`: reports configuration problems, or tests connectivity between hosts with `--peers`.

use crate::error::Error;
use crate::filter::Filtered;
use crate::listing::{Listing, Row};
use crate::session::Session;
use api::call;
use model::Timestamp;
use model::view::{Finding, PeerCheck};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Test connectivity to every other host: gossip and VXLAN ports, path MTU and TCP through the tunnel
    #[arg(long)]
    peers: bool,
    #[command(flatten)]
    listing: Listing,
}

impl Filtered for Finding {
    const KEYS: &'static [&'static str] = &["object", "name", "code"];

    fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "object" => self.object == value,
            "code" => self.code.as_str() == value,
            _ => self.name.contains(value),
        }
    }
}

impl Row for Finding {
    const HEADERS: &'static [&'static str] = &["OBJECT", "NAME", "CODE", "FINDING"];
    const EMPTY_MESSAGE: &'static str = "No findings match the filter.";

    fn cells(&self, _: Timestamp) -> Vec<String> {
        vec![self.object.clone(), self.name.clone(), self.code.to_string(), self.problem.clone()]
    }

    fn key(&self) -> &str {
        &self.name
    }

    fn hint(&self) -> Option<&str> {
        self.hint.as_deref()
    }
}

impl Filtered for PeerCheck {
    const KEYS: &'static [&'static str] = &["host", "check", "ok", "code"];

    fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "host" => self.host == value,
            "check" => self.check == value,
            "code" => self.code.is_some_and(|code| code.as_str() == value),
            _ => self.ok.to_string() == value,
        }
    }
}

impl Row for PeerCheck {
    const HEADERS: &'static [&'static str] = &["HOST", "CHECK", "RESULT", "CODE", "DETAIL"];

    fn cells(&self, _: Timestamp) -> Vec<String> {
        let result = if self.ok { "ok" } else { "failed" };
        let code = self.code.map_or("-", |code| code.as_str());
        vec![self.host.clone(), self.check.clone(), result.into(), code.into(), self.detail.clone()]
    }

    fn key(&self) -> &str {
        &self.check
    }

    fn hint(&self) -> Option<&str> {
        self.hint.as_deref()
    }
}

fn peers(args: &Args, session: &Session) -> Result<u8, Error> {
    let checks = session.daemon()?.send(&call::check_peers())?;
    args.listing.print(&checks)?;
    match checks.iter().filter(|check| !check.ok).count() {
        0 => Ok(0),
        failed => Err(Error::Underlay { failed, all: checks.len() }),
    }
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    if args.peers {
        return peers(args, session);
    }
    let findings = session.daemon()?.send(&call::check())?;
    if findings.is_empty() {
        args.listing.print_or("No configuration problems found. Connectivity was not tested.", &findings)?;
        return Ok(0);
    }
    args.listing.print(&findings)?;
    Err(Error::Problems(findings.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filter::Filters;
    use crate::listing::table_with_hints;
    use model::FindingCode;

    fn findings() -> [Finding; 2] {
        [
            Finding::new(FindingCode::ParentDown, "network", "lan", "down; hint: bring it up"),
            Finding::new(FindingCode::UnusedPool, "pool", "p", "unused"),
        ]
    }

    #[test]
    fn hint_is_printed_below_its_row() {
        let table = table_with_hints(&findings().each_ref()).unwrap();
        let expected = [
            "OBJECT    NAME      CODE          FINDING",
            "network   lan       parent_down   down",
            "  hint: bring it up",
            "pool      p         unused_pool   unused",
        ];
        assert_eq!(table.lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn filter_selects_by_code() {
        let arguments = ["code=unused_pool".to_owned()];
        let filters = Filters::parse::<Finding>(&arguments).unwrap();
        assert_eq!(findings().map(|finding| filters.pass(&finding)), [false, true]);
    }
}
