//! Interoperability tests between Trunkline's Serf implementation and Debian's `serf agent`.

use serf_net::{Change, Event, Status, Tags};
use testkit::{until, wait_for};

use crate::fixtures::agent::{Agent, Net, TestMember};

fn tags(pairs: &[(&str, &str)]) -> Tags {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn agent_joins_and_exchanges_tags() {
    let net = Net::new(2);
    let node = TestMember::start(&net.hosts[0], "ours", "10.9.0.1:7946", |config| {
        config.tags = tags(&[("vtep", "10.9.0.1"), ("role", "trunkline")]);
    });
    let agent = Agent::start(&net.hosts[1], "agent", "10.9.0.2", 7373, &["-join=10.9.0.1", "-tag=a=b"]);
    agent.wait_for_status("ours", "alive", "vtep=10.9.0.1");
    agent.wait_for_status("ours", "alive", "role=trunkline");
    node.wait_for_status(&[("ours", Status::Alive), ("agent", Status::Alive)]);
    assert_eq!(node.gossip.member("agent").unwrap().tags, tags(&[("a", "b")]));
    // An unfiltered handler also receives member events, which contain the name, address, role and tags.
    agent.wait_for_member_event("ours 10.9.0.1 trunkline", &["role=trunkline", "vtep=10.9.0.1"]);

    agent.cli(&["tags", "-set", "c=d"]);
    wait_for("the agent's new tag", || (node.gossip.member("agent")?.tags.get("c")? == "d").then_some(()));
}

#[test]
fn user_events_work_in_both_directions() {
    let net = Net::new(2);
    let agent = Agent::start(&net.hosts[1], "agent", "10.9.0.2", 7373, &[]);
    let node =
        TestMember::start(&net.hosts[0], "ours", "10.9.0.1:7946", |config| config.join = vec!["10.9.0.2".into()]);
    node.wait_for_status(&[("ours", Status::Alive), ("agent", Status::Alive)]);
    agent.wait_for_status("ours", "alive", "");

    // Use the event format of Docker's overlay driver.
    let name = "jl 192.168.56.11 7e3f0d3f2d5c9f1b8f36f8a7e6c59b1c1a9c9c5a5a9c 0b1c2d3e4f";
    node.gossip.user_event(name, b"join 10.0.0.100 255.255.255.0 02:42:0a:00:00:64", true).unwrap();
    agent.wait_for_event(&format!("user {name} join 10.0.0.100 255.255.255.0 02:42:0a:00:00:64"));
    agent.cli(&["event", "-coalesce=false", "deploy", "version 7"]);
    let event = node.next("the agent's event", |event| match event {
        Event::User(event) if event.name == "deploy" => Some(event),
        _ => None,
    });
    assert_eq!((event.payload, event.coalesce), (b"version 7".to_vec(), false));
}

#[test]
fn leaves_and_failures_are_detected() {
    let net = Net::new(3);
    let first = TestMember::start(&net.hosts[0], "first", "10.9.0.1:7946", |_| ());
    let second =
        TestMember::start(&net.hosts[1], "second", "10.9.0.2:7946", |config| config.join = vec!["10.9.0.1".into()]);
    let mut agent = Agent::start(&net.hosts[2], "agent", "10.9.0.3", 7373, &["-join=10.9.0.1"]);
    for name in ["first", "second"] {
        agent.wait_for_status(name, "alive", "");
    }
    first.wait_for_status(&[("first", Status::Alive), ("second", Status::Alive), ("agent", Status::Alive)]);
    drop(second);
    agent.wait_for_status("second", "failed", "");
    first.gossip.force_leave("second", false).unwrap();
    agent.wait_for_status("second", "left", "");
    agent.kill();
    first.wait_for_status(&[("first", Status::Alive), ("second", Status::Left), ("agent", Status::Failed)]);
    first.next("the failure", |event| {
        matches!(event, Event::Member { change: Change::Failed, member } if member.name == "agent").then_some(())
    });
    // A failed agent is marked alive again after it restarts.
    agent.restart();
    first.wait_for_status(&[("first", Status::Alive), ("second", Status::Left), ("agent", Status::Alive)]);
    agent.cli(&["leave"]);
    first.wait_for_status(&[("first", Status::Alive), ("second", Status::Left), ("agent", Status::Left)]);
}

#[test]
fn member_rejoins_from_snapshot() {
    let net = Net::new(2);
    let directory = tempfile::tempdir().unwrap();
    let start = || {
        TestMember::start(&net.hosts[0], "ours", "10.9.0.1:7946", |config| {
            config.snapshot = Some(directory.path().join("gossip"));
        })
    };
    let node = start();
    let agent = Agent::start(&net.hosts[1], "agent", "10.9.0.2", 7373, &["-join=10.9.0.1"]);
    agent.wait_for_status("ours", "alive", "");
    drop(node);
    agent.wait_for_status("ours", "failed", "");
    // With no join addresses configured, the member rejoins from its snapshot.
    let node = start();
    agent.wait_for_status("ours", "alive", "");
    node.wait_for_status(&[("ours", Status::Alive), ("agent", Status::Alive)]);
    drop(node);
    agent.wait_for_status("ours", "failed", "");
    agent.cli(&["force-leave", "ours"]);
    agent.wait_for_status("ours", "left", "");
}

const KEY: &str = "AAECAwQFBgcICQoLDA0ODw==";

#[test]
fn only_an_agent_with_the_key_joins() {
    let net = Net::new(3);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("ours");
    std::fs::write(&file, format!("[\"{KEY}\"]")).unwrap();
    let node = TestMember::start(&net.hosts[0], "ours", "10.9.0.1:7946", |config| {
        config.keyring_file = Some(file);
    });
    let agent = Agent::start(&net.hosts[1], "agent", "10.9.0.2", 7373, &["-join=10.9.0.1", &format!("-encrypt={KEY}")]);
    agent.wait_for_status("ours", "alive", "");
    agent.cli(&["event", "hello"]);
    node.next("the event", |event| matches!(event, Event::User(event) if event.name == "hello").then_some(()));

    let keyless = Agent::start(&net.hosts[2], "keyless", "10.9.0.3", 7373, &[]);
    node.gossip.join(&["10.9.0.3".to_owned()]).unwrap();
    until!(node.gossip.stats().serf.stream_failures > 0);
    assert!(!keyless.cli(&["members"]).contains("ours"));
}

#[test]
fn local_and_remote_agents_join_over_ipv6() {
    let net = Net::new(2);
    let node = TestMember::start(&net.hosts[0], "ours", "[::]:7946", |config| {
        config.advertise = Some("[fd00:9::1]:7946".parse().unwrap());
    });
    let local = Agent::start(&net.hosts[0], "local", "[fd00:9::1]:7947", 7373, &["-join=[fd00:9::1]:7946"]);
    let other = Agent::start(&net.hosts[1], "other", "[fd00:9::2]:7946", 7373, &["-join=[fd00:9::1]:7946"]);
    node.wait_for_status(&[("ours", Status::Alive), ("local", Status::Alive), ("other", Status::Alive)]);
    other.wait_for_status("local", "alive", "");
    node.gossip.user_event("hello", b"six", false).unwrap();
    local.wait_for_event("user hello six");
    other.wait_for_event("user hello six");
}

/// Runs three Trunkline members and three agents in one cluster.
#[test]
fn event_burst_reaches_all_members() {
    let net = Net::new(6);
    let join = || vec!["10.9.0.1".to_owned(), "10.9.0.2".to_owned()];
    let node: Vec<TestMember> = (1..=3)
        .map(|n| {
            TestMember::start(&net.hosts[n - 1], &format!("ours{n}"), &format!("10.9.0.{n}:7946"), |c| c.join = join())
        })
        .collect();
    let agents: Vec<Agent> = (4..=6)
        .map(|n| {
            let arguments = ["-join=10.9.0.1", "-retry-join=10.9.0.2"];
            Agent::start(&net.hosts[n - 1], &format!("agent{n}"), &format!("10.9.0.{n}"), 7373, &arguments)
        })
        .collect();
    let names = ["ours1", "ours2", "ours3", "agent4", "agent5", "agent6"];
    let all: Vec<(&str, Status)> = names.iter().map(|name| (*name, Status::Alive)).collect();
    for member in &node {
        member.wait_for_status(&all);
    }
    for agent in &agents {
        for name in &names {
            agent.wait_for_status(name, "alive", "");
        }
    }
    // Each Trunkline member sends a burst of 40 events concurrently.
    std::thread::scope(|scope| {
        for (n, member) in node.iter().enumerate() {
            let gossip = &member.gossip;
            scope.spawn(move || {
                for event in 0..40 {
                    gossip.user_event(&format!("storm {n} {event}"), &[b'x'; 120], true).unwrap();
                }
            });
        }
    });
    for member in &node {
        let mut received = std::collections::BTreeMap::new();
        member.next("all events of the storm", |event| {
            if let Event::User(event) = event {
                *received.entry(event.name).or_insert(0) += 1;
            }
            (received.len() == 120).then_some(())
        });
        assert!(received.values().all(|times| *times == 1), "{received:?}");
    }
    for agent in &agents {
        for n in 0..3 {
            agent.wait_for_event(&format!("storm {n} 39"));
        }
    }
    let stats = node[0].gossip.stats();
    assert!(stats.serf.alive == 6, "{stats:?}");
    assert!(stats.serf.datagrams_in > 0, "{stats:?}");
    assert!(stats.serf.rejected == 0, "{stats:?}");
}

/// Startup must not block when none of the join addresses is reachable.
#[test]
fn join_addresses_are_retried() {
    let net = Net::new(2);
    let node = TestMember::start(&net.hosts[0], "ours", "10.9.0.1:7946", |config| {
        config.join = vec!["10.9.0.2".into(), "no such name".into(), "10.9.0.77".into()];
    });
    node.gossip.user_event("alone", b"", true).unwrap();
    node.next("our own event", |event| matches!(event, Event::User(event) if event.name == "alone").then_some(()));
    let mut agent = Agent::start(&net.hosts[1], "agent", "10.9.0.2", 7373, &[]);
    node.wait_for_status(&[("ours", Status::Alive), ("agent", Status::Alive)]);
    // The restarted agent has no join addresses, so Trunkline must reconnect to it.
    agent.kill();
    node.next("the failure", |event| matches!(event, Event::Member { change: Change::Failed, .. }).then_some(()));
    agent.restart();
    node.wait_for_status(&[("ours", Status::Alive), ("agent", Status::Alive)]);
    agent.wait_for_status("ours", "alive", "");
}
