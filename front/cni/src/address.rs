//! The addresses that a configuration, the user or the runtime asks for.

use crate::config::{AddressConfig, Config};
use crate::environment::Arguments;
use crate::{Environment, Error};
use ipnet::IpNet;
use std::net::IpAddr;

/// An address that is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Asked {
    /// The key that has it, from the top.
    pub key: String,
    /// The address.
    pub address: IpAddr,
    /// Its subnet, if its prefix length is given.
    pub subnet: Option<IpNet>,
    /// Its gateway.
    pub gateway: Option<IpAddr>,
}

/// The addresses asked for, of each family one at most. Who says so comes before the others as a whole: the runtime's
/// `runtimeConfig.ips`, `args.cni.ips`, `CNI_ARGS`, `ipam.addresses`.
///
/// # Errors
/// [`Error::Environment`], [`Error::Config`], [`Error::Unsupported`].
pub fn asked(request: &Environment, config: &Config) -> Result<Vec<Asked>, Error> {
    let arguments = Arguments::read(&request.arguments)?;
    let bare = |texts: Option<&Vec<String>>| -> Vec<AddressConfig> {
        let of = |text: &String| AddressConfig { address: Some(text.clone()), gateway: None };
        texts.into_iter().flatten().map(of).collect()
    };
    let levels = [
        ("runtimeConfig.ips", bare(config.runtime_config.as_ref().and_then(|r| r.ips.as_ref()))),
        ("args.cni.ips", bare(config.args.as_ref().and_then(|a| a.cni.as_ref()?.ips.as_ref()))),
        ("CNI_ARGS IP", bare(Some(&arguments.ips))),
        ("ipam.addresses", config.ipam.as_ref().and_then(|ipam| ipam.addresses.clone()).unwrap_or_default()),
    ];
    let Some((key, given)) = levels.into_iter().find(|(_, given)| !given.is_empty()) else { return Ok(Vec::new()) };
    let mut asked: Vec<Asked> = Vec::new();
    for (n, given) in given.iter().enumerate() {
        let mut next = read(format!("{key}[{n}]"), given)?;
        // static gives each address the gateway that its subnet has.
        let gateways = arguments.gateways.iter().map(|text| ip(text).ok_or_else(|| wrong("CNI_ARGS GATEWAY", text)));
        for gateway in gateways.collect::<Result<Vec<_>, _>>()? {
            next.gateway = next.subnet.filter(|s| s.contains(&gateway)).map(|_| gateway).or(next.gateway);
        }
        if let Some(first) = asked.iter().find(|a| a.address.is_ipv6() == next.address.is_ipv6()) {
            return Err(Error::Unsupported {
                key: key.to_owned(),
                value: format!("{}, {}", first.address, next.address),
                remedy: "request at most one IPv4 and one IPv6 address, or attach a second interface",
            });
        }
        asked.push(next);
    }
    Ok(asked)
}

fn wrong(key: &str, text: &str) -> Error {
    Error::Config(format!("{key} {text:?}: expected an IP address such as 10.1.0.5 or fd00:1::5"))
}

fn ip(text: &str) -> Option<IpAddr> {
    text.trim().parse().ok()
}

fn read(key: String, given: &AddressConfig) -> Result<Asked, Error> {
    let text = given.address.as_deref().unwrap_or_default().trim();
    let (address, subnet) = match (ip(text), text.parse::<IpNet>()) {
        (Some(address), _) => (address, None),
        (None, Ok(net)) => (net.addr(), Some(net.trunc())),
        (None, Err(_)) => return Err(wrong(&key, text)),
    };
    let gateway = given.gateway.as_deref().filter(|text| !text.is_empty()).map(|text| {
        let read = ip(text).filter(|gateway| gateway.is_ipv6() == address.is_ipv6());
        read.ok_or_else(|| {
            Error::Config(format!("{key}.gateway {text:?}: expected an IP address in the same family as {address}"))
        })
    });
    Ok(Asked { key, address, subnet, gateway: gateway.transpose()? })
}
