//! The networks and containers of a site. Each container serves its own name over HTTP.

use super::plan::{Dice, Plan};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Network {
    /// macvlan on eth1, with addresses from Trunkline and with host access.
    Static,
    /// macvlan on eth0, with addresses from the router and with host access.
    Dhcp,
    Overlay,
    /// An internal overlay whose gateway is the container at [`GATEWAY`].
    Private,
}

pub(super) const GATEWAY: &str = "10.8.0.50";

impl Network {
    pub(super) const ALL: [Self; 4] = [Self::Static, Self::Dhcp, Self::Overlay, Self::Private];

    pub(super) fn is_lan(self) -> bool {
        matches!(self, Self::Static | Self::Dhcp)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Static => "lan",
            Self::Dhcp => "home",
            Self::Overlay => "app",
            Self::Private => "tunneled",
        }
    }

    /// Returns the first three bytes of the subnet.
    pub(super) fn prefix(self) -> &'static str {
        match self {
            Self::Static => "192.168.2.",
            Self::Dhcp => "192.168.1.",
            Self::Overlay => "10.9.0.",
            Self::Private => "10.8.0.",
        }
    }

    /// Returns the commands that define the network in Docker, and then add it to Podman.
    pub(super) fn create_command(self, plan: &Plan) -> String {
        let name = self.name();
        let prefix = self.prefix();
        let subnet = format!("--ipam-driver trunkline --subnet {prefix}0/24");
        let pool = format!("{subnet} --gateway {prefix}1 --ip-range {prefix}128/28");
        let (driver, options) = match self {
            Self::Static => ("macvlan", format!("{pool} -o parent=eth1 -o dns=true -o host_access=true")),
            Self::Dhcp => ("macvlan", format!("{subnet} -o parent=eth0 -o dns=true -o dhcp=true -o host_access=true")),
            Self::Overlay => ("overlay", format!("{pool} -o encrypted={}", plan.is_encrypted)),
            Self::Private => ("overlay", format!("{pool} --internal -o via={GATEWAY}")),
        };
        format!(
            "docker network create -d trunkline-{driver} {options} -o name={name} {name} && \
             podman network create -d trunkline-{driver} -o network={name} {name}"
        )
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Runtime {
    /// Docker without a fixed address. Before version 29, it does not identify containers that start together.
    Docker,
    /// Docker with `--ip`.
    DockerFixed,
    /// Podman, started at boot by podman-restart.service.
    Podman,
    /// A systemd unit that creates a new Podman container each time.
    Quadlet,
}

pub(super) struct Container {
    pub(super) name: String,
    pub(super) host: usize,
    pub(super) network: Network,
    pub(super) runtime: Runtime,
    number: usize,
}

impl Container {
    /// Returns one container for each runtime and network. Every host gets containers of all networks.
    pub(super) fn all(plan: &Plan) -> Vec<Self> {
        let mut dice = Dice::new(plan.seed);
        let mut all = Vec::new();
        let first = dice.below(plan.hosts);
        for (row, network) in Network::ALL.into_iter().take(3).enumerate() {
            let runtimes = [Runtime::Docker, Runtime::DockerFixed, Runtime::Podman, Runtime::Quadlet];
            for (column, runtime) in runtimes.into_iter().enumerate() {
                let name = format!("{}-{runtime:?}", network.name()).to_lowercase();
                all.push(Self { name, host: (first + row + column) % plan.hosts, network, runtime, number: all.len() });
            }
        }
        // Docker's requests for these two containers look the same.
        let twin = &all[4 * dice.below(3)];
        all.push(Self { name: format!("{}-twin", twin.name), number: all.len(), ..*twin });
        // The gateway's number gives it its address.
        for (number, runtime) in [Runtime::DockerFixed, Runtime::Podman].into_iter().enumerate() {
            let name = format!("private-{runtime:?}").to_lowercase();
            let host = (first + number) % plan.hosts;
            all.push(Self { name, host, network: Network::Private, runtime, number });
        }
        all
    }

    pub(super) fn is_docker(&self) -> bool {
        matches!(self.runtime, Runtime::Docker | Runtime::DockerFixed)
    }

    pub(super) fn keeps_its_address(&self) -> bool {
        self.runtime != Runtime::Docker
    }

    /// Returns the host's port that leads to the container. Docker's own rules implement those of its containers.
    pub(super) fn published_port(&self) -> Option<usize> {
        (self.network == Network::Overlay && !self.is_docker()).then_some(8000 + self.number)
    }

    pub(super) fn create_command(&self) -> String {
        let name = &self.name;
        let network = self.network.name();
        let number = self.number;
        let command = format!("sh -c 'echo {name} > /tmp/index.html; exec httpd -f -h /tmp'");
        let port = self.published_port().map(|port| format!("-p {port}:80")).unwrap_or_default();
        // As PID 1, httpd ignores SIGTERM.
        let flags = format!("--stop-signal KILL {port}");
        let run = format!("run -d --name {name} --network {network} --restart always {flags}");
        let docker = |flags: &str| format!("docker {run} {flags} busybox {command}");
        match (self.runtime, self.network) {
            (Runtime::Docker, _) => docker(""),
            (Runtime::DockerFixed, _) => docker(&format!("--ip {}{}", self.network.prefix(), 50 + number)),
            (Runtime::Podman, _) => format!("podman {run} busybox {command}"),
            (Runtime::Quadlet, _) => format!(
                "cat > /etc/containers/systemd/{name}.container <<'END'\n\
                 [Container]\nContainerName={name}\nImage=docker.io/library/busybox\nNetwork={network}\n\
                 PodmanArgs={flags}\nExec={command}\n\
                 [Service]\nRestart=always\nRestartSec=15\n[Install]\nWantedBy=multi-user.target\nEND\n\
                 systemctl daemon-reload && systemctl start {name}"
            ),
        }
    }

    /// Returns the command with which an operator starts the container if it has stopped.
    pub(super) fn start_command(&self) -> String {
        let program = match self.runtime {
            Runtime::Docker | Runtime::DockerFixed => "docker",
            Runtime::Podman => "podman",
            Runtime::Quadlet => "systemctl",
        };
        format!("{program} start {}", self.name)
    }
}
