//! The correct updates.

use std::mem;

use crate::orchestrators::{
    stack::{SERVER, Service, Stack},
    updates::CONTAINER_PORT,
};

const PROBE: Option<(u16, &str)> = Some((CONTAINER_PORT, "/"));
const DATABASE_LOG: &str = "http://db:8088/data/log";

pub(super) struct Update {
    pub name: &'static str,
    /// It is tried with each of these sizes of `web`.
    pub replicas: &'static [usize],
    /// Makes the first version.
    pub prepare: fn(&mut Stack),
    pub edit: fn(&mut Stack),
    /// The correct responses after the update. Empty if nothing listens then.
    pub responses: &'static [&'static str],
    pub second_command: Option<SecondCommand>,
}

/// What `rctl apply` may ask for, where the file alone does not show what the user intends.
#[derive(Clone, Copy)]
pub(super) enum SecondCommand {
    Force,
    RestartMigration,
}

pub(super) static UPDATES: [Update; 20] = [
    Update {
        name: "slower start",
        replicas: &[1, 3],
        prepare: |_| {},
        edit: |stack| _ = update_web(stack).set("STARTUP", "sleep 45"),
        responses: &["2"],
        second_command: None,
    },
    Update {
        name: "gateway publishes its sidecar's port",
        replicas: &[1],
        prepare: |stack| {
            move_ports(stack, "vpn");
            stack.service("vpn").set("PORT", "9999").probe = Some((9999, "/"));
            stack.web().sidecar_of = Some("vpn");
            stack.web().dependencies = vec!["vpn"];
        },
        edit: |stack| stack.service("vpn").version = 2,
        responses: &["1"],
        second_command: None,
    },
    Update {
        name: "mounted code converts its data",
        replicas: &[1],
        prepare: |stack| {
            stack.code = Some("echo old >> /www/data/log");
            stack.web().set("STARTUP", "sh /src/main").set("UPSTREAM", "http://127.0.0.1:8088/data/log");
            stack.web().volume = Some("data");
        },
        edit: |stack| stack.code = Some("cd /www/data; echo begun >> log; sleep 45; echo ended >> log"),
        responses: &["1 old begun ended"],
        second_command: None,
    },
    Update {
        name: "command migrates first",
        replicas: &[1],
        prepare: |stack| {
            add_database(stack);
            stack.web().probe = PROBE;
        },
        edit: |stack| {
            let append = "wget -qO- db:8088/cgi-bin/append";
            update_web(stack).set_script(&format!("{append}?begun && sleep 25 && {append}?ended || exit\n{SERVER}"));
            stack.web().set("UPSTREAM", DATABASE_LOG);
        },
        responses: &["2 begun ended"],
        second_command: None,
    },
    Update {
        name: "debugger's port given up",
        replicas: &[1, 3],
        prepare: |stack| {
            let port = stack.id + 1;
            stack.web().set("STARTUP", "httpd -p 9229").ports.push((port, 9229));
        },
        edit: |stack| _ = update_web(stack).environment.remove("STARTUP"),
        responses: &["2"],
        second_command: Some(SecondCommand::Force),
    },
    Update {
        name: "sleep infinity",
        replicas: &[1],
        prepare: |_| {},
        edit: only_sleep,
        responses: &[],
        second_command: Some(SecondCommand::Force),
    },
    Update {
        name: "server becomes a worker",
        replicas: &[3],
        prepare: |_| {},
        edit: |stack| {
            only_sleep(stack);
            stack.web().ports.clear();
        },
        responses: &[],
        second_command: None,
    },
    Update {
        name: "new container port",
        replicas: &[3],
        prepare: |_| {},
        edit: |stack| update_web(stack).set("PORT", "3000").ports[0].1 = 3000,
        responses: &["2"],
        second_command: None,
    },
    Update {
        name: "new published port of a global service",
        replicas: &[1],
        prepare: |stack| stack.web().replicas = None,
        edit: |stack| update_web(stack).ports[0].0 += 1,
        responses: &["2"],
        second_command: None,
    },
    Update {
        name: "rotated password",
        replicas: &[1, 3],
        prepare: |stack| {
            add_database(stack);
            stack.web().probe = Some((CONTAINER_PORT, "/cgi-bin/status"));
        },
        edit: |stack| {
            stack.service("db").set("PASSWORD", "new");
            connect(update_web(stack), "http://db:8088/new");
        },
        responses: &["2 ok"],
        second_command: None,
    },
    Update {
        name: "web and its API change together, without depends_on",
        replicas: &[1],
        prepare: |stack| {
            let api = stack.service("api").set("PASSWORD", "old");
            (api.replicas, api.is_exposed) = (Some(3), true);
            stack.web().set("UPSTREAM", "http://api:8088/old");
        },
        edit: |stack| {
            stack.service("api").set("PASSWORD", "new").set("STARTUP", "sleep 8").version = 2;
            connect(update_web(stack), "http://api:8088/new");
        },
        responses: &["2 ok"],
        second_command: None,
    },
    Update {
        name: "added proxy",
        replicas: &[3],
        prepare: |_| {},
        edit: |stack| {
            update_web(stack);
            move_ports(stack, "proxy");
            stack.service("proxy").set("UPSTREAM", "http://web:8088/").dependencies = vec!["web"];
        },
        responses: &["1 2"],
        second_command: None,
    },
    Update {
        name: "dependency takes over the port",
        replicas: &[1, 3],
        prepare: |stack| {
            stack.service("api").replicas = stack.web().replicas;
            stack.web().dependencies = vec!["api"];
        },
        edit: |stack| {
            move_ports(stack, "api");
            stack.service("api").version = 2;
            update_web(stack).ports = vec![(stack.id + 1, CONTAINER_PORT)];
        },
        responses: &["2"],
        second_command: None,
    },
    Update {
        name: "replicated becomes global",
        replicas: &[3],
        prepare: |stack| _ = stack.web().set("STARTUP", "sleep 5"),
        edit: |stack| update_web(stack).replicas = None,
        responses: &["2"],
        second_command: None,
    },
    Update {
        name: "port in host mode",
        replicas: &[1],
        prepare: |stack| stack.web().has_host_ports = true,
        edit: |stack| _ = update_web(stack),
        responses: &["2"],
        second_command: None,
    },
    Update {
        name: "fresh database",
        replicas: &[1],
        prepare: |stack| {
            add_database(stack).volume = Some("data");
            stack.web().set("UPSTREAM", DATABASE_LOG).migration = Some("wget -qO- db:8088/cgi-bin/append?tables");
        },
        edit: |stack| {
            update_web(stack);
            stack.service("db").volume = Some("empty");
        },
        responses: &["2 tables"],
        second_command: Some(SecondCommand::RestartMigration),
    },
    Update {
        name: "new network",
        replicas: &[3],
        prepare: |stack| _ = add_database(stack),
        edit: |stack| {
            update_web(stack);
            stack.network = Some("backend");
        },
        responses: &["2 ok"],
        second_command: None,
    },
    Update {
        name: "renamed database",
        replicas: &[3],
        prepare: |stack| add_database(stack).volume = Some("data"),
        edit: |stack| {
            *stack.service("pg") = stack.services.remove("db").expect("the first version has a database");
            connect(update_web(stack), "http://pg:8088/old");
            stack.web().dependencies = vec!["pg"];
        },
        responses: &["2 ok"],
        second_command: None,
    },
    Update {
        name: "dependency has a canary",
        replicas: &[3],
        prepare: |stack| {
            stack.web().has_canary = true;
            stack.service("worker").dependencies = vec!["web"];
        },
        edit: |stack| {
            update_web(stack);
            stack.service("worker").version = 2;
        },
        responses: &["1", "2"],
        second_command: None,
    },
    Update {
        name: "fewer replicas, a healthcheck and a slower start",
        replicas: &[3],
        prepare: |_| {},
        edit: |stack| {
            let web = update_web(stack).set("STARTUP", "sleep 40");
            (web.replicas, web.probe, web.start_period) = (Some(1), PROBE, Some("90s"));
        },
        responses: &["2"],
        second_command: None,
    },
];

fn update_web(stack: &mut Stack) -> &mut Service {
    stack.web().version = 2;
    stack.web()
}

fn only_sleep(stack: &mut Stack) {
    update_web(stack).command = vec!["sleep".to_owned(), "infinity".to_owned()];
}

fn move_ports(stack: &mut Stack, to: &'static str) {
    stack.service(to).ports = mem::take(&mut stack.web().ports);
}

/// Makes the service need the URL, both to start and for each request.
fn connect(service: &mut Service, url: &'static str) {
    service.set("NEEDS", url).set("UPSTREAM", url);
}

fn add_database(stack: &mut Stack) -> &mut Service {
    connect(stack.web(), "http://db:8088/old");
    stack.web().dependencies = vec!["db"];
    let database = stack.service("db").set("PASSWORD", "old");
    database.probe = PROBE;
    database
}
