//! `stats --since`: past usage, from the samples that the nodes keep.

use std::collections::{BTreeMap, BTreeSet};

use roster_client::{Containers, lookup, now, usage};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    text::clean,
};
use roster_proto::wire;
use roster_views::past_usage::SeriesView;

use crate::{
    cli::{Moment, Stats},
    console::listing::print_shaped,
    render::{Format, past_usage},
};

/// Enough for each sample of a day.
const POINTS: u32 = 1_500;
/// A multiple of the width of a table's charts.
const TABLE_POINTS: u32 = 120;

pub(super) async fn run(args: &Stats, since: Moment, containers: Containers) -> Result<Outcome, Error> {
    let (since, until) = (since.micros(now()), args.until.map(|until| until.micros(now())));
    if until.is_some_and(|until| since > until) {
        return Err(Error::Usage("--until is before --since: there can be no sample between them".to_owned()));
    }
    let is_table = matches!(args.output.output, Format::Table | Format::Wide) && args.shape.format.is_none();
    let points = if is_table { TABLE_POINTS } else { POINTS };
    let request = wire::UsageHistoryRequest { nodes: args.nodes, since, until, points, ..Default::default() };
    let by_node = |name: &str| vec![wire::Filter { node: Some(name.to_owned()), ..Default::default() }];
    let readings = |name: &String| if args.nodes { by_node(name) } else { lookup::readings_and_nodes(name) };
    let mut requests: Vec<_> = args.targets.iter().map(|name| (readings(name), request.clone())).collect();
    if requests.is_empty() {
        requests.push((vec![wire::Filter::default()], request.clone()));
        if is_table && !args.nodes {
            requests.push((vec![wire::Filter::default()], wire::UsageHistoryRequest { nodes: true, ..request }));
        }
    }

    let (mut found, mut gaps) = (BTreeMap::new(), BTreeSet::new());
    for (readings, request) in requests {
        let open = |filter, removed| {
            let request = wire::UsageHistoryRequest { filter: Some(filter), removed, ..request.clone() };
            usage::history(containers.clone(), request)
        };
        let (_, response) = lookup::existing_or_removed(readings, open).await?;
        gaps.extend(response.gaps);
        for series in response.series {
            // Replica 2 sorts before replica 10.
            found.insert((series.service.clone(), series.slot.len(), series.slot.clone(), series.node.clone()), series);
        }
    }
    gaps.iter().for_each(|gap| anstream::eprintln!("note: {}", clean(gap)));

    let series: Vec<wire::UsageSeries> = found.into_values().collect();
    let views = || series.iter().map(SeriesView::from);
    if args.shape.format.is_some() {
        let documents: Vec<_> = views().map(|view| serde_json::to_value(view).expect("views are plain data")).collect();
        print_shaped(&args.shape, &documents)?;
    } else if is_table {
        write_out(&past_usage::tables(&series))?;
    } else {
        write_out(&args.output.output.document(&views().collect::<Vec<_>>()).unwrap_or_default())?;
    }
    Ok(Outcome::Done)
}
