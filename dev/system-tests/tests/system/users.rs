//! Security tests in which unprivileged local users attempt to read secrets, escalate privileges or deny service.

use std::fs::{self, File, Permissions};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::{FileTypeExt, PermissionsExt, chown};
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use testkit::{Host, Output, TestDaemon};

use crate::fixtures::host::{TestHost, lan};
use crate::fixtures::terminal;

/// UID of a user with no access to the API socket.
const UNPRIVILEGED_UID: u32 = 54321;
/// UID and GID of a member of the API socket's group.
const MEMBER_UID: u32 = 12345;

/// Starts a daemon and makes its private test directory traversable, so that other users can reach the sockets.
fn setup(host: &Host) -> TestHost<'_> {
    let fixture = TestHost::start(host);
    let open = Permissions::from_mode(0o711);
    fs::set_permissions(fixture.daemon.run_dir().parent().unwrap(), open).unwrap();
    fixture
}

/// Runs a shell command as `user` with no supplementary groups. `$trunkline` is the binary under test.
fn as_user(fixture: &TestHost, user: u32, line: &str) -> Output {
    // Open the binary as root, because its directory may be inaccessible to the user.
    let line = format!(
        "exec 9<\"$(readlink -f \"$(command -v trunkline)\")\"; export trunkline=/proc/self/fd/9; \
         exec setpriv --reuid {user} --regid {user} --clear-groups --inh-caps=-all --bounding-set=-all sh -c '{line}'"
    );
    fixture.daemon.shell(&line).unwrap()
}

/// Sends a POST request as a member of the socket's group and returns the status and body.
fn post(fixture: &TestHost, path: &str, body: &Value) -> (u16, Value) {
    let socket = fixture.daemon.socket();
    let line = format!(
        "curl -s -w \"\\n%{{http_code}}\" --unix-socket {} -d @- http://x{path} <<END\n{body}\nEND\n",
        socket.display()
    );
    let output = as_user(fixture, MEMBER_UID, &line);
    let (response, status) = output.stdout.trim_end().rsplit_once('\n').unwrap_or_else(|| panic!("{output}"));
    (status.parse().unwrap(), serde_json::from_str(response).unwrap_or_else(|_| panic!("{output}")))
}

/// Spawns a process as `user` in new namespaces, with a fake binary mounted over `/usr/bin/id`.
fn spawn_with_fake_id(fixture: &TestHost, user: u32) -> Child {
    let script = "printf '#!/bin/sh\\necho fake\\n' > /tmp/id; chmod 755 /tmp/id; \
                  mount --bind /tmp/id /usr/bin/id; echo ready; exec sleep 100000";
    let unshare = format!("mount -t tmpfs tmpfs /tmp; {script}");
    let user = user.to_string();
    let args = ["--reuid", &user, "--regid", &user, "--clear-groups", "unshare", "-Urmn", "sh", "-c", &unshare];
    let mut command = fixture.host.command("setpriv", args);
    command.stdout(Stdio::piped());
    let mut child = fixture.host.spawn(command).unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "ready\n");
    child
}

/// Recursively lists the entries, except sockets, that grant any group or world permissions.
fn open_to_others(directory: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap().flatten() {
        let path = entry.path();
        let file = entry.path().symlink_metadata().unwrap();
        // Any client of the sockets reads the heartbeat, which has only the daemon's process ID and start time.
        if file.file_type().is_socket() || path.ends_with("trunkline.sock.heartbeat") {
            continue;
        }
        if file.permissions().mode() & 0o077 != 0 {
            found.push(format!("{:o} {}", file.permissions().mode(), path.display()));
        }
        // A sandbox's resolv.conf must be readable through its mount, so only its directory is private.
        if file.is_dir() && !path.ends_with("resolv") {
            found.extend(open_to_others(&path));
        }
    }
    found
}

#[test]
fn state_and_logs_are_readable_only_by_root() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    fixture.create("-o parent=eth0 --subnet 10.1.0.0/24 lan");
    let run = "umask 0; trunkline run -d --name web --net lan sh -c 'echo the password is hunter2; exec sleep 1000'";
    assert!(fixture.daemon.shell(run).unwrap().success());
    while fixture.ok("logs web") != "the password is hunter2" {}
    let run_dir = fixture.daemon.run_dir();
    assert_eq!(open_to_others(&run_dir), [""; 0]);
    assert_eq!(open_to_others(&fixture.daemon.state_dir()), [""; 0]);
    let listed =
        as_user(&fixture, UNPRIVILEGED_UID, &format!("ls {0}; cat {0}/log/* {0}/intents/*", run_dir.display()));
    assert_eq!(listed.stdout, "", "{listed}");
}

#[test]
fn users_can_target_only_their_own_processes() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    fixture.create("-o parent=eth0 --subnet 10.1.0.0/24 lan");
    chown(fixture.daemon.socket(), None, Some(MEMBER_UID)).unwrap();
    fixture.ok("run -d --name job --net lan sleep 100000");
    let job = fixture.json("ps --format json")[0].clone();
    // The user cannot refer to root's process by PID, path or name. Otherwise, `rm -f old-job` would kill it.
    let pid = &job["pid"];
    let (status, response) = post(&fixture, "/v1/sandboxes", &json!({"name": "old-job", "pid": pid}));
    assert_eq!(status, 403, "{response}");
    assert_eq!(response["code"], "permission_denied", "{response}");
    assert!(response["error"].as_str().unwrap().contains(&format!("process {pid}")), "{response}");
    for target in [json!({"pid": pid}), json!({"path": format!("/proc/{pid}/ns/net")}), json!({"sandbox": "job"})] {
        for verb in ["connect", "disconnect"] {
            let (status, response) = post(&fixture, &format!("/v1/networks/lan/{verb}"), &json!({"target": target}));
            assert_eq!(status, 403, "{verb} {target}: {response}");
        }
    }
    assert_eq!(post(&fixture, "/v1/sandboxes/job/exited", &json!({"code": 0})).0, 403);
    // The user cannot choose a log path, which root would later read or delete.
    let mut own = spawn_with_fake_id(&fixture, MEMBER_UID);
    let request = json!({"name": "web", "pid": own.id(), "log": "/etc/shadow"});
    assert_eq!(post(&fixture, "/v1/sandboxes", &request).0, 403);
    // The user can register their own process, but `exec` does not enter its mount namespace.
    let (status, response) = post(&fixture, "/v1/sandboxes", &json!({"name": "web", "pid": own.id()}));
    assert_eq!((status, &response["uid"]), (201, &json!(MEMBER_UID)), "{response}");
    let output = fixture.cli("exec web id -u");
    assert_eq!(output.stdout, "0\n", "{output}");
    assert!(output.stderr.contains("web has an untrusted mount namespace"), "{output}");
    assert_eq!(fixture.ok("rm -f web"), "web");
    own.wait().unwrap();
    assert_eq!(fixture.json("ps --format json")[0]["id"], job["id"]);
}

/// This attack needs no API access: any command started with `-u` can create its own mount namespace.
#[test]
fn exec_ignores_untrusted_mount_namespace() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    let script = "mount -t tmpfs tmpfs /tmp; printf \"#!/bin/sh\\necho fake\\n\" > /tmp/id; chmod 755 /tmp/id; \
                  mount --bind /tmp/id /usr/bin/id; echo ready; exec sleep 100000";
    let args = ["run", "-d", "--name", "web", "-u", "nobody", "unshare", "-Urm", "sh", "-c", script];
    let output = fixture.daemon.cli(args).unwrap();
    assert!(output.success(), "{output}");
    while fixture.ok("logs web") != "ready" {}
    assert_eq!(fixture.cli("exec web id -u").stdout, "0\n");
}

#[test]
fn unprivileged_command_inherits_no_secrets() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    let script = "trunkline run --rm -u nobody sh -c 'env; id; grep NoNewPrivs /proc/self/status; ls /proc/self/fd'";
    let run = format!("exec 7</etc/shadow; export HOME=/root TRUNKLINE_STORE_PASSWORD=sekrit; {script}");
    let output = fixture.daemon.shell(&run).unwrap();
    let lines: Vec<&str> = output.stdout.lines().collect();
    for line in ["HOME=/nonexistent", "USER=nobody", "LOGNAME=nobody", "SHELL=/usr/sbin/nologin", "NoNewPrivs:\t1"] {
        assert!(lines.contains(&line), "{line} in {output}");
    }
    assert!(lines.contains(&"uid=65534(nobody) gid=65534(nogroup) groups=65534(nogroup)"), "{output}");
    assert!(!output.stdout.contains("TRUNKLINE_"), "{output}");
    assert!(!lines.contains(&"7"), "{output}");
    // Commands that run as root do not inherit `TRUNKLINE_*` variables from `run` or `exec` either.
    let run = "export TRUNKLINE_STORE_PASSWORD=sekrit; trunkline run --rm env; trunkline run -d --name web sleep 1000; \
               trunkline exec web env; exec 7</etc/shadow; trunkline exec web ls /proc/self/fd";
    let output = fixture.daemon.shell(run).unwrap();
    assert!(output.success(), "{output}");
    assert!(output.stdout.contains("PATH="), "{output}");
    assert!(!output.stdout.contains("TRUNKLINE_"), "{output}");
    assert!(!output.stdout.lines().any(|line| line == "7"), "{output}");
    // Another user's command inherits only an allowlist of harmless variables.
    let run = "export PGPASSWORD=hunter2 SSH_AUTH_SOCK=/root/agent XDG_RUNTIME_DIR=/run/user/0 TERM=vt100 LC_TIME=C; \
               trunkline run -d --name env -u nobody sh -c 'env; echo end' >&2; trunkline run --rm -u nobody env";
    let foreground = fixture.daemon.shell(run).unwrap().stdout;
    while !fixture.ok("logs env").ends_with("\nend") {}
    let known = ["PATH", "TERM", "LANG", "LANGUAGE", "LC_TIME", "HOME", "SHELL", "USER", "LOGNAME", "PWD", "_"];
    for shown in [foreground, fixture.ok("logs env")] {
        let names = shown.lines().filter_map(|line| Some(line.split_once('=')?.0));
        let others: Vec<&str> = names.filter(|name| !known.contains(name) && !name.starts_with("LC_")).collect();
        assert!(others.is_empty(), "{others:?} in {shown}");
        assert!(shown.contains("TERM=vt100\n"), "{others:?} in {shown}");
    }
    // Variables set with `-e` are always passed.
    let output = fixture.daemon.shell("trunkline run --rm -u nobody -e HOME=/srv -e TRUNKLINE_X=1 env").unwrap();
    assert!(output.stdout.contains("HOME=/srv\n"), "{output}");
    assert!(output.stdout.contains("TRUNKLINE_X=1\n"), "{output}");
}

/// Defaulting to GID 0 would grant access to the API socket.
#[test]
fn unknown_uid_does_not_get_root_group() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    let try_socket = format!("id; test -w {} && echo open", fixture.daemon.socket().display());
    let output = fixture.daemon.cli(["run", "--rm", "-u", "4711", "sh", "-c", &try_socket]).unwrap();
    assert_eq!(output.stdout, "uid=4711 gid=4711 groups=4711\n", "{output}");
}

/// Adds a key to a new session keyring (ID -3, see keyctl(2)) and checks which commands can find it.
#[test]
fn unprivileged_command_cannot_read_root_keyring() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    let add = libc::SYS_add_key;
    let control = libc::SYS_keyctl;
    let join = libc::KEYCTL_JOIN_SESSION_KEYRING;
    let search = libc::KEYCTL_SEARCH;
    let key = "my ($type, $name, $text) = (q(user), q(trunkline-test), q(secret));";
    let find =
        format!("{key} print syscall({control}, {search}, -3, $type, $name, 0) > 0 ? qq(found\\n) : qq(none\\n)");
    let run = |flags: &str| {
        let line = format!(
            "perl -e '{key} syscall({control}, {join}, 0) > 0 && syscall({add}, $type, $name, $text, 6, -3) > 0 or \
             die $!; exec @ARGV' trunkline run --rm {flags} perl -e '{find}'"
        );
        fixture.daemon.shell(&line).unwrap()
    };
    let own = run("");
    let other = run("-u nobody");
    assert_eq!((own.stdout.as_str(), other.stdout.as_str()), ("found\n", "none\n"), "{own}{other}");
}

/// Runs `script` as root on a new pseudoterminal and returns the shell and the master side.
///
/// `$trunkline` is the binary under test.
fn spawn_on_terminal(fixture: &TestHost, script: &str) -> (Child, File) {
    // Reset SIGINT and SIGQUIT, which are inherited as ignored when the test runs as a background job.
    let args = ["--default-signal=INT,QUIT", "setsid", "--ctty", "--wait", "sh", "-c", script];
    let mut command = fixture.host.command("env", args);
    command.env("TRUNKLINE_SOCKET", fixture.daemon.socket()).env("trunkline", testkit::program().unwrap());
    let user = terminal::attach(&mut command);
    (fixture.host.spawn(command).unwrap(), user)
}

/// Reads up to `chunk_size` bytes at a time until `expected` appears, and returns everything read.
fn read_until(screen: &mut File, expected: &str, chunk_size: usize) -> String {
    let start = Instant::now();
    let mut observed = String::new();
    let mut buffer = vec![0; chunk_size];
    while !observed.contains(expected) {
        let last = observed.len().saturating_sub(200);
        assert!(start.elapsed() < Duration::from_secs(60), "no {expected:?} after {:?}", observed.get(last..));
        let count = screen.read(&mut buffer).unwrap();
        observed.push_str(&String::from_utf8_lossy(&buffer[..count]));
        if count == chunk_size {
            // Simulate a slow remote terminal.
            thread::sleep(Duration::from_millis(1));
        }
    }
    observed
}

/// The command writes output faster than root's terminal can display it.
#[test]
fn output_flood_does_not_block_input_or_signals() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    let script = "$trunkline run --rm -u nobody yes; echo \"exit code $?\"; $trunkline run --rm -u nobody --name two \
                  yes & read -r line; kill $!; wait $!; echo \"exit code $?\"";
    let (mut child, mut terminal) = spawn_on_terminal(&fixture, script);
    read_until(&mut terminal, "\ny\r", 1024);
    terminal.write_all(b"\x03").unwrap();
    read_until(&mut terminal, "exit code 130", 1024);
    read_until(&mut terminal, "\ny\r", 1024);
    terminal.write_all(b"\n").unwrap();
    read_until(&mut terminal, "exit code 143", 1024);
    assert!(child.wait().unwrap().success());
}

/// As with `docker run`, a command that is suspended or ignores signals holds the terminal until it is killed.
#[test]
fn stop_frees_terminal_from_unresponsive_command() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    let script = "$trunkline run --rm --name held -u nobody \
                  sh -c 'trap \"\" INT QUIT TERM; echo ready; kill -STOP $$'; echo \"exit code $?\"";
    let (mut child, mut terminal) = spawn_on_terminal(&fixture, script);
    read_until(&mut terminal, "ready", 1024);
    terminal.write_all(b"\x03").unwrap();
    fixture.ok("stop -t 0 held");
    read_until(&mut terminal, "exit code 137", 1024);
    assert!(child.wait().unwrap().success());
}

/// A terminal responds to `ESC [6n` by injecting input into its shell.
#[test]
fn logs_escape_control_sequences_on_terminal() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    let output = "printf \"\\033[6n\\033]0;owned\\007\\n\"; exec sleep 1000";
    assert!(fixture.daemon.cli(["run", "-d", "--name", "web", "-u", "nobody", "sh", "-c", output]).unwrap().success());
    while !fixture.cli("logs web").stdout.ends_with('\n') {}
    let (mut child, mut terminal) = spawn_on_terminal(&fixture, "$trunkline logs web; echo ended");
    assert_eq!(read_until(&mut terminal, "ended\r\n", 1024), "\\u{1b}[6n\\u{1b}]0;owned\\u{7}\r\nended\r\n");
    assert!(child.wait().unwrap().success());
    // Output is not escaped when stdout is not a terminal.
    assert_eq!(fixture.cli("logs web").stdout, "\u{1b}[6n\u{1b}]0;owned\u{7}\n");
}

/// Process arguments are world-readable. A command can hide its own, so the monitor must not expose a copy.
#[test]
fn monitor_hides_command_arguments() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    let args =
        ["run", "-d", "--name", "job", "-e", "PW=hunter2", "sh", "-c", "printf %s. \"$@\"; exec sleep 1000", "hunter2"];
    assert!(fixture.daemon.cli(args.iter().chain(&["", "two words\n"])).unwrap().success());
    // The command receives its arguments unchanged.
    while fixture.cli("logs job").stdout != ".two words\n." {}
    let pid = &fixture.json("ps --format json")[0]["pid"];
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let monitor = status.lines().find_map(|line| line.strip_prefix("PPid:\t")).unwrap();
    let arguments = fs::read_to_string(format!("/proc/{monitor}/cmdline")).unwrap();
    assert_eq!(arguments, "trunkline\0__monitor\0");
}

/// Otherwise, a user could redirect root's commands by naming an object after the ID of one of root's.
#[test]
fn names_that_resemble_ids_are_rejected() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    chown(fixture.daemon.socket(), None, Some(MEMBER_UID)).unwrap();
    let network = fixture.create("-o parent=eth0 --subnet 10.1.0.0/24 lan");
    fixture.ok("run -d --name job sleep 100000");
    let job = fixture.json("ps --format json")[0]["id"].as_str().unwrap().to_owned();
    let mut own = spawn_with_fake_id(&fixture, MEMBER_UID);
    for id in [&job[..12], &job] {
        let (status, response) = post(&fixture, "/v1/sandboxes", &json!({"name": id, "pid": own.id()}));
        assert!(status == 400, "{status} {response}");
        assert!(response["code"] == "invalid_argument", "{status} {response}");
    }
    for id in [&network[..12], &network] {
        let (status, response) = post(&fixture, "/v1/networks", &json!({"name": id, "driver": "macvlan"}));
        assert!(status == 400, "{status} {response}");
        assert!(response["code"] == "invalid_argument", "{status} {response}");
    }
    own.kill().unwrap();
    own.wait().unwrap();
}

/// The command injects input with `TIOCSTI` and leaves a child behind that keeps reading the terminal.
#[test]
fn unprivileged_command_cannot_access_root_terminal() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    let attack = "ioctl(STDIN, 0x5412, my $c = $_) for split //, qq(pushed\\n); print -t STDIN ? qq(terminal\\n) : \
                  qq(none\\n); print open(my $t, q(<), q(/dev/tty)) ? qq(tty\\n) : qq(no tty\\n); \
                  if (!fork) { $SIG{HUP} = q(IGNORE); <STDIN>; sleep 1000 }";
    let script = format!(
        "$trunkline run --rm -u nobody perl -e '{attack}'; echo ended; read -r line; echo \"root typed $line\""
    );
    let (mut child, mut keyboard) = spawn_on_terminal(&fixture, &script);
    let mut lines = BufReader::new(keyboard.try_clone().unwrap()).lines().map(|line| line.unwrap());
    let mut observed = Vec::new();
    loop {
        let line = lines.next().unwrap();
        observed.push(line.clone());
        if line == "ended" {
            break;
        }
    }
    assert!(observed.contains(&"terminal".into()), "expected a separate terminal: {observed:?}");
    assert!(observed.contains(&"tty".into()), "expected a separate terminal: {observed:?}");
    keyboard.write_all(b"secret\n").unwrap();
    let typed = lines.find(|line| line.starts_with("root typed")).unwrap();
    assert_eq!(typed, "root typed secret", "{observed:?}");
    assert!(child.wait().unwrap().success());
}

#[test]
fn public_socket_is_read_only_and_redacted() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    fixture.create("-o parent=eth0 --subnet 10.1.0.0/24 --label owner=hunter2 lan");
    fixture.ok("run -d --name web --net lan --ip 10.1.0.9 sleep 100000");
    let cli = |args: &str| as_user(&fixture, UNPRIVILEGED_UID, &format!("$trunkline {args}"));
    let status = cli("status --verbose");
    assert!(status.success(), "{status}");
    assert!(status.stdout.contains("Networks:    1"), "{status}");
    assert!(cli("network ls").stdout.contains(" lan "));
    assert!(cli("endpoint ls").stdout.contains("10.1.0.9/24"));
    for args in ["ps", "logs web", "events", "check", "gc", "network rm lan", "rm -f web", "store export", "run true"] {
        let rejected = cli(args);
        assert!(!rejected.success(), "{args}: {rejected}");
        assert!(rejected.stderr.contains("permission_denied"), "{args}: {rejected}");
    }
    // No route on the public socket exposes sensitive data.
    let public = fixture.daemon.run_dir().join("public.sock");
    assert_eq!(fs::metadata(&public).unwrap().permissions().mode() & 0o777, 0o666);
    let get = |path: &str| {
        let line = format!("curl -s -w \"\\n%{{http_code}}\" --unix-socket {} http://x{path}", public.display());
        let output = as_user(&fixture, UNPRIVILEGED_UID, &line).stdout;
        let (response, status) = output.rsplit_once('\n').unwrap();
        (status.parse::<u16>().unwrap(), response.to_owned())
    };
    let names = get("/v1/names");
    assert!(names.1.contains(r#""name":"web","network":"lan""#), "{names:?}");
    assert!(names.1.contains("10.1.0.9"), "{names:?}");
    for path in ["version", "status", "networks", "networks/lan", "endpoints", "names", "stats"] {
        let (status, response) = get(&format!("/v1/{path}"));
        assert_eq!(status, 200, "{path}: {response}");
        for secret in ["hunter2", "100000", "/run", "/proc", "sleep", "boot\":\"0", ".redb", "trunkline-lab"] {
            assert!(!response.contains(secret), "{path} exposes {secret}: {response}");
        }
    }
    assert!(get("/metrics").1.contains("trunkline_endpoints 1"));
    for path in ["sandboxes", "sandboxes/web", "events", "store/export", "parents", "hosts", "networks/lan/peers", "x"]
    {
        assert_eq!(get(&format!("/v1/{path}")).0, 403, "{path}");
    }
    for method in ["POST", "DELETE", "PUT"] {
        let line = format!("curl -s -X {method} --unix-socket {} http://x/v1/networks/lan", public.display());
        assert!(as_user(&fixture, UNPRIVILEGED_UID, &line).stdout.contains("permission_denied"), "{method}");
    }
    fixture.ok("network inspect lan");
}

/// Perl script that holds up to 1,100 connections that are idle, have incomplete headers or never read responses.
const HOLD: &str = "use IO::Socket::UNIX; $SIG{PIPE} = q(IGNORE); \
    for (1 .. 1100) { my $s = IO::Socket::UNIX->new(Peer => $ARGV[0], Timeout => 1) or last; push @all, $s; \
        my $n = $_ % 3; syswrite $s, qq(GET /v1/status HTTP/1.1\\r\\nX: ) if $n == 1; \
        syswrite $s, qq(GET /v1/names HTTP/1.1\\r\\nHost: x\\r\\n\\r\\n) x 1000 if $n == 2; } \
    $| = 1; print qq(held\\n); sleep 100000";

#[test]
fn connection_flood_does_not_block_other_users() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    chown(fixture.daemon.socket(), None, Some(MEMBER_UID)).unwrap();
    let hold = |user: u32, socket: &Path| {
        let user = user.to_string();
        let args = ["--reuid", &user, "--regid", &user, "--clear-groups", "perl", "-e", HOLD];
        let mut command = host.command("setpriv", args);
        command.arg(socket).stdout(Stdio::piped());
        let mut child = host.spawn(command).unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "held\n");
        child
    };
    let public = fixture.daemon.run_dir().join("public.sock");
    let mut holders = [hold(MEMBER_UID, &fixture.daemon.socket()), hold(UNPRIVILEGED_UID, &public)];
    // Use a timeout so that a regression fails instead of hanging.
    let in_time = |line: &str| fixture.daemon.shell(&format!("timeout 60 {line}")).unwrap();
    assert!(in_time("trunkline status").success());
    fixture.create("-o parent=eth0 --subnet 10.1.0.0/24 lan");
    // Other users can still use the public socket.
    let other = as_user(&fixture, UNPRIVILEGED_UID + 1, "timeout 60 $trunkline status");
    assert!(other.success(), "{other}");
    for holder in &mut holders {
        holder.kill().unwrap();
        holder.wait().unwrap();
    }
}

/// Perl script that holds idle connections to the metrics port.
const HOLD_PORT: &str = "use IO::Socket::INET; \
    for (1 .. 150) { push @all, IO::Socket::INET->new(PeerAddr => q(127.0.0.1:9100), Timeout => 1) or last; } \
    $| = 1; print qq(held\n); sleep 100000";

#[test]
fn metrics_connections_cannot_exhaust_descriptors() {
    let (_switch, host, _) = lan();
    let daemon = TestDaemon::start_with(&host, &["--metrics", "127.0.0.1:9100"]).unwrap();
    let fixture = TestHost { daemon, host: &host };
    let mut command = host.command("perl", ["-e", HOLD_PORT]);
    command.stdout(Stdio::piped());
    let mut holder = host.spawn(command).unwrap();
    let mut line = String::new();
    BufReader::new(holder.stdout.take().unwrap()).read_line(&mut line).unwrap();
    // This request is served even though it is queued behind the idle connections.
    let output = fixture.daemon.shell("curl -fsS --max-time 100 http://127.0.0.1:9100/metrics").unwrap();
    assert!(output.success(), "{output}");
    assert!(output.stdout.contains("trunkline_networks 0"), "{output}");
    let open = fs::read_dir(format!("/proc/{}/fd", fixture.daemon.pid().unwrap())).unwrap().count();
    assert!(open < 128, "{open} descriptors are open");
    holder.kill().unwrap();
    holder.wait().unwrap();
}

/// Perl script that opens more idle connections than the API socket serves at once. Unlike [`HOLD`], it sends no
/// requests, because answering them would make the test depend on how much CPU time the daemon gets.
const HOLD_IDLE: &str = "use IO::Socket::UNIX; \
    for (1 .. 1100) { my $s = IO::Socket::UNIX->new(Peer => $ARGV[0]) or die $!; push @all, $s; } \
    $| = 1; print qq(held\\n); sleep 100000";

/// The idle timeout also applies to root's connections.
#[test]
fn idle_connections_time_out() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    // The usual limit of 1,024 open files is too low for that many connections.
    let mut holder = testkit::command("prlimit")
        .args(["--nofile=2048", "perl", "-e", HOLD_IDLE])
        .arg(fixture.daemon.socket())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(holder.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "held\n");
    let output = fixture.daemon.shell("timeout 100 trunkline status").unwrap();
    holder.kill().unwrap();
    holder.wait().unwrap();
    assert!(output.success(), "{output}");
}

#[test]
fn cli_output_escapes_control_characters() {
    let (_switch, host, _) = lan();
    let fixture = setup(&host);
    let title = "\u{1b}]0;owned\u{7}\u{9b}2J";
    assert!(
        fixture.daemon.cli(["run", "-d", "--name", "web", "sh", "-c", "exec sleep 1000", title]).unwrap().success()
    );
    assert!(fixture.daemon.cli(["run", "-d", "--name", "two", title]).unwrap().stderr.contains("\\u{1b}]0;owned"));
    for args in [&["ps"][..], &["ps", "--format", "json"], &["ps", "--format", "{{.Command}}{{json .Command}}"]] {
        let output = fixture.daemon.cli(args).unwrap();
        assert!(!output.stdout.contains(|c: char| c.is_control() && c != '\n'), "{args:?}: {:?}", output.stdout);
    }
    assert_eq!(fixture.json("ps --format json")[0]["command"][3], title);
}
