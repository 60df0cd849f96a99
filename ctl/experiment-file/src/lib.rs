//! Reads an experiment file: the Compose file, the varied parameters, the load, and the limit that responses must meet.
//!
//! Uses the Compose reader's helpers, so all errors are reported in one pass, each with its location.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use roster_compose::{
    Problem, Problems,
    reader::{Context, Document, Entry, Fields, Keys, Node, Span, Value, quoted},
};
use roster_experiment::{Bound, Limit, MAX_URLS, MAX_USERS, Stage};
use roster_model::fault;

const EXPERIMENT: Keys = Keys {
    name: "the experiment",
    known: &["spec", "vary", "load", "faults", "repetitions", "warm_up", "step", "fault_run"],
    hints: &[],
};

const LOAD: Keys = Keys {
    name: "`load`",
    known: &[
        "url", "urls", "limit", "rate", "users", "think", "stages", "timeout", "from", "method", "headers", "body",
        "image", "command",
    ],
    hints: &[],
};

const WEIGHTED_URL: Keys = Keys { name: "an item of `urls`", known: &["url", "weight"], hints: &[] };

const STAGE: Keys = Keys { name: "a stage", known: &["rate", "ramp", "for"], hints: &[] };

const FAULT: Keys = Keys {
    name: "a fault",
    known: &["at", "for", "kill", "cut", "slow", "delay", "loss", "rate", "squeeze", "cpus", "freeze", "drain"],
    hints: &[],
};

/// Maximum requests per second; no generator can send more.
pub const MAX_RATE: f64 = 10_000_000.0;
const MAX_REPETITIONS: u64 = 1000;
/// The most rates, numbers of users or stages.
const MAX_STEPS: usize = 1000;
const MAX_WEIGHT: u64 = 1_000_000;
const MAX_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq)]
pub struct Definition {
    /// The text of the experiment file.
    pub text: String,
    /// The Compose file.
    pub spec: PathBuf,
    /// The varied parameters: replica counts of a service, or values of a variable of the Compose file.
    pub vary: Vec<(String, Vec<String>)>,
    pub load: Load,
    /// The label, such as `role=load`, of the nodes that are dedicated to the generators.
    pub from: Option<(String, String)>,
    pub faults: Vec<PlannedFault>,
    pub repetitions: Option<u32>,
    pub warm_up: Option<Duration>,
    pub step: Option<Duration>,
    /// How long a run with faults measures.
    pub fault_run: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Load {
    Http(Http),
    /// The user's custom generator, whose output is stored verbatim.
    Own {
        image: String,
        command: Option<Vec<String>>,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub struct Http {
    /// Each with its weight.
    pub urls: Vec<(String, u32)>,
    pub limit: Option<Limit>,
    pub shape: Shape,
    pub timeout: Option<Duration>,
    pub method: Option<String>,
    pub headers: Vec<(String, String)>,
    pub body: Option<String>,
}

/// How much load is sent.
#[derive(Clone, Debug, PartialEq)]
pub enum Shape {
    /// A search for the highest rate that meets the limit.
    Search,
    /// Requests per second, one step each.
    Rates(Vec<f64>),
    /// Numbers of closed-loop users, one step each.
    Users {
        counts: Vec<u32>,
        think: Duration,
    },
    Stages(Vec<Stage>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct PlannedFault {
    /// Offset from the start of the measurement.
    pub at: Duration,
    /// Zero for a fault without a duration (`kill`).
    pub lasts: Duration,
    pub what: Fault,
}

/// Begins the name of a node that is identified by a replica.
pub const NODE_OF: &str = "node of ";

/// A node may be identified by a replica that runs on it: `node of web.2`.
#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    Kill(String),
    Cut(String),
    Slow { node: String, delay: Option<Duration>, loss: Option<u32>, rate: Option<u64> },
    Squeeze { replica: String, nano_cpus: u64 },
    Freeze(String),
    Drain(String),
}

/// # Errors
/// All errors in the file.
pub fn read(path: &Path) -> Result<(Definition, Vec<Problem>), Problems> {
    let document = Document::open(path, "an experiment file needs `spec` and `load`")?;
    document.read(|context, root| definition(context, &root, document.text()))
}

fn definition(context: &mut Context<'_>, root: &Node, text: &str) -> Option<Definition> {
    let fields = EXPERIMENT.fields(context, root)?;
    let spec = needed(context, &fields, root, "spec", "name the Compose file: `spec: compose.yaml`")
        .and_then(|node| Some((node.span, context.word(node, "spec")?)))
        .and_then(|(span, path)| context.host_path(span, path));
    let vary = fields.get("vary").map_or_else(Vec::new, |node| vary(context, node));
    let load = needed(
        context,
        &fields,
        root,
        "load",
        "describe the load: `load: {url: http://web:8080/, limit: {p99: 50ms}}`",
    )
    .and_then(|node| load(context, node));
    let faults = fields.get("faults").and_then(|node| context.list(node, "faults")).unwrap_or_default();
    let faults: Vec<PlannedFault> = faults.iter().filter_map(|node| planned_fault(context, node)).collect();
    let mut span = |key| fields.get(key).and_then(|node| positive(context, node, key));
    let (warm_up, step, fault_run) = (span("warm_up"), span("step"), span("fault_run"));
    if let Some(entry) = fields.entry("fault_run") {
        if fields.get("faults").is_none() {
            report_misplaced(context, entry.key_span, "fault_run", "faults");
        } else if fault_run.is_some_and(|run| faults.iter().any(|fault| fault.at + fault.lasts >= run)) {
            context
                .error(entry.value.span, "`fault_run` ends before the last fault does")
                .help("make it longer, or remove it");
        }
    }
    let repetitions =
        fields.get("repetitions").and_then(|node| context.integer(node, "repetitions", 1..=MAX_REPETITIONS));
    let (load, from) = load?;
    if let (Load::Own { .. }, Some(entry)) = (&load, fields.entry("faults")) {
        let message = "`faults` cannot be used with a custom generator, because Roster does not control its load";
        context.error(entry.key_span, message).help("remove it, and inject the faults yourself: `rctl fault --help`");
    }
    if let (Load::Http(Http { shape: Shape::Stages(_), .. }), Some(entry)) = (&load, fields.entry("faults")) {
        let message = "`faults` cannot be used with `stages`: a fault run has a constant load";
        context.error(entry.key_span, message).help("use `rate` or `users`, or a second experiment for the faults");
    }
    Some(Definition {
        text: text.to_owned(),
        spec: spec?,
        vary,
        load,
        from,
        faults,
        repetitions: repetitions.and_then(|count| u32::try_from(count).ok()),
        warm_up,
        step,
        fault_run,
    })
}

fn needed<'n>(context: &mut Context<'_>, fields: &Fields<'n>, at: &Node, key: &str, help: &str) -> Option<&'n Node> {
    let node = fields.get(key);
    if node.is_none() {
        context.error(at.span, format!("`{key}` is missing")).help(help);
    }
    node
}

fn positive(context: &mut Context<'_>, node: &Node, key: &str) -> Option<Duration> {
    let duration = context.duration(node, key)?;
    if duration.is_zero() {
        context.error(node.span, format!("`{key}` is zero")).help("write a duration like 10s");
        return None;
    }
    Some(duration)
}

fn vary(context: &mut Context<'_>, node: &Node) -> Vec<(String, Vec<String>)> {
    let entries = context.mapping(node, "`vary`").unwrap_or_default();
    let read = entries.iter().filter_map(|entry| {
        let values = context.texts(&entry.value, &entry.key)?;
        if values.is_empty() {
            let message = format!("{} has no values to try", quoted(&entry.key));
            context.error(entry.key_span, message).help("write them as a list, like [1, 2, 4]");
            return None;
        }
        if let Some(twice) =
            values.iter().enumerate().find_map(|(at, value)| values[..at].contains(value).then_some(value))
        {
            let message = format!("{} appears twice in the values of {}", quoted(twice), quoted(&entry.key));
            context.error(entry.value.span, message).help("remove one; `repetitions` sets how often each value runs");
            return None;
        }
        Some((entry.key.clone(), values))
    });
    read.collect()
}

fn load(context: &mut Context<'_>, node: &Node) -> Option<(Load, Option<(String, String)>)> {
    let fields = LOAD.fields(context, node)?;
    let from = fields.get("from").and_then(|node| label(context, node));
    if let Some(image) = fields.get("image") {
        for key in ["url", "urls", "limit", "rate", "users", "think", "stages", "timeout", "method", "headers", "body"]
        {
            if let Some(entry) = fields.entry(key) {
                let message = format!("`{key}` has no effect with `image`, whose program generates the load");
                context.error(entry.key_span, message).help("remove it, or remove `image`");
            }
        }
        let command = match fields.get("command") {
            None => None,
            Some(node) if matches!(node.value, Value::Sequence(_)) => Some(context.texts(node, "command")?),
            Some(node) => {
                let text = context.text_or_list(node, "command")?;
                Some(context.parsed(node.span, text, "command", "command", roster_compose::command_words(text))?)
            }
        };
        return Some((Load::Own { image: context.word(image, "image")?.to_owned(), command }, from));
    }
    if let Some(entry) = fields.entry("command") {
        context
            .error(entry.key_span, "`command` is for a custom generator, but `image` is missing")
            .help("add `image`, or remove it");
    }
    let urls = urls(context, &fields, node)?;
    let limit = fields.get("limit").and_then(|node| limit(context, node));
    let shape = shape(context, &fields, node);
    let timeout = fields.get("timeout").and_then(|node| {
        let timeout = positive(context, node, "timeout")?;
        if timeout > MAX_TIMEOUT {
            context
                .error(node.span, "`timeout` is too long")
                .help("write at most 60s, the longest latency that is measured");
        }
        Some(timeout)
    });
    let headers = fields.get("headers").map_or_else(Vec::new, |node| context.pairs(node, "headers"));
    let mut text_of = |key| fields.get(key).and_then(|node| context.text(node, key)).map(str::to_owned);
    Some((
        Load::Http(Http {
            urls,
            limit,
            shape: shape?,
            timeout,
            method: text_of("method"),
            headers: headers.into_iter().map(|(name, value, _)| (name, value.unwrap_or_default().to_owned())).collect(),
            body: text_of("body"),
        }),
        from,
    ))
}

/// `role=load`
fn label(context: &mut Context<'_>, node: &Node) -> Option<(String, String)> {
    let text = context.text(node, "from")?;
    let label = text.split_once('=').filter(|(name, value)| !name.is_empty() && !value.is_empty());
    if label.is_none() {
        let help = "write NAME=VALUE, and give nodes that label: `rctl node label vm3 role=load`";
        context.error(node.span, format!("`from`: {} is not a valid label", quoted(text))).help(help);
    }
    label.map(|(name, value)| (name.to_owned(), value.to_owned()))
}

/// `{p99: 50ms, errors: 0.1%}`
fn limit(context: &mut Context<'_>, node: &Node) -> Option<Limit> {
    const HELP: &str = "write limits like `p99: 50ms`, `p50: 5ms` and `errors: 0.1%`";
    let mut limit = Limit { latency: Vec::new(), errors: 0.0 };
    let entries = context.mapping(node, "`limit`")?;
    for entry in entries {
        if entry.key == "errors" {
            limit.errors = share(context, &entry.value, "errors")?;
            continue;
        }
        let percentile = entry.key.strip_prefix('p').and_then(|number| number.parse::<f64>().ok());
        let Some(percentile) = percentile.filter(|percentile| (1.0..100.0).contains(percentile)) else {
            context.error(entry.key_span, format!("unknown key {} in `limit`", quoted(&entry.key))).help(HELP);
            continue;
        };
        let most = positive(context, &entry.value, &entry.key)?;
        let micros = u64::try_from(most.as_micros()).unwrap_or(u64::MAX);
        limit.latency.push(Bound { percentile, micros });
    }
    if entries.is_empty() {
        context.error(node.span, "`limit` is empty").help(HELP);
    }
    Some(limit)
}

/// `0.1%`
fn share(context: &mut Context<'_>, node: &Node, key: &str) -> Option<f64> {
    let text = context.text(node, key)?;
    let percent = text.trim().strip_suffix('%').and_then(|number| number.trim().parse::<f64>().ok());
    let share = percent.filter(|percent| (0.0..=100.0).contains(percent)).map(|percent| percent / 100.0);
    context.parsed(node.span, text, key, "percentage", share.ok_or_else(|| "write it in percent, like 0.1%".to_owned()))
}

/// `url`, or `urls` with their weights.
fn urls(context: &mut Context<'_>, fields: &Fields<'_>, load: &Node) -> Option<Vec<(String, u32)>> {
    const HELP: &str = "write the URL as seen from a container: `url: http://web:8080/`";
    let Some(node) = fields.get("urls") else {
        let node = needed(context, fields, load, "url", HELP)?;
        return Some(vec![(url(context, node)?, 1)]);
    };
    if let Some(entry) = fields.entry("url") {
        context.error(entry.key_span, "`url` cannot be used with `urls`").help("move it into the list");
    }
    let weighted = |item: &Node| {
        let Value::Mapping(_) = item.value else { return Some((url(context, item)?, 1)) };
        let fields = WEIGHTED_URL.fields(context, item)?;
        let weight = fields.get("weight").map_or(Some(1), |node| context.integer(node, "weight", 1..=MAX_WEIGHT));
        let node = needed(context, &fields, item, "url", HELP)?;
        Some((url(context, node)?, u32::try_from(weight?).ok()?))
    };
    let urls = items(node).iter().take(MAX_URLS).filter_map(weighted).collect();
    check_length(context, node, "urls", MAX_URLS);
    Some(urls)
}

fn url(context: &mut Context<'_>, node: &Node) -> Option<String> {
    let text = context.word(node, "url")?;
    let is_http = |url: http::Uri| matches!(url.scheme_str(), Some("http" | "https")) && url.host().is_some();
    if !text.parse().is_ok_and(is_http) {
        let message = format!("`url`: {} is not a valid HTTP URL", quoted(text));
        context.error(node.span, message).help("write one like http://web:8080/cart or https://web/");
    }
    Some(text.to_owned())
}

/// A list, or a single value as a list of one.
fn items(node: &Node) -> &[Node] {
    match &node.value {
        Value::Sequence(items) => items,
        _ => std::slice::from_ref(node),
    }
}

fn check_length(context: &mut Context<'_>, node: &Node, key: &str, max: usize) {
    let length = items(node).len();
    if !(1..=max).contains(&length) {
        context.error(node.span, format!("`{key}` has {length} items")).help(format!("write 1 to {max}"));
    }
}

fn shape(context: &mut Context<'_>, fields: &Fields<'_>, load: &Node) -> Option<Shape> {
    let mut given =
        ["rate", "users", "stages"].into_iter().filter_map(|key| fields.entry(key)).filter(|it| !it.value.is_null());
    let first = given.next();
    for other in given {
        let message = format!("`{}` cannot be used with `{}`", other.key, first?.key);
        context.error(other.key_span, message).help("each sets how much load is sent: remove one of them");
    }
    if let Some(think) = fields.entry("think").filter(|_| fields.get("users").is_none()) {
        report_misplaced(context, think.key_span, "think", "users");
    }
    let Some(Entry { key, value, .. }) = first else {
        if fields.get("limit").is_none() {
            context
                .error(load.span, "`load` has none of `limit`, `rate`, `users` and `stages`")
                .help("`limit: {p99: 50ms}` finds the highest rate that meets it; `rate: [100, 200]` runs these rates");
        }
        return Some(Shape::Search);
    };
    if key == "rate" {
        let rates: Vec<f64> = items(value).iter().filter_map(|item| rate(context, item, "rate", false)).collect();
        return Some(if items(value).is_empty() && fields.get("limit").is_some() {
            Shape::Search
        } else {
            check_length(context, value, key, MAX_STEPS);
            Shape::Rates(rates)
        });
    }
    check_length(context, value, key, MAX_STEPS);
    if key == "stages" {
        return stages(context, value).map(Shape::Stages);
    }
    let count = |item: &Node| u32::try_from(context.integer(item, "users", 1..=MAX_USERS.into())?).ok();
    let counts = items(value).iter().filter_map(count).collect();
    let think = fields.get("think").and_then(|node| context.duration(node, "think")).unwrap_or_default();
    Some(Shape::Users { counts, think })
}

fn rate(context: &mut Context<'_>, node: &Node, key: &str, may_be_zero: bool) -> Option<f64> {
    let text = context.item(node, key)?;
    let is_valid = |rate: &f64| (0.0..=MAX_RATE).contains(rate) && (may_be_zero || *rate > 0.0);
    let rate =
        text.trim().parse().ok().filter(is_valid).ok_or_else(|| "write requests per second, like 500".to_owned());
    context.parsed(node.span, text, key, "rate", rate)
}

/// `{rate: 50, for: 20s}` holds a rate, and `{ramp: 300, for: 1m}` moves to one from that of the stage before.
fn stages(context: &mut Context<'_>, node: &Node) -> Option<Vec<Stage>> {
    let items = context.list(node, "stages")?;
    let mut stages: Vec<Stage> = Vec::new();
    for item in items {
        let Some(fields) = STAGE.fields(context, item) else { continue };
        let lasts = needed(context, &fields, item, "for", "give the stage's duration: `for: 30s`");
        let lasts = lasts.and_then(|node| positive(context, node, "for"));
        let rates = match (fields.get("rate"), fields.get("ramp")) {
            (Some(node), None) => rate(context, node, "rate", true).map(|rate| (rate, rate)),
            (None, Some(node)) => {
                rate(context, node, "ramp", true).map(|to| (stages.last().map_or(0.0, |it| it.to), to))
            }
            _ => {
                let help = "write `{rate: 50, for: 20s}` to hold a rate, or `{ramp: 300, for: 1m}` to move to one";
                context.error(item.span, "a stage needs either `rate` or `ramp`").help(help);
                None
            }
        };
        stages.extend(rates.zip(lasts).map(|((from, to), lasts)| Stage { from, to, seconds: lasts.as_secs_f64() }));
    }
    if !items.is_empty() && stages.len() == items.len() && Stage::peak(&stages) == 0.0 {
        context.error(node.span, "no stage sends a request").help("give at least one of them a rate above 0");
    }
    Some(stages)
}

fn planned_fault(context: &mut Context<'_>, node: &Node) -> Option<PlannedFault> {
    const KINDS: &str = "write one of kill, cut, slow, squeeze, freeze and drain, as in `{at: 20s, kill: web.1}`";
    let fields = FAULT.fields(context, node)?;
    let at = needed(context, &fields, node, "at", "give the time since the start of the measurement: `at: 20s`")?;
    let at = context.duration(at, "at")?;
    let kinds: Vec<&str> = ["kill", "cut", "slow", "squeeze", "freeze", "drain"]
        .into_iter()
        .filter(|kind| fields.get(kind).is_some())
        .collect();
    let [kind] = kinds[..] else {
        let what = if kinds.is_empty() { "this fault has no type" } else { "this fault has more than one type" };
        context.error(node.span, what).help(KINDS);
        return None;
    };
    let target = context.word(fields.get(kind)?, kind)?.to_owned();
    only_with(context, &fields, kind, &[("slow", &["delay", "loss", "rate"]), ("squeeze", &["cpus"])]);
    let what = match kind {
        "kill" => Fault::Kill(target),
        "cut" => Fault::Cut(target),
        "drain" => Fault::Drain(target),
        "freeze" => Fault::Freeze(target),
        "slow" => {
            let delay = fields.get("delay").and_then(|node| context.duration(node, "delay"));
            let mut parsed = |key| Some((fields.get(key)?, context.text(fields.get(key)?, key)?));
            let (loss, rate) = (parsed("loss"), parsed("rate"));
            let loss =
                loss.and_then(|(node, text)| context.parsed(node.span, text, "loss", "percentage", fault::loss(text)));
            let rate = rate.and_then(|(node, text)| context.parsed(node.span, text, "rate", "rate", fault::rate(text)));
            if fields.get("delay").or(fields.get("loss")).or(fields.get("rate")).is_none() {
                context
                    .error(node.span, "`slow` needs `delay`, `loss` or `rate`")
                    .help("add `delay: 50ms`, `loss: 5%` or `rate: 1mbit`");
            }
            Fault::Slow { node: target, delay, loss, rate }
        }
        _ => {
            let cpus = needed(context, &fields, node, "cpus", "give the CPU limit during the fault: `cpus: 0.2`")?;
            let text = context.text(cpus, "cpus")?;
            Fault::Squeeze {
                replica: target,
                nano_cpus: context.parsed(cpus.span, text, "cpus", "number", fault::cpus(text))?,
            }
        }
    };
    let lasts = match (fields.get("for"), kind) {
        (Some(node), "kill") => {
            context
                .error(node.span, "`kill` has no duration")
                .help("remove `for`: the killed replica is replaced automatically");
            return None;
        }
        (None, "kill") => Duration::ZERO,
        _ => {
            let node = needed(context, &fields, node, "for", "give the duration of the fault: `for: 10s`")?;
            positive(context, node, "for")?
        }
    };
    Some(PlannedFault { at, lasts, what })
}

/// Rejects keys that belong to another fault type, which would otherwise be silently ignored.
fn only_with(context: &mut Context<'_>, fields: &Fields<'_>, kind: &str, owners: &[(&str, &[&str])]) {
    for (owner, keys) in owners.iter().filter(|(owner, _)| *owner != kind) {
        for entry in keys.iter().filter_map(|key| fields.entry(key)) {
            report_misplaced(context, entry.key_span, &entry.key, owner);
        }
    }
}

fn report_misplaced(context: &mut Context<'_>, span: Span, key: &str, owner: &str) {
    context
        .error(span, format!("`{key}` has no effect without `{owner}`"))
        .help(format!("remove it, or write `{owner}`"));
}

#[cfg(test)]
mod tests;
