//! What COPY, ADD and mounts do to files. Each Dockerfile checks its own result.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    path::Path,
    thread,
};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use roster_tests::{cluster::Cluster, drive::Rctl};
use tar::EntryType;

use super::{built, directory_with};

/// Builds the instructions on the test image, and expects `command` to print these words afterwards.
#[track_caller]
fn expect(cluster: &Cluster, context: &Path, instructions: &str, command: &str, words: &str) {
    let check = format!("RUN found=$(echo $({command})); echo \"$found\"; test \"$found\" = '{words}'");
    fs::write(context.join("Dockerfile"), format!("FROM roster-hello\n{instructions}\n{check}\n")).expect("written");
    built(cluster, context, &[]);
}

/// An archive of entries owned by root: `name/` is a directory, `name>target` a symlink, anything else an empty file.
fn archive(entries: &[&str]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for entry in entries {
        let (name, target) = entry.split_once('>').unwrap_or((entry, ""));
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
        header.set_entry_type(match target {
            "" if name.is_empty() || name.ends_with('/') => EntryType::Directory,
            "" => EntryType::Regular,
            _ => EntryType::Symlink,
        });
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(0);
        header.set_cksum();
        archive.append(&header, &[][..]).expect("in memory");
    }
    archive.into_inner().expect("in memory")
}

/// Serves this body on the cluster's loopback to every request that has a User-Agent. Returns the server's URL.
fn serve(cluster: &Cluster, body: Vec<u8>) -> String {
    let listener = cluster.netns.within(|| TcpListener::bind("127.0.0.1:0")).expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let request: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let has_agent = request.iter().any(|line| line.to_ascii_lowercase().starts_with("user-agent:"));
            let status = if has_agent { "200 OK" } else { "403 Forbidden" };
            let head = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
            client.write_all(&[head.as_bytes(), &body].concat()).expect("it waits for the response");
        }
    });
    url
}

#[test]
#[ignore = "needs root"]
fn copy_and_add_give_the_files_that_docker_gives() {
    let cluster = Cluster::start();
    let context =
        directory_with(&[("p.json", ""), ("a/p.json", ""), ("a/b/p.json", ""), ("doc/a.md", ""), ("doc/b.txt", "")]);
    let write = |name: &str, entries: &[&str]| fs::write(context.path().join(name), archive(entries)).expect("written");
    let expect =
        |instructions: &str, command: &str, words: &str| expect(&cluster, context.path(), instructions, command, words);

    write("links.tar", &["d/", "d/up>..", "d/up/behind"]);
    expect(
        "RUN mkdir -p /t/d && ln -s .. /t/d/up && ln -s /t/made /t/dangling && ln -s ../run /t/d/run\n\
         COPY p.json /t/d/up/\nCOPY p.json /t/d/run/app/\nADD links.tar /t/x\nWORKDIR /t/dangling",
        "pwd -P; find /t -type f | sort",
        "/t/made /t/p.json /t/run/app/p.json /t/x/behind",
    );
    write("app.tar", &["", "dir/", "dir/file", "link>dir"]);
    expect("ADD --chown=7:8 app.tar /app/", "stat -c %u:%g /app /app/* /app/dir/file", "7:8 7:8 7:8 7:8");
    expect(
        "RUN mkdir -p /app/link/deep && touch /app/dir /app/link/deep/file\nADD app.tar /app/",
        "ls /app/link/",
        "file",
    );
    let url = serve(&cluster, archive(&["file"]));
    expect(
        &format!("ADD --unpack=true --chown=7 {url}/a.tar /web/unpacked/\nADD {url}/a.tar /web/"),
        "find /web -type f | sort; stat -c %u /web/unpacked/file",
        "/web/a.tar /web/unpacked/file 7",
    );
    expect(&format!("ADD {url} /web/named\nADD {url}/?a=b {url}/dir/ /web/"), "ls /web", "__unnamed__ dir named");
    expect(
        "COPY --parents **/p.json /t/all/\nCOPY --parents a/./**.json /t/below/\nCOPY --exclude=*.md doc/* /t/doc/\n\
         COPY nothing* p.json /t/file\nCOPY nothing* p.json /t/doc",
        "cd /t; find * -type f | sort",
        "all/a/b/p.json all/a/p.json all/p.json below/b/p.json below/p.json doc/b.txt doc/p.json file",
    );
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_directories_that_copy_creates_have_buildkits_modes_and_owners() {
    let cluster = Cluster::start();
    let context = directory_with(&[("data/file", "text")]);
    let expect =
        |instructions: &str, command: &str, words: &str| expect(&cluster, context.path(), instructions, command, words);
    expect(
        "COPY --chmod=777 data /a\nCOPY --chmod=700 data/file /b/c/\nCOPY --chmod=go-rx data /d\nCOPY --chmod=700 data /bin",
        "stat -c %a /a /b /b/c /d /bin",
        "777 700 700 755 755",
    );
    // Only the directories differ between these builds, so the second must not use the cache.
    for (owner, mode) in [(1000, 700), (7, 750)] {
        expect(
            &format!(
                "RUN mkdir -p /app/cache && chown -R {owner} /app && chmod {mode} /app/cache\nFROM roster-hello\n\
                 COPY --from=0 --parents /app/cache /\nCOPY --from=0 --parents --chown=5 /app/./cache /t/"
            ),
            "stat -c %u:%a /app /app/cache /t /t/cache",
            &format!("{owner}:755 {owner}:{mode} 5:755 5:{mode}"),
        );
    }
    expect(
        "RUN mkdir /p && mkfifo /p/pipe && ln -s /p/target /link\nCOPY data/file /link\n\
         FROM roster-hello AS last\nCOPY --from=0 /p /p\nARG TARGETSTAGE",
        "stat -c %F /p/pipe; cat /p/target; echo \" $TARGETSTAGE\"",
        "fifo text last",
    );
    expect(
        "RUN mkdir /t /t/real && cd /t && ln -s real dir && ln -s real kept && ln -s real/target file\n\
         COPY --link data/file /t/dir/sub/\nCOPY --link data/file /t/file\nCOPY --link --chmod=600 data/file /t/kept/",
        "stat -c %F /t/dir /t/file /t/kept; ls /t/real /t/dir/sub",
        "directory regular file symbolic link /t/dir/sub: file /t/real: file",
    );
    expect("COPY data/../data/file /u/up\nCOPY ../data/file /u/root", "cat /u/up; echo; cat /u/root", "text text");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_cache_is_identified_by_its_owner_and_seed_and_emptied_by_no_cache() {
    let cluster = Cluster::start();
    let context = directory_with(&[]);
    expect(
        &cluster,
        context.path(),
        "RUN mkdir /seed && touch /seed/seeded\nFROM roster-hello\nARG U=7\n\
         RUN --mount=type=cache,target=/c touch /c/plain\n\
         RUN --mount=type=cache,target=/c,uid=$U stat -c %u /c > /found; ls /c >> /found\n\
         RUN --mount=type=cache,target=/c,from=0,source=/seed ls /c >> /found\n\
         RUN --mount=type=cache,target=/c ls /c >> /found",
        "cat /found",
        "7 seeded plain",
    );
    let dockerfile = "FROM roster-hello\nARG LINES\nRUN --mount=type=cache,target=/n echo >> /n/lines\n\
                      RUN --mount=type=cache,target=/n test $(wc -l < /n/lines) = $LINES\n";
    fs::write(context.path().join("Dockerfile"), dockerfile).expect("written");
    for flags in ["--build-arg LINES=1", "--build-arg LINES=2", "--build-arg LINES=1 --no-cache"] {
        built(&cluster, context.path(), &flags.split(' ').collect::<Vec<_>>());
    }
    assert_eq!(fs::read_dir(cluster.path("agent/builds/caches")).expect("there").count(), 4, "no old content stays");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_heredoc_script_runs_where_the_run_directory_is_noexec() {
    let cluster = Cluster::start();
    let context = directory_with(&[("Dockerfile", "FROM roster-hello\nRUN <<EOF\n#!/bin/sh\necho $((6 * 7))\nEOF\n")]);
    let given = cluster.path("agent-run").join("builds/given");
    fs::create_dir_all(&given).expect("made");
    mount(Some("tmpfs"), &given, Some("tmpfs"), MsFlags::MS_NOEXEC, Some("size=1m")).expect("root may mount");
    let output = cluster.rctl(&["build", &context.path().to_string_lossy()]);
    umount2(&given, MntFlags::MNT_DETACH).expect("it was mounted");
    assert!(output.code == 0 && output.stderr.contains("  42\n"), "{output:?}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn no_cache_filter_rebuilds_only_its_stages() {
    let cluster = Cluster::start();
    let dockerfile = "FROM roster-hello AS base\nRUN cat /proc/sys/kernel/random/uuid > /base\n\
                      FROM base AS app\nRUN cat /proc/sys/kernel/random/uuid > /app\n";
    let context = directory_with(&[("Dockerfile", dockerfile)]);
    let deploy = |keys: &str| {
        cluster.apply(&format!(
            "name: shop\nservices:\n  web: {{build: {{context: '{}', {keys}}}, network_mode: none, init: true, \
             command: sleep inf, deploy: {{update_config: {{monitor: 0s}}}}}}\n",
            context.path().display()
        ));
        ["/base", "/app"].map(|file| cluster.ok(&["exec", "web", "cat", file]))
    };
    let first = deploy("no_cache_filter: []");
    assert_eq!(deploy("no_cache_filter: [other]"), first);
    let [base, app] = deploy("no_cache_filter: App");
    assert_eq!(base, first[0]);
    assert_ne!(app, first[1]);
    assert_ne!(deploy("no_cache_filter: [app], no_cache: true")[0], base);
    cluster.down();
}
