//! Renders incidents: the duration of each recovery step in milliseconds, and percentiles.

use roster_ctl_common::style::{BUSY, STRONG};
use roster_model::{incident::Incident, time::Timestamp};
use roster_views::{
    incident::{PERCENTILES, columns, known, milliseconds, percentile},
    time::ago,
};

use super::{
    list::cause,
    table::{Cell, Table},
};

/// Formats milliseconds, with one decimal below 10 ms.
fn millis_cell(micros: Option<u64>) -> Cell {
    match micros.map(milliseconds) {
        None => "".into(),
        Some(took) if took < 10.0 => format!("{took:.1}").into(),
        Some(took) => format!("{took:.0}").into(),
    }
}

pub fn table(incidents: &[Incident], now: Timestamp) -> Table {
    let mut table = Table::new([
        "AGO",
        "STACK",
        "TASK",
        "FROM",
        "TO",
        "DETECT(ms)",
        "DECIDE(ms)",
        "ASSIGN(ms)",
        "PULL(ms)",
        "START(ms)",
        "READY(ms)",
        "SUM(ms)",
        "REASON",
    ]);
    let or_dash = |node: Option<String>| node.unwrap_or_else(|| "-".to_owned());
    for incident in incidents {
        let to: Cell = match &incident.successor {
            None if incident.is_removed => "removed".into(),
            None => Cell::styled("not up", BUSY),
            Some(successor) => or_dash(successor.node.as_ref().map(ToString::to_string)).into(),
        };
        let mut cells = vec![
            ago(now, incident.at).into(),
            incident.service.stack.to_string().into(),
            format!("{}.{}", incident.service.name, incident.slot).into(),
            or_dash(incident.node.as_ref().map(ToString::to_string)).into(),
            to,
        ];
        cells.extend(columns(incident).map(|(_, took)| millis_cell(took)));
        cells.push(cause(&incident.cause, now).into());
        table.row(cells);
    }
    // The percentiles of one incident would only repeat it.
    if incidents.len() < 2 {
        return table;
    }
    let known = known(incidents);
    table.row([]);
    for percent in PERCENTILES {
        let mut cells = vec![Cell::styled(format!("p{percent}"), STRONG)];
        cells.extend((1..5).map(|_| Cell::from("")));
        cells.extend(known.iter().map(|(_, values)| millis_cell(percentile(values, percent))));
        table.row(cells);
    }
    table
}
