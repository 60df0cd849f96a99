//! Labels for reverse proxies that find containers through Docker's API, which Roster does not have.

use roster_model::spec::ServiceSpec;

use super::{
    context::Context,
    problem::{Span, quoted},
};

/// Warns once per file, at the first service that has such labels.
pub(super) fn warn<'a>(context: &mut Context<'_>, services: impl Iterator<Item = (&'a str, Span, &'a ServiceSpec)>) {
    let mut labelled = services.filter_map(|(name, span, spec)| {
        let mut labels = spec.task.labels.iter().chain(&spec.labels);
        Some((name, span, labels.find_map(|(key, value)| proxy_of(key, value))?))
    });
    let Some((name, span, proxy)) = labelled.next() else { return };
    let others = match labelled.count() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let message = format!(
        "the labels for {proxy} on the service {}{others} have no effect: it reads them from Docker, and Roster runs without Docker",
        quoted(name)
    );
    let help =
        "put the routes into the proxy's configuration file; it reaches each service by name on a shared network";
    context.warning(span, message).help(help);
}

fn proxy_of(key: &str, value: &str) -> Option<&'static str> {
    let first = key.split('.').next().unwrap_or(key);
    match first.split_once('_') {
        _ if (key, value) == ("traefik.enable", "false") => None,
        None if first == "traefik" && key != first => Some("Traefik"),
        None if first == "caddy" => Some("Caddy"),
        Some(("caddy", number)) if number.parse::<u32>().is_ok() => Some("Caddy"),
        _ => None,
    }
}
