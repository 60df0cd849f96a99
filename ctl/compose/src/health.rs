//! `healthcheck` and `x-readiness`. As in Docker's API, zero means the image's value, or else the default.

use std::{collections::BTreeMap, time::Duration};

use roster_model::{
    collect::CollectBTree,
    spec::{
        HTTP_STATUSES, HealthTest, Healthcheck, HttpProbe, MAX_PROBE_ITEMS, MIN_NETWORK_PROBE_INTERVAL, NetworkProbe,
        ProbeProtocol,
    },
};

use super::{
    context::{Context, Fields},
    keys::{GRPC_PROBE, HEALTHCHECK, HTTP_PROBE, READINESS, TCP_PROBE},
    problem::quoted,
    yaml::{Entry, Node, Value},
};

const READINESS_KEY: &str = "x-readiness";
/// The keys that say what a check does. It may have one of them.
const TESTS: [&str; 4] = ["test", "x-http", "x-tcp", "x-grpc"];
/// Docker also rejects shorter durations: a probe takes longer than that to start.
const MIN_DURATION: Duration = Duration::from_millis(1);
const MAX_RETRIES: u64 = 1_000_000;

pub(super) fn healthcheck(context: &mut Context<'_>, service: &Fields<'_>) -> Option<Healthcheck> {
    let fields = context.fields(service.get("healthcheck")?, &HEALTHCHECK)?;
    Some(check(context, &fields))
}

pub(super) fn readiness(context: &mut Context<'_>, service: &Fields<'_>) -> Option<Healthcheck> {
    let entry = service.entry(READINESS_KEY).filter(|entry| !entry.value.is_null())?;
    let fields = context.fields(&entry.value, &READINESS)?;
    let check = check(context, &fields);
    if check.test == HealthTest::Inherit && TESTS.iter().all(|key| fields.get(key).is_none()) {
        context.error(entry.key_span, "`x-readiness` has no test").help("add `x-http`, `x-tcp`, `x-grpc` or `test`");
    }
    check.test.defines_test().then_some(check)
}

fn check(context: &mut Context<'_>, fields: &Fields<'_>) -> Healthcheck {
    let disabled = fields.get("disable").and_then(|node| context.boolean(node, "disable")).unwrap_or(false);
    let given = only_test(context, fields).and_then(|entry| match entry.key.as_str() {
        "test" => test(context, &entry.value),
        _ => network_probe(context, entry).map(HealthTest::Network),
    });
    let min_interval =
        if matches!(given, Some(HealthTest::Network(_))) { MIN_NETWORK_PROBE_INTERVAL } else { MIN_DURATION };
    Healthcheck {
        test: if disabled { HealthTest::Disabled } else { given.unwrap_or_default() },
        interval: duration(context, fields, "interval", min_interval),
        timeout: duration(context, fields, "timeout", MIN_DURATION),
        retries: fields
            .get("retries")
            .and_then(|node| context.integer(node, "retries", 0..=MAX_RETRIES))
            .and_then(|retries| u32::try_from(retries).ok())
            .filter(|retries| *retries > 0),
        start_period: duration(context, fields, "start_period", MIN_DURATION),
        start_interval: duration(context, fields, "start_interval", min_interval),
    }
}

fn only_test<'n>(context: &mut Context<'_>, fields: &Fields<'n>) -> Option<&'n Entry> {
    let mut given = TESTS.iter().filter_map(|key| fields.entry(key)).filter(|entry| !entry.value.is_null());
    let first = given.next()?;
    for other in given {
        let message = format!("`{}` cannot be used with `{}`", other.key, first.key);
        let help = format!("remove one of them; in an override file, write `{}: !reset null`", first.key);
        context.error(other.key_span, message).help(help);
    }
    Some(first)
}

fn network_probe(context: &mut Context<'_>, entry: &Entry) -> Option<NetworkProbe> {
    let section = match entry.key.as_str() {
        "x-http" => &HTTP_PROBE,
        "x-grpc" => &GRPC_PROBE,
        _ => &TCP_PROBE,
    };
    if !matches!(entry.value.value, Value::Mapping(_) | Value::AlreadyReported) {
        let message = format!("{} must be a mapping, this is {}", section.name, entry.value.kind());
        context.error(entry.value.span, message).help(format!("write `{}: {{port: 8080}}`", entry.key));
        return None;
    }
    let fields = context.fields(&entry.value, section)?;
    let protocol = match entry.key.as_str() {
        "x-http" => ProbeProtocol::Http(http(context, &fields)),
        "x-grpc" => {
            let service = fields.get("service").and_then(|node| context.text(node, "service"));
            ProbeProtocol::Grpc { service: service.unwrap_or_default().to_owned() }
        }
        _ => ProbeProtocol::Tcp,
    };
    let Some(port) = fields.get("port") else {
        let message = format!("{} has no `port`", section.name);
        context
            .error(entry.key_span, message)
            .help("add the port on which the container listens, not the published one");
        return None;
    };
    let port = context.integer(port, "port", 1..=u16::MAX.into())?;
    Some(NetworkProbe { port: u16::try_from(port).ok()?, protocol })
}

fn http(context: &mut Context<'_>, fields: &Fields<'_>) -> HttpProbe {
    let path = fields.get("path").and_then(|node| {
        let path = context.text(node, "path")?;
        context.fit(node.span, HttpProbe::check_path(path)).map(|()| path)
    });
    // Kubernetes writes the scheme in capitals.
    let schemes = [("http", false), ("https", true), ("HTTP", false), ("HTTPS", true)];
    HttpProbe {
        path: path.unwrap_or("/").to_owned(),
        tls: fields.get("scheme").and_then(|node| context.choice(node, "scheme", &schemes)).unwrap_or(false),
        headers: fields.get("headers").and_then(|node| headers(context, node)).unwrap_or_default(),
        statuses: fields.get("status").map(|node| statuses(context, node)).unwrap_or_default(),
    }
}

fn headers(context: &mut Context<'_>, node: &Node) -> Option<BTreeMap<String, String>> {
    let entries = context.mapping(node, "`headers`")?;
    let header = |entry: &Entry| {
        let value = context.text(&entry.value, &entry.key)?;
        context.fit(entry.key_span, HttpProbe::check_header(&entry.key, value))?;
        Some((entry.key.clone(), value.to_owned()))
    };
    let headers = entries.iter().take(MAX_PROBE_ITEMS).filter_map(header).collect_map();
    refuse_many(context, node, "headers", entries.len());
    Some(headers)
}

fn statuses(context: &mut Context<'_>, node: &Node) -> Vec<u16> {
    let items = match &node.value {
        Value::Sequence(items) => items.as_slice(),
        _ => std::slice::from_ref(node),
    };
    refuse_many(context, node, "status", items.len());
    let range = u64::from(*HTTP_STATUSES.start())..=u64::from(*HTTP_STATUSES.end());
    let status = |item: &Node| u16::try_from(context.integer(item, "status", range.clone())?).ok();
    items.iter().take(MAX_PROBE_ITEMS).filter_map(status).collect()
}

pub(super) fn refuse_many(context: &mut Context<'_>, node: &Node, key: &str, count: usize) {
    if count > MAX_PROBE_ITEMS {
        context.error(node.span, format!("`{key}` has {count} items")).help(format!("use at most {MAX_PROBE_ITEMS}"));
    }
}

fn duration(context: &mut Context<'_>, fields: &Fields<'_>, key: &str, min: Duration) -> Option<Duration> {
    let node = fields.get(key)?;
    let value = context.duration(node, key).filter(|value| !value.is_zero())?;
    if value < min {
        context.error(node.span, format!("`{key}` is too short")).help(format!("write at least {min:?}"));
    }
    Some(value)
}

fn test(context: &mut Context<'_>, node: &Node) -> Option<HealthTest> {
    const FORMS: &str = "write a command line, [\"CMD\", \"program\", \"argument\"], [\"CMD-SHELL\", \"command line\"] \
                         or [\"NONE\"]";
    let Value::Sequence(_) = node.value else {
        context.text_or_list(node, "test")?;
        return context.word(node, "test").map(|line| HealthTest::Shell(line.to_owned()));
    };
    let words = context.texts(node, "test")?;
    let (kind, arguments) = match words.split_first() {
        Some((kind, arguments)) => (kind.as_str(), arguments),
        None => ("", &[] as &[String]),
    };
    match (kind, arguments) {
        ("NONE", []) => Some(HealthTest::Disabled),
        ("CMD", [_, ..]) => Some(HealthTest::Command(arguments.to_vec())),
        ("CMD-SHELL", [line]) => Some(HealthTest::Shell(line.clone())),
        // Run it the way Docker does.
        ("CMD-SHELL", [line, ..]) => {
            let message =
                format!("`test`: CMD-SHELL runs only {}; the other words become $0, $1 and so on", quoted(line));
            context.warning(node.span, message).help("write the command line as one string, or use CMD");
            Some(HealthTest::Command([&["/bin/sh".to_owned(), "-c".to_owned()], arguments].concat()))
        }
        ("NONE" | "CMD" | "CMD-SHELL", _) => {
            let message = format!(
                "`test`: {kind} takes {}",
                match kind {
                    "NONE" => "no arguments",
                    "CMD" => "a program to run",
                    _ => "a command line",
                }
            );
            context.error(node.span, message).help(FORMS);
            None
        }
        _ => {
            let message = match kind {
                "" => "`test` is an empty list".to_owned(),
                word => format!("`test` cannot begin with {}", quoted(word)),
            };
            context.error(node.span, message).help(FORMS);
            None
        }
    }
}
