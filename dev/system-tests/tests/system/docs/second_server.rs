//! Runs the tutorial that adds a second server, and follows the advice with which a URL moves there.

use testkit::{Lan, until, until_eq};

use super::lan::Node;
use super::runner::run_page;
use crate::fixtures::{advice, recipes};

/// The machines have no SSH, so this stands for `scp [-r] PATH host2:DIRECTORY`.
const SCP: &str = r#"#!/bin/sh
[ "$1" != -r ] || shift
{ echo "${2#host2:}"; tar -C "$(dirname "$1")" -c "$(basename "$1")"; } | busybox nc 192.168.1.11 22
"#;

/// Receives the files of [`SCP`]. Like the real program, it gives them all to root.
const SCP_SERVER: &str = r#"read -r directory; cd /root; tar -C "${directory:-.}" --no-same-owner -x"#;

fn opens(client: &Node<'_>, url: &str, page: &str) {
    until_eq(url, &page, || client.shell(&format!("curl -m 5 {url}")).stdout.trim().to_owned());
}

#[test]
fn page_works() {
    let lan = Lan::new().unwrap();
    let laptop = Node::with_mdns(&lan.laptop);
    let host1 = Node::with_package(&lan.host1);
    let host2 = Node::with_package(&lan.host2);
    for node in [&host1, &host2] {
        node.start_docker();
    }
    host1.machine.start_sample_projects().unwrap();
    host1.ok("trunkline expose --all");
    host2.machine.import_image("paperless", &[], &recipes::serve(8000, "Paperless")).unwrap();
    host1.write("/usr/bin/scp", SCP);
    host1.ok("chmod +x /usr/bin/scp");
    host2.write("/root/scp-server", SCP_SERVER);
    host2.ok("systemd-run busybox nc -ll -p 22 -e sh /root/scp-server");
    // A container knows its user by number, and the hosts have given that user's name to different ones.
    host1.ok("useradd -u 1234 paperless; install -d -o paperless /srv/paperless/data");
    host2.ok("useradd -u 4321 paperless");
    let start_time = || host1.ok("docker inspect -f {{.State.StartedAt}} media-jellyfin-1");
    let before = start_time();

    run_page("docs/getting-started/two-hosts.md", &[&host1, &host2, &laptop]);

    until_eq("the networks", &"lan", || host1.ok("trunkline network ls --format '{{.Name}}'"));
    assert_eq!(start_time(), before);
    opens(&laptop, "http://jellyfin.local", "Jellyfin");
    opens(&laptop, "http://paperless.local", "Paperless");
    assert_eq!(host2.ok("stat -c %u /srv/paperless/data"), "1234");
}

/// Starts a container that serves its host's name on `port`.
fn serve(node: &Node<'_>, container: &str, port: u16, flags: &str) {
    let server = recipes::serve(80, node.name);
    node.ok(&format!(
        "docker run -d --stop-timeout 0 --name {container} -p {port}:80 {flags} busybox sh -c '{server}'"
    ));
}

fn compose_labels(project: &str, service: &str) -> String {
    format!("-l com.docker.compose.project={project} -l com.docker.compose.service={service}")
}

#[test]
fn advice_moves_a_name_only_from_a_service_that_does_not_run() {
    let lan = Lan::new().unwrap();
    let laptop = Node::with_mdns(&lan.laptop);
    let host1 = Node::with_package(&lan.host1);
    let host2 = Node::with_package(&lan.host2);
    for node in [&host1, &host2] {
        node.start_docker();
        serve(node, "notes-app-1", 8001, &compose_labels("notes", "app"));
        serve(node, "wiki", 8002, "");
        serve(node, "player", 8003, "-l trunkline.name=films");
    }
    // Once the container `wiki` is gone, `--undo wiki` would mean this service.
    serve(&host1, "team-wiki-1", 8004, &compose_labels("team", "wiki"));
    host1.ok("trunkline expose --all");
    host2.ok(&format!("trunkline cluster join {}", host1.ok("trunkline cluster init --quiet")));

    let refusal = |command: &str| {
        let output = host2.shell(command);
        assert!(!output.success(), "{output}");
        output.stderr
    };
    let free = |text: &str| {
        assert!(text.contains("n host1, run `"), "{text}");
        host1.ok(&advice::command(text, "--undo"));
    };

    for text in [host2.ok("trunkline expose notes"), refusal("trunkline expose wiki --name wiki")] {
        assert!(text.contains(" on host1") && !text.contains("--undo"), "{text}");
    }
    host1.ok("docker rm -f notes-app-1 wiki && docker stop player");
    until!(host1.ok("trunkline expose").contains("stopped"));

    // The service already has another name.
    let text = host2.ok("trunkline expose notes");
    assert!(text.contains("notes.local is held for the removed container notes-app-1 on host1"), "{text}");
    assert!(host2.ok("trunkline expose").contains(&advice::command(&text, "--undo")));
    free(&text);
    let repeated = host2.ok("trunkline expose notes");
    assert!(repeated.starts_with("http://notes-host2.local") && !repeated.contains("--undo"), "{repeated}");
    assert_eq!(advice::command(&repeated, "--name"), advice::command(&text, "--name"));
    host2.ok(&advice::command(&text, "--name"));

    // A flag asks for the name.
    free(&refusal("trunkline expose wiki --name wiki"));
    host2.ok("trunkline expose wiki --name wiki");

    // A label asks for the name of a container that was only stopped.
    let planned = host2.ok("trunkline expose --all --dry-run");
    let text = host2.ok("trunkline expose --all");
    assert!(text.contains("films.local is held for the stopped container player on host1"), "{text}");
    assert_eq!(advice::command(&planned, "--undo"), advice::command(&text, "--undo"));
    free(&text);
    host2.ok(&advice::command(&text, "--name"));

    for name in ["notes", "wiki", "films"] {
        opens(&laptop, &format!("http://{name}.local"), "host2");
    }
    opens(&laptop, "http://team-wiki.local", "host1");
    for node in [&host1, &host2] {
        let check = advice::repeat_unfinished_check(|| node.shell("trunkline check"));
        assert!(check.success() && !check.stdout.contains("url_lost"), "{check}");
    }
}
