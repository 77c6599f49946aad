//! A root shell on the machines of the documentation tests, where readers can type their own commands.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::{fs, panic, thread};

use rustix::process::{Pid, Signal, kill_process};
use rustix::termios::{OptionalActions, tcgetattr, tcsetattr};
use testkit::{Error, Host, Lan, Machine};

use crate::player::print_line;
use crate::prerequisites::KernelSupport;
use crate::signals::StopSignal;

/// The file in which `goto` leaves the name of the machine that the user wants next. See `bashrc`.
const NEXT_MACHINE: &str = "/run/next-machine";

/// The image in the Compose file of the guide to `trunkline setup`.
const HOME_ASSISTANT: &str = "ghcr.io/home-assistant/home-assistant:stable";

const MACHINES: &str = "
    host1    192.168.1.10   Docker and Trunkline, with two sample services from /srv
    host2    192.168.1.11   Docker and Trunkline
    laptop   192.168.1.20   Opens .local names with curl
    router   192.168.1.1    DHCP and DNS";

const VLANS: &str = "; 192.168.20.1 on VLAN 20, and 192.168.30.1 on VLAN 30
                            It routes 10.30.0.0/24 via 192.168.30.10";

const INSTRUCTIONS: &str = "
Paste the README's examples, starting with those under \"How to use it\".
Change machines with `goto NAME`, and edit with `vi`. Leave with `exit`, which removes everything.
The machines share your kernel and cannot restart, so `reboot` and `poweroff` also end the demo.
Docker's images are busybox (also as alpine) and stand-ins for Home Assistant and, on host1, Jellyfin and Paperless.
Open .local URLs on the laptop. No browser reaches `trunkline web` here, so see it with `cargo xtask demo --web`.
There is no internet. A simulated host beyond the router answers pings to 1.1.1.1.";

/// Boots the machines, installs `package` on the hosts, and runs shells until the user leaves or a signal arrives.
pub(super) fn run(package: &Path) -> Result<u8, Box<dyn std::error::Error>> {
    let stop = StopSignal::register()?;
    match run_until_stopped(package, &stop) {
        // Ctrl-C also reaches the commands that set up the machines. Their failure is then expected, so do not report
        // it.
        Err(_) if stop.is_received() => Ok(130),
        result => result.map(|()| 0),
    }
}

fn run_until_stopped(package: &Path, stop: &StopSignal) -> Result<(), Box<dyn std::error::Error>> {
    print_line("Booting four machines in private namespaces. Your own network is not changed.");
    let kernel = KernelSupport::probe()?;
    let lan = Lan::new()?;
    let _remote = lan.add_remote_host()?;
    if kernel.has_vlans {
        lan.add_vlans()?;
    }
    let machines = boot_all(&lan, package)?;
    print_banner(&kernel);

    let mut name = lan.host1.name().to_owned();
    while let Some(machine) = machines.iter().find(|machine| machine.host().name() == name) {
        run_shell(machine, stop)?;
        let request = machine.host_path(NEXT_MACHINE);
        let Ok(next) = fs::read_to_string(&request) else { break };
        fs::remove_file(request)?;
        next.trim().clone_into(&mut name);
    }
    print_line("Removing the machines");
    Ok(())
}

/// Boots and sets up all machines concurrently.
fn boot_all<'l>(lan: &'l Lan, package: &Path) -> Result<Vec<Machine<'l>>, Error> {
    let set_up_host = |machine: &Machine<'_>| {
        machine.install_package(package)?;
        machine.install_current_compose()?;
        machine.start_docker()?;
        machine.import_image(HOME_ASSISTANT, &[], "cd /tmp; echo Home Assistant > index.html; httpd -f -p 8123")?;
        // The slides' commands use this image, whose shell and network tools are BusyBox too.
        machine.ok("docker tag busybox alpine").map(drop)
    };
    let set_up_first_host = |machine: &Machine<'_>| {
        set_up_host(machine)?;
        machine.start_sample_projects()
    };
    thread::scope(|scope| {
        let threads = [
            scope.spawn(|| boot(&lan.host1, set_up_first_host)),
            scope.spawn(|| boot(&lan.host2, set_up_host)),
            scope.spawn(|| boot(&lan.laptop, |machine| machine.enable_mdns())),
            scope.spawn(|| boot(&lan.router, |_| Ok(()))),
        ];
        let mut machines = Vec::new();
        for thread in threads {
            machines.push(thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload))?);
        }
        Ok(machines)
    })
}

fn boot(host: &Host, set_up: impl FnOnce(&Machine<'_>) -> Result<(), Error>) -> Result<Machine<'_>, Error> {
    let machine = Machine::boot(host)?;
    set_up(&machine)?;
    machine.ok(&format!("cat >>/root/.bashrc <<'END'\n{}END", include_str!("bashrc")))?;
    // The machines have no editor or pager, and no internet from which to install one.
    for program in ["vi", "less", "traceroute", "nslookup"] {
        machine.ok(&format!("ln -s /bin/busybox /usr/local/bin/{program}"))?;
    }
    // By default, sudo relays the terminal's input to its command, which would swallow the rest of a pasted example.
    machine.ok("echo 'Defaults !use_pty' >/etc/sudoers.d/paste")?;
    print_line(format_args!("{} is ready", host.name()));
    Ok(machine)
}

fn print_banner(kernel: &KernelSupport) {
    let vlans = if kernel.has_vlans { VLANS } else { "" };
    print_line(format_args!("{MACHINES}{vlans}\n{INSTRUCTIONS}"));
    if let Some(missing) = kernel.missing_for_trunk() {
        print_line(format_args!(
            "This kernel lacks {missing}, so skip the trunk example. `cargo xtask demo lan` shows it in a VM."
        ));
    }
    if !kernel.has_wireguard {
        print_line("This kernel lacks WireGuard, so encrypted overlays use the slower wireguard-go.");
    }
    print_line("");
}

/// Connects this process's terminal to a root shell on `machine`, until that shell exits or a signal arrives.
fn run_shell(machine: &Machine<'_>, stop: &StopSignal) -> Result<(), Box<dyn std::error::Error>> {
    let stdin = io::stdin();
    let settings = if stdin.is_terminal() { Some(tcgetattr(&stdin)?) } else { None };

    // Our terminal does not exist in the machine's /dev. `script` creates one there, for job control and `sudo`.
    let line = "env --chdir=/root --default-signal SHELL=/bin/bash script --quiet /dev/null";
    let mut shell = machine.host().spawn(machine.command(line.split(' ')))?;
    while shell.try_wait()?.is_none() {
        if stop.is_received() {
            shell.kill()?;
        }
        // A shutdown stops all processes before it kills them. nsenter then stops itself too, and would never notice
        // the end of its child.
        kill_process(Pid::from_child(&shell), Signal::CONT)?;
        thread::sleep(StopSignal::POLL_INTERVAL);
    }

    // If `script` was killed, it has left the terminal in raw mode. If the terminal was closed, this fails harmlessly.
    if let Some(settings) = settings {
        let _ = tcsetattr(&stdin, OptionalActions::Now, &settings);
    }
    Ok(())
}
