//! Reads Docker's settings for `host-gateway` from its command line and `daemon.json`.
//!
//! Its API does not report them. A container's /etc/hosts has the result, but the container can edit that file.

use std::fs::{self, File};
use std::io::BufReader;
use std::net::IpAddr;
use std::path::Path;

use engine::{Engine, HostGateway};
use rustix::fs::OFlags;
use serde_json::Value;

const DEFAULT_FILE: &str = "/etc/docker/daemon.json";

/// Passes the settings of the running Docker to the engine. Does nothing if Docker is stopped.
pub(super) fn publish(engine: &Engine) {
    let Some(&pid) = kernel::docker::daemons().unwrap_or_default().first() else { return };
    let Ok(command) = fs::read_to_string(format!("/proc/{pid}/cmdline")) else { return };
    let arguments: Vec<&str> = command.split('\0').flat_map(|argument| argument.splitn(2, '=')).collect();

    // Most hosts have no such file, and Docker does not start with an invalid one.
    let path = values(&arguments, "--config-file").pop().unwrap_or(DEFAULT_FILE);
    let file = match kernel::docker::open_as(pid, Path::new(path), OFlags::RDONLY | OFlags::NONBLOCK) {
        Ok(file) => serde_json::from_reader(BufReader::new(File::from(file))).unwrap_or_default(),
        Err(_) => Value::Null,
    };
    engine.runtimes().set_host_gateway(&parse(&arguments, &file));
}

/// Combines both sources, which Docker does not allow to have the same setting.
fn parse(arguments: &[&str], file: &Value) -> HostGateway {
    let mut addresses = values(arguments, "--host-gateway-ip");
    addresses.extend(file["host-gateway-ip"].as_str());
    addresses.extend(file["host-gateway-ips"].as_array().into_iter().flatten().filter_map(Value::as_str));

    let mut bridges = [values(arguments, "--bridge"), values(arguments, "-b")].concat();
    bridges.extend(file["bridge"].as_str());

    HostGateway {
        addresses: addresses.into_iter().filter_map(|text| text.parse::<IpAddr>().ok()).collect(),
        bridge: bridges.into_iter().rfind(|name| !name.is_empty()).map(str::to_owned),
    }
}

fn values<'a>(arguments: &[&'a str], flag: &str) -> Vec<&'a str> {
    arguments.windows(2).filter(|pair| pair[0] == flag).map(|pair| pair[1]).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn flags_and_both_keys_of_the_file_are_equivalent() {
        let expected = HostGateway { addresses: vec![[10, 0, 0, 1].into()], bridge: Some("br0".into()) };
        assert_eq!(parse(&["dockerd", "-b", "br0", "--host-gateway-ip", "10.0.0.1"], &Value::Null), expected);
        assert_eq!(parse(&["--bridge", "br0"], &json!({"host-gateway-ip": "10.0.0.1"})), expected);
        assert_eq!(parse(&[], &json!({"host-gateway-ips": ["10.0.0.1"], "bridge": "br0"})), expected);
        assert_eq!(parse(&[], &json!({"host-gateway-ip": "", "bridge": ""})), HostGateway::default());
    }
}
