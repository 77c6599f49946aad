//! Types the README's examples into `cargo xtask demo --shell`, through a terminal.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use regex::Regex;
use tempfile::TempDir;
use testkit::{Host, until, wait_for};

use super::markdown::{self, Action};
use super::{read, readme_between};
use crate::fixtures::{bin_dir, terminal};

/// The demo, and the user's side of its terminal.
struct Demo {
    process: Child,
    terminal: File,
    /// The machine that the shell is on.
    machine: String,
    temporary_files: TempDir,
}

impl Demo {
    /// Starts the demo, and returns it with the text before its first prompt.
    fn start() -> (Self, String) {
        let temporary_files = TempDir::new().unwrap();
        let mut command = Command::new("setsid");
        command.arg("--ctty").arg(bin_dir().join("trunkline-demo")).arg("shell").env("TMPDIR", temporary_files.path());
        let terminal = terminal::attach(&mut command);
        rustix::io::ioctl_fionbio(&terminal, true).unwrap();
        let process = command.spawn().unwrap();
        // The command holds the other side of the terminal open, which would hide an early exit of the demo.
        drop(command);

        let mut demo = Self { process, terminal, machine: "host1".to_owned(), temporary_files };
        let banner = demo.read_until_prompt();
        (demo, banner)
    }

    fn press(&mut self, keys: &str) {
        self.terminal.write_all(keys.as_bytes()).unwrap();
    }

    /// Reads until the screen ends with `end`, and returns the new text before that, without control sequences.
    fn read_until(&mut self, end: &str) -> String {
        let control_sequence = Regex::new(r"\x1b\[[0-9;?]*[a-zA-Z]|\r").unwrap();
        let mut bytes = Vec::new();
        wait_for(&format!("the terminal shows {end:?}"), || {
            let known = bytes.len();
            let error = self.terminal.read_to_end(&mut bytes).unwrap_err();
            print!("{}", String::from_utf8_lossy(&bytes[known..]));
            assert_eq!(error.kind(), ErrorKind::WouldBlock, "the demo has exited");
            control_sequence.replace_all(&String::from_utf8_lossy(&bytes), "").strip_suffix(end).map(str::to_owned)
        })
    }

    fn read_until_prompt(&mut self) -> String {
        self.read_until(&format!("root@{}:~# ", self.machine))
    }

    fn goto(&mut self, machine: &str) {
        self.press(&format!("goto {machine}\n"));
        machine.clone_into(&mut self.machine);
        self.read_until_prompt();
    }

    /// Types one command, and returns its output if it succeeds.
    fn try_run(&mut self, command: &str) -> Option<String> {
        self.press(&format!("{command}\n"));
        let output = self.read_until_prompt();
        self.press("echo status $?\n");
        self.read_until_prompt().ends_with("status 0\n").then_some(output)
    }

    fn run(&mut self, command: &str) -> String {
        self.try_run(command).unwrap_or_else(|| panic!("`{command}` failed on {}", self.machine))
    }

    /// Types the README's examples, except for the commands that build and install Trunkline.
    fn type_examples(&mut self, has_trunk: bool) {
        let examples = readme_between("## How to use it", "## Should you use it?");
        let mut printed = String::new();
        for block in markdown::parse(&examples).unwrap() {
            match block.hosts[0].as_str() {
                "trunk" if has_trunk => self.goto("host1"),
                "trunk" => continue,
                machine => self.goto(machine),
            }
            for action in block.actions {
                let Action::Run { script, expected } = action else { panic!("the examples need a file") };
                let mut output = String::new();
                for command in markdown::complete_abbreviations(&script, &printed).replace("\\\n", "").lines() {
                    if block.retry {
                        output += &wait_for(command, || self.try_run(command));
                    } else {
                        output += &self.run(command);
                    }
                }
                // A terminal also shows the command itself, progress and warnings.
                assert!(markdown::output_matches(&format!("...{expected}..."), &output), "expected:\n{expected}");
                printed += &output;
            }
        }
    }

    /// Ends the demo with `leave`, which returns the terminal if it stays open. Asserts that nothing is left.
    fn end(mut self, leave: impl FnOnce(File) -> Option<File>) {
        let processes = descendants(self.process.id());
        let is_dockerd = |process: &&PathBuf| fs::read(process.join("comm")).is_ok_and(|name| name == b"dockerd\n");
        assert_eq!(processes.iter().filter(is_dockerd).count(), 2);
        assert_eq!(count_cgroups(self.process.id()), 4);
        assert_ne!(fs::read_dir(&self.temporary_files).unwrap().count(), 0);

        let _terminal = leave(self.terminal);
        assert!(wait_for("the demo exits", || self.process.try_wait().unwrap()).success());
        for process in processes {
            // A zombie has no root directory.
            until!(!process.join("root").exists());
        }
        assert_eq!(count_cgroups(self.process.id()), 0);
        assert_eq!(fs::read_dir(&self.temporary_files).unwrap().count(), 0);
    }
}

/// Returns the directories in /proc of all processes below `pid`.
fn descendants(pid: u32) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for thread in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
        for child in fs::read_to_string(thread.path().join("children")).unwrap_or_default().split_whitespace() {
            found.push(Path::new("/proc").join(child));
            found.extend(descendants(child.parse().unwrap()));
        }
    }
    found
}

/// Counts the cgroups of the machines that the process `pid` has booted.
fn count_cgroups(pid: u32) -> usize {
    let host = Host::new("observer").unwrap();
    host.run("sh", ["-c", &testkit::cgroup2_mount_command("/run")]).unwrap();
    let listing = host.run("ls", ["/run"]).unwrap().stdout;
    listing.lines().filter(|name| name.starts_with("trunkline-") && name.contains(&format!("-{pid}-"))).count()
}

fn kernel_has_trunk() -> bool {
    let script = "ip link add eth0 type veth
        ip link add link eth0 name eth0.5 type vlan id 5
        ip link add link eth0.5 name ipvlan0 type ipvlan";
    Host::new("scratch").unwrap().output("sh", ["-ec", script]).unwrap().success()
}

#[test]
fn readme_examples_work_and_exit_removes_everything() {
    let has_trunk = kernel_has_trunk();
    let (mut demo, banner) = Demo::start();
    assert_eq!(banner.contains("skip the trunk example"), !has_trunk);

    demo.type_examples(has_trunk);
    demo.goto("host1");
    let guide = read("docs/guides/setup.md");
    let (compose_file, _) = guide.split_once("```yaml\n").unwrap().1.split_once("```").unwrap();
    demo.run(&format!("printf '{}' >compose.yaml; sudo docker compose up -d", compose_file.replace('\n', "\\n")));

    demo.goto("laptop");
    until!(demo.try_run("curl -fm 5 http://homeassistant.local").is_some());
    until!(demo.try_run("curl -m 5 http://jellyfin.local/health").is_some_and(|page| page.contains("Healthy")));
    for host in ["host1", "host2"] {
        demo.goto(host);
        assert!(!demo.run("trunkline check").contains("Not tested"));
    }
    demo.end(|mut terminal| {
        terminal.write_all(b"exit\n").unwrap();
        Some(terminal)
    });
}

#[test]
fn containers_are_interactive_and_closing_the_terminal_removes_everything() {
    let (mut demo, _) = Demo::start();
    assert_eq!(demo.try_run("goto nowhere"), None);
    demo.run("sudo vi --help");

    // Ctrl-C must end only the command.
    demo.press("sh -c 'echo started; exec sleep 999'\n");
    demo.read_until("started\n");
    demo.press("\x03");
    demo.read_until_prompt();

    demo.press("docker run -it alpine\n");
    demo.read_until(" # ");
    demo.end(|_| None);
}

#[test]
fn machines_leave_the_kernels_settings_alone_and_reboot_ends_the_demo() {
    let (mut demo, _) = Demo::start();
    for setting in ["fs/nr_open", "vm/swappiness", "kernel/panic"] {
        let output = demo.run(&format!("cat /proc/sys/{setting} >/proc/sys/{setting} || true"));
        assert!(output.contains("Read-only file system"), "{output}");
    }
    for file in ["/sys/power/state", "/sys/devices/system/cpu/uevent", "/proc/sysrq-trigger"] {
        demo.run(&format!("test ! -w {file}"));
    }
    // Outside the machine's cgroups, Podman fails on any host that uses `nsdelegate`.
    demo.run("grep -x 0::/init.scope /proc/self/cgroup");
    demo.end(|mut terminal| {
        terminal.write_all(b"reboot\n").unwrap();
        Some(terminal)
    });
}
