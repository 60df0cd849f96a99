//! Report section with the verbatim output of custom generators.

use super::page::Page;
use crate::{grid::Grid, run_stats::RunStats};

pub(super) fn write(page: &mut Page, grid: &Grid) {
    let mut runs: Vec<(u32, String, &RunStats)> = grid
        .places()
        .flat_map(|(series, place)| place.runs.iter().map(move |run| (run.number, grid.name(series, place), *run)))
        .filter(|(_, _, run)| run.output.is_some())
        .collect();
    if runs.is_empty() {
        return;
    }
    runs.sort_by_key(|(number, ..)| *number);
    page.heading(2, "Generator output");
    for (number, of, run) in runs {
        let Some(output) = &run.output else { continue };
        page.folded(&format!("Run {number}, {of}: {}", output.ending), |page| {
            page.code(&output.text);
        });
    }
}
