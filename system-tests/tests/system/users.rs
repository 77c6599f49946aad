//! Other users of the host: what they may ask, and what they cannot read, name, type or hold up. Each test plays an
//! attack.

use crate::fixtures::site::{Site, lan};
use lab::{Host, Output, TestDaemon};
use rustix::pty::{OpenptFlags, grantpt, ioctl_tiocgptpeer, openpt, unlockpt};
use serde_json::{Value, json};
use std::fs::{self, File, Permissions};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::{FileTypeExt, PermissionsExt, chown};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// A user without any right here, and a member of the API socket's group.
const STRANGER: u32 = 54321;
const MEMBER: u32 = 12345;

/// A daemon whose sockets others can reach; the lab's directory lets nobody in.
fn site(host: &Host) -> Site<'_> {
    let site = Site::start(host);
    let open = Permissions::from_mode(0o711);
    fs::set_permissions(site.daemon.run_dir().parent().unwrap(), open).unwrap();
    site
}

/// A line of a shell as this user, who has no group but his own. `$trunkline` is the program under test.
fn as_user(site: &Site, user: u32, line: &str) -> Output {
    // Opened as root: the program may lie where only root can go.
    let line = format!(
        "exec 9<\"$(readlink -f \"$(command -v trunkline)\")\"; export trunkline=/proc/self/fd/9; \
         exec setpriv --reuid {user} --regid {user} --clear-groups --inh-caps=-all --bounding-set=-all sh -c '{line}'"
    );
    site.daemon.shell(&line).unwrap()
}

/// POST as a member of the socket's group: the status, and the answer.
fn post(site: &Site, path: &str, body: &Value) -> (u16, Value) {
    let socket = site.daemon.socket();
    let line = format!(
        "curl -s -w \"\\n%{{http_code}}\" --unix-socket {} -d @- http://x{path} <<END\n{body}\nEND\n",
        socket.display()
    );
    let output = as_user(site, MEMBER, &line);
    let (answer, status) = output.stdout.trim_end().rsplit_once('\n').unwrap_or_else(|| panic!("{output}"));
    (status.parse().unwrap(), serde_json::from_str(answer).unwrap_or_else(|_| panic!("{output}")))
}

/// A process of this user's, in namespaces of his own, in which his program stands in the place of `id`.
fn prepared(site: &Site, user: u32) -> Child {
    let script = "printf '#!/bin/sh\\necho fake\\n' > /tmp/id; chmod 755 /tmp/id; \
                  mount --bind /tmp/id /usr/bin/id; echo ready; exec sleep 100000";
    let unshare = format!("mount -t tmpfs tmpfs /tmp; {script}");
    let user = user.to_string();
    let words = ["--reuid", &user, "--regid", &user, "--clear-groups", "unshare", "-Urmn", "sh", "-c", &unshare];
    let mut command = site.host.command("setpriv", words);
    command.stdout(Stdio::piped());
    let mut child = site.host.spawn(command).unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "ready\n");
    child
}

/// All below a directory that others may read, write or enter, but for sockets.
fn open_to_others(directory: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap().flatten() {
        let (path, file) = (entry.path(), entry.path().symlink_metadata().unwrap());
        if file.file_type().is_socket() {
            continue;
        }
        if file.permissions().mode() & 0o077 != 0 {
            found.push(format!("{:o} {}", file.permissions().mode(), path.display()));
        }
        if file.is_dir() {
            found.extend(open_to_others(&path));
        }
    }
    found
}

#[test]
fn what_commands_are_and_print_is_for_root_alone() {
    let (_switch, host, _) = lan();
    let mut site = site(&host);
    site.create("-o parent=eth0 --subnet 10.1.0.0/24 lan");
    let run = "umask 0; trunkline run -d --name web --net lan sh -c 'echo the password is hunter2; exec sleep 1000'";
    assert!(site.daemon.shell(run).unwrap().success());
    while site.ok("logs web") != "the password is hunter2" {}
    let run_dir = site.daemon.run_dir();
    assert_eq!(open_to_others(&run_dir), [""; 0]);
    assert_eq!(open_to_others(&site.daemon.state_dir()), [""; 0]);
    let listed = as_user(&site, STRANGER, &format!("ls {0}; cat {0}/log/* {0}/intents/*", run_dir.display()));
    assert_eq!(listed.stdout, "", "{listed}");
    // What an earlier version left open is closed at the start.
    for directory in ["log", "intents", "exit"] {
        fs::set_permissions(run_dir.join(directory), Permissions::from_mode(0o755)).unwrap();
        for file in fs::read_dir(run_dir.join(directory)).unwrap().flatten() {
            fs::set_permissions(file.path(), Permissions::from_mode(0o644)).unwrap();
        }
    }
    site.daemon.restart().unwrap();
    assert_eq!(open_to_others(&run_dir), [""; 0]);
}

#[test]
fn others_name_their_own_processes_only() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    site.create("-o parent=eth0 --subnet 10.1.0.0/24 lan");
    chown(site.daemon.socket(), None, Some(MEMBER)).unwrap();
    site.ok("run -d --name job --net lan sleep 100000");
    let job = site.json("ps --format json")[0].clone();
    // Root's process, by its pid, its path and its name: `rm -f old-job` would end it.
    let pid = &job["pid"];
    let (status, answer) = post(&site, "/v1/sandboxes", &json!({"name": "old-job", "pid": pid}));
    assert_eq!(status, 403, "{answer}");
    assert_eq!(answer["code"], "permission_denied", "{answer}");
    assert!(answer["error"].as_str().unwrap().contains(&format!("process {pid}")), "{answer}");
    for target in [json!({"pid": pid}), json!({"path": format!("/proc/{pid}/ns/net")}), json!({"sandbox": "job"})] {
        for verb in ["connect", "disconnect"] {
            let (status, answer) = post(&site, &format!("/v1/networks/lan/{verb}"), &json!({"target": target}));
            assert_eq!(status, 403, "{verb} {target}: {answer}");
        }
    }
    assert_eq!(post(&site, "/v1/sandboxes/job/exited", &json!({"code": 0})).0, 403);
    // A log that root would read, or remove.
    let mut own = prepared(&site, MEMBER);
    let request = json!({"name": "web", "pid": own.id(), "log": "/etc/shadow"});
    assert_eq!(post(&site, "/v1/sandboxes", &request).0, 403);
    // His own process he may name; root enters its network, and no file of his.
    let (status, answer) = post(&site, "/v1/sandboxes", &json!({"name": "web", "pid": own.id()}));
    assert_eq!((status, &answer["uid"]), (201, &json!(MEMBER)), "{answer}");
    let output = site.cli("exec web id -u");
    assert_eq!(output.stdout, "0\n", "{output}");
    assert!(output.stderr.contains("web has an untrusted mount namespace"), "{output}");
    assert_eq!(site.ok("rm -f web"), "web");
    own.wait().unwrap();
    assert_eq!(site.json("ps --format json")[0]["id"], job["id"]);
}

/// It needs no member of the group: a command that runs as another user can do the same.
#[test]
fn a_command_cannot_change_the_programs_that_exec_runs() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    let script = "mount -t tmpfs tmpfs /tmp; printf \"#!/bin/sh\\necho fake\\n\" > /tmp/id; chmod 755 /tmp/id; \
                  mount --bind /tmp/id /usr/bin/id; echo ready; exec sleep 100000";
    let words = ["run", "-d", "--name", "web", "-u", "nobody", "unshare", "-Urm", "sh", "-c", script];
    let output = site.daemon.cli(words).unwrap();
    assert!(output.success(), "{output}");
    while site.ok("logs web") != "ready" {}
    assert_eq!(site.cli("exec web id -u").stdout, "0\n");
}

#[test]
fn another_users_command_has_nothing_of_roots() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    let see = "trunkline run --rm -u nobody sh -c 'env; id; grep NoNewPrivs /proc/self/status; ls /proc/self/fd'";
    let run = format!("exec 7</etc/shadow; export HOME=/root TRUNKLINE_STORE_PASSWORD=sekrit; {see}");
    let output = site.daemon.shell(&run).unwrap();
    let lines: Vec<&str> = output.stdout.lines().collect();
    for line in ["HOME=/nonexistent", "USER=nobody", "LOGNAME=nobody", "SHELL=/usr/sbin/nologin", "NoNewPrivs:\t1"] {
        assert!(lines.contains(&line), "{line} in {output}");
    }
    assert!(lines.contains(&"uid=65534(nobody) gid=65534(nogroup) groups=65534(nogroup)"), "{output}");
    assert!(!output.stdout.contains("TRUNKLINE_") && !lines.contains(&"7"), "{output}");
    // Nor has root's own command the daemon's settings, by `run` or by `exec`.
    let run = "export TRUNKLINE_STORE_PASSWORD=sekrit; trunkline run --rm env; trunkline run -d --name web sleep 1000; \
               trunkline exec web env; exec 7</etc/shadow; trunkline exec web ls /proc/self/fd";
    let output = site.daemon.shell(run).unwrap();
    assert!(output.success() && output.stdout.contains("PATH="), "{output}");
    assert!(!output.stdout.contains("TRUNKLINE_") && !output.stdout.lines().any(|line| line == "7"), "{output}");
    // Of root's environment there is what any user may know, and nothing else: neither passwords nor an agent's socket.
    let run = "export PGPASSWORD=hunter2 SSH_AUTH_SOCK=/root/agent XDG_RUNTIME_DIR=/run/user/0 TERM=vt100 LC_TIME=C; \
               trunkline run -d --name env -u nobody sh -c 'env; echo end' >&2; trunkline run --rm -u nobody env";
    let foreground = site.daemon.shell(run).unwrap().stdout;
    while !site.ok("logs env").ends_with("\nend") {}
    let known = ["PATH", "TERM", "LANG", "LANGUAGE", "LC_TIME", "HOME", "SHELL", "USER", "LOGNAME", "PWD", "_"];
    for shown in [foreground, site.ok("logs env")] {
        let names = shown.lines().filter_map(|line| Some(line.split_once('=')?.0));
        let others: Vec<&str> = names.filter(|name| !known.contains(name) && !name.starts_with("LC_")).collect();
        assert!(others.is_empty() && shown.contains("TERM=vt100\n"), "{others:?} in {shown}");
    }
    // What is asked for by name is given.
    let output = site.daemon.shell("trunkline run --rm -u nobody -e HOME=/srv -e TRUNKLINE_X=1 env").unwrap();
    assert!(output.stdout.contains("HOME=/srv\n") && output.stdout.contains("TRUNKLINE_X=1\n"), "{output}");
}

/// The API's socket is open to root's group.
#[test]
fn a_user_without_an_entry_is_not_in_roots_group() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    let try_socket = format!("id; test -w {} && echo open", site.daemon.socket().display());
    let output = site.daemon.cli(["run", "--rm", "-u", "4711", "sh", "-c", &try_socket]).unwrap();
    assert_eq!(output.stdout, "uid=4711 gid=4711 groups=4711\n", "{output}");
}

/// keyctl(2), by its numbers: a key in a fresh session keyring (-3), which commands inherit, and who finds it there.
#[test]
fn another_users_command_does_not_get_roots_keys() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    let (add, control) = (libc::SYS_add_key, libc::SYS_keyctl);
    let (join, search) = (libc::KEYCTL_JOIN_SESSION_KEYRING, libc::KEYCTL_SEARCH);
    let key = "my ($type, $name, $text) = (q(user), q(trunkline-test), q(secret));";
    let find =
        format!("{key} print syscall({control}, {search}, -3, $type, $name, 0) > 0 ? qq(found\\n) : qq(none\\n)");
    let run = |flags: &str| {
        let line = format!(
            "perl -e '{key} syscall({control}, {join}, 0) > 0 && syscall({add}, $type, $name, $text, 6, -3) > 0 or \
             die $!; exec @ARGV' trunkline run --rm {flags} perl -e '{find}'"
        );
        site.daemon.shell(&line).unwrap()
    };
    let (own, other) = (run(""), run("-u nobody"));
    assert_eq!((own.stdout.as_str(), other.stdout.as_str()), ("found\n", "none\n"), "{own}{other}");
}

/// Root's shell on a terminal, and root's side of that: keyboard and screen. `$trunkline` is the program under test.
fn at_terminal(site: &Site, script: &str) -> (Child, File) {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let user = openpt(flags).unwrap();
    grantpt(&user).unwrap();
    unlockpt(&user).unwrap();
    let shell = ioctl_tiocgptpeer(&user, flags).unwrap();
    // A shell's background jobs ignore Ctrl-C, and so does all that they start: this test may be one of them.
    let words = ["--default-signal=INT,QUIT", "setsid", "--ctty", "--wait", "sh", "-c", script];
    let mut command = site.host.command("env", words);
    command.env("TRUNKLINE_SOCKET", site.daemon.socket()).env("trunkline", lab::program().unwrap());
    command.stdin(shell.try_clone().unwrap()).stdout(shell.try_clone().unwrap()).stderr(shell);
    (site.host.spawn(command).unwrap(), File::from(user))
}

/// Reads, so much at once, until this has been on the screen; all that was.
fn see(screen: &mut File, expected: &str, at_once: usize) -> String {
    let begun = Instant::now();
    let (mut seen, mut buffer) = (String::new(), vec![0; at_once]);
    while !seen.contains(expected) {
        let last = seen.len().saturating_sub(200);
        assert!(begun.elapsed() < Duration::from_secs(60), "no {expected:?} after {:?}", seen.get(last..));
        let count = screen.read(&mut buffer).unwrap();
        seen.push_str(&String::from_utf8_lossy(&buffer[..count]));
        if count == at_once {
            // As slow as a terminal far away.
            thread::sleep(Duration::from_millis(1));
        }
    }
    seen
}

/// It writes faster than root's terminal shows.
#[test]
fn another_users_command_does_not_drown_roots_keys_and_signals() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    let script = "$trunkline run --rm -u nobody yes; echo \"ended by $?\"; $trunkline run --rm -u nobody --name two \
                  yes & read -r line; kill $!; wait $!; echo \"ended by $?\"";
    let (mut child, mut terminal) = at_terminal(&site, script);
    see(&mut terminal, "\ny\r", 1024);
    terminal.write_all(b"\x03").unwrap();
    see(&mut terminal, "ended by 130", 1024);
    see(&mut terminal, "\ny\r", 1024);
    terminal.write_all(b"\n").unwrap();
    see(&mut terminal, "ended by 143", 1024);
    assert!(child.wait().unwrap().success());
}

/// As with `docker run`, a command that is stopped or ignores signals has the keyboard until somebody ends it.
#[test]
fn stop_frees_roots_terminal_from_a_command_that_hears_nothing() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    let script = "$trunkline run --rm --name held -u nobody \
                  sh -c 'trap \"\" INT QUIT TERM; echo begun; kill -STOP $$'; echo \"ended by $?\"";
    let (mut child, mut terminal) = at_terminal(&site, script);
    see(&mut terminal, "begun", 1024);
    terminal.write_all(b"\x03").unwrap();
    site.ok("stop -t 0 held");
    see(&mut terminal, "ended by 137", 1024);
    assert!(child.wait().unwrap().success());
}

/// A terminal answers ESC [6n by typing into the shell that it belongs to.
#[test]
fn another_users_output_commands_no_terminal_by_logs() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    let output = "printf \"\\033[6n\\033]0;owned\\007\\n\"; exec sleep 1000";
    assert!(site.daemon.cli(["run", "-d", "--name", "web", "-u", "nobody", "sh", "-c", output]).unwrap().success());
    while !site.cli("logs web").stdout.ends_with('\n') {}
    let (mut child, mut terminal) = at_terminal(&site, "$trunkline logs web; echo ended");
    assert_eq!(see(&mut terminal, "ended\r\n", 1024), "\\u{1b}[6n\\u{1b}]0;owned\\u{7}\r\nended\r\n");
    assert!(child.wait().unwrap().success());
    // A file gets what was printed.
    assert_eq!(site.cli("logs web").stdout, "\u{1b}[6n\u{1b}]0;owned\u{7}\n");
}

/// Everybody may read the arguments of every process. The command may hide its own; its monitor shows none.
#[test]
fn the_monitor_shows_no_arguments() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    let words =
        ["run", "-d", "--name", "job", "-e", "PW=hunter2", "sh", "-c", "printf %s. \"$@\"; exec sleep 1000", "hunter2"];
    assert!(site.daemon.cli(words.iter().chain(&["", "two words\n"])).unwrap().success());
    // They arrive as they are.
    while site.cli("logs job").stdout != ".two words\n." {}
    let pid = &site.json("ps --format json")[0]["pid"];
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let monitor = status.lines().find_map(|line| line.strip_prefix("PPid:\t")).unwrap();
    let arguments = fs::read_to_string(format!("/proc/{monitor}/cmdline")).unwrap();
    assert_eq!(arguments, "trunkline\0__monitor\0");
}

/// Root types another sandbox's identifier, and would mean the member's.
#[test]
fn nobody_names_his_own_like_roots() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    chown(site.daemon.socket(), None, Some(MEMBER)).unwrap();
    let network = site.create("-o parent=eth0 --subnet 10.1.0.0/24 lan");
    site.ok("run -d --name job sleep 100000");
    let job = site.json("ps --format json")[0]["id"].as_str().unwrap().to_owned();
    let mut own = prepared(&site, MEMBER);
    for id in [&job[..12], &job] {
        let (status, answer) = post(&site, "/v1/sandboxes", &json!({"name": id, "pid": own.id()}));
        assert!(status == 400 && answer["code"] == "invalid_argument", "{status} {answer}");
    }
    for id in [&network[..12], &network] {
        let (status, answer) = post(&site, "/v1/networks", &json!({"name": id, "driver": "macvlan"}));
        assert!(status == 400 && answer["code"] == "invalid_argument", "{status} {answer}");
    }
    own.kill().unwrap();
    own.wait().unwrap();
}

/// Root types a command for another user into his terminal; that one types into the same terminal (TIOCSTI), and leaves
/// somebody behind who goes on reading it.
#[test]
fn another_users_command_does_not_get_roots_terminal() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    let attack = "ioctl(STDIN, 0x5412, my $c = $_) for split //, qq(pushed\\n); print -t STDIN ? qq(terminal\\n) : \
                  qq(none\\n); print open(my $t, q(<), q(/dev/tty)) ? qq(tty\\n) : qq(no tty\\n); \
                  if (!fork) { $SIG{HUP} = q(IGNORE); <STDIN>; sleep 1000 }";
    let script = format!(
        "$trunkline run --rm -u nobody perl -e '{attack}'; echo ended; read -r line; echo \"root typed $line\""
    );
    let (mut child, mut keyboard) = at_terminal(&site, &script);
    let mut lines = BufReader::new(keyboard.try_clone().unwrap()).lines().map(|line| line.unwrap());
    let mut seen = Vec::new();
    loop {
        let line = lines.next().unwrap();
        seen.push(line.clone());
        if line == "ended" {
            break;
        }
    }
    assert!(seen.contains(&"terminal".into()) && seen.contains(&"tty".into()), "it has one of its own: {seen:?}");
    keyboard.write_all(b"secret\n").unwrap();
    let typed = lines.find(|line| line.starts_with("root typed")).unwrap();
    assert_eq!(typed, "root typed secret", "{seen:?}");
    assert!(child.wait().unwrap().success());
}

#[test]
fn everybody_may_see_names_and_nothing_more() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    site.create("-o parent=eth0 --subnet 10.1.0.0/24 --label owner=hunter2 lan");
    site.ok("run -d --name web --net lan --ip 10.1.0.9 sleep 100000");
    let ask = |words: &str| as_user(&site, STRANGER, &format!("$trunkline {words}"));
    let status = ask("status");
    assert!(status.success() && status.stdout.contains("Networks:    1"), "{status}");
    assert!(ask("network ls").stdout.contains(" lan "));
    assert!(ask("endpoint ls").stdout.contains("10.1.0.9/24"));
    for words in ["ps", "logs web", "events", "check", "gc", "network rm lan", "rm -f web", "store export", "run true"]
    {
        let refused = ask(words);
        assert!(!refused.success() && refused.stderr.contains("permission_denied"), "{words}: {refused}");
    }
    // All that is served, and nothing in it that is not for everybody.
    let public = site.daemon.run_dir().join("public.sock");
    assert_eq!(fs::metadata(&public).unwrap().permissions().mode() & 0o777, 0o666);
    let get = |path: &str| {
        let line = format!("curl -s -w \"\\n%{{http_code}}\" --unix-socket {} http://x{path}", public.display());
        let output = as_user(&site, STRANGER, &line).stdout;
        let (answer, status) = output.rsplit_once('\n').unwrap();
        (status.parse::<u16>().unwrap(), answer.to_owned())
    };
    let names = get("/v1/names");
    assert!(names.1.contains(r#""name":"web","network":"lan""#) && names.1.contains("10.1.0.9"), "{names:?}");
    for path in ["version", "status", "networks", "networks/lan", "endpoints", "names"] {
        let (status, answer) = get(&format!("/v1/{path}"));
        assert_eq!(status, 200, "{path}: {answer}");
        for secret in ["hunter2", "100000", "/run", "/proc", "sleep", "boot\":\"0", ".redb", "trunkline-lab"] {
            assert!(!answer.contains(secret), "{path} tells {secret}: {answer}");
        }
    }
    assert!(get("/metrics").1.contains("trunkline_endpoints 1"));
    for path in ["sandboxes", "sandboxes/web", "events", "store/export", "parents", "hosts", "networks/lan/peers", "x"]
    {
        assert_eq!(get(&format!("/v1/{path}")).0, 403, "{path}");
    }
    for method in ["POST", "DELETE", "PUT"] {
        let line = format!("curl -s -X {method} --unix-socket {} http://x/v1/networks/lan", public.display());
        assert!(as_user(&site, STRANGER, &line).stdout.contains("permission_denied"), "{method}");
    }
    site.ok("network inspect lan");
}

/// Opens connections, as many as it may, and holds them: with nothing sent, a head that never ends, an answer unread.
const HOLD: &str = "use IO::Socket::UNIX; $SIG{PIPE} = q(IGNORE); \
    for (1 .. 1100) { my $s = IO::Socket::UNIX->new(Peer => $ARGV[0], Timeout => 1) or last; push @all, $s; \
        my $n = $_ % 3; syswrite $s, qq(GET /v1/status HTTP/1.1\\r\\nX: ) if $n == 1; \
        syswrite $s, qq(GET /v1/names HTTP/1.1\\r\\nHost: x\\r\\n\\r\\n) x 1000 if $n == 2; } \
    $| = 1; print qq(held\\n); sleep 100000";

#[test]
fn others_cannot_hold_up_root() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    chown(site.daemon.socket(), None, Some(MEMBER)).unwrap();
    let hold = |user: u32, socket: &Path| {
        let user = user.to_string();
        let words = ["--reuid", &user, "--regid", &user, "--clear-groups", "perl", "-e", HOLD];
        let mut command = host.command("setpriv", words);
        command.arg(socket).stdout(Stdio::piped());
        let mut child = host.spawn(command).unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "held\n");
        child
    };
    let public = site.daemon.run_dir().join("public.sock");
    let mut holders = [hold(MEMBER, &site.daemon.socket()), hold(STRANGER, &public)];
    // With a limit, for it would wait for ever.
    let in_time = |line: &str| site.daemon.shell(&format!("timeout 60 {line}")).unwrap();
    assert!(in_time("trunkline status").success());
    site.create("-o parent=eth0 --subnet 10.1.0.0/24 lan");
    // Nor another user, on the socket that is for all.
    let other = as_user(&site, STRANGER + 1, "timeout 60 $trunkline status");
    assert!(other.success(), "{other}");
    for holder in &mut holders {
        holder.kill().unwrap();
        holder.wait().unwrap();
    }
}

/// Holds connections to the port for metrics.
const HOLD_PORT: &str = "use IO::Socket::INET; \
    for (1 .. 150) { push @all, IO::Socket::INET->new(PeerAddr => q(127.0.0.1:9100), Timeout => 1) or last; } \
    $| = 1; print qq(held\n); sleep 100000";

#[test]
fn who_asks_for_metrics_leaves_the_api_its_descriptors() {
    let (_switch, host, _) = lan();
    let daemon = TestDaemon::start_with(&host, &["--metrics", "127.0.0.1:9100"]).unwrap();
    let site = Site { daemon, host: &host };
    let mut command = host.command("perl", ["-e", HOLD_PORT]);
    command.stdout(Stdio::piped());
    let mut holder = host.spawn(command).unwrap();
    let mut line = String::new();
    BufReader::new(holder.stdout.take().unwrap()).read_line(&mut line).unwrap();
    // It is answered after those that came before, who do not ask.
    let output = site.daemon.shell("curl -fsS --max-time 100 http://127.0.0.1:9100/metrics").unwrap();
    assert!(output.success() && output.stdout.contains("trunkline_networks 0"), "{output}");
    let open = fs::read_dir(format!("/proc/{}/fd", site.daemon.pid().unwrap())).unwrap().count();
    assert!(open < 128, "{open} descriptors are open");
    holder.kill().unwrap();
    holder.wait().unwrap();
}

/// Root himself may forget connections, too.
#[test]
fn idle_connections_end() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    let mut holder =
        Command::new("perl").args(["-e", HOLD]).arg(site.daemon.socket()).stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(holder.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let output = site.daemon.shell("timeout 100 trunkline status").unwrap();
    holder.kill().unwrap();
    holder.wait().unwrap();
    assert!(output.success(), "{output}");
}

#[test]
fn nobodys_text_commands_roots_terminal() {
    let (_switch, host, _) = lan();
    let site = site(&host);
    let title = "\u{1b}]0;owned\u{7}\u{9b}2J";
    assert!(site.daemon.cli(["run", "-d", "--name", "web", "sh", "-c", "exec sleep 1000", title]).unwrap().success());
    assert!(site.daemon.cli(["run", "-d", "--name", "two", title]).unwrap().stderr.contains("\\u{1b}]0;owned"));
    for words in [&["ps"][..], &["ps", "--format", "json"], &["ps", "--format", "{{.Command}}{{json .Command}}"]] {
        let output = site.daemon.cli(words).unwrap();
        assert!(!output.stdout.contains(|c: char| c.is_control() && c != '\n'), "{words:?}: {:?}", output.stdout);
    }
    assert_eq!(site.json("ps --format json")[0]["command"][3], title);
}
