//! Shows the records in Consul, with the article's queries.

use testkit::Error;

use super::super::player::Player;

const RECORDS: &str = "http://consul:8500/v1/kv/docker/network/v1.0";

/// A jq command that does the work of the article's Python script. It prints the name, IP address, MAC address and host
/// address of each endpoint.
const PRINT_ENDPOINTS: &str = concat!(
    r#"jq -r '.[].Value // empty | @base64d | fromjson | "Endpoint Name: \(.name)\nIP address: \(.ep_iface.addr)\n"#,
    r#"MAC address: \(.ep_iface.mac)\nLocator: \(.locator)\n"'"#
);

pub(super) fn show_records(player: &mut Player<'_>) -> Result<(), Error> {
    player.section("Inspect the records in Consul");
    player.on("docker0").expect_output(
        &format!("curl -s '{RECORDS}/?keys' | jq -r '.[]'"),
        "Consul contains networks, endpoints, address claims, hosts and the VNI",
        &["v1.0/network/", "v1.0/endpoint/", "v1.0/claim/", "v1.0/host/", "v1.0/vni/256/"],
    )?;

    let id = player.run("trunkline network inspect -f '{{.id}}' demonet")?.stdout.trim().to_owned();
    player.expect_output(
        &format!("curl -s {RECORDS}/network/{id}/ | jq -r '.[0].Value' | base64 -d | jq ."),
        "the network record uses Docker's field names",
        &[
            r#""name": "demonet""#,
            r#""networkType": "overlay""#,
            r#""scope": "global""#,
            r#""addrSpace": "GlobalDefault""#,
            r#""ipamV4Config""#,
        ],
    )?;

    player.expect_eventually(
        &format!("curl -s '{RECORDS}/endpoint/?recurse' | {PRINT_ENDPOINTS}"),
        "each endpoint has a name, IP address, MAC address and host address",
        &[
            "Endpoint Name: C0",
            "IP address: 192.168.0.100/24",
            "MAC address: 02:42:c0:a8:00:64",
            "Locator: 192.168.56.11",
            "Locator: 192.168.56.12",
        ],
    )?;
    Ok(())
}
