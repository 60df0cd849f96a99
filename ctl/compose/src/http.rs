//! `x-balance` and `x-route`.
//!
//! Other tools may use `x-balance` too, so a value that has none of Roster's forms is only a warning.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use roster_model::{
    id::{FileName, ServiceName},
    spec::{RequestBalancing, Route, ServiceSpec},
};

use super::{
    context::{Context, Fields},
    extension_values::{route_items, scalar, url},
    keys::{BALANCE, ROUTE},
    problem::{Span, quoted},
    typos::nearest,
    yaml::{Node, Value},
};

pub(super) const BALANCE_KEY: &str = "x-balance";
pub(super) const ROUTE_KEY: &str = "x-route";
/// Each mode, and whether it balances requests.
const MODES: [(&str, bool); 2] = [("requests", true), ("connections", false)];

/// The locations of a service's two keys, and of each of its routes.
#[derive(Default)]
pub(super) struct Spans {
    keys: BTreeMap<&'static str, Span>,
    routes: Vec<Span>,
}

#[derive(Default)]
pub(super) struct Http {
    pub(super) balance: Option<RequestBalancing>,
    /// A certificate is the key of a secret, until `secrets::resolve` replaces it with the name.
    pub(super) routes: Vec<Route>,
    pub(super) spans: Spans,
    /// `x-balance` is left to other tools.
    pub(super) ignores_balance: bool,
}

pub(super) fn read(context: &mut Context<'_>, service: &Fields<'_>) -> Http {
    let mut http = Http::default();
    for key in [BALANCE_KEY, ROUTE_KEY] {
        http.spans.keys.extend(service.entry(key).map(|entry| (key, entry.key_span)));
    }
    match service.filled(BALANCE_KEY) {
        Some(node) if is_balance(node) => http.balance = balance(context, node),
        Some(node) => {
            let message = format!("`{BALANCE_KEY}` is ignored, because it is neither `requests` nor `connections`");
            context.warning(node.span, message).help("write `requests`, or `{mode: requests, ports: [8000]}`");
            http.ignores_balance = true;
        }
        None => {}
    }
    let items = service.get(ROUTE_KEY).map(route_items).unwrap_or_default();
    if items.iter().any(|item| has_http_url(item)) {
        (http.routes, http.spans.routes) =
            items.iter().filter_map(|item| Some((route(context, item)?, item.span))).unzip();
    } else if let Some(first) = items.first() {
        let host = url(first).filter(|text| Route::parse(&format!("http://{text}")).is_ok()).unwrap_or("shop.example");
        context
            .error(first.span, format!("`{ROUTE_KEY}` has no HTTP URL"))
            .help(format!("write `https://{host}`, or `http://{host}` to serve it without a certificate"));
    }
    if let Some(entry) = service.entry(ROUTE_KEY).filter(|entry| entry.value.is_null()) {
        context.error(entry.key_span, format!("`{ROUTE_KEY}` has no value")).help("write a URL, or delete the key");
    }
    http
}

fn is_balance(node: &Node) -> bool {
    let mode = node.entry("mode").map_or(node, |entry| &entry.value);
    match scalar(mode) {
        Some(text) => nearest(text, MODES.map(|(name, _)| name)).is_some(),
        None => node.entry("ports").is_some() || matches!(mode.value, Value::AlreadyReported),
    }
}

fn balance(context: &mut Context<'_>, node: &Node) -> Option<RequestBalancing> {
    if !matches!(node.value, Value::Mapping(_)) {
        return context.choice(node, BALANCE_KEY, &MODES)?.then(RequestBalancing::default);
    }
    let fields = context.fields(node, &BALANCE)?;
    let mut ports = BTreeSet::new();
    if let Some(node) = fields.get("ports") {
        if node.is_empty() {
            context.error(node.span, "`ports` is empty").help("list the ports that speak HTTP, or remove it for all");
        }
        for item in context.list(node, "ports")? {
            ports.extend(port(context, item, "ports"));
        }
    }
    let balances_requests = match fields.get("mode") {
        Some(mode) => context.choice(mode, "mode", &MODES)?,
        None => true,
    };
    balances_requests.then_some(RequestBalancing { ports })
}

fn port(context: &mut Context<'_>, node: &Node, key: &str) -> Option<u16> {
    u16::try_from(context.integer(node, key, 1..=u16::MAX.into())?).ok()
}

/// Also true for a URL whose error has been reported.
fn has_http_url(item: &Node) -> bool {
    let scheme = url(item).and_then(|url| Some(url.split_once(':')?.0.trim().to_ascii_lowercase()));
    matches!(scheme.as_deref(), Some("http" | "https"))
        || matches!(item.entry("url").map_or(item, |entry| &entry.value).value, Value::AlreadyReported)
}

fn route(context: &mut Context<'_>, item: &Node) -> Option<Route> {
    let fields = match item.value {
        Value::Mapping(_) => context.fields(item, &ROUTE)?,
        _ => Fields::of(&[]),
    };
    let url = match fields.get("url") {
        Some(url) => url,
        None if matches!(item.value, Value::Mapping(_)) => {
            context.error(item.span, "this route has no `url`").help("add one like `url: https://shop.example`");
            return None;
        }
        None => item,
    };
    let text = context.text(url, "url")?;
    let mut route = context.fit(url.span, Route::parse(text))?;
    if let Some(node) = fields.filled("port") {
        route.port = Some(port(context, node, "port")?);
    }
    if let Some(node) = fields.filled("certificate") {
        let key = context.text(node, "certificate")?;
        let Ok(secret) = FileName::new(key) else {
            context
                .error(node.span, "`certificate` is not the name of a secret")
                .help("declare the PEM file below `secrets:` at the top of the file, and write its key here");
            return None;
        };
        route.certificate = Some(secret);
    }
    if let Some(node) = fields.filled("redirect") {
        let text = context.text(node, "redirect")?;
        let mut target = context.fit(node.span, Route::parse(text))?;
        if target.https && route.certificate.is_none() {
            // As in the target's own route, below.
            target.host = target.host.replace('_', "-");
        }
        route.redirect = Some(target.to_string());
    }
    // The name may come from `${COMPOSE_PROJECT_NAME}`, in which the user cannot replace it.
    if route.needs_ordered_certificate() && route.host.contains('_') {
        route.host = route.host.replace('_', "-");
        context
            .warning(url.span, format!("{} is served as {route}", quoted(text)))
            .help("certificates are not issued for host names with `_`: write `-`");
    }
    context.fit(item.span, route.check())?;
    Some(route)
}

/// Reports conflicts with the services' other keys and between routes. Networks and secrets must be resolved.
pub(super) fn check(
    context: &mut Context<'_>,
    services: &BTreeMap<ServiceName, ServiceSpec>,
    spans: &BTreeMap<ServiceName, Spans>,
) {
    let mut by_host: HashMap<&str, Vec<(&ServiceName, &Route, Span)>> = HashMap::new();
    for (name, spec) in services {
        let Some(spans) = spans.get(name) else { continue };
        let problems = spec.proxy_problems();
        for (key, problem) in &problems {
            if let Some(span) = spans.keys.get(key) {
                context.fit::<()>(*span, Err(problem.clone()));
            }
        }
        // Comparing the routes is quadratic, and there may be too many.
        if !problems.is_empty() {
            continue;
        }
        for (route, span) in spec.routes.iter().zip(&spans.routes) {
            let earlier = by_host.entry(&route.host).or_default();
            let conflict =
                earlier.iter().find_map(|(name, other, at)| Some((name, route.check_beside(other).err()?, at)));
            if let Some((other, problem, at)) = conflict {
                let location = context.source.location(at.start);
                context
                    .error(*span, problem.what)
                    .related(format!("service {other} has the other route at"), location)
                    .help(problem.help);
            }
            earlier.push((name, route, *span));
            check_redirect(context, services, route, *span);
        }
    }
}

/// A redirect leads to a URL that replicas serve, which also rules out typos and loops.
fn check_redirect(context: &mut Context<'_>, services: &BTreeMap<ServiceName, ServiceSpec>, route: &Route, span: Span) {
    let Some(target) = &route.redirect else { return };
    let urls: Vec<String> = services.values().flat_map(ServiceSpec::forwarded_routes).map(Route::to_string).collect();
    if urls.contains(target) {
        return;
    }
    let help = match nearest(target, urls.iter().map(String::as_str)).or(urls.first().map(String::as_str)) {
        Some(url) => format!("write the URL of a route without `redirect`, such as `{url}`"),
        None => format!("add `{target}` to a service's `{ROUTE_KEY}`"),
    };
    context.error(span, format!("{route} redirects to {target}, which reaches no service of the stack")).help(help);
}
