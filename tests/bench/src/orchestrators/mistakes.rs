//! `mistakes`: how many services have no server after an update with an ordinary mistake.

use std::{thread::sleep, time::Duration};

use roster_tests::processes::sleepers;

use super::{
    deployment::{Deployment, FIRST_PORT, shell, stoppable},
    observer::until,
    sandbox::Result,
    systems::System,
};
use crate::{
    report::{Aim, Row},
    service::script,
};

/// Longer than every system's period for judging new replicas.
const BEFORE_UPDATE: Duration = Duration::from_secs(15);
const AFTER_UPDATE: Duration = Duration::from_secs(45);
const REPLICAS: [usize; 2] = [1, 3];

type Edit = fn(&mut Deployment);

const MISTAKES: [(&str, Edit); 5] = [
    ("a missing tag", |service| service.image = "localhost/web:2".to_owned()),
    ("a mistyped command", |service| service.command = vec!["srve".to_owned()]),
    ("an exit after 2 s", |service| service.command = shell("httpd -p 80 -h /www; sleep 2; exit 1")),
    ("900 GiB of memory", |service| service.reserved_mib = Some(900 << 10)),
    ("an unknown label", |service| service.disk_label = Some("sdd")),
];

/// Each with the number of services that it may lose. Other systems than Roster run only the first.
const SETTINGS: [(&str, Edit, f64); 4] = [
    ("default settings", |_| {}, 1.0),
    ("a volume", |service| service.has_volume = true, 1.0),
    ("rollback", |service| service.update_setting = Some(("failure_action", "rollback")), 0.0),
    ("start-first", |service| service.update_setting = Some(("order", "start-first")), 0.0),
];

/// The number of services without a server, for each of the settings.
pub(super) fn measure(system: System) -> Result<Vec<usize>> {
    let settings = if matches!(system, System::Roster | System::Previous) { &SETTINGS[..] } else { &SETTINGS[..1] };
    let mut cases = Vec::new();
    for (index, (_, configure, _)) in settings.iter().enumerate() {
        for (mistake, replicas) in MISTAKES.iter().flat_map(|mistake| REPLICAS.map(|replicas| (mistake, replicas))) {
            let port = FIRST_PORT + u16::try_from(cases.len())?;
            let mut service = Deployment::new(port, replicas, &stoppable(&script(&port.to_string())));
            configure(&mut service);
            service.submit(system)?;
            until("the replicas to listen", || Ok(servers(&service) == replicas))?;
            cases.push((index, mistake, service));
        }
    }
    sleep(BEFORE_UPDATE);
    for (_, (_, make_mistake), service) in &mut cases {
        service.version += 1;
        make_mistake(service);
        service.submit(system)?;
    }
    sleep(AFTER_UPDATE);
    let mut down = vec![0; settings.len()];
    for (index, (mistake, _), service) in cases.iter().filter(|(_, _, service)| servers(service) == 0) {
        eprintln!(
            "bench: {} with {}: 0 of {} left after {mistake}",
            system.name(),
            settings[*index].0,
            service.replicas
        );
        down[*index] += 1;
    }
    Ok(down)
}

fn servers(service: &Deployment) -> usize {
    sleepers(&service.port.to_string()).len()
}

pub(super) fn rows(down: Vec<usize>) -> Vec<Row> {
    let row = |((name, _, most), down): ((&str, Edit, f64), usize)| {
        Row::new("mistakes", &format!("services down, with {name}"), (down as f64, ""), None, Aim::AtMost(most))
            .samples(MISTAKES.len() * REPLICAS.len())
    };
    SETTINGS.into_iter().zip(down).map(row).collect()
}
