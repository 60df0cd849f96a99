//! Plain containers, and stopped services.

use std::{
    fs,
    process::{Command, Stdio},
};

use roster_tests::{
    cluster::{Cluster, bin},
    drive::{Output, Rctl},
    wait,
};

/// Runs a shell script in which `rctl` is connected to the cluster.
fn shell(cluster: &Cluster, script: &str) -> Output {
    fs::create_dir_all(cluster.path("home")).unwrap();
    let path = format!("{}:/usr/bin:/bin", bin("rctl").parent().unwrap().display());
    let mut command: Command = cluster.netns.command("timeout");
    command.args(["120", "sh", "-ec", script]).env("PATH", path).env("ROSTER_ENDPOINT", cluster.endpoint());
    command.current_dir(cluster.path("home")).stdin(Stdio::null()).output().unwrap().into()
}

/// Each row is a script, its exit code, and a part of what it prints. Returns the rows that do otherwise.
fn failures(cluster: &Cluster, rows: &[(&str, i32, &str)]) -> String {
    let failure = |(script, code, text): &(&str, i32, &str)| {
        let output = shell(cluster, script);
        let fits = output.code == *code && (output.stdout.contains(text) || output.stderr.contains(text));
        (!fits).then(|| format!("{script}\n  expected {code} and {text:?}, got {output:?}\n"))
    };
    rows.iter().filter_map(failure).collect()
}

/// The commands of common Docker tutorials, with `rctl` for `docker`. Each works, or names the command that does.
#[test]
#[ignore = "needs root"]
fn tutorials_work_as_typed() {
    let cluster = Cluster::start();
    cluster.ok(&["image", "tag", "roster-hello", "busybox"]);
    let rows = [
        ("rctl run busybox echo hi", 0, "hi\n"),
        ("echo piped | rctl run --rm -i busybox cat", 0, "piped\n"),
        ("rctl run --rm -t busybox tty", 0, "/dev/pts/0"),
        ("rctl run --rm busybox sh -c 'exit 7'", 7, ""),
        ("rctl run --rm busybox absent", 127, "absent"),
        ("rctl run -dit --name box -e A=b --init busybox sh; rctl exec box env", 0, "A=b\n"),
        ("rctl run --name box busybox true", 1, "already in use"),
        ("rctl run -d --init --name site -p 80:8080 busybox; curl -s --retry 9 --retry-all-errors 127.0.0.1", 0, ""),
        ("rctl run -d --name second -p 80:8080 busybox", 1, "already allocated to container site"),
        ("rctl run --rm --link site:www busybox wget -S -O- www:8080", 0, "200 OK"),
        ("rctl run --rm busybox wget -S -O- site:8080", 0, "200 OK"),
        ("rctl run --rm -v data:/d busybox touch /d/f; rctl run --rm --mount src=data,dst=/e busybox ls /e", 0, "f\n"),
        ("echo bound > file; rctl run --rm -v ./file:/f:ro busybox cat /f", 0, "bound\n"),
        ("rctl run --rm --network=none busybox ls /sys/class/net | grep -c eth", 1, "0\n"),
        ("rctl run --rm --network=host busybox ls /sys/class/net", 0, "lo\n"),
        (
            "rctl run -d --init --name small --cpus 0.5 --memory 64m busybox; rctl inspect small",
            0,
            "0.5 cpus, 64 MiB memory",
        ),
        ("rctl run --rm --user www -w /tmp busybox sh -c 'echo $(id -u) $PWD'", 0, "33 /tmp\n"),
        ("rctl run --rm --cap-add NET_ADMIN busybox ip link set lo mtu 1400", 0, ""),
        ("rctl create --name made busybox echo again; rctl ps -a -f status=created", 0, "made"),
        ("rctl start -a made; rctl start -a made; rctl logs made | grep -c again", 0, "again\nagain\n2\n"),
        ("rctl stop -t 1 box site; rctl start box; rctl restart small", 0, "box\nsmall\n"),
        ("rctl pause small; rctl unpause small; rctl top small; rctl kill small; rctl wait small", 0, "137\n"),
        ("rctl rename small tiny; rctl ps -a", 0, "tiny"),
        ("rctl rm box", 1, "stop it first"),
        ("rctl rm $(rctl ps -a -q -f status=exited); rctl ps -a -q | wc -l", 0, "\n1\n"),
        ("rctl commit -c 'CMD [\"true\"]' box saved; rctl export box | rctl import - flat", 0, "imported"),
        ("rctl rm -f $(rctl ps -q); rctl create busybox; rctl container prune -f", 0, "removed container busybox-"),
        (
            "rctl network create --driver bridge --subnet 10.77.0.0/24 net; rctl run --rm --net net busybox ip a",
            0,
            "10.77.0.",
        ),
        ("rctl system df", 0, "volumes"),
        ("rctl system prune -f", 0, "removed network net"),
        ("rctl rmi saved flat", 0, "removed flat"),
        ("rctl inspect busybox", 1, "rctl image inspect"),
        ("rctl history busybox", 1, "rctl image history"),
        ("rctl info; rctl images; rctl volume create v; rctl network ls", 0, "busybox:latest"),
        ("printf 'FROM busybox\\nCMD echo built' > Dockerfile; rctl build -t app .; rctl run --rm app", 0, "built\n"),
        ("rctl volume rm data v", 0, "removed data"),
        ("rctl compose down", 1, "name one with -f"),
        ("rctl -H=host:2375 ps", 1, "--endpoint"),
        ("rctl swarm init", 1, "rctl cluster init"),
    ];
    let failures = failures(&cluster, &rows);
    assert!(failures.is_empty(), "{failures}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_stopped_container_keeps_its_files_until_it_is_removed() {
    let mut cluster = Cluster::start();
    let count = "echo run >> /runs; echo kept >> /own/file; wc -l < /runs";
    let id = cluster.ok(&["create", "--name", "db", "-v", "/own", "roster-hello", "sh", "-c", count]);
    let rows = [
        ("echo run > runs; rctl cp runs db:/; rctl start -a db", 0, "2\n"),
        ("rctl volume prune -y", 0, "no unused volumes"),
        ("rctl diff db", 0, "A /runs"),
        ("rctl cp db:/own/file - | tar xO", 0, "kept\n"),
        ("rctl export db | tar xO runs", 0, "run\nrun\n"),
        ("rctl commit db saved; rctl run --rm saved cat /runs", 0, "run\nrun\n"),
        ("rctl scale db=2", 1, "plain container"),
        ("rctl exec db true", 1, "db"),
    ];
    assert_eq!(failures(&cluster, &rows), "");

    cluster.kill_agent();
    cluster.kill_controller();
    cluster.start_controller();
    cluster.start_agent();
    assert_eq!(cluster.ok(&["start", "-a", &id[..6]]), "3\n");
    assert_eq!(cluster.ok(&["logs", "db"]), "2\n3\n");

    cluster.ok(&["rm", "-v", "db"]);
    wait::until("its files to be deleted", || {
        let left = ["agent/plain", "agent/volumes"].map(|path| fs::read_dir(cluster.path(path)).unwrap().count());
        if left == [0, 0] { Ok(()) } else { Err(left) }
    });
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_restart_policy_runs_the_same_files_again() {
    let cluster = Cluster::start();
    let fails_twice = "echo run >> /runs; test $(wc -l < /runs) -ge 3";
    cluster.ok(&["run", "-d", "--name", "job", "--restart", "on-failure", "roster-hello", "sh", "-c", fails_twice]);
    assert_eq!(cluster.ok(&["wait", "job"]), "0\n");
    assert_eq!(shell(&cluster, "rctl cp job:/runs - | tar xO").stdout, "run\n".repeat(3));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_stopped_stack_remembers_its_replicas() {
    let cluster = Cluster::start();
    cluster.apply(
        "name: shop
services:
  db: {image: roster-hello, init: true}
  frontend: {image: roster-hello, init: true, depends_on: [db]}
",
    );
    let rows = [
        ("rctl scale frontend=3 --settle 0s; rctl stop shop", 0, "shop/frontend\nshop/db\n"),
        ("rctl ps -q -f state=running | wc -l; rctl services | grep -c stopped", 0, "0\n2\n"),
        ("rctl start shop --settle 0s", 0, "4 up"),
        ("rctl stop frontend.2", 1, "is one replica"),
        ("rctl run --rm frontend echo of the service", 0, "of the service"),
        ("rctl run --rm frontent true", 1, "write frontent:latest"),
        ("rctl run -p 80 frontend", 1, "is a service"),
        ("rctl create --name db roster-hello; rctl rm db", 1, "rctl container rm"),
        ("rctl container rm db frontend", 1, "there is no container frontend"),
        ("rctl rm $(rctl ps -a -q -f status=exited); rctl ps -q | wc -l", 0, "4\n"),
    ];
    let failures = failures(&cluster, &rows);
    assert!(failures.is_empty(), "{failures}");
    cluster.down();
}
