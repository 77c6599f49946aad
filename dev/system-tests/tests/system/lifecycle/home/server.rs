//! A home server that runs the recipes, and the effect of each step on it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::plan::{LEASED, PIHOLE, PROJECTS, Plan, Project, Service, Step};
use super::{exposed, namesakes, verify};
use crate::docs;
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::{advice, recipes};
use crate::lifecycle::node::Node;
use crate::lifecycle::plan::Power;

/// A web server on the host itself, for containers to reach.
const WEB_UNIT: &str =
    "[Service]\nExecStart=busybox httpd -f -p 8000 -h /srv/www\n[Install]\nWantedBy=multi-user.target";

const KILL_DAEMON: &str = "systemctl kill --kill-whom=main --signal=KILL trunkline";

pub(super) struct Server<'h> {
    pub(super) lan: &'h DualStackLan,
    pub(super) node: Node<'h>,
    /// The second server, to which nothing happens.
    pub(super) neighbor: Node<'h>,
    pub(super) plan: &'h Plan,
    /// Whether Docker is older than version 29, for which the network's page lists changes.
    pub(super) is_docker_old: bool,
    /// Whether the router has moved a container, and the user has yet to restart it.
    pub(super) awaits_restart: bool,
    /// The projects that are up.
    pub(super) running: BTreeSet<Project>,
    /// The addresses that each service has had so far, by its name and the kind of address.
    pub(super) addresses: BTreeMap<(&'static str, &'static str), String>,
    /// The IPv4 addresses that the user has chosen, in a Compose file or on the router.
    pub(super) chosen: BTreeMap<&'static str, IpAddr>,
}

impl<'h> Server<'h> {
    pub(super) fn new(lan: &'h DualStackLan, plan: &'h Plan) -> Self {
        Self {
            lan,
            node: Node::new(&lan.host),
            neighbor: Node::new(&lan.neighbor),
            plan,
            is_docker_old: false,
            awaits_restart: false,
            running: BTreeSet::new(),
            addresses: BTreeMap::new(),
            chosen: BTreeMap::from([(PIHOLE.name, IpAddr::from([192, 168, 1, 53]))]),
        }
    }

    /// Returns whether the router knows a service from its lease.
    pub(super) fn has_lease(&self, service: &Service) -> bool {
        *service == self.plan.leased || (!self.is_docker_old && LEASED.contains(service))
    }

    pub(super) fn apply(&mut self, step: &Step) -> Result<(), String> {
        match *step {
            Step::Install => self.install(),
            Step::Down(project) => {
                self.running.remove(project);
                self.compose(project, "down")?;
                self.ask_for_addresses(project)
            }
            Step::Up(project) => {
                self.running.insert(project);
                self.compose(project, "up -d")
            }
            Step::DownAndUp(project, rounds) => {
                for _ in 0..rounds {
                    self.compose(project, "down")?;
                    self.ask_for_addresses(project)?;
                    self.compose(project, "up -d")?;
                }
                Ok(())
            }
            Step::Recreate(project) => {
                self.compose(exposed::PROJECT, "up -d --force-recreate")?;
                self.compose(project, "up -d --force-recreate")
            }
            Step::Jobs(count) => {
                let job = "docker run --rm --network lan busybox ping -c 1 -w 10 192.168.1.1";
                self.run(&format!("for job in $(seq {count}); do {job} || exit; done"))
            }
            Step::Maintain => namesakes::maintain(self),
            Step::UpdateNetwork(option) => self.run(&format!("trunkline network update -o {option} lan")),
            Step::ToggleHostAccess => {
                self.run("trunkline network update -o host_access=false lan")?;
                self.run("trunkline network update -o host_access=true lan")
            }
            Step::ReplaceNetwork(option) => {
                self.compose_all("down")?;
                self.run("docker network rm lan && podman network rm lan && trunkline network rm lan")?;
                self.run(&format!("trunkline setup && trunkline network update -o {option} lan"))?;
                self.compose_all("up -d")
            }
            Step::PruneNetworks => {
                self.compose_all("down")?;
                self.run("docker network prune -f && trunkline setup")?;
                self.compose_all("up -d")
            }
            Step::Reserve(number) => self.reserve(IpAddr::from([192, 168, 1, number])),
            Step::KillDaemon => self.run(KILL_DAEMON),
            Step::KillDaemonDuringUp(project, delay) => {
                self.compose(project, "down")?;
                self.compose(project, "create")?;
                self.compose(project, &format!("up -d & sleep {delay}e-3; {KILL_DAEMON} && wait $!"))
            }
            Step::Reboot(power) => {
                let machine = &mut self.node.machine;
                if power == Power::Cut { machine.cut_power() } else { machine.shut_down() }.unwrap();
                machine.power_on().and_then(|()| machine.wait_until_up()).unwrap();
                Ok(())
            }
        }
    }

    fn install(&mut self) -> Result<(), String> {
        self.node.write("/etc/systemd/system/web.service", WEB_UNIT);
        self.node.write("/srv/www/index.html", "h0");
        self.node.set_up_with(&["docker"], "web")?;
        self.node.machine.install_current_compose().unwrap();
        self.node.machine.start_resolved().unwrap();
        recipes::import_images(&self.node.machine);
        for project in PROJECTS {
            self.node.write(
                &format!("/srv/{project}/compose.yaml"),
                &docs::read(&format!("examples/compose/{project}.yaml")),
            );
        }

        self.is_docker_old = recipes::is_docker_old(&self.node.machine);
        if self.is_docker_old {
            self.add_static_addresses();
        }

        self.run("trunkline setup")?;
        exposed::install(self)?;
        namesakes::install(self);
        self.running.extend(PROJECTS.into_iter().chain(namesakes::PROJECTS).chain([exposed::PROJECT]));
        self.compose_all("up -d")
    }

    /// Leaves only one service with a lease, so that it has none to swap with.
    fn add_static_addresses(&mut self) {
        let mut files = BTreeMap::new();
        for (number, service) in (70..).zip(LEASED).filter(|(_, service)| *service != self.plan.leased) {
            let address = IpAddr::from([192, 168, 1, number]);
            self.chosen.insert(service.name, address);
            let file = files.entry(service.project).or_insert_with(|| "services:".to_owned());
            *file += &format!("\n  {}: {{ networks: {{ lan: {{ ipv4_address: {address} }} }} }}", service.name);
        }
        for (project, file) in files {
            self.node.write(&format!("/srv/{project}/compose.override.yaml"), &file);
        }
    }

    /// Lets phones ask for the addresses of a project that is down, as a router might offer them. Each service has one
    /// phone, so that they do not use up the pool.
    fn ask_for_addresses(&self, project: Project) -> Result<(), String> {
        for (number, service) in LEASED.iter().enumerate() {
            if service.project != project || !self.has_lease(service) {
                continue;
            }

            let address = &self.addresses[&(service.name, verify::IPV4)];
            let request =
                format!("udhcpc -i eth0 -f -q -n -B -s /bin/true -C -x 61:0102000000090{number} -r {address}");
            self.lan.laptop.run("busybox", request.split(' ')).map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Reserves `address` on the router. If the service runs, waits for it to move, and does what `check` then says.
    fn reserve(&mut self, address: IpAddr) -> Result<(), String> {
        let service = self.plan.leased;
        let mac = &self.addresses[&(service.name, verify::MAC)];
        self.lan.dhcp.set_reservations(&format!("{mac},{address}\n")).unwrap();
        self.chosen.insert(service.name, address);
        if !self.running.contains(service.project) {
            return Ok(());
        }

        self.awaits_restart = true;
        let report = verify::wait_for_warning(self, "[docker_address_stale]")?;
        self.awaits_restart = false;
        self.run(&advice::command(&report, "docker restart"))
    }

    fn compose_all(&self, command: &str) -> Result<(), String> {
        self.running.iter().try_for_each(|project| self.compose(project, command))
    }

    fn compose(&self, project: Project, command: &str) -> Result<(), String> {
        self.run(&format!("cd /srv/{project}; docker compose {command}"))
    }

    fn run(&self, line: &str) -> Result<(), String> {
        self.node.run(line).map(drop)
    }

    pub(super) fn diagnostics(&self) -> String {
        format!("{}=== router\n{}", self.node.diagnostics(), self.lan.dhcp.leases())
    }
}
