//! Runs the self-checking demo behind `cargo xtask demo overlay`, and the live cluster of `cargo xtask demo --web`.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use testkit::{Host, until};

/// Runs a demo that must pass its own checks, and returns its output.
pub(crate) fn run(name: &str) -> String {
    let output = Command::new(crate::fixtures::bin_dir().join("trunkline-demo")).arg(name).output().unwrap();
    assert!(output.status.success(), "{}\n{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}

#[test]
fn overlay_demo_succeeds() {
    run("overlay");
}

#[test]
fn web_demo_serves_a_live_cluster_and_cleans_up() {
    let desktop = Host::new("desktop").unwrap();
    let mut command = desktop.command(crate::fixtures::bin_dir().join("trunkline-demo").to_str().unwrap(), ["web"]);
    command.envs(["TRUNKLINE_BIN", "TRUNKLINE_WEB_DIR"].map(|name| (name, std::env::var_os(name).unwrap())));
    command.stdout(Stdio::piped());
    let mut demo = desktop.spawn(command).unwrap();
    let lines = BufReader::new(demo.stdout.take().unwrap()).lines().map(Result::unwrap);
    let output: Vec<String> = lines.take_while(|line| !line.starts_with("Press Ctrl-C")).collect();
    let url = output.iter().find_map(|line| line.strip_prefix("Open ")).unwrap_or_else(|| panic!("{output:?}"));
    let (address, token) = url.split_once("#token=").unwrap();
    let api = |route: &str, flags: &[&str]| -> serde_json::Value {
        let arguments = ["-s", "-H", &format!("Authorization: Bearer {token}"), &format!("{address}api/{route}")];
        serde_json::from_str(&desktop.run("curl", arguments.iter().chain(flags)).unwrap().stdout).unwrap()
    };
    until!(api("topology", &[])["endpoints"].as_array().unwrap().len() == 14);
    let explain =
        |source| api("explain", &["--json", &format!(r#"{{"source": "{source}", "destination": "redis:6379"}}"#)]);
    until!(explain("api-2")["verdict"] == "reachable");
    until!(explain("worker")["cause"] == "firewall_drop");

    let socket = output.iter().find_map(|line| line.split_once("--socket ")?.1.split(' ').next()).unwrap();
    kill_process(Pid::from_child(&demo), Signal::INT).unwrap();
    assert!(demo.wait().unwrap().success());
    assert!(!std::path::Path::new(socket).ancestors().nth(2).unwrap().exists());
    assert!(!desktop.output("curl", ["-s", address]).unwrap().success());
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
