//! Tests of individual properties of the steps that a Dockerfile expands to.

use crate::{Action, Graph, MountKind, Options, RunStep, Sharing, Source, StageState, decode, parse};

fn graph(text: &str, args: &[(&str, &str)]) -> Graph {
    let args = args.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Graph::new(parse(text).unwrap(), Options { args, ..Options::default() }).unwrap()
}

/// The action of the file's last instruction.
fn last(text: &str, args: &[(&str, &str)]) -> Action {
    let graph = graph(text, args);
    graph.steps(graph.target, StageState::scratch()).unwrap().steps.pop().unwrap().action
}

fn last_run(text: &str, args: &[(&str, &str)]) -> RunStep {
    match last(text, args) {
        Action::Run(run) => run,
        other => panic!("{text}: {other:?}"),
    }
}

#[test]
fn mount_options_are_expanded() {
    let mount = |flag: &str| {
        let text = format!("FROM a\nARG N=key U=7 M=0700 T=cache S=locked B=true\nRUN --mount={flag} x");
        last_run(&text, &[]).mounts.remove(0)
    };
    let cache = MountKind::Cache { id: "/key".into(), sharing: Sharing::Locked, mode: 0o700, uid: 7, gid: 7 };
    assert_eq!(mount("type=$T,target=/$N,uid=$U,gid=${U},mode=$M,sharing=$S").kind, cache);
    assert_eq!(mount("type=tmpfs,target=/t,size=${U}k").kind, MountKind::Tmpfs { size: Some(7 << 10) });
    assert!(matches!(mount("type=ssh,id=$N").kind, MountKind::Ssh { id, .. } if id == "key"));
    for flag in ["id=$N", "src=$N,readonly", "target=/run/secrets/$N"] {
        let secret = mount(&format!("type=secret,required=$B,{flag}"));
        let kind = MountKind::Secret { id: "key".into(), env: None, required: true, mode: 0o400, uid: 0, gid: 0 };
        assert_eq!((secret.kind, secret.target.as_str()), (kind, "/run/secrets/key"), "{flag}");
    }
    assert_eq!(mount("target=/t,from=").from, Some(Source::Context));
}

#[test]
fn the_name_of_an_arg_is_expanded() {
    let text = "FROM a\nENV N=SOURCE\nARG ${N}=file\nRUN x";
    assert_eq!(last_run(text, &[]).env["SOURCE"], "file");
    assert_eq!(last_run(text, &[("SOURCE", "given")]).env["SOURCE"], "given");
}

#[test]
fn proxy_arguments_are_set_in_both_cases() {
    let args = [("http_proxy", "h"), ("NO_PROXY", "N"), ("no_proxy", "n"), ("FTP_PROXY", "f"), ("other", "o")];
    let run = last_run("FROM a\nENV ftp_proxy=own\nRUN x", &args);
    let proxies: Vec<String> = run.proxies.iter().map(|(name, value)| format!("{name}={value}")).collect();
    assert_eq!(proxies, ["FTP_PROXY=f", "HTTP_PROXY=h", "NO_PROXY=N", "http_proxy=h", "no_proxy=n"]);
}

#[test]
fn heredocs_are_recognized_with_a_space_and_before_a_command() {
    for (instruction, script) in [
        ("RUN cat << END > /a\nhello\nEND", "cat << END > /a\nhello\nEND"),
        ("RUN cat <<- 'END'\n\thello\n\tEND", "cat <<- 'END'\nhello\nEND"),
        ("RUN << END\nhello\nEND", "hello\n"),
        ("RUN <<END python3\nprint(1)\nEND", "<<END python3\nprint(1)\nEND"),
        ("RUN echo $((1 << 4)) $(( 1 << N ))", "echo $((1 << 4)) $(( 1 << N ))"),
    ] {
        assert_eq!(last_run(&format!("FROM a\n{instruction}\n"), &[]).args, ["/bin/sh", "-c", script]);
    }
    assert_eq!(last("FROM a\nCOPY << E /a\nx\nE", &[]), last("FROM a\nCOPY <<E /a\nx\nE", &[]));
}

#[test]
fn a_repeated_stage_name_means_the_latest_stage() {
    let graph = graph("FROM a AS x\nFROM b AS x\nFROM x AS x\nFROM c\nCOPY --from=x a b", &[]);
    assert_eq!(graph.needed, [1, 2, 3]);
}

#[test]
fn an_empty_command_list_does_nothing() {
    assert_eq!(last("FROM a\nRUN []", &[]), Action::None);
}

#[test]
fn a_byte_order_mark_selects_the_encoding() {
    let marked = "\u{feff}FROM a\n";
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [marked.as_bytes(), &utf16] {
        assert_eq!(decode(bytes).unwrap(), "FROM a\n");
    }
}

#[test]
fn other_encodings_are_allowed_only_in_comments() {
    let text = decode(b"FROM a\n# caf\xe9\nRUN x\n").unwrap();
    assert_eq!(last_run(&text, &[]).args, ["/bin/sh", "-c", "x"]);
    for bytes in [&b"FROM a\nRUN echo caf\xe9"[..], b"FROM a\nCOPY <<E /a\n# caf\xe9\nE"] {
        let problem = decode(bytes).unwrap_err().to_string();
        assert!(problem.starts_with("line 2: the instruction is not valid UTF-8"), "{problem}");
    }
}

#[test]
fn mounts_take_buildkits_spellings() {
    let mounts = |flags: &str| last_run(&format!("FROM a\nRUN {flags} true"), &[]).mounts;
    let kinds = |flags| mounts(flags).into_iter().map(|mount| mount.kind).collect::<Vec<_>>();
    assert_eq!(kinds("--mount=type=cache,target=/c/"), kinds("--mount=type=cache,target=/c"));
    assert_eq!(mounts("--mount=type=secret,id=a,required=True"), mounts("--mount=type=secret,id=a,required"));
    assert_eq!(mounts("--mount=target=/b,id=a"), mounts("--mount=target=/b"));
}

#[test]
fn a_later_stage_is_not_taken_for_an_image() {
    let file = crate::parse("FROM a AS first\nCOPY --from=later / /\nFROM first AS later").unwrap();
    let problem = Graph::new(file, Options::default()).unwrap_err();
    assert_eq!(problem.line, 2);
    assert!(matches!(&problem.kind, crate::ProblemKind::LaterStage(name) if name == "later"), "{problem:?}");
}
