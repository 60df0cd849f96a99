//! The scenarios of `health`.

use super::faults::{DEADLOCK, DELAY, ERROR, break_all, break_replicas, hold_lock, interrupt_database};
use crate::orchestrators::{
    sandbox::Result,
    stack::{
        SERVER, Service, Stack,
        healthcheck::{Healthcheck, Test},
    },
    updates::STATUS_PATH,
};

const DEFAULT_TIMES: Healthcheck =
    Healthcheck { test: Test::Http(STATUS_PATH), interval: 30, timeout: 30, start_period: None };
const FREQUENT: Healthcheck = Healthcheck { interval: 5, timeout: 2, ..DEFAULT_TIMES };
const WITH_START_PERIOD: Healthcheck = Healthcheck { start_period: Some(30), ..FREQUENT };
const BEFORE_TYPO: Healthcheck = Healthcheck { interval: 5, start_period: Some(10), ..DEFAULT_TIMES };

/// Like `curl -m 1`: the probe exits with an error before the healthcheck's timeout.
const PROBE_WITH_TIMEOUT: &str = "timeout 1 wget -qO /dev/null 127.0.0.1:8088/cgi-bin/status || exit 1";
const LOCK_IS_FREE: &str = "http://db:8088/cgi-bin/free";
/// A start waits for the lock. Once `/tmp/hold` exists, the replica keeps the lock until it is stopped.
const LOCKING_STARTUP: &str = "until timeout 3 wget -qO /dev/null db:8088/cgi-bin/free; do sleep 2; done
    (until [ -e /tmp/hold ]; do sleep 1; done
     touch /tmp/grace; (sleep 8; rm /tmp/grace) &
     while :; do wget -qO /dev/null db:8088/cgi-bin/hold; sleep 1; done) &";
/// With `/tmp/grace`, the holder of the lock is the last replica to become unhealthy.
const LOCKING_PROBE: &str = "test -e /tmp/grace || wget -qO /dev/null db:8088/cgi-bin/free";

pub(super) struct Scenario {
    pub name: &'static str,
    /// It is tried with each of these sizes of `web`.
    pub replicas: &'static [usize],
    /// Makes the first version.
    pub prepare: fn(&mut Stack),
    pub event: Event,
}

#[derive(Clone, Copy)]
pub(super) enum Event {
    Fault(fn(&Stack) -> Result<()>),
    /// In the end, version 2 must serve.
    CorrectUpdate(fn(&mut Stack)),
    /// In the end, either version must serve.
    Mistake(fn(&mut Stack)),
}

pub(super) static SCENARIOS: [Scenario; 13] = [
    Scenario {
        name: "deadlock",
        replicas: &[6],
        prepare: |stack| start_slowly(stack, WITH_START_PERIOD),
        event: Event::Fault(|stack| break_all(stack, DEADLOCK)),
    },
    Scenario {
        name: "deadlock, default times",
        replicas: &[3],
        prepare: |stack| start_slowly(stack, DEFAULT_TIMES),
        event: Event::Fault(|stack| break_all(stack, DEADLOCK)),
    },
    Scenario {
        name: "deadlock, curl -m",
        replicas: &[6],
        prepare: |stack| {
            start_slowly(stack, Healthcheck { test: Test::Shell(PROBE_WITH_TIMEOUT), ..WITH_START_PERIOD })
        },
        event: Event::Fault(|stack| break_all(stack, DEADLOCK)),
    },
    Scenario {
        name: "status 500",
        replicas: &[3, 6],
        prepare: |stack| start_slowly(stack, WITH_START_PERIOD),
        event: Event::Fault(|stack| break_all(stack, ERROR)),
    },
    Scenario {
        name: "two broken",
        replicas: &[4],
        prepare: |stack| start_slowly(stack, WITH_START_PERIOD),
        event: Event::Fault(|stack| break_replicas(stack, ERROR, 2)),
    },
    Scenario {
        name: "late responses",
        replicas: &[3],
        prepare: |stack| start_slowly(stack, WITH_START_PERIOD),
        event: Event::Fault(|stack| break_all(stack, DELAY)),
    },
    Scenario {
        name: "held lock",
        replicas: &[3],
        prepare: |stack| {
            add_lock(stack, "4");
            let web = stack.web().set("STARTUP", LOCKING_STARTUP).set("UPSTREAM", LOCK_IS_FREE);
            web.healthcheck = Some(Healthcheck { test: Test::Shell(LOCKING_PROBE), ..FREQUENT });
        },
        event: Event::Fault(hold_lock),
    },
    Scenario {
        name: "crashes, then 500",
        replicas: &[1],
        prepare: |stack| {
            add_database(stack).set("STARTUP", "touch /www/up /www/warm").is_exposed = true;
            let web = stack.web().set("NEEDS", "http://db:8088/up");
            web.set("STARTUP", "wget -qO /dev/null db:8088/warm || echo fail 500 > /tmp/fault");
            web.healthcheck = Some(FREQUENT);
        },
        event: Event::Fault(interrupt_database),
    },
    Scenario {
        name: "new database",
        replicas: &[1, 3],
        prepare: |_| {},
        event: Event::CorrectUpdate(|stack| {
            add_database(stack).set("STARTUP", "sleep 20");
            stack.web().set("NEEDS", "http://db:8088/").version = 2;
            stack.web().restart = Some("unless-stopped");
        }),
    },
    Scenario {
        name: "predecessor's lease",
        replicas: &[1],
        prepare: |stack| {
            add_lock(stack, "10");
            let web = stack.web().set("NEEDS", LOCK_IS_FREE);
            web.set("STARTUP", "(while :; do wget -qO /dev/null db:8088/cgi-bin/hold; sleep 1; done) &");
            web.is_exclusive = true;
        },
        event: Event::CorrectUpdate(|stack| stack.web().version = 2),
    },
    Scenario {
        name: "side port, migration",
        replicas: &[1, 3],
        prepare: |stack| _ = stack.web().set("STARTUP", "httpd -p 9010; sleep 3"),
        event: Event::CorrectUpdate(|stack| stack.web().set("STARTUP", "httpd -p 9010; sleep 60").version = 2),
    },
    Scenario {
        name: "probe typo, volume",
        replicas: &[1, 3],
        prepare: |stack| {
            stack.web().volume = Some("media");
            stack.web().healthcheck = Some(BEFORE_TYPO);
        },
        event: Event::Mistake(|stack| {
            stack.web().healthcheck = Some(Healthcheck { test: Test::Http("/helth"), ..BEFORE_TYPO });
        }),
    },
    Scenario {
        name: "exit beside new worker",
        replicas: &[1],
        prepare: |_| {},
        event: Event::Mistake(|stack| {
            stack.web().set_script("exit 1");
            let worker = stack.service("worker");
            worker.set_script("exec sleep infinity");
            worker.restart = Some("on-failure");
        }),
    },
];

fn start_slowly(stack: &mut Stack, healthcheck: Healthcheck) {
    stack.web().set("STARTUP", "sleep 20").healthcheck = Some(healthcheck);
}

fn add_database(stack: &mut Stack) -> &mut Service {
    stack.web().dependencies = vec!["db"];
    stack.service("db")
}

fn add_lock(stack: &mut Stack, lease_seconds: &'static str) {
    let database = add_database(stack).set("LEASE", lease_seconds);
    database.set_script(&format!("{}{SERVER}", include_str!("lock.sh")));
    database.is_exposed = true;
}
