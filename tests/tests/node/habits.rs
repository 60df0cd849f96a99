//! Features that users know from docker and kubectl, against a cluster: quiet output, filters, templates and
//! completion.

use std::process::Command;

use roster_tests::{
    cluster::{Cluster, bin},
    drive::Rctl,
    wait,
};

/// Bytes that a program may write and that a filter for color codes would lose.
const BYTES: &[u8] = b"\x1b[31mred\x1b[0m bell\x07 nul\x00 x80\x80 x9b\x9b xff\xff del\x7f\n";
const WRITTEN: &str = r"printf '\033[31mred\033[0m bell\007 nul\000 x80\200 x9b\233 xff\377 del\177\n'";

fn spec() -> String {
    let service = |name: &str, command: &str, more: &str| {
        format!(
            "  {name}:\n    image: roster-hello\n    network_mode: none\n    init: true\n    stop_grace_period: 1s\n    \
             command: [\"sh\", \"-c\", {}]\n{more}",
            serde_json::Value::from(command)
        )
    };
    [
        "name: a\nservices:\n".to_owned(),
        service("web", "echo from web; exec sleep inf", "    deploy: {replicas: 2}\n"),
        service("db", "echo from db; exec sleep inf", ""),
        service("bytes", &format!("{WRITTEN}; exec sleep inf"), ""),
    ]
    .concat()
}

#[test]
#[ignore = "needs root"]
fn names_filters_templates_and_completion() {
    let cluster = Cluster::start();
    let file = cluster.spec(&spec());
    cluster.ok(&["apply", "-f", &file.to_string_lossy(), "--timeout=60s"]);
    let tasks = cluster.until_running(4);
    let lines = |arguments: &[&str]| cluster.ok(arguments).lines().map(str::to_owned).collect::<Vec<_>>();

    // Quiet output with filters.
    let web: Vec<&str> =
        tasks.iter().filter(|task| task["service"] == "web").filter_map(|task| task["id"].as_str()).collect();
    let mut found = lines(&["ps", "-q", "--filter", "name=web", "-f", "status=running"]);
    found.sort();
    assert!(found.len() == 2 && found.iter().all(|id| web.contains(&id.as_str())), "{found:?} {web:?}");
    assert_eq!(lines(&["services", "-q"]), ["a/bytes", "a/db", "a/web"]);
    assert_eq!(lines(&["node", "ls", "-q", "--filter", "state=ready"]), ["vm1"]);
    assert_eq!(lines(&["node", "ls", "-q", "--filter", "state!=ready"]), [""; 0]);
    assert_eq!(lines(&["image", "ls", "-q"]).len(), 1);
    let wrong = cluster.rctl(&["ps", "--filter", "colour=red"]);
    assert!(wrong.code == 1 && wrong.stderr.contains("there is no field \"colour\""), "{wrong:?}");

    // Templates.
    assert_eq!(
        lines(&["services", "--format", "{{.Name}} {{.Up}}/{{.Wanted}}"]),
        ["a/bytes 1/1", "a/db 1/1", "a/web 2/2"]
    );
    assert_eq!(lines(&["inspect", "-f", "{{.State}}", "db.1"]), ["Running"]);
    assert_eq!(lines(&["stats", "--no-stream", "--format", "{{.Name}}", "db"]), ["db.1"]);
    assert_eq!(lines(&["version", "--client", "--format", "{{.Rctl}}"]), [env!("CARGO_PKG_VERSION")]);
    let table = lines(&["ps", "--format", "table {{.Name}}\\t{{.Node}}"]);
    assert!(table[0].starts_with("NAME") && table.len() == 5, "{table:?}");

    // Recovers a lost Compose file. For a service, too, it prints the whole stack.
    let printed = cluster.ok(&["inspect", "--compose", "a/db"]);
    for same in ["a", "db"] {
        assert_eq!(printed, cluster.ok(&["inspect", "--compose", same]));
    }
    let nothing = cluster.rctl(&["inspect", "--compose", "absent"]);
    assert!(nothing.code == 1 && nothing.stderr.contains("no stack or service \"absent\""), "{nothing:?}");
    let again = cluster.spec(&printed);
    assert_eq!(cluster.rctl(&["plan", &again.to_string_lossy()]).code, 0, "{printed}");

    // Logs of several targets, and byte for byte.
    let both = wait::until("the lines of both", || {
        let text = cluster.ok(&["logs", "db", "web.1"]);
        if text.contains("from db") && text.contains("from web") { Ok(text) } else { Err(text) }
    });
    assert!(both.lines().all(|line| line.starts_with("db.1 ") || line.starts_with("web.1 ")), "{both}");
    wait::until("every byte", || {
        let output = cluster.rctl_command(&["logs", "bytes.1"]).output().expect("rctl starts");
        if output.stdout == BYTES { Ok(()) } else { Err(output) }
    });

    // Events by time range and by kind.
    assert!(!lines(&["events", "--since", "1h", "web"]).is_empty());
    assert_eq!(lines(&["events", "--until", "2020-01-01"]), [""; 0]);
    assert_eq!(lines(&["events", "--since", "0s", "--filter", "kind=node"]), [""; 0]);
    let kinds = lines(&["events", "--filter", "kind=service", "--format", "{{.Kind}} {{.Node}}"]);
    assert!(!kinds.is_empty() && kinds.iter().all(|line| line == "service "), "{kinds:?}");

    // Shell completion of names.
    let complete = |words: &[&str]| {
        let output = Command::new(bin("rctl"))
            .env("ROSTER_ENDPOINT", cluster.endpoint())
            .env("ROSTER_COMPLETE", "bash")
            .env("_CLAP_COMPLETE_INDEX", words.len().to_string())
            .env("_CLAP_IFS", "\n")
            .args(["--", "rctl"])
            .args(words)
            .output()
            .expect("rctl starts");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        text.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    // Completion prints either the names or nothing, and on a busy machine it may print nothing at first.
    let completes = |words: &[&str], names: &[&str]| {
        wait::until("the names", || {
            let found = complete(words);
            if found == names { Ok(()) } else { Err(found) }
        });
    };
    completes(&["logs", "we"], &["web", "web.1", "web.2"]);
    completes(&["node", "drain", "v"], &["vm1"]);
    completes(&["rm", "a"], &["a"]);
    completes(&["scale", "d"], &["db="]);
    completes(&["image", "rm", "ros"], &["roster-hello:latest"]);

    // Commands that take an image in Docker.
    for command in ["inspect", "history"] {
        for image in ["roster-hello", "roster-hello:latest", "ghcr.io/team/shop"] {
            let reported = cluster.rctl(&[command, image]);
            assert!(reported.code == 1 && reported.stderr.contains(&format!("`rctl image {command}")), "{reported:?}");
        }
    }

    // Remove several images at once: those that fail do not stop the rest.
    for name in ["one", "two"] {
        cluster.ok(&["image", "tag", "roster-hello", name]);
    }
    let removed = cluster.rctl(&["image", "rm", "absent", "one", "roster-hello", "two"]);
    assert_eq!((removed.code, removed.stdout.as_str()), (1, "removed one from vm1\nremoved two from vm1\n"));
    assert!(removed.stderr.contains("no image absent") && removed.stderr.contains("is used by"), "{removed:?}");

    cluster.ok(&["rm", "-f", "a", "a"]);

    // A service with a dot in its name is found by that name.
    cluster.apply(
        "name: b\nservices:\n  shop.web: {image: roster-hello, init: true, stop_grace_period: 1s}\n  \
         client: {image: roster-hello, init: true, command: sleep inf, depends_on: [shop.web]}\n",
    );
    wait::until("its page", || {
        let page = cluster.rctl(&["exec", "client", "wget", "-qO-", "http://shop.web:8080/"]);
        if page.stdout.contains("shop-web.1") { Ok(()) } else { Err(page) }
    });
    cluster.ok(&["rm", "b"]);
    cluster.until_no_traces();
    cluster.down();
}
