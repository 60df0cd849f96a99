//! Debugging containers with the node's own programs: running containers, and failed ones that are kept.

use std::{
    fs,
    io::Write,
    path::Path,
    process::{Command, Stdio},
};

use roster_tests::{cluster::Cluster, drive::Rctl, wait};
use serde_json::Value;

/// One replica that runs the script without a network, and is restarted immediately after a failure.
fn failing(script: &str, more: &str) -> String {
    let script = script.replace('\'', "''").replace('$', "$$");
    format!(
        "name: d\nservices:\n  web:\n    image: roster-hello\n    network_mode: none\n    stop_grace_period: 1s\n    \
         environment: {{KEPT: yes}}\n    command: ['sh', '-c', '{script}']\n    \
         deploy: {{restart_policy: {{delay: 0s}}}}\n    {more}\n"
    )
}

/// Writes a file and a log line, then fails if the matching `fail-N` file exists.
const SCRIPT: &str = "n=$(cat /shared/number); echo $n > /left; echo it was $n; mkdir /etc/made; \
                      if [ -e /shared/fail-$n ]; then exit 3; fi; exec sleep inf";

#[track_caller]
fn until_kept(cluster: &Cluster, file: &str, content: &str) -> String {
    wait::until("the failed container to be kept", || {
        let output = cluster.rctl(&["debug", "--failed", "web.1", "cat", file]);
        if output.stdout == content { Ok(output.stderr) } else { Err(output) }
    })
}

/// The directories of kept containers. None may be incomplete.
fn kept(cluster: &Cluster) -> Vec<String> {
    let entries = fs::read_dir(cluster.path("agent").join("kept")).expect("the agent made it");
    entries.map(|entry| entry.expect("readable").file_name().to_string_lossy().into_owned()).collect()
}

fn number(shared: &Path, number: u32) {
    fs::write(shared.join("number"), format!("{number}\n")).expect("ours");
}

#[test]
#[ignore = "needs root"]
fn what_failed_last_is_kept_until_the_next_failure_and_goes_with_its_service() {
    let mut cluster = Cluster::start();
    let shared = cluster.path("shared");
    fs::create_dir(&shared).expect("ours");
    number(&shared, 1);
    fs::write(shared.join("fail-1"), "").expect("ours");
    let spec = failing(SCRIPT, &format!("volumes: ['{}:/shared']", shared.display()));
    cluster.ok(&["apply", "--detach", &cluster.spec(&spec).to_string_lossy()]);
    wait::until("a failure", || {
        let tasks = cluster.rctl(&["ps", "-a"]);
        if tasks.stdout.contains("exited with code 3") { Ok(()) } else { Err(tasks) }
    });
    number(&shared, 2);
    let task = cluster.until_running(1).remove(0);
    let failed = until_kept(&cluster, "/left", "1\n");
    assert!(failed.contains("in web.1 (") && failed.contains("after it failed: exited with code 3"), "{failed}");

    // The replica name refers to the running container, and `--failed` selects the kept one.
    let running = task["id"].as_str().expect("an id");
    assert_eq!(cluster.ok(&["debug", "web.1", "cat", "/left"]), "2\n");
    assert_eq!(cluster.ok(&["exec", "web.1", "cat", "/left"]), "2\n");
    let directory = kept(&cluster);
    assert!(directory.len() == 1 && directory[0] != running, "{directory:?}");
    let id = directory[0].as_str();
    assert_eq!(cluster.ok(&["debug", id, "cat", "/left"]), "1\n");
    for command in [&["diff", "--failed", "web.1"][..], &["diff", id]] {
        let diff = cluster.ok(command);
        assert!(diff.lines().any(|line| line == "A /left") && diff.contains("A /etc/made"), "{diff}");
    }
    let archive = cluster.path("failed.tar");
    cluster.ok(&["export", "--failed", "web.1", "-o", &archive.to_string_lossy()]);
    let member = Command::new("tar").arg("-xOf").arg(&archive).arg("left").output().expect("tar");
    assert_eq!(String::from_utf8_lossy(&member.stdout), "1\n");
    let to = cluster.path("copied");
    cluster.ok(&["cp", "--failed", "web.1:/left", &to.to_string_lossy()]);
    assert_eq!(fs::read_to_string(&to).expect("copied"), "1\n");
    cluster.ok(&["cp", &format!("{id}:/bin/busybox"), &cluster.path("busybox").to_string_lossy()]);
    assert_eq!(cluster.ok(&["logs", "--failed", "web.1"]), "it was 1\n");
    assert!(
        cluster.ok(&["inspect", "web.1"]).contains(&format!("its files, as {id} left them: rctl debug --failed web.1"))
    );
    let reported = cluster.ok(&["debug", "--info", "web.1"]);
    for words in [id, "exited with code 3", "at peak"] {
        assert!(reported.contains(words), "{words} is missing in:\n{reported}");
    }
    let reported: Value = serde_json::from_str(&cluster.ok(&["debug", "--info", "-o", "json", "web.1"])).expect("json");
    assert!(reported["memory_peak"].as_u64().is_some_and(|peak| peak > 0) && reported["task"] == id, "{reported}");

    // Writes to the kept container persist, bind mounts are read-only, and there is no network.
    let script = "echo more >> /left; echo x > /shared/from-debug; cat /left; ls -A /sys/class/net; echo $KEPT; id -u";
    let output = cluster.rctl(&["debug", "--failed", "web.1", "sh", "-c", script]);
    assert_eq!(output.stdout, "1\nmore\nlo\nyes\n0\n", "{output:?}");
    assert!(output.stderr.contains("Read-only file system") && !shared.join("from-debug").exists(), "{output:?}");
    assert_eq!(cluster.rctl(&["debug", "--failed", "web.1", "sh", "-c", "kill -TERM $$"]).code, 143);

    // The kept container also survives a crash of the agent and of the controller.
    cluster.kill_agent();
    // As if the agent had been killed before it removed the container's network namespace.
    let namespace = cluster.path("agent-run").join("netns").join(&directory[0]);
    fs::create_dir_all(namespace.parent().unwrap()).and_then(|()| fs::write(&namespace, "")).expect("ours");
    cluster.kill_controller();
    cluster.start_controller();
    cluster.start_agent();
    wait::until("the namespace to be removed", || if namespace.exists() { Err(&namespace) } else { Ok(()) });
    until_kept(&cluster, "/left", "1\nmore\n");
    assert_eq!(cluster.until_running(1)[0]["id"], running, "nothing was restarted");

    // The next failure replaces it.
    fs::write(shared.join("fail-2"), "").expect("ours");
    number(&shared, 3);
    cluster.ok(&["kill", "web.1"]);
    until_kept(&cluster, "/left", "2\n");
    let id = running.to_owned();
    wait::until("the one before to go", || {
        let kept = kept(&cluster);
        if kept == [id.as_str()] { Ok(()) } else { Err(kept) }
    });
    // Stopping or replacing a healthy container is not a failure.
    cluster.until_running(1);
    cluster.ok(&["restart", "--settle=1s", "web.1"]);
    assert_eq!(kept(&cluster), std::slice::from_ref(&id));

    // The kept container is removed with its slot.
    cluster.ok(&["scale", "web=0"]);
    wait::until("what is kept to go with its slot", || {
        let kept = kept(&cluster);
        if kept.is_empty() { Ok(()) } else { Err(kept) }
    });
    cluster.down();
}

/// An image with nothing but one static program, and no shell by any name.
fn bare_image(cluster: &Cluster) {
    let script = r#"
        set -e
        mkdir -p "$1/root/app" "$1/image" && cd "$1"
        cp "$(command -v busybox)" root/app/only && ln -s /app root/link && echo hi > root/hello
        tar -C root -cf layer.tar . && layer=$(sha256sum layer.tar | cut -d' ' -f1)
        printf '{"architecture":"%s","os":"linux","config":{"Cmd":["/app/only","sleep","inf"],"WorkingDir":"/app"},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
            "$(dpkg --print-architecture)" "$layer" > config.json
        config=$(sha256sum config.json | cut -d' ' -f1)
        mv layer.tar "image/$layer.tar" && mv config.json "image/$config.json"
        printf '[{"Config":"%s.json","RepoTags":["bare"],"Layers":["%s.tar"]}]' "$config" "$layer" > image/manifest.json
        tar -C image -cf bare.tar .
    "#;
    let dir = cluster.path("bare");
    fs::create_dir(&dir).expect("ours");
    // busybox does nothing under an unknown name. Under its own name, its first argument selects the applet.
    let script = script.replace("root/app/only &&", "root/app/busybox &&").replace("/app/only", "/app/busybox");
    let built = Command::new("sh").args(["-c", &script, "sh"]).arg(&dir).status().expect("a shell");
    assert!(built.success(), "{built}");
    cluster.ok(&["image", "load", &dir.join("bare.tar").to_string_lossy()]);
}

#[test]
#[ignore = "needs root"]
fn a_container_without_a_shell_is_looked_into_with_the_nodes_programs() {
    let cluster = Cluster::start();
    bare_image(&cluster);
    let secret = cluster.path("secret");
    fs::write(&secret, "of the host\n").expect("ours");
    cluster.apply(
        "name: b\nservices:\n  hello:\n    image: bare\n    network_mode: none\n    read_only: true\n    \
         tmpfs: /scratch\n    stop_grace_period: 1s\n    environment: {PATH: /app, LD_PRELOAD: /no/such.so}\n",
    );
    cluster.until_running(1);
    assert_eq!(cluster.rctl(&["exec", "hello.1", "sh", "-c", "true"]).code, 127, "it has no shell");

    let debug = |arguments: &[&str]| cluster.rctl(&[&["debug"], arguments].concat());
    let output =
        debug(&["hello.1", "sh", "-c", "cat /hello; ls /app /link/ /container/app; hostname; pwd; id -u; exit 7"]);
    let listed = "/app:\nbusybox\n\n/container/app:\nbusybox\n\n/link/:\nbusybox\n";
    assert_eq!((output.code, output.stdout), (7, format!("hi\n{listed}hello-1\n/\n0\n")), "{}", output.stderr);
    let output = debug(&["hello", "ps", "-e", "-o", "pid=,comm="]);
    let names: Vec<&str> = output.stdout.lines().filter_map(|line| line.split_whitespace().nth(1)).collect();
    assert_eq!(names, ["busybox", "roster-init", "ps"], "the container's, and the visit's with who waits for it");
    let output = debug(&["hello.1", "cat", "/proc/self/cgroup", "/proc/1/cmdline"]);
    assert!(output.stdout.contains("live-") && output.stdout.contains("/app/busybox\0sleep\0inf"), "{output:?}");
    // Only the container's own tmpfs is writable.
    assert_eq!(debug(&["hello.1", "sh", "-c", "echo x > /scratch/made; cat /container/scratch/made"]).stdout, "x\n");
    for path in ["/made", "/hello", "/usr/made", "/container/usr", "/container/made"] {
        let output = debug(&["hello.1", "sh", "-c", &format!("echo x > {path}")]);
        assert!(output.code != 0 && output.stderr.contains("Read-only"), "{path}: {output:?}");
    }
    // Without a terminal, the shell reads its commands from stdin.
    let mut command = cluster.rctl_command(&["debug", "hello.1"]);
    let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("rctl starts");
    shell.stdin.take().expect("a pipe").write_all(b"echo $((6 * 7))\n").expect("it reads");
    assert_eq!(shell.wait_with_output().expect("it ends").stdout, b"42\n");
    assert_eq!(cluster.ok(&["diff", "hello.1"]), "A /scratch\n", "nothing of it is left in the container");

    // Only the host's programs are visible, and they cannot be modified, whatever the privileges.
    let mark = format!("/usr/roster-test-{}", std::process::id());
    let script = format!(
        "mount -o remount,rw /usr; mount -o remount,rw,bind /usr; echo x > {mark}; echo x >> /usr/bin/env; \
         for top in / /.. /usr/.. /usr/../.. /container/.. /proc/1/root /proc/self/root/..; do cat $top{secret}; done; \
         cut -d' ' -f5 /proc/self/mountinfo",
        secret = secret.display()
    );
    let before = fs::read("/usr/bin/env").expect("every host has it");
    let output = debug(&["--privileged", "-u", "0", "hello.1", "sh", "-c", &script]);
    assert!(!Path::new(&mark).exists() && fs::read("/usr/bin/env").expect("there") == before, "{output:?}");
    assert!(!output.stdout.contains("of the host") && output.stderr.contains("Read-only"), "{output:?}");
    let dir = cluster.path("").display().to_string();
    assert!(output.stdout.contains("/container") && !output.stdout.contains(dir.trim_end_matches('/')), "{output:?}");
    cluster.down();
}

/// A container with all capabilities that finds a debug session and attacks the host through it.
const HOSTILE: &str = r#"
    rm -rf /usr /lib; ln -s / /usr; ln -s /proc/1/root /lib; ln -s ../.. /up; mkdir -p /container; echo mine > /container/mine
    while :; do rm -rf /swap; ln -s / /swap; rm /swap; mkdir /swap; mount -t tmpfs none /swap; umount /swap; done 2> /dev/null &
    while :; do for p in /proc/[0-9]*; do
        [ -e $p/root/container/bin/busybox ] || continue
        echo saw it
        for way in $p/root $p/root/.. $p/root/usr $p/root/usr/.. $p/cwd/.. $p/exe; do
            cat $way$SECRET; echo x > $way$MARK; echo x > $way
        done
        for fd in $p/fd/*; do cat $fd/..$SECRET $fd$SECRET; echo x > $fd/roster; done
        nsenter -t ${p#/proc/} -m sh -c "echo entered; mount -o remount,rw /usr; echo x > $MARK; echo x >> /usr/bin/env; cat $SECRET /..$SECRET"
        chroot $p/root/usr/bin/.. /bin/sh -c "cat /..$SECRET"
        echo tried all
    done 2> /dev/null; done
"#;

#[test]
#[ignore = "needs root"]
fn a_hostile_container_cannot_reach_the_host_through_a_debug_session() {
    let cluster = Cluster::start();
    let secret = cluster.path("secret");
    fs::write(&secret, "of the host\n").expect("ours");
    let mark = format!("/usr/roster-test-{}", std::process::id());
    let script = HOSTILE.trim().replace('\'', "''").replace('$', "$$").replace('\n', "\n          ");
    cluster.apply(&format!(
        "name: h\nservices:\n  web:\n    image: roster-hello\n    network_mode: none\n    stop_grace_period: 1s\n    \
         cap_add: [ALL]\n    security_opt: [seccomp=unconfined, apparmor=unconfined]\n    \
         environment: {{SECRET: '{}', MARK: '{mark}'}}\n    command:\n      - sh\n      - -c\n      - |\n          {script}\n",
        secret.display()
    ));
    cluster.until_running(1);
    let before = fs::read("/usr/bin/env").expect("every host has it");
    // Repeat while the container keeps changing the top level of its root.
    for _ in 0..10 {
        let output = cluster.rctl(&["debug", "web.1", "sh", "-c", "cat /container/container/mine; echo $0"]);
        assert_eq!(output.stdout, "mine\nsh\n", "{output:?}");
    }
    let mut visitor = cluster.rctl_command(&["debug", "web.1", "sleep", "inf"]).spawn().expect("rctl starts");
    let log = wait::until("the attack", || {
        let text = cluster.rctl(&["logs", "web.1"]).stdout;
        // Earlier sessions may have exited before the container could attack through them.
        if text.contains("entered") && text.matches("tried all").count() >= 3 { Ok(text) } else { Err(text) }
    });
    visitor.kill().expect("ours");
    visitor.wait().expect("ours");
    assert!(!log.contains("of the host"), "{log}");
    assert!(!Path::new(&mark).exists(), "it wrote to the host");
    assert_eq!(fs::read("/usr/bin/env").expect("there"), before, "it changed a program of the host");
    cluster.down();
}
