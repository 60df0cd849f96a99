//! Renders active faults.

use roster_ctl_common::{style::BUSY, text::clean};
use roster_model::{
    fault::{Fault, FaultKind},
    time::Timestamp,
    units::HumanDuration,
};
use roster_views::time::{ago, ago_or_ahead};

use super::table::Table;

pub fn list(faults: &[Fault], is_silent: impl Fn(&Fault) -> bool, now: Timestamp) -> Table {
    let mut table = Table::new(["ID", "WHAT", "ENDS", "AGE", "BY", "NOTE"]);
    for fault in faults {
        let note = if is_silent(fault) { format!("{} does not respond", fault.what.node()) } else { String::new() };
        table.row([
            fault.id.to_string().into(),
            fault.what.to_string().into(),
            ago_or_ahead(now, fault.until).into(),
            ago(now, fault.since).into(),
            fault.by.clone().into(),
            note.into(),
        ]);
    }
    table
}

pub fn begun(fault: &Fault) -> String {
    let what = clean(&fault.what.to_string());
    match fault.what {
        FaultKind::Kill { .. } => format!("{what}\n"),
        _ => format!("{}  {what} for {}\n", fault.id, HumanDuration(fault.until.since(fault.since))),
    }
}

pub fn ended(fault: &Fault) -> String {
    format!("{}  ended: {}\n", fault.id, clean(&fault.what.to_string()))
}

/// One warning line for each fault.
pub fn warnings(faults: &[Fault], now: Timestamp) -> String {
    let line = |fault: &Fault| {
        let (id, what, ends) = (&fault.id, clean(&fault.what.to_string()), ago_or_ahead(now, fault.until));
        format!("{BUSY}warning:{BUSY:#} fault {id} is active: {what}; it expires {ends}\n")
    };
    faults.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use roster_model::fault::{Slowness, Squeeze};
    use roster_views::fault::FaultView;

    use super::*;

    const SECOND: u64 = 1_000_000;

    fn faults() -> Vec<Fault> {
        let node = || "vm3".parse().expect("a node");
        let whats = [
            FaultKind::Cut { node: node(), from: None },
            FaultKind::Slow { node: node(), slowness: Slowness { loss: 50_000, ..Slowness::default() } },
            FaultKind::Squeeze {
                node: "vm1".parse().expect("a node"),
                task: "k3f9x2".parse().expect("a task"),
                name: "web.2".to_owned(),
                squeeze: Squeeze::Cpus(200_000_000),
            },
        ];
        let fault = |(number, what): (usize, FaultKind)| Fault {
            id: format!("3f9a1b2{number}").parse().expect("an id"),
            what,
            by: "operator/ann".to_owned(),
            since: Timestamp(10 * SECOND),
            until: Timestamp(40 * SECOND),
        };
        whats.into_iter().enumerate().map(fault).collect()
    }

    #[test]
    fn faults_for_people_and_programs() {
        let (faults, now) = (faults(), Timestamp(20 * SECOND));
        let is_silent = |fault: &Fault| fault.what.node().as_str() == "vm3";
        let views: Vec<FaultView> = faults.iter().map(|fault| FaultView::new(fault, is_silent(fault))).collect();
        let reported = [
            list(&faults, is_silent, now).render(),
            faults.iter().map(begun).chain(faults.iter().map(ended)).collect(),
            warnings(&faults, now),
            serde_json::to_string_pretty(&views[2]).expect("plain data"),
        ];
        insta::assert_snapshot!(anstream::adapter::strip_str(&reported.join("\n")).to_string());
    }
}
