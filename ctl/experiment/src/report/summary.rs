//! The result summary for the terminal.

use unicode_width::UnicodeWidthStr;

use super::faults;
use crate::{
    Experiment, Kind, Run,
    answer::{answer, between, missing},
    bottleneck,
    grid::Grid,
    number::counted,
    outage,
    run_stats::figures,
};

/// The same answer as the report's, and a small table, as plain text.
pub fn summary(experiment: &Experiment, runs: &[Run]) -> String {
    let runs = figures(experiment, runs);
    let mut out = answer(experiment, &runs).join("\n");
    out.push('\n');
    let grid = Grid::new(experiment, &runs);
    for sentence in bottleneck::sentences(&grid) {
        out.push_str(&format!("{sentence}\n"));
    }
    if runs.iter().any(|run| run.kind == Kind::Capacity) {
        out.push('\n');
        let mut rows = vec![["".to_owned(), "REQUESTS/S".to_owned(), "INTERVAL".to_owned(), "VALID RUNS".to_owned()]];
        rows.extend(grid.places().map(|(series, place)| {
            let median = place.capacity();
            [
                grid.name(series, place),
                place.capacity_text().unwrap_or_else(|| "-".to_owned()),
                median.map(|median| between(&median)).unwrap_or_default().trim_matches([' ', '(', ')']).to_owned(),
                place.capacities().len().to_string(),
            ]
        }));
        out.push_str(&table(&rows));
    }
    if runs.iter().any(|run| !run.faults.is_empty()) {
        out.push('\n');
    }
    for (series, place) in grid.places() {
        for outage in place.runs.iter().flat_map(|run| outage::of(run)) {
            out.push_str(&format!(
                "{}{}: {}\n",
                faults::name(&outage),
                grid.with(series, place),
                faults::effect(&outage)
            ));
        }
    }
    let doubtful = runs.iter().filter(|run| !run.doubts.is_empty()).count();
    if doubtful > 0 {
        out.push_str(&format!(
            "\nExcluded: {doubtful} of {}. See the report for the reasons.\n",
            counted(runs.len() as u64, "run")
        ));
    }
    if experiment.quick {
        out.push_str("\nThis was a quick run: for a reliable result, omit --quick.\n");
    }
    if let Some(missing) = missing(experiment, &runs) {
        out.push_str(&format!("\n{missing}\n"));
    }
    // Untrusted text must not inject terminal escape sequences.
    out.chars().map(|c| if c.is_control() && c != '\n' { ' ' } else { c }).collect()
}

/// Pads each column to its widest cell. The numeric columns (second and last) are right-aligned.
fn table(rows: &[[String; 4]]) -> String {
    let widths = [0, 1, 2, 3].map(|at| rows.iter().map(|row| row[at].width()).max().unwrap_or(0));
    let mut out = String::new();
    // With few runs, no cell has an interval.
    let is_shown = |at: &usize| rows[1..].iter().any(|row| !row[*at].is_empty());
    for row in rows {
        let mut line = String::new();
        for (at, cell) in row.iter().enumerate().filter(|(at, _)| is_shown(at)) {
            let room = " ".repeat(widths[at] - cell.width());
            let (before, after) = if at % 2 == 1 { (room.as_str(), "") } else { ("", room.as_str()) };
            line.push_str(&format!("{before}{cell}{after}  "));
        }
        out.push_str(line.trim_end());
        out.push('\n');
    }
    out
}
