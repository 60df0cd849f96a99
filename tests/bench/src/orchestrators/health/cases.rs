//! The scenarios of `health`.

use super::faults::{
    BROKEN_START, DEADLOCK, DELAY, ERROR, break_all, break_and_recover, break_intermittently, break_one_permanently,
    break_replicas, break_working, crash_all, hold_lock, interrupt_database, interrupt_dependency,
};
use crate::orchestrators::{
    sandbox::Result,
    stack::{
        SERVER, Service, Stack,
        healthcheck::{DEFAULT_SECONDS, Healthcheck, Test},
    },
    updates::{PROBE_WITH_TIMEOUT, STATUS_PATH},
};

const DEFAULT_TIMES: Healthcheck = Healthcheck {
    test: Test::Http(STATUS_PATH),
    interval: DEFAULT_SECONDS,
    timeout: DEFAULT_SECONDS,
    start_period: None,
};
const FREQUENT: Healthcheck = Healthcheck { interval: 5, timeout: 2, ..DEFAULT_TIMES };
const WITH_START_PERIOD: Healthcheck = Healthcheck { start_period: Some(30), ..FREQUENT };
const BEFORE_TYPO: Healthcheck = Healthcheck { interval: 5, start_period: Some(10), ..DEFAULT_TIMES };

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
    Fault(Fault),
    /// In the end, version 2 must serve.
    CorrectUpdate(fn(&mut Stack)),
    /// In the end, either version must serve.
    Mistake(fn(&mut Stack)),
}

/// Times are in seconds from the call of `inject`.
#[derive(Clone, Copy)]
pub(super) struct Fault {
    /// An earlier failure, which is not measured.
    pub precede: fn(&Stack) -> Result<()>,
    pub inject: fn(&Stack) -> Result<()>,
    /// The calculated time until all replicas work, if each is restarted as soon as it turns unhealthy.
    pub plain: u32,
    /// The time that a replica takes to start.
    pub start: u32,
    /// The replicas that no restart repairs.
    pub incurable: usize,
    /// Each sends one request per second.
    pub clients: u32,
}

/// All replicas respond with status 500. The plain policy needs three probes.
const ERRORS: Fault = Fault {
    precede: |_| Ok(()),
    inject: |stack| break_all(stack, ERROR),
    plain: 15,
    start: 0,
    incurable: 0,
    clients: 1,
};
/// The last of the three probes also takes its timeout.
const LATE: Fault = Fault { inject: |stack| break_all(stack, DELAY), plain: 17, ..ERRORS };
/// The server exits on SIGTERM even then, so its stop takes no time.
const HANG: Fault = Fault { inject: |stack| break_all(stack, DEADLOCK), ..LATE };

impl Fault {
    /// For a service that [`start_slowly`] has prepared.
    const fn with_slow_start(self) -> Self {
        Self { plain: self.plain + 20, start: 20, ..self }
    }
}

pub(super) static SCENARIOS: [Scenario; 22] = [
    Scenario {
        name: "deadlock",
        replicas: &[6],
        prepare: |stack| start_slowly(stack, WITH_START_PERIOD),
        event: Event::Fault(HANG.with_slow_start()),
    },
    Scenario {
        name: "deadlock, default times",
        replicas: &[3],
        prepare: |stack| start_slowly(stack, DEFAULT_TIMES),
        // One interval and three timeouts.
        event: Event::Fault(Fault { plain: 4 * DEFAULT_SECONDS, ..HANG }.with_slow_start()),
    },
    Scenario {
        name: "deadlock, curl -m",
        replicas: &[6],
        prepare: |stack| {
            start_slowly(stack, Healthcheck { test: Test::Shell(PROBE_WITH_TIMEOUT), ..WITH_START_PERIOD })
        },
        event: Event::Fault(Fault { plain: 16, ..HANG }.with_slow_start()),
    },
    Scenario {
        name: "status 500",
        replicas: &[3, 6],
        prepare: |stack| start_slowly(stack, WITH_START_PERIOD),
        event: Event::Fault(ERRORS.with_slow_start()),
    },
    Scenario {
        name: "two broken",
        replicas: &[4],
        prepare: |stack| start_slowly(stack, WITH_START_PERIOD),
        event: Event::Fault(Fault { inject: |stack| break_replicas(stack, ERROR, 2), ..ERRORS }.with_slow_start()),
    },
    Scenario {
        name: "late responses",
        replicas: &[3],
        prepare: |stack| start_slowly(stack, WITH_START_PERIOD),
        event: Event::Fault(LATE.with_slow_start()),
    },
    Scenario {
        name: "held lock",
        replicas: &[3],
        prepare: |stack| {
            add_lock(stack, "4");
            let web = stack.web().set("STARTUP", LOCKING_STARTUP).set("UPSTREAM", LOCK_IS_FREE);
            web.healthcheck = Some(Healthcheck { test: Test::Shell(LOCKING_PROBE), ..FREQUENT });
        },
        // The holder passes its probes for 8 s more, and its lease ends 4 s after its stop.
        event: Event::Fault(Fault { inject: hold_lock, plain: 8 + 15 + 4, ..ERRORS }),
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
        event: Event::Fault(Fault { inject: interrupt_database, plain: 60 + 15, ..ERRORS }),
    },
    // In these two, `plain` is the mean time until each of the replicas has failed three probes in a row.
    Scenario {
        name: "partial-75",
        replicas: &[3],
        prepare: probe_frequently,
        event: Event::Fault(Fault { inject: |stack| break_intermittently(stack, 75), plain: 41, ..ERRORS }),
    },
    Scenario {
        name: "partial-60",
        replicas: &[3],
        prepare: probe_frequently,
        event: Event::Fault(Fault { inject: |stack| break_intermittently(stack, 60), plain: 74, ..ERRORS }),
    },
    Scenario { name: "late", replicas: &[3], prepare: probe_frequently, event: Event::Fault(LATE) },
    Scenario {
        name: "crash-late",
        replicas: &[2],
        prepare: probe_frequently,
        event: Event::Fault(Fault { precede: crash_all, ..LATE }),
    },
    Scenario {
        name: "crash-errors",
        replicas: &[2],
        prepare: probe_frequently,
        event: Event::Fault(Fault { precede: crash_all, ..ERRORS }),
    },
    Scenario {
        name: "window",
        replicas: &[3],
        prepare: |stack| {
            probe_frequently(stack);
            stack.web().restart_window = Some("120s");
        },
        event: Event::Fault(Fault { precede: break_and_recover, ..ERRORS }),
    },
    Scenario {
        name: "anonymous",
        replicas: &[3],
        prepare: add_cache_and_broken_starts,
        event: Event::Fault(Fault { precede: break_one_permanently, inject: break_working, incurable: 1, ..ERRORS }),
    },
    Scenario {
        name: "outage",
        replicas: &[1],
        prepare: add_cache_and_broken_starts,
        // A start just before the end of the outage needs three more probes.
        event: Event::Fault(Fault { inject: interrupt_dependency, plain: 40 + 15, ..ERRORS }),
    },
    Scenario {
        name: "monitor",
        replicas: &[3],
        prepare: |stack| {
            probe_frequently(stack);
            // Each replica handles four requests per second, so the clients use two thirds of the capacity.
            let web = stack.web().set("STARTUP", "PORT=8081 /limited 4 1 &").set("UPSTREAM", "http://127.0.0.1:8081/");
            web.mounts_limited = true;
            web.monitor = Some("2m");
        },
        event: Event::Fault(Fault { clients: 8, ..ERRORS }),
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

fn probe_frequently(stack: &mut Stack) {
    stack.web().healthcheck = Some(FREQUENT);
}

/// `db` only tells a new container whether it is broken, so `web` does not depend on it.
fn add_cache_and_broken_starts(stack: &mut Stack) {
    probe_frequently(stack);
    stack.service("db").is_exposed = true;
    let web = stack.web();
    web.has_anonymous_volume = true;
    web.set_script(&format!("{BROKEN_START}\n{SERVER}"));
}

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
