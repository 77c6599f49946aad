//! Describes the URLs that running services have lost, and how to restore them.

use model::mdns::SUFFIX;
use model::web::{NAME_LABEL, PORT_LABEL, SCHEME_LABEL, Scheme, UrlSettings, WebPort};

use crate::container::EXPOSE_LABEL;
use crate::given::Loss;
use crate::view::{ExposeRequest, LostUrl};
use crate::{Choices, Container, Decision, Lan, Service, Skip, ports};

/// Describes each URL that one of the running `services` was given, and no longer has.
pub fn lost_urls(services: &[Service], choices: &Choices, lan: &Lan) -> Vec<LostUrl> {
    let mut lost = Vec::new();
    for loss in choices.losses(services, lan) {
        let Loss { key, given, service } = loss;
        let container = service.container.name.clone();
        let accept_command = match service.decision {
            Decision::Expose => format!("trunkline expose {container}"),
            _ => format!("trunkline expose --undo {key}"),
        };
        lost.push(LostUrl {
            name: format!("{}{SUFFIX}", given.name),
            problem: format!("{container} has lost {}, because {}", url(&given.name, given.web), cause(&loss)),
            fix: fix(&loss, services, choices, lan),
            accept_command,
            container,
        });
    }
    lost
}

fn url(name: &str, web: Option<WebPort>) -> String {
    match web {
        Some(web) => format!("{}://{name}{SUFFIX}", web.scheme),
        None => format!("{name}{SUFFIX}"),
    }
}

fn cause(Loss { key, given, service }: &Loss<'_>) -> String {
    if *key != service.container.key() {
        return format!("that was given to {key}, which it seems to replace");
    }
    match (&service.decision, &service.behind) {
        (Decision::Skip(Skip::OnLan(network)), Some(owner)) => format!("{owner} has moved to network {network}"),
        (Decision::Skip(Skip::OnLan(network)), None) => format!("it has other names or ports on network {network}"),
        (Decision::Skip(Skip::OptedOut), _) => format!("its image opts out with the label {EXPOSE_LABEL}"),
        (Decision::Skip(skip), _) => model::split_hint(&skip.to_string()).0.to_owned(),
        (Decision::Offer, _) => "it is no longer among the chosen services".to_owned(),
        (Decision::Expose, _) => {
            let current = url(service.names.first().unwrap_or(&given.name), service.web);
            match service.web {
                Some(web) if current == url(&given.name, given.web) => format!("that now leads to port {}", web.port),
                Some(_) => format!("it now has {current}"),
                None => format!("it now has only the name {current}"),
            }
        }
    }
}

fn fix(loss: &Loss<'_>, services: &[Service], choices: &Choices, lan: &Lan) -> String {
    let Loss { given, service, .. } = loss;
    match (&service.decision, &service.behind) {
        (Decision::Skip(Skip::OnLan(network)), Some(owner)) => {
            return format!("take {owner} off network {network}, and recreate both containers");
        }
        (Decision::Skip(Skip::OnLan(_)), None) => return format!("label it with {}, and recreate it", labels(loss)),
        (Decision::Skip(Skip::OptedOut), _) => return format!("label it with {EXPOSE_LABEL}=true, and recreate it"),
        _ => {}
    }

    // If an update has moved the page to another port, no command can restore the old one, although a flag or a label
    // may still name it. Try the old port first, and then the likeliest new one.
    let guess = ports::guess(&service.published, &[&service.container]);
    let moved = guess.filter(|new| given.web.is_some_and(|old| old.scheme == new.scheme));
    for web in [given.web].into_iter().chain(moved.map(Some)) {
        if let Some(command) = working_command(loss, web, services, choices, lan) {
            return format!("run `{command}`");
        }
    }

    let publisher = service.behind.as_ref().unwrap_or(&service.container.name);
    match (&service.decision, given.web) {
        (Decision::Skip(Skip::PortTaken(port)), _) => format!("stop the program that has port {port} of the host"),
        (Decision::Skip(Skip::OwnAddress(_)), _) => format!("recreate {publisher} on a bridge network"),
        _ if lan.names.contains(&given.name) => {
            format!("rename the container that has {}{SUFFIX} on network {}", given.name, choices.network)
        }
        (_, Some(WebPort { port, .. })) => {
            format!("publish port {port} on the LAN with `ports` or `-p`, and recreate {publisher}")
        }
        (_, None) => format!("publish its ports on the LAN with `ports` or `-p`, and recreate {publisher}"),
    }
}

/// Returns the labels that give a container on the network itself its former URL.
fn labels(Loss { given, .. }: &Loss<'_>) -> String {
    let mut labels = vec![format!("{NAME_LABEL}={}", given.name)];
    if let Some(web) = given.web {
        labels.push(format!("{PORT_LABEL}={}", web.port));
        if web.scheme != Scheme::of_port(web.port) {
            labels.push(format!("{SCHEME_LABEL}={}", web.scheme));
        }
    }
    labels.join(" and ")
}

/// Returns the shell command that leads the lost URL to the port `web`, unless it would be rejected.
fn working_command(
    Loss { given, service, .. }: &Loss<'_>,
    web: Option<WebPort>,
    services: &[Service],
    choices: &Choices,
    lan: &Lan,
) -> Option<String> {
    let mut steps = Vec::new();
    let key = service.container.key();
    let mut others = services.iter().filter(|it| it.decision == Decision::Expose && it.container.key() != key);
    let holder = others.find(|other| other.names.contains(&given.name)).map(|other| &other.container.name);
    if let Some(holder) = holder.or(choices.ports.keys().find(|port| **port == given.name)) {
        steps.push((holder, UrlSettings { name: Some(format!("{}-other", given.name)), ..UrlSettings::default() }));
    }

    let mut flags = UrlSettings::default();
    if !service.names.contains(&given.name) && choices.names.get(&key) != Some(&given.name) {
        flags.name = Some(given.name.clone());
    }
    if let Some(web) = web.filter(|web| service.web != Some(*web)) {
        let implied = ports::find(&service.published, web.port).map_or(Scheme::of_port(web.port), |found| found.scheme);
        flags.port = Some(web.port);
        flags.scheme = Some(web.scheme).filter(|scheme| *scheme != implied);
    }
    steps.push((&service.container.name, flags));

    let containers: Vec<Container> = services.iter().map(|service| service.container.clone()).collect();
    let mut trial = choices.clone();
    let mut commands = Vec::new();
    for (target, url) in steps {
        commands.push(command(target, &url));
        let request = ExposeRequest { targets: vec![target.clone()], url, ..ExposeRequest::default() };
        (trial, _) = trial.apply(&request, &containers, lan).ok()?;
    }
    Some(commands.join(" && "))
}

fn command(target: &str, flags: &UrlSettings) -> String {
    let mut words = vec![format!("trunkline expose {target}")];
    words.extend(flags.name.as_ref().map(|name| format!("--name {name}")));
    words.extend(flags.port.map(|port| format!("--port {port}")));
    words.extend(flags.scheme.map(|scheme| format!("--scheme {scheme}")));
    words.join(" ")
}
