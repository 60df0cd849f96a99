//! Rendering of incidents, with complete and partial timings.

use roster_model::incident::{Incident, Steps, Successor};
use roster_views::incident;

use super::*;

#[test]
fn failures_with_their_steps_and_percentiles() {
    let incident = |slot: u32, cause, took: [Option<u64>; 6], to: Option<&str>| {
        let [detect, decide, assign, pull, start, ready] = took;
        Incident {
            task: format!("t{slot}").parse().unwrap(),
            service: web(),
            slot: Slot::Replica(slot),
            node: Some("vm1".parse().unwrap()),
            at: before(100 - u64::from(slot)),
            cause,
            successor: to.map(|node| Successor { task: "next".parse().unwrap(), node: Some(node.parse().unwrap()) }),
            steps: Steps { detect, decide, assign, pull, start, ready },
            sum: took.iter().copied().sum(),
            is_removed: false,
        }
    };
    let took = [1_234, 2_000, 950, 61, 11_700, 204_000].map(Some);
    let lost = [3_012_345, 4_000, 1_500, 40, 13_000, 180_000].map(Some);
    let unseen = [None, None, None, Some(70), Some(9_000), Some(0)];
    let incidents = [
        incident(1, Cause::Signaled { signal: 9 }, took, Some("vm1")),
        incident(2, Cause::NodeLost { node: "vm1".parse().unwrap() }, lost, Some("vm2")),
        incident(3, Cause::Unhealthy { failures: 3, output: "a\nb".into() }, unseen, Some("vm1")),
        incident(4, Cause::Exited { code: 3 }, [Some(900), None, None, None, None, None], None),
    ];
    insta::assert_snapshot!("incidents", plain(&incidents::table(&incidents, NOW).render()));
    assert_eq!(incidents::table(&incidents[..1], NOW).render().lines().count(), 2, "no percentiles of one");
    let view = incident::IncidentsView::from(&incidents[1..3]);
    insta::assert_snapshot!("incidents_json", Format::Json.document(&view).unwrap());
}
