//! Tests of CLI output: tables, JSON, shell completions and man pages.

use serde_json::Value;
use testkit::{Host, Port, Switch};

use crate::fixtures::host::TestHost;
use crate::fixtures::{advice, host};

fn host(switch: &Switch) -> Host {
    let host = Host::new("host").unwrap();
    host.plug(switch, "eth0", &Port::Plain).unwrap();
    host.add_address("eth0", "192.168.1.5/24").unwrap();
    host.add_route("0.0.0.0/0", "192.168.1.1").unwrap();
    host
}

fn assert_snake_case(value: &Value, path: &str) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| assert_snake_case(item, path)),
        Value::Object(fields) => {
            for (key, value) in fields {
                let here = format!("{path}.{key}");
                // These maps have free-form keys.
                if [".labels", ".options", ".aux", ".modules"].iter().any(|own| path.ends_with(own)) {
                    continue;
                }
                assert!(key.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_'), "{here}");
                assert_snake_case(value, &here);
            }
        }
        _ => {}
    }
}

#[test]
fn json_listings_are_arrays_with_snake_case_keys() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let fixture = TestHost::start(&host);
    let listings = ["network ls", "endpoint ls", "ps -a", "parent ls", "check", "gc --dry-run"];
    for line in listings {
        let empty = fixture.json(&format!("{line} --format json"));
        assert!(empty.is_array(), "{line}: {empty}");
        assert!(line == "parent ls" || empty == Value::Array(Vec::new()), "{line}: {empty}");
    }
    fixture.create_with_warning("-o parent=eth0 --subnet 192.168.1.0/24 --label tier=front mcv");
    fixture.ok("run -d --name web --net mcv -- sleep 1000");
    for line in &listings[..4] {
        let all = fixture.json(&format!("{line} --format json"));
        assert_eq!(all.as_array().unwrap().len(), 1, "{line}: {all}");
        assert_snake_case(&all, line);
    }
    assert_snake_case(&fixture.json("network inspect mcv"), "inspect");
    let status = fixture.json("status --format json");
    assert_snake_case(&status, "status");
    assert_eq!((&status["networks"], &status["endpoints"]), (&1.into(), &1.into()));
    assert_eq!(status["modules"]["macvlan"]["state"], "ready");
    // A filter without matches prints an empty array.
    assert_eq!(fixture.ok("network ls --format json --filter name=zzz"), "[]");
}

/// If the host got its address from a DHCP server, that server could also lease out endpoint addresses.
#[test]
fn create_warns_about_dhcp_lan_without_ip_range() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let fixture = TestHost::start(&host);
    for (lifetime, range, should_warn) in [
        ("valid_lft 600 preferred_lft 600", "", true),
        ("valid_lft 600 preferred_lft 600", "--ip-range 192.168.1.64/27", false),
        ("valid_lft forever preferred_lft forever", "", false),
    ] {
        host::ip(&host, &format!("address change 192.168.1.5/24 {lifetime} dev eth0"));
        let message = fixture.create_with_warning(&format!("-o parent=eth0 --subnet 192.168.1.0/24 {range} lan"));
        assert_eq!(message.contains("192.168.1.5 from a DHCP server"), should_warn, "{lifetime} {range}: {message}");
        fixture.ok("network rm lan");
    }
}

#[test]
fn range_is_narrowed_and_widened_as_the_hints_say() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    host::ip(&host, "address change 192.168.1.5/24 valid_lft 3600 preferred_lft 3600 dev eth0");
    let fixture = TestHost::start(&host);
    let warning = fixture.create_with_warning("-o parent=eth0 --subnet 192.168.1.0/24 lan");
    advice::run(&fixture.daemon, &warning.replace("RANGE", "192.168.1.64-192.168.1.64"), "--ip-range");
    let _first = fixture.attach("lan", "");

    let error = fixture.assert_fails("run --rm --net lan true", &["[pool_exhausted]"]);
    advice::run(&fixture.daemon, &error.replace("RANGE", "192.168.1.64/27"), "--ip-range");
    fixture.ok("run --rm --net lan true");
}

#[test]
fn prune_prompts_on_terminal() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let fixture = TestHost::start(&host);
    let prune = |response: &str| {
        let trunkline = testkit::program().unwrap().display().to_string();
        let line = format!("echo {response} | script --quiet --return --command '{trunkline} network prune' /dev/null");
        let mut command = host.command("sh", ["-c", &line]);
        String::from_utf8(command.env("TRUNKLINE_SOCKET", fixture.daemon.socket()).output().unwrap().stdout).unwrap()
    };
    fixture.create_with_warning("-o parent=eth0 --subnet 192.168.1.0/24 lan");
    assert!(prune("n").contains("Continue? [y/N]"));
    assert!(fixture.ok("network ls -q").len() == 12);
    assert!(prune("y").contains("Deleted Networks:"));
    assert!(fixture.ok("network ls -q").is_empty());
}

#[test]
fn listings_support_tables_templates_and_filters() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let fixture = TestHost::start(&host);
    let message =
        fixture.create_with_warning("-o parent=eth0 -o ipvlan_mode=l3 --subnet 192.168.1.0/24 --label tier=front mcv");
    for part in ["ignoring option ipvlan_mode", "using gateway 192.168.1.1 from the default route on eth0"] {
        assert!(message.contains(&format!("warning: {part}")), "{message}");
    }
    let id = fixture.ok("network inspect -f {{.Id}} mcv");
    assert_eq!(
        fixture.ok("network ls"),
        format!(
            "NETWORK ID     NAME      DRIVER    SCOPE     PARENT    SUBNETS\n\
             {}   mcv       macvlan   local     eth0      192.168.1.0/24",
            &id[..12]
        )
    );
    assert_eq!(fixture.ok("network ls -q"), &id[..12]);
    assert_eq!(fixture.ok(&format!("network inspect --format {{{{.Name}}}} {}", &id[..12])), "mcv");
    let columns = fixture.daemon.ok(["network", "ls", "--format", "table {{.Name}}\\t{{.Driver}}"]).unwrap();
    assert_eq!(columns, "NAME      DRIVER\nmcv       macvlan");
    assert_eq!(fixture.json("network inspect --format json mcv"), fixture.json("network inspect mcv"));
    assert_eq!(fixture.cli("network inspect --format table mcv").code(), Some(2));
    for (filter, passes) in
        [("label=tier", true), ("label=tier=back", false), ("driver=ipvlan", false), ("parent=eth0", true)]
    {
        assert_eq!(fixture.ok(&format!("network ls -q --filter {filter}")).is_empty(), !passes, "{filter}");
    }
    fixture.ok("run -d --name web --net mcv -- sleep 1000");
    let ps = fixture.ok("ps");
    assert!(ps.starts_with("CONTAINER ID   COMMAND"), "{ps}");
    assert!(ps.contains("\"sleep 1000\""), "{ps}");
    assert!(ps.contains("192.168.1.2"), "{ps}");
    assert!(ps.ends_with(" web"), "{ps}");
    let parents = fixture.ok("parent ls");
    assert!(parents.starts_with("PARENT "), "{parents}");
    assert!(parents.contains("192.168.1.0/24"), "{parents}");
    assert!(parents.contains("mcv"), "{parents}");
    let endpoints = fixture.ok("endpoint ls");
    assert!(endpoints.contains("02:42:c0:a8:01:02"), "{endpoints}");
    assert!(endpoints.contains(" ready"), "{endpoints}");
    let status = fixture.ok("status");
    assert!(status.starts_with("Health:      OK\n\nSERVICE "), "{status}");
    assert!(status.contains("─ mcv  macvlan  192.168.1.0/24 "), "{status}");
    assert!(status.contains("running  192.168.1.2  LAN: all\n"), "{status}");
}

#[test]
fn lists_find_addresses_and_fit_the_terminal() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let fixture = TestHost::start(&host);
    fixture.ok("network create -o parent=eth0 -o host_access=true --subnet 10.1.0.0/24 lan");
    fixture.ok("network create -d overlay --subnet 10.2.0.0/24 back");
    fixture.ok("run -d --name web --net lan --ip 10.1.0.9 -- sleep 1000");
    fixture.ok("run -d --name a-container-whose-name-is-much-too-long --net back -p 8081:80 -- sleep 1000");
    assert!(fixture.ok("ps").contains("8081:80/tcp"));
    for (listing, ip, rows) in [
        ("endpoint ls", "10.1.0.9", 1),
        ("endpoint ls", "10.1.0.90", 0),
        ("endpoint ls", "10.0.0.0/8", 2),
        ("ps", "10.2.0.0/24", 1),
        ("network ls", "10.1.0.77", 1),
        ("parent ls", "203.0.113.1", 0),
        ("address ls", "10.1.0.8/31", 1),
    ] {
        assert_eq!(fixture.ok(&format!("{listing} -q -f ip={ip}")).lines().count(), rows, "{listing} {ip}");
    }
    fixture.assert_fails("endpoint ls -f ip=web", &["invalid filter", "CIDR"]);
    let own = fixture.inspect("lan")["host_addresses"][0].as_str().unwrap().to_owned();
    assert!(fixture.ok(&format!("address ls {own}")).contains(" host-access "));

    let on_terminal = |environment: &str, line: &str| {
        let script = format!(
            "TERM=xterm {environment} script -qec 'stty cols 80; trunkline {line} 2>/dev/null' /dev/null </dev/null"
        );
        let output = fixture.daemon.shell(&script).unwrap();
        assert!(output.success(), "{output}");
        output.stdout
    };
    let width = |text: &str| text.lines().map(|line| line.chars().count()).max().unwrap();
    for line in ["endpoint ls", "network ls", "host ls", "ps", "parent ls", "address ls", "status"] {
        let text = on_terminal("NO_COLOR=1", line);
        assert!(width(&text) <= 80, "{text}");
        assert!(!text.contains("\u{1b}[0m"), "{text}");
    }
    assert!(on_terminal("NO_COLOR=", "status").contains("\u{1b}[32m"));
    for text in [on_terminal("", "endpoint ls --no-trunc"), fixture.ok("endpoint ls")] {
        assert!(text.contains("NAMESPACE"), "{text}");
        assert!(text.contains("a-container-whose-name-is-much-too-long"), "{text}");
    }
    fixture.ok("rm -f web a-container-whose-name-is-much-too-long");
}

/// `status` must give a reason for each kernel module that is unavailable.
#[test]
fn status_lists_kernel_modules() {
    let host = Host::new("host").unwrap();
    let fixture = TestHost::start(&host);
    let modules = fixture.json("status --format json")["modules"].clone();
    let args: Vec<&String> = modules.as_object().unwrap().keys().collect();
    assert_eq!(args, ["8021q", "bridge", "dummy", "ipvlan", "macvlan", "veth", "vxlan"]);
    for (module, health) in modules.as_object().unwrap() {
        let reason = health["reason"].as_str().unwrap_or_default();
        assert!(health["state"] == "ready" || !reason.is_empty(), "{module}: {health}");
    }
}

#[test]
fn events_are_ordered_and_filterable() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let fixture = TestHost::start(&host);
    fixture.create_with_warning("-o parent=eth0 --subnet 192.168.1.0/24 mcv");
    fixture.ok("run --rm --name web --net mcv -- true");
    fixture.remove("mcv");
    let lines = fixture.ok("events --since 1h --until now --format json");
    let events: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let reported: Vec<_> = events.iter().map(|e| format!("{} {}", e["object"], e["action"]).replace('"', "")).collect();
    assert_eq!(
        reported,
        [
            "network create",
            "endpoint connect",
            "sandbox start",
            "sandbox exit",
            "endpoint disconnect",
            "network remove"
        ]
    );
    let filtered = fixture.ok("events --since 1h --until now --filter object=container --filter action=connect");
    assert!(filtered.lines().count() == 1, "{filtered}");
    assert!(filtered.contains(" container connect "), "{filtered}");
}

#[test]
fn completions_and_man_pages_need_no_daemon() {
    let host = Host::new("host").unwrap();
    let program = testkit::program().unwrap();
    let program = program.to_string_lossy();
    for shell in ["bash", "zsh", "fish"] {
        let script = host.run(&program, ["completions", shell]).unwrap().stdout;
        assert!(script.contains("trunkline"), "{shell}");
        assert!(script.contains("COMPLETE"), "{shell}");
    }
    let script = host.run(&program, ["completions", "bash"]).unwrap().stdout;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), script).unwrap();
    host.run("bash", [std::ffi::OsStr::new("-n"), file.path().as_os_str()]).unwrap();
    let pages = tempfile::tempdir().unwrap();
    host.run(&program, [std::ffi::OsStr::new("man"), pages.path().as_os_str()]).unwrap();
    for page in
        ["trunkline.1", "trunkline-network-create.1", "trunkline-run.1", "trunkline-daemon.1", "trunkline.toml.5"]
    {
        let text = std::fs::read_to_string(pages.path().join(page)).unwrap();
        assert!(text.contains(".TH "), "{page}");
    }
    let unreachable = host.output(&program, ["--socket", "/nonexistent/socket", "network", "ls"]).unwrap();
    assert!(unreachable.code() == Some(1), "{unreachable}");
    assert!(unreachable.stderr.contains("/nonexistent/socket"), "{unreachable}");
    assert_eq!(unreachable.messages().len(), 1, "{unreachable}");
}

/// Requests completions the way Bash does.
#[test]
fn completions_offer_object_names() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let fixture = TestHost::start(&host);
    fixture.create_with_warning("-o parent=eth0 --subnet 192.168.1.0/24 lan");
    fixture.ok("run -d --net lan --name web sleep 60");
    let offered = |line: &str| {
        let index = line.split(' ').count() - 1;
        let args = line.split(' ').map(|word| format!("'{word}'")).collect::<Vec<_>>().join(" ");
        let command = format!("COMPLETE=bash _CLAP_IFS=' ' _CLAP_COMPLETE_INDEX={index} trunkline -- {args}");
        fixture.daemon.shell(&command).unwrap().stdout
    };
    for (line, expected) in [
        ("trunkline network rm ", "lan"),
        ("trunkline run --net l", "lan"),
        ("trunkline stop ", "web"),
        ("trunkline network connect lan w", "web"),
        ("trunkline network create -o ipvlan_mode=l3", "ipvlan_mode=l3s"),
        ("trunkline netw", "network"),
    ] {
        assert!(offered(line).split(' ').any(|word| word == expected), "{line}: {}", offered(line));
    }
    assert!(!offered("trunkline network rm x").contains("lan"));
    fixture.ok("stop web");
    assert!(!offered("trunkline stop ").contains("web"));
    assert!(offered("trunkline rm ").contains("web"));
}

/// Only a full ID or its 12-character short form identifies an object.
#[test]
fn partial_ids_and_misspelled_names_are_rejected() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let fixture = TestHost::start(&host);
    fixture.create_with_warning("-o parent=eth0 --subnet 192.168.1.0/24 lan");
    let network = fixture.ok("network inspect -f {{.Id}} lan");
    let process = fixture.ok("run -d --name web --net lan -- sleep 1000");
    for length in [1, 2, 6, 11, 13, 63] {
        let network = &network[..length];
        let process = &process[..length];
        for line in [format!("network rm {network}"), format!("stop {process}"), format!("rm -f {process}")] {
            fixture.assert_fails(&line, &["_not_found]"]);
        }
        fixture.assert_fails(&format!("run --net {network} true"), &["[network_not_found]"]);
        // A prefix that has only digits is taken for a process ID.
        fixture.assert_fails(&format!("network disconnect lan {process}"), &["_not_found]"]);
    }
    fixture.assert_fails("network rm lna", &["did you mean lan?"]);
    fixture.assert_fails("exec wbe true", &["did you mean web?"]);
    assert_eq!(fixture.ok(&format!("rm -f {}", &process[..12])), &process[..12]);
    assert_eq!(fixture.ok(&format!("network delete {network}")), network);
}

#[test]
fn check_status_and_events_report_same_findings() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let other = Host::new("other").unwrap();
    host.wire("lan0", &other, "eth0").unwrap();
    let fixture = TestHost::start(&host);
    fixture.create("-o parent=lan0 --subnet 10.1.0.0/24 lan");
    // An idle network is left out.
    assert_eq!(fixture.ok("check"), "No problems found on this host.");
    for (change, code, hint, state) in
        [("other", "parent_no_carrier", "cable", "no carrier"), ("host", "parent_down", "ip link set lan0 up", "down")]
    {
        if change == "other" {
            other.set_down("eth0").unwrap()
        } else {
            host.set_down("lan0").unwrap()
        }
        let output = fixture.cli("check");
        assert!(output.code() == Some(1), "{output}");
        assert!(output.stdout.contains(code), "{output}");
        assert_eq!(output.stderr, "trunkline: check found 1 problem\n");
        assert_eq!(fixture.degraded(), [format!("lan0 {code}")]);
        for text in [&output.stdout, &fixture.ok("status")] {
            let next = text.lines().skip_while(|line| !line.contains(code)).nth(1).unwrap();
            assert!(next.trim_start_matches([' ', '│']).starts_with("hint: "), "{text}");
            assert!(next.contains(hint), "{text}");
        }
        assert!(fixture.ok("parent ls --filter name=lan0").contains(state));
        let events = || fixture.ok("events --since 1h --until now --filter action=degraded");
        while !events().contains(code) {}
    }
    other.set_up("eth0").unwrap();
    // The hint also offers a move to eth0, in case the LAN is there now. It is not.
    advice::run(&fixture.daemon, &fixture.cli("check").stdout, "ip link set");
    testkit::until!(advice::findings(&fixture.daemon).is_empty());
}

#[test]
fn common_commands_work_and_mistakes_get_hints() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let fixture = TestHost::start(&host);
    fixture.create_with_warning("-o parent=eth0 --subnet 192.168.1.0/24 lan");
    assert_eq!(fixture.ok("version"), format!("Client:  {0}\nDaemon:  {0}", env!("CARGO_PKG_VERSION")));
    let script = "for n in 1 2 3; do echo $n; done; sleep 0.3; echo 4";
    assert!(fixture.daemon.cli(["run", "-d", "--name", "web", "--", "sh", "-c", script]).unwrap().success());
    assert_eq!(fixture.ok("logs -f web"), "1\n2\n3\n4");
    assert_eq!(fixture.ok("logs --tail 2 web"), "3\n4");
    // `network connect` accepts an `ip netns` name.
    let line = "ip netns add blue && trunkline network connect lan blue && ip netns exec blue ip -br addr show eth0 && \
                trunkline network disconnect lan blue; code=$?; ip netns del blue; exit $code";
    let output = fixture.daemon.shell(line).unwrap();
    assert!(output.success(), "{output}");
    assert!(output.stdout.contains("192.168.1."), "{output}");
    fixture.assert_fails("network connect lan green", &["[sandbox_not_found]", "green"]);
    // Common mistakes get specific errors.
    fixture.assert_fails("network create --parent eth0 n", &["[invalid_argument]", "-o parent=eth0"]);
    fixture.assert_fails("run --net host true", &["host networking"]);
    fixture.assert_fails("run -p 80:80 true", &["--network NAME"]);
    fixture.assert_fails("run -v /a:/b true", &["--volume"]);
    assert_eq!(fixture.cli("run --nmae web true").code(), Some(2));
}
