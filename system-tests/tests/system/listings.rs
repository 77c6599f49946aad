//! What the commands print: tables by Docker's layout, JSON that is one array, completions and man pages.

use crate::fixtures::site;
use crate::fixtures::site::Site;
use lab::{Host, Port, Switch};
use serde_json::Value;

fn host(switch: &Switch) -> Host {
    let host = Host::new("host").unwrap();
    host.plug(switch, "eth0", &Port::Plain).unwrap();
    host.add_address("eth0", "192.168.1.5/24").unwrap();
    host.add_route("0.0.0.0/0", "192.168.1.1").unwrap();
    host
}

fn is_snake(value: &Value, path: &str) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| is_snake(item, path)),
        Value::Object(fields) => {
            for (key, value) in fields {
                let here = format!("{path}.{key}");
                // Keys of the user's own making.
                if [".labels", ".options", ".aux", ".modules"].iter().any(|own| path.ends_with(own)) {
                    continue;
                }
                assert!(key.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_'), "{here}");
                is_snake(value, &here);
            }
        }
        _ => {}
    }
}

#[test]
fn json_is_one_array() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let site = Site::start(&host);
    let listings = ["network ls", "endpoint ls", "ps -a", "parent ls", "check", "gc --dry-run"];
    for line in listings {
        let empty = site.json(&format!("{line} --format json"));
        assert!(empty.is_array() && (line == "parent ls" || empty == Value::Array(Vec::new())), "{line}: {empty}");
    }
    site.create_warned("-o parent=eth0 --subnet 192.168.1.0/24 --label tier=front mcv");
    site.ok("run -d --name web --net mcv -- sleep 1000");
    for line in &listings[..4] {
        let all = site.json(&format!("{line} --format json"));
        assert_eq!(all.as_array().unwrap().len(), 1, "{line}: {all}");
        is_snake(&all, line);
    }
    is_snake(&site.json("network inspect mcv"), "inspect");
    let status = site.json("status --format json");
    is_snake(&status, "status");
    assert_eq!((&status["networks"], &status["endpoints"]), (&1.into(), &1.into()));
    assert_eq!(status["modules"]["macvlan"]["state"], "ready");
    // A filter that nothing passes: an empty array, not nothing.
    assert_eq!(site.ok("network ls --format json --filter name=zzz"), "[]");
}

/// Where the host's own address is a DHCP server's, that one may give others an endpoint's.
#[test]
fn ranges_beside_a_dhcp_server() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let site = Site::start(&host);
    for (lifetime, range, told) in [
        ("valid_lft 600 preferred_lft 600", "", true),
        ("valid_lft 600 preferred_lft 600", "--ip-range 192.168.1.64/27", false),
        ("valid_lft forever preferred_lft forever", "", false),
    ] {
        site::ip(&host, &format!("address change 192.168.1.5/24 {lifetime} dev eth0"));
        let said = site.create_warned(&format!("-o parent=eth0 --subnet 192.168.1.0/24 {range} lan"));
        assert_eq!(said.contains("192.168.1.5 from a DHCP server"), told, "{lifetime} {range}: {said}");
        site.ok("network rm lan");
    }
}

/// On a terminal, that is: scripts have none.
#[test]
fn prune_asks_first() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let site = Site::start(&host);
    let prune = |answer: &str| {
        let trunkline = lab::program().unwrap().display().to_string();
        let line = format!("echo {answer} | script --quiet --return --command '{trunkline} network prune' /dev/null");
        let mut command = host.command("sh", ["-c", &line]);
        String::from_utf8(command.env("TRUNKLINE_SOCKET", site.daemon.socket()).output().unwrap().stdout).unwrap()
    };
    site.create_warned("-o parent=eth0 --subnet 192.168.1.0/24 lan");
    assert!(prune("n").contains("Continue? [y/N]") && site.ok("network ls -q").len() == 12);
    assert!(prune("y").contains("Deleted Networks:") && site.ok("network ls -q").is_empty());
}

#[test]
fn tables_and_templates() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let site = Site::start(&host);
    let said = site.create_warned("-o parent=eth0 -o ipvlan_mode=l3 --subnet 192.168.1.0/24 --label tier=front mcv");
    for part in ["ignoring option ipvlan_mode", "using gateway 192.168.1.1 from the default route on eth0"] {
        assert!(said.contains(&format!("warning: {part}")), "{said}");
    }
    let id = site.ok("network inspect -f {{.Id}} mcv");
    assert_eq!(
        site.ok("network ls"),
        format!(
            "NETWORK ID     NAME      DRIVER    SCOPE     PARENT    SUBNETS\n\
             {}   mcv       macvlan   local     eth0      192.168.1.0/24",
            &id[..12]
        )
    );
    assert_eq!(site.ok("network ls -q"), &id[..12]);
    assert_eq!(site.ok(&format!("network inspect --format {{{{.Name}}}} {}", &id[..12])), "mcv");
    let columns = site.daemon.ok(["network", "ls", "--format", "table {{.Name}}\\t{{.Driver}}"]).unwrap();
    assert_eq!(columns, "NAME      DRIVER\nmcv       macvlan");
    assert_eq!(site.json("network inspect --format json mcv"), site.json("network inspect mcv"));
    assert_eq!(site.cli("network inspect --format table mcv").code(), Some(2));
    for (filter, passes) in
        [("label=tier", true), ("label=tier=back", false), ("driver=ipvlan", false), ("parent=eth0", true)]
    {
        assert_eq!(site.ok(&format!("network ls -q --filter {filter}")).is_empty(), !passes, "{filter}");
    }
    site.ok("run -d --name web --net mcv -- sleep 1000");
    let ps = site.ok("ps");
    assert!(ps.starts_with("SANDBOX ID     COMMAND"), "{ps}");
    assert!(ps.contains("\"sleep 1000\"") && ps.contains("192.168.1.2") && ps.ends_with(" web"), "{ps}");
    let parents = site.ok("parent ls");
    assert!(
        parents.starts_with("PARENT ") && parents.contains("192.168.1.0/24") && parents.contains("mcv"),
        "{parents}"
    );
    let endpoints = site.ok("endpoint ls");
    assert!(endpoints.contains("02:42:c0:a8:01:02") && endpoints.contains(" ready"), "{endpoints}");
    let status = site.ok("status");
    assert!(status.contains("Networks:    1\n") && status.contains("Degraded:    none"), "{status}");
}

/// `status` names what the kernel lacks, and with what to get it.
#[test]
fn status_names_kernel_modules() {
    let host = Host::new("host").unwrap();
    let site = Site::start(&host);
    let modules = site.json("status --format json")["modules"].clone();
    let words: Vec<&String> = modules.as_object().unwrap().keys().collect();
    assert_eq!(words, ["8021q", "bridge", "dummy", "ipvlan", "macvlan", "veth", "vxlan"]);
    for (module, health) in modules.as_object().unwrap() {
        let reason = health["reason"].as_str().unwrap_or_default();
        assert!(health["state"] == "ready" || !reason.is_empty(), "{module}: {health}");
    }
}

#[test]
fn events_tell_what_happened() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let site = Site::start(&host);
    site.create_warned("-o parent=eth0 --subnet 192.168.1.0/24 mcv");
    site.ok("run --rm --name web --net mcv -- true");
    site.remove("mcv");
    let lines = site.ok("events --since 1h --until now --format json");
    let events: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let told: Vec<_> = events.iter().map(|e| format!("{} {}", e["object"], e["action"]).replace('"', "")).collect();
    assert_eq!(
        told,
        [
            "network create",
            "endpoint connect",
            "sandbox start",
            "sandbox exit",
            "endpoint disconnect",
            "network remove"
        ]
    );
    let filtered = site.ok("events --since 1h --until now --filter object=endpoint --filter action=connect");
    assert!(filtered.lines().count() == 1 && filtered.contains(" endpoint connect "), "{filtered}");
}

/// Without a daemon, too.
#[test]
fn completions_and_man_pages() {
    let host = Host::new("host").unwrap();
    let program = lab::program().unwrap();
    let program = program.to_string_lossy();
    for shell in ["bash", "zsh", "fish"] {
        let script = host.run(&program, ["completions", shell]).unwrap().stdout;
        assert!(script.contains("trunkline") && script.contains("COMPLETE"), "{shell}");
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
    let away = host.output(&program, ["--socket", "/nonexistent/socket", "network", "ls"]).unwrap();
    assert!(away.code() == Some(1) && away.stderr.contains("/nonexistent/socket"), "{away}");
    assert_eq!(away.messages().len(), 1, "{away}");
}

/// As bash asks for the last word.
#[test]
fn completions_know_the_names() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let site = Site::start(&host);
    site.create_warned("-o parent=eth0 --subnet 192.168.1.0/24 lan");
    site.ok("run -d --net lan --name web sleep 60");
    let offered = |line: &str| {
        let index = line.split(' ').count() - 1;
        let words = line.split(' ').map(|word| format!("'{word}'")).collect::<Vec<_>>().join(" ");
        let asked = format!("COMPLETE=bash _CLAP_IFS=' ' _CLAP_COMPLETE_INDEX={index} trunkline -- {words}");
        site.daemon.shell(&asked).unwrap().stdout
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
    site.ok("stop web");
    assert!(!offered("trunkline stop ").contains("web") && offered("trunkline rm ").contains("web"));
}

/// An identifier that was begun and not finished names nothing, whatever the command.
#[test]
fn nothing_is_guessed() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let site = Site::start(&host);
    site.create_warned("-o parent=eth0 --subnet 192.168.1.0/24 lan");
    let network = site.ok("network inspect -f {{.Id}} lan");
    let process = site.ok("run -d --name web --net lan -- sleep 1000");
    for length in [1, 2, 6, 11, 13, 63] {
        let (network, process) = (&network[..length], &process[..length]);
        for line in [format!("network rm {network}"), format!("stop {process}"), format!("rm -f {process}")] {
            site.refuse(&line, &["_not_found]"]);
        }
        site.refuse(&format!("run --net {network} true"), &["[network_not_found]"]);
        site.refuse(&format!("network disconnect lan {process}"), &["[endpoint_not_found]"]);
    }
    site.refuse("network rm lna", &["did you mean lan?"]);
    site.refuse("exec wbe true", &["did you mean web?"]);
    assert_eq!(site.ok(&format!("rm -f {}", &process[..12])), &process[..12]);
    assert_eq!(site.ok(&format!("network delete {network}")), network);
}

/// One list: what `check` finds is in `status`, and counts in the metrics; each says what helps, where anything does.
#[test]
fn what_is_wrong_is_told_alike() {
    let switch = Switch::plain().unwrap();
    let (host, other) = (host(&switch), Host::new("other").unwrap());
    host.wire("lan0", &other, "eth0").unwrap();
    let site = Site::start(&host);
    site.create("-o parent=lan0 --subnet 10.1.0.0/24 lan");
    assert_eq!(site.ok("check"), "No configuration problems found. Connectivity was not tested.");
    for (change, code, hint, state) in
        [("other", "parent_no_carrier", "cable", "no carrier"), ("host", "parent_down", "ip link set lan0 up", "down")]
    {
        if change == "other" {
            other.set_down("eth0").unwrap()
        } else {
            host.set_down("lan0").unwrap()
        }
        let output = site.cli("check");
        assert!(output.code() == Some(1) && output.stdout.contains(code), "{output}");
        assert_eq!(output.stderr, "trunkline: check found 1 problem\n");
        assert_eq!(site.degraded(), [format!("lan {code}")]);
        for text in [&output.stdout, &site.ok("status")] {
            let next = text.lines().skip_while(|line| !line.contains(code)).nth(1).unwrap();
            assert!(next.trim_start().starts_with("hint: ") && next.contains(hint), "{text}");
        }
        assert!(site.ok("parent ls --filter name=lan0").contains(state));
        let events = || site.ok("events --since 1h --until now --filter action=degraded");
        while !events().contains(code) {}
    }
    other.set_up("eth0").unwrap();
    host.set_up("lan0").unwrap();
    site.check();
}

#[test]
fn daily_words() {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let site = Site::start(&host);
    site.create_warned("-o parent=eth0 --subnet 192.168.1.0/24 lan");
    assert_eq!(site.ok("version"), format!("Client:  {0}\nDaemon:  {0}", env!("CARGO_PKG_VERSION")));
    let script = "for n in 1 2 3; do echo $n; done; sleep 0.3; echo 4";
    assert!(site.daemon.cli(["run", "-d", "--name", "web", "--", "sh", "-c", script]).unwrap().success());
    assert_eq!(site.ok("logs -f web"), "1\n2\n3\n4");
    assert_eq!(site.ok("logs --tail 2 web"), "3\n4");
    // A name of `ip netns`.
    let line = "ip netns add blue && trunkline network connect lan blue && ip netns exec blue ip -br addr show eth0 && \
                trunkline network disconnect lan blue; code=$?; ip netns del blue; exit $code";
    let output = site.daemon.shell(line).unwrap();
    assert!(output.success() && output.stdout.contains("192.168.1."), "{output}");
    site.refuse("network connect lan green", &["[sandbox_not_found]", "green"]);
    // What is tried first.
    site.refuse("network create --parent eth0 n", &["[invalid_argument]", "-o parent=eth0"]);
    site.refuse("run --net host true", &["host networking"]);
    site.refuse("run -p 80:80 true", &["--network NAME"]);
    site.refuse("run -v /a:/b true", &["--volume"]);
    assert_eq!(site.cli("run --nmae web true").code(), Some(2));
}
