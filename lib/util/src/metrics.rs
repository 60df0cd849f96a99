//! Chooses the text format of a metrics response.

use std::collections::BTreeSet;

/// Returns the content type and the body for a request's `Accept` header. `open_metrics` is in the OpenMetrics format,
/// which clients get only if they ask for it. The others, such as `promtool`, expect Prometheus's older text format.
pub fn negotiate(accept: Option<&[u8]>, open_metrics: String) -> (&'static str, String) {
    if accept.is_some_and(|accept| String::from_utf8_lossy(accept).contains("application/openmetrics-text")) {
        return ("application/openmetrics-text; version=1.0.0; charset=utf-8", open_metrics);
    }
    // In the older format, the name of a counter includes `_total`. The other differences are comments there.
    let counters: BTreeSet<&str> =
        open_metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter")).collect();
    let convert = |line: &str| match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["#", keyword, name, rest] if counters.contains(name) => format!("# {keyword} {name}_total {rest}\n"),
        _ => format!("{line}\n"),
    };
    ("text/plain; version=0.0.4; charset=utf-8", open_metrics.lines().map(convert).collect())
}
