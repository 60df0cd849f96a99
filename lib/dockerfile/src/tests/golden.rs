//! Snapshot tests: realistic Dockerfiles and the steps that they produce.

use std::fmt::Write;

use crate::{Action, Base, Graph, Named, Options, Platform, Settings, StageState, parse};

fn describe(text: &str, options: Options) -> String {
    let platform = Platform::parse("linux/amd64").unwrap();
    let graph = Graph::new(parse(text).unwrap(), Options { platform, ..options }).unwrap();
    let mut states: Vec<Option<StageState>> = vec![None; graph.bases.len()];
    let mut out = String::new();
    for &stage in &graph.needed {
        let state = match &graph.bases[stage] {
            Base::Stage(base) => states[*base].clone().unwrap(),
            Base::Scratch => StageState::scratch(),
            Base::Image(_) => StageState::from_image(Settings {
                env: vec!["PATH=/bin".into()],
                cmd: Some(vec!["sh".into()]),
                on_build: if graph.bases[stage] == Base::Image("onbuild".into()) {
                    vec!["COPY . /app".into(), "RUN <<E\nmake\nE".into()]
                } else {
                    Vec::new()
                },
                ..Settings::default()
            }),
        };
        writeln!(out, "{} on {:?}", graph.name(stage), graph.bases[stage]).unwrap();
        let done = graph.steps(stage, state).unwrap();
        for step in done.steps.iter().filter(|step| step.action != Action::None) {
            writeln!(out, "  {}: {}", step.line, serde_json::to_string(&step.action).unwrap()).unwrap();
        }
        writeln!(out, "  = {}", serde_json::to_string(&done.state.settings).unwrap()).unwrap();
        states[stage] = Some(done.state);
    }
    out
}

fn plain(text: &str) -> String {
    describe(text, Options::default())
}

#[test]
fn only_stages_that_are_needed_are_built() {
    insta::assert_snapshot!(plain(
        "# syntax=docker/dockerfile:1.4\nFROM --platform=$BUILDPLATFORM golang AS Build\nWORKDIR /src\nCOPY go.* .\n\
         RUN --mount=type=cache,target=/go/pkg/mod --mount=type=bind,target=. go build -o /app\nFROM build AS dev\n\
         RUN lint\nFROM scratch\nCOPY --from=build /app /usr/bin/\nCOPY --from=docker/cli:1 /x /y\nENTRYPOINT [\"app\"]\n"
    ));
}

#[test]
fn variables_have_their_values_where_they_are_known() {
    let text = "ARG TAG=12\nARG BASE=debian:$TAG\nFROM $BASE\nARG TAG\nARG A=1 B\nENV X=$A Y=$X-$TAG\nENV X=2 Z=$X\n\
                ENV old form $A\nENV A=env\nRUN echo $A\nARG A=again TARGETARCH\nRUN [\"a\", \"$A\"]\nWORKDIR $X\n\
                WORKDIR sub\nUSER app:app\nEXPOSE 80 53/udp 90-91\nLABEL a=\"b c\" d=$B\n";
    let args = [("B", "given"), ("http_proxy", "p:1")].map(|(name, value)| (name.to_owned(), value.to_owned()));
    insta::assert_snapshot!(describe(text, Options { args: args.into(), ..Options::default() }));
}

#[test]
fn heredocs_are_programs_lines_for_a_shell_and_files() {
    insta::assert_snapshot!(plain(
        "FROM a\nENV V=v\nRUN <<EOF\napt-get update\n  # no comment\nEOF\nRUN <<-'EOF'\n\t#!/usr/bin/env python3\n\tprint(1)\nEOF\n\
         RUN cat <<A > /a && cat <<B\n$V\nA\nb\nB\nCOPY <<a.txt <<\"b.txt\" /dir/\n$V \\$V\na.txt\n$V\nb.txt\nRUN x \\\n  # a comment\n\n  y\n"
    ));
}

#[test]
fn programs_and_settings_are_kept_as_docker_keeps_them() {
    insta::assert_snapshot!(plain(
        "FROM a\nSHELL [\"/bin/bash\", \"-c\"]\nENTRYPOINT exec app\nCMD [\"a\", \"b\"]\nHEALTHCHECK --interval=1m30s --retries=3 \
         CMD curl -f http://localhost/\nVOLUME /data /logs\nVOLUME [\"/x y\"]\nSTOPSIGNAL SIGINT\nMAINTAINER me\nONBUILD RUN make\n"
    ));
}

#[test]
fn names_given_for_one_build_go_before_stages_and_images() {
    let text = "FROM docker.io/library/alpine:latest AS base\nRUN one\nFROM base AS tools\nRUN two\nFROM files\n\
                COPY --from=tools /a /b\nRUN --mount=type=bind,from=files,target=/f x\nCOPY --from=debian:12 /c /d\n";
    let image = |name: &str| Named::Image(name.to_owned());
    let contexts =
        [("alpine", image("a@1")), ("tools", image("t@2")), ("files", Named::Files), ("debian:12", Named::Files)];
    let contexts = contexts.map(|(name, context)| (name.to_owned(), context)).into();
    insta::assert_snapshot!(describe(text, Options { contexts, ..Options::default() }));
}

#[test]
fn what_a_base_image_keeps_for_its_children_comes_first() {
    insta::assert_snapshot!(plain("FROM onbuild\nRUN last\n"));
}

#[test]
fn the_escape_character_may_be_another() {
    insta::assert_snapshot!(plain("# escape=`\nFROM a\nRUN a `\n  b\nCOPY c:\\x `\n  /y\n"));
}
