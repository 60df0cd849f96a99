//! `x-autoscale`: scales the replica count with the load.

use roster_model::spec::{Autoscale, DOWN_AFTER, MILLI, Measure, Mode, ServiceSpec};

use super::{
    MAX_REPLICAS,
    context::{Context, Fields},
    deploy,
    keys::AUTOSCALE,
    yaml::Node,
};

pub(super) const KEY: &str = "x-autoscale";

/// A larger target is a mistake, and sums of it could overflow.
const MAX_TARGET: f64 = 10_000_000.0;

pub(super) fn read(context: &mut Context<'_>, service: &Fields<'_>) -> Option<Autoscale> {
    let entry = service.extensions().find(|entry| entry.key == KEY)?;
    let fields = context.fields(&entry.value, &AUTOSCALE)?;
    let count = |context: &mut Context<'_>, key: &str| {
        let count = context.integer(fields.get(key)?, key, 0..=u64::from(MAX_REPLICAS))?;
        u32::try_from(count).ok()
    };
    let (min, max) = (count(context, "min"), count(context, "max"));
    if fields.get("max").is_none() {
        let help = "set the maximum number of replicas: `max: 10`";
        context.error(entry.key_span, format!("`{KEY}` has no `max`")).help(help);
    }
    let down_after = fields.get("down_after").and_then(|node| context.duration(node, "down_after"));
    let measures: Vec<(Measure, &Node)> =
        Measure::ALL.into_iter().filter_map(|measure| Some((measure, fields.get(measure.as_str())?))).collect();
    let [(measure, node)] = measures[..] else {
        let what = if measures.is_empty() { "has no metric" } else { "has more than one metric" };
        let help = "set one of `cpu: 70`, `memory: 70`, `pressure: 10` (percent) or `requests: 50` (per second)";
        context.error(entry.key_span, format!("`{KEY}` {what}")).help(help);
        return None;
    };
    let target = target(context, node, measure)?;
    Some(Autoscale { min: min.unwrap_or(1), max: max?, measure, target, down_after: down_after.unwrap_or(DOWN_AFTER) })
}

/// Parses a target such as `70`, `70%` or `0.5` into thousandths.
fn target(context: &mut Context<'_>, node: &Node, measure: Measure) -> Option<u64> {
    let key = measure.as_str();
    let text = context.text(node, key)?;
    let (number, advice) = match measure {
        Measure::Requests => (text, "write the target requests per second per replica, like 50"),
        _ => (text.trim().trim_end_matches('%'), "write the target usage per replica in percent, like 70"),
    };
    let number = number.trim().parse::<f64>().ok().filter(|number| (0.0..=MAX_TARGET).contains(number));
    // The cast is safe: the value is in range, and rounding loses less than a thousandth.
    let target = number.map(|number| (number * MILLI as f64).round() as u64).ok_or_else(|| advice.to_owned());
    context.parsed(node.span, text, key, "load", target)
}

/// Reports conflicts between `x-autoscale` and the rest of the service, each at its source location.
pub(super) fn check(context: &mut Context<'_>, service: &Fields<'_>, spec: &ServiceSpec) {
    let (Some(autoscale), Some(entry)) = (&spec.autoscale, service.extensions().find(|entry| entry.key == KEY)) else {
        return;
    };
    for (key, unfit) in autoscale.problems(spec, service.filled("network_mode").is_none()) {
        let span = entry.value.entry(key).map_or(entry.key_span, |entry| entry.key_span);
        context.fit::<()>(span, Err(unfit));
    }
    let deploy = service.get("deploy");
    if deploy.and_then(|deploy| deploy.entry("mode")).is_some_and(|mode| deploy::is_job(&mode.value)) {
        let message = format!("`{KEY}` is for long-running services, not for jobs");
        context.error(entry.key_span, message).help(format!("remove `{KEY}`, or use `mode: replicated`"));
    }
    let written = deploy.and_then(|deploy| deploy.entry("replicas")).or_else(|| service.entry("scale"));
    if let (Some(written), Mode::Replicated { replicas }) = (written, spec.mode)
        && autoscale.min <= autoscale.max
        && !(autoscale.min..=autoscale.max).contains(&replicas)
    {
        let begins = replicas.clamp(autoscale.min, autoscale.max);
        let message =
            format!("the service starts with {begins} replicas, not {replicas}, which is outside the range of `{KEY}`");
        context.warning(written.key_span, message).help(format!("write `{}: {begins}`, or remove it", written.key));
    }
}
