//! Containers that run as systemd services.

use std::{fs, os::unix::net::UnixDatagram, process::Stdio};

use serde_json::json;

use crate::harness::{Bundle, DEADLINE, message};

/// Socket activation: systemd starts the service when a client connects.
#[test]
#[ignore = "needs root"]
fn sockets_that_systemd_listens_on_are_the_programs() {
    let mut bundle = Bundle::new(&[]);
    bundle.shell("echo $$ $LISTEN_PID $LISTEN_FDS $LISTEN_FDNAMES; cat <&3");
    fs::write(bundle.file("given"), "given\n").expect("written");
    let call = |bundle: &Bundle, pid: &str| {
        fs::write(bundle.path().join("config.json"), bundle.config.to_string()).expect("written");
        let mut command = std::process::Command::new("/bin/sh");
        command
            .args(["-c", &format!("exec 3< \"$0\"; export LISTEN_PID={pid}; exec \"$@\"")])
            .arg(bundle.file("given"));
        command.arg(env!("CARGO_BIN_EXE_roster-runtime")).arg("--root").arg(bundle.file("state")).args(["run", "one"]);
        command.env("LISTEN_FDS", "1").env("LISTEN_FDNAMES", "web").current_dir(bundle.path()).stdin(Stdio::null());
        message(command.output().expect("it runs"))
    };
    assert_eq!(call(&bundle, "$$").out, "1 1 1 web\ngiven\n");
    // Sockets that are meant for another process.
    assert_eq!(call(&bundle, "1").out, "1\n");
    let namespaces = bundle.config["linux"]["namespaces"].as_array_mut().expect("namespaces");
    namespaces.retain(|namespace| namespace["type"] != "pid");
    let out = call(&bundle, "$$").out;
    let words: Vec<_> = out.split_whitespace().collect();
    assert!(words[0] != "1" && words[0] == words[1] && words[4] == "given", "{out}");
}

/// A `Type=notify` service, which is up once it reports readiness.
#[test]
#[ignore = "needs root"]
fn a_container_tells_systemd_that_it_is_ready() {
    let mut bundle = Bundle::new(&[]);
    // Sends a datagram to an AF_UNIX address.
    bundle.perl(
        r#"socket(my $socket, 1, 2, 0) or die $!;
        send($socket, "MAINPID=1\nSTATUS=up\nREADY=1", 0, pack("S a* x", 1, $ENV{NOTIFY_SOCKET})) or die $!;
        sleep 1000"#,
    );
    bundle.set("/process/user", json!({ "uid": 1000, "gid": 1000 }));
    let path = bundle.file("manager");
    let manager = UnixDatagram::bind(&path).expect("bound");
    manager.set_read_timeout(Some(DEADLINE)).expect("set");
    let heard = || {
        let mut message = [0; 100];
        let length = manager.recv(&mut message).expect("a message");
        String::from_utf8_lossy(&message[..length]).into_owned()
    };
    let spawn = |bundle: &Bundle, args: &[&str]| {
        let mut call = bundle.command(args);
        call.env("NOTIFY_SOCKET", &path).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        call.spawn().expect("it runs")
    };
    let mut stays = spawn(&bundle, &["run", "one"]);
    assert_eq!(heard(), "STATUS=up\nREADY=1\n", "the runtime is the service's main process");
    bundle.ok(&["kill", "one", "KILL"]);
    assert_eq!(stays.wait().expect("it ends").code(), Some(137));

    assert!(spawn(&bundle, &["create", "one"]).wait().expect("it ends").success());
    let mut starts = spawn(&bundle, &["start", "one"]);
    assert_eq!(heard(), format!("STATUS=up\nREADY=1\nMAINPID={}\n", bundle.pid("one")));
    assert!(starts.try_wait().expect("looked").is_none(), "it waits until it was heard");
    assert_eq!(heard(), "BARRIER=1");
    assert!(starts.wait().expect("it ends").success());
    // The runtime stops waiting if the container exits without a notification.
    bundle.ok(&["delete", "--force", "one"]);
    bundle.set("/process/args", json!(["/bin/true"]));
    assert!(spawn(&bundle, &["run", "-d", "one"]).wait().expect("it ends").success());
}
