//! One of the users who start and stop containers on a host at the same time.

use fastrand::Rng;
use model::Timestamp;
use trunkline_engine::Error;

use super::history::{self, NEVER, Run};
use super::{LARGE, SMALL};
use crate::containers::Client::{Cni, Docker26, Docker29, Podman};
use crate::containers::{Call, START, STOP, TestContainer};
use crate::fixture::cluster::TestHost;

pub(super) struct User<'a> {
    pub(super) host: &'a TestHost,
    pub(super) runs: Vec<Run>,
    /// Whether the test is disturbing the host's connection to the store.
    pub(super) expects_outage: bool,
    number: u8,
    random: Rng,
    services: Vec<TestContainer>,
}

/// What was true when a container began to start.
struct Attempt {
    store_events: usize,
    was_reachable: bool,
    starting: u64,
}

impl<'a> User<'a> {
    /// Defines the user's services, and starts those on the large network. `number` is unique in the cluster.
    pub(super) fn new(host: &'a TestHost, number: u8, mut random: Rng) -> Self {
        let mut services = Vec::new();
        for (index, network) in [LARGE, LARGE, LARGE, SMALL, SMALL, SMALL].into_iter().enumerate() {
            let client = random.choice([Podman, Cni, Docker26, Docker29]).unwrap();
            services.push(TestContainer::new(&format!("user{number}-service{index}"), client, network));
        }
        services[0].static_address = Some([10, 10, 0, 240 + number].into());
        // Users compete for these.
        services[5].static_address = Some([10, 9, 0, random.u8(2..6)].into());

        let mut user = Self { host, runs: Vec::new(), expects_outage: false, number, random, services };
        for index in 0..3 {
            user.start(user.services[index].clone(), false);
        }
        user
    }

    /// Starts, stops or restarts a service, or runs a job.
    pub(super) fn step(&mut self) {
        let service = self.random.choice(&self.services).unwrap().clone();
        let running = self.running().into_iter().find(|&run| self.runs[run].container.name == service.name);
        match (self.random.u8(..8), running) {
            (0, _) => self.run_job(),
            (_, None) => self.start(service, false),
            (1..=3, Some(run)) => self.stop(run),
            (choice, Some(run)) => {
                // The namespace of a container that is killed disappears before its runtime cleans up.
                self.runs[run].stopping = history::now();
                if choice == 4
                    && let Some(namespace) = self.host.kernel_namespace(&service.name)
                {
                    self.host.kernel.destroy_namespace(&namespace);
                }
                self.stop(run);
                self.start(service, false);
            }
        }
    }

    /// Returns the indexes of the runs that have not ended.
    pub(super) fn running(&self) -> Vec<usize> {
        (0..self.runs.len()).filter(|&run| self.runs[run].stopped == NEVER).collect()
    }

    pub(super) fn stop(&mut self, run: usize) {
        let run = &mut self.runs[run];
        run.stopping = run.stopping.min(history::now());
        run.container.stop(self.host);
        run.stopped = history::now();
    }

    /// Ends the runs that a crash of Docker or a power cut kills. Docker is in the middle of restarting some of them.
    /// Returns its containers with their last calls.
    pub(super) fn crash(&mut self, is_power_cut: bool) -> Vec<(TestContainer, Call)> {
        let mut interrupted = Vec::new();
        for index in self.running() {
            let run = &mut self.runs[index];
            if !run.container.is_docker() && !is_power_cut {
                continue;
            }

            run.stopping = history::now();
            if run.container.is_docker() {
                let container = run.container.clone();
                interrupted.push(self.restart_partly(container));
            }
            self.runs[index].stopped = history::now();
        }
        interrupted
    }

    /// Makes some or all of Docker's calls to restart `container`. Returns it with the last call.
    fn restart_partly(&mut self, mut container: TestContainer) -> (TestContainer, Call) {
        // In the small pool, an unfinished start could take an address without the history knowing it.
        let count = self.random.usize(..=if container.network == SMALL { 3 } else { 6 });
        let attempt = self.begin_attempt();
        let mut last = Call::Join;
        for call in STOP.into_iter().chain(START).take(count) {
            last = call;
            if container.call(self.host, call).is_err() {
                break;
            }
            // The endpoint counts as a run although the container never starts, so it can end the use of a stopgap.
            if call == Call::CreateEndpoint {
                let run = self.end_attempt(&attempt, container.clone(), None);
                self.runs.push(Run { stopping: history::now(), stopped: history::now(), ..run });
            }
        }
        (container, last)
    }

    fn run_job(&mut self) {
        // A job whose removal is not reported may displace a service that has never returned.
        let kinds = [(Docker26, LARGE), (Docker29, LARGE), (Docker29, SMALL), (Podman, SMALL), (Cni, SMALL)];
        let (client, network) = self.random.choice(kinds).unwrap();
        let run = self.runs.len();
        self.start(TestContainer::new(&format!("user{}-job{run}", self.number), client, network), true);

        if self.runs[run].refusal.is_none() {
            self.stop(run);
        }
        self.runs[run].container.remove(self.host);
    }

    fn start(&mut self, mut container: TestContainer, is_job: bool) {
        let attempt = self.begin_attempt();
        let refusal = container.start(self.host).err();
        let run = self.end_attempt(&attempt, container, refusal);
        self.runs.push(Run { is_job, ..run });
    }

    fn begin_attempt(&self) -> Attempt {
        // A request that failed before the connection was repaired can still start an outage.
        let store_events = self.count_store_events();
        Attempt { store_events, was_reachable: self.host.store_reachable(), starting: history::now() }
    }

    fn end_attempt(&self, attempt: &Attempt, container: TestContainer, refusal: Option<Error>) -> Run {
        let started = history::now();
        let had_outage =
            self.expects_outage || !attempt.was_reachable || self.count_store_events() != attempt.store_events;
        let end = if refusal.is_some() { started } else { NEVER };
        Run {
            host: self.host.name.clone(),
            container,
            is_job: false,
            had_outage,
            refusal: refusal.map(|error| (error.code(), error.to_string())),
            starting: attempt.starting,
            started,
            stopping: end,
            stopped: end,
        }
    }

    fn count_store_events(&self) -> usize {
        self.host.engine().events_since(Timestamp(0)).iter().filter(|event| event.object == "store").count()
    }
}
