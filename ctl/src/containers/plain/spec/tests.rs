use roster_model::to_compose;

use super::*;
use crate::cli::{self, Command};

fn read_line(line: &str) -> Result<Value, String> {
    let words = roster_compose::command_words(&format!("rctl create {line}")).unwrap();
    let Command::Create(args) = cli::parse(words.into_iter().map(Into::into).collect()).unwrap().command else {
        panic!("{line}")
    };
    let (service, volumes) = read(&args.image, &args.process, &args.settings).map_err(|error| error.to_string())?;
    Ok(json!({"service": to_compose::service(&service), "volumes": volumes.keys().collect::<Vec<_>>()}))
}

#[test]
fn every_option_reaches_the_spec() {
    let line = "-it -p 80:5000 -p 127.0.0.1::53/udp --expose 9000 -e A=1 -e A=2 -v data:/data -v /srv:/srv:ro -v /cache \
        --mount type=volume,src=logs,dst=/logs,volume-nocopy --mount type=tmpfs,target=/t,tmpfs-size=1m,tmpfs-mode=1770 \
        --tmpfs /run --network back --network bridge --network-alias api --hostname box --add-host db:10.0.0.5 \
        --dns 10.0.0.53 --restart on-failure:3 --cpus 0.5 -m 64m --shm-size 1m --cap-add NET_ADMIN --cap-drop CHOWN \
        --security-opt seccomp=unconfined --device /dev/fuse --read-only --init -l a=b -l x-docker-api=view -w /app \
        -u 1:2 --entrypoint 'sh -c' app:1 echo --rm -p";
    insta::assert_json_snapshot!(read_line(line).unwrap());
}

#[test]
fn values_are_neither_expanded_nor_parsed() {
    for text in ["$HOME ${A:?} $$", "a\"b\\ #c\n- d: {e", "yes", "\u{85}\u{2028}ü\t\u{7f}", ""] {
        let process = |cli: cli::Cli| match cli.command {
            Command::Create(args) => read("app", &args.process, &args.settings).unwrap().0.task,
            _ => unreachable!(),
        };
        let task = process(
            cli::parse(["rctl", "create", "-e", &format!("A={text}"), "app", "echo", text].map(Into::into).into())
                .unwrap(),
        );
        assert_eq!((task.environment["A"].as_str(), task.command.unwrap()[1].as_str()), (text, text));
    }
}

#[test]
fn an_env_file_is_read_as_docker_run_reads_it() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "\u{feff}# comment\r\nA=\"quoted $B\"\r\nB=file\r\n").unwrap();
    let found = read_line(&format!("--env-file {} -e B=option app", file.path().display())).unwrap();
    assert_eq!(found["service"]["environment"], json!({"A": "\"quoted $B\"", "B": "option"}));
}

#[test]
fn an_error_names_its_option() {
    for (options, begins) in [
        ("-p 80:http", "--publish: "),
        ("--memory lots", "--memory: "),
        ("--cpus=-1", "--cpus: "),
        ("--restart sometimes", "--restart: "),
        ("--cap-add FLY", "--cap-add: "),
        ("-v data:relative", "--volume or --mount: "),
        ("--mount type=bind,taget=/a", "--mount: unknown field \"taget\""),
        ("--network none -p 80", "--publish: "),
        ("--network container:db", "--network takes"),
        ("--env-file /missing.env", "--env-file: "),
        ("-l x-docker-api=all", "--label: "),
    ] {
        let error = read_line(&format!("{options} app")).unwrap_err();
        assert!(error.starts_with(begins), "{options}: {error}");
    }
}

#[test]
fn log_options_reach_the_spec() {
    let logging = &read_line("--log-driver journald --log-opt max-file=2 app").unwrap()["service"]["logging"];
    assert_eq!((&logging["driver"], &logging["options"]["max-file"]), (&json!("journald"), &json!(2)));
}
