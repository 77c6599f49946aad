//! Situations in which a plausible fix is wrong. Each test asks in several ways, and follows the advice.

mod floating;
mod isolation;
mod projects;
mod shared_network;

use std::cell::RefCell;

use serde_json::Value;
use testkit::{Host, TestDaemon, until};

use crate::fixtures::advice;

const MACVLAN: &str = "network create -d trunkline-macvlan --ipam-driver trunkline -o parent=eth0";
const OVERLAY: &str = "network create -d trunkline-overlay --ipam-driver trunkline";
const RANGE: &str = "--subnet 192.168.1.0/24 --gateway 192.168.1.1 --ip-range 192.168.1.64/28";
/// The image and command of a container that has a page on port 80.
const SERVER: &str = "--stop-signal KILL busybox busybox httpd -f -h /etc";

/// Asks `explain`, and collects the wrong answers, so that one run shows and records all of them.
struct Questions<'a> {
    daemon: &'a TestDaemon<'a>,
    misses: RefCell<Vec<String>>,
}

impl<'a> Questions<'a> {
    fn new(daemon: &'a TestDaemon<'a>) -> Self {
        Self { daemon, misses: RefCell::default() }
    }

    /// Expects a cause or else a verdict, with all of `texts` in the summary or the fix. Returns the fix if it is so.
    fn expect(&self, path: &str, result: &str, texts: &[&str]) -> Option<String> {
        let output = self.daemon.cli(format!("explain --format json {path}").split(' ')).unwrap();
        let report: Value = serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output}"));
        let fix = report["fix"].as_str().unwrap_or_default();
        let said = format!("{}. {fix}", report["summary"].as_str().unwrap());

        let found = report["cause"].as_str().or(report["verdict"].as_str()).unwrap();
        if found == result && texts.iter().all(|text| said.contains(text)) {
            return Some(fix.to_owned());
        }
        self.misses.borrow_mut().push(format!("{path}: expected {result} and {texts:?}, but got {found}: {said}"));
        None
    }

    /// Works like [`Self::expect`], and runs the commands in the fix, after which the path must work.
    fn follow(&self, path: &str, cause: &str, texts: &[&str]) {
        let Some(fix) = self.expect(path, cause, texts) else { return };
        advice::follow(self.daemon, &fix);
        until!(self.daemon.cli(format!("explain {path}").split(' ')).unwrap().success());
    }

    fn finish(self) {
        let misses = self.misses.into_inner();
        assert!(misses.is_empty(), "{}", misses.join("\n\n"));
    }
}

/// Returns whether `client` gets a file from the [`SERVER`] at `address`.
fn opens(client: &Host, address: &str) -> bool {
    let fetch = format!("timeout 2 busybox wget -qO- http://{address}/hostname");
    client.run("busybox", fetch.split(' ')).is_ok()
}
