//! Validates the arguments of `trunkline expose`, and shows the right form for common mistakes.

use model::mdns::SUFFIX;
use model::web::{self, UrlSettings};

use crate::view::ExposeRequest;
use crate::{Error, Service, ports};

/// Returns the flags of a valid request.
pub(crate) fn validate(request: &ExposeRequest) -> Result<UrlSettings, Error> {
    let mut flags = request.url.clone();
    let has_flags = flags != UrlSettings::default();
    if has_flags && (request.undo || request.all || request.targets.len() > 1) {
        return Err(Error::Invalid("--name, --port and --scheme apply to exposing exactly one service".into()));
    }
    if flags.port == Some(0) {
        return Err(Error::Invalid("--port must be a number from 1 to 65535".into()));
    }
    if !has_flags && request.all != request.targets.is_empty() {
        return Err(Error::Invalid("name either containers, services or projects, or pass --all".into()));
    }
    if let Some(name) = &mut flags.name {
        *name = parse_name(&without_url(name))?;
    }
    Ok(flags)
}

fn parse_name(text: &str) -> Result<String, Error> {
    web::parse_name("--name", text).map_err(|error| {
        let first = text.split('.').next().and_then(|first| web::parse_name("--name", first).ok());
        let hint = first.map(|name| format!("all names end in {SUFFIX}, so pass `--name {name}` for {name}{SUFFIX}"));
        Error::Invalid(model::join_hint(&error.to_string(), hint.as_deref()))
    })
}

/// Returns the host in a URL such as `http://wiki.local/start`, and any other `argument` unchanged.
pub(crate) fn without_url(argument: &str) -> String {
    let lowercase = argument.to_ascii_lowercase();
    match lowercase.split_once("://") {
        Some(("http" | "https", rest)) => rest.split(['/', ':', '?', '#']).next().unwrap_or(rest).to_owned(),
        _ => argument.to_owned(),
    }
}

/// Returns the error for a `target` of `request` that matches none of the `services`.
pub(crate) fn not_found(target: &str, request: &ExposeRequest, services: &[Service]) -> Error {
    let mut known = Vec::new();
    for Service { container, names, .. } in services {
        known.extend(names.iter().chain([&container.name]).map(String::as_str));
        known.extend(container.service().into_iter().flat_map(|(project, service)| [project, service]));
    }

    let hint = if let Some(hint) = right_form(target, request, services, &known) {
        hint
    } else if let Some(similar) = model::option::nearest(target, known.iter().copied()).filter(|it| *it != target) {
        format!("did you mean {similar}?")
    } else if let [first, second] = &request.targets[..]
        && !request.undo
        && known.contains(&first.as_str())
        && web::parse_name("--name", second).is_ok()
    {
        format!("to give {first} that name, run `trunkline expose {first} --name {second}`")
    } else {
        return Error::NotFound(target.to_owned());
    };
    Error::Mistyped { target: target.to_owned(), hint }
}

/// Returns a hint if `target` is a flag, a subcommand, a file or a port, in place of one of the `known` names.
fn right_form(target: &str, request: &ExposeRequest, services: &[Service], known: &[&str]) -> Option<String> {
    let command = if request.undo { "trunkline expose --undo" } else { "trunkline expose" };
    match target {
        "all" => return Some(format!("for all services, run `{command} --all`")),
        "list" | "ls" | "status" => return Some("to list the exposed services, run `trunkline expose`".to_owned()),
        "undo" | "rm" | "remove" => return Some("to remove a URL, run `trunkline expose --undo SERVICE`".to_owned()),
        _ => {}
    }
    if target == "." || matches!(target.rsplit_once('.'), Some((_, "yaml" | "yml"))) {
        return Some(format!("name the project, which is usually its folder's name, as in `{command} PROJECT`"));
    }

    let (prefix, number) = target.rsplit_once(':').unwrap_or(("", target));
    let port: u16 = number.parse().ok()?;
    let mut typed = [prefix].into_iter().chain(request.targets.iter().map(String::as_str));
    let publisher = services.iter().find(|it| !it.names.is_empty() && ports::find(&it.published, port).is_some());
    match typed.find(|name| known.contains(name)).or(publisher.map(|service| service.container.name.as_str())) {
        Some(name) if request.undo => Some(format!("run `trunkline expose --undo {name}`")),
        Some(name) => Some(format!("run `trunkline expose {name} --port {port}`")),
        None if request.undo => None,
        None => Some(format!("to name a port of the host, run `trunkline expose --name NAME --port {port}`")),
    }
}
