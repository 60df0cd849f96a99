use proptest::prelude::*;

use crate::{Graph, Options, StageState, parse};

fn problem(text: &str) -> String {
    let steps =
        |graph: Graph| graph.needed.iter().try_for_each(|stage| graph.steps(*stage, StageState::scratch()).map(drop));
    let built = parse(text).and_then(|file| Graph::new(file, Options::default())).and_then(steps);
    built.expect_err(text).to_string()
}

#[test]
fn errors_report_their_line() {
    for (text, expected) in [
        ("", "line 1: the file has no FROM"),
        ("# only a comment", "line 1: the file has no FROM"),
        ("RUN a", "line 1: RUN is before the first FROM"),
        ("FROM", "line 1: write FROM IMAGE"),
        ("FROM a b", "line 1: write FROM IMAGE"),
        ("FROM a AS 1x", "line 1: invalid stage name \"1x\""),
        ("FROM $NONE", "line 1: $NONE has no value"),
        ("FROM a\n\nRUNN x", "line 3: unknown instruction RUNN"),
        ("FROM a\nRUN", "line 2: RUN needs a command"),
        ("FROM a\nCOPY x", "line 2: COPY needs at least one source"),
        ("FROM a\nCOPY --form=x a b", "line 2: unknown flag --form for COPY"),
        ("FROM a\nADD --from=x a b", "line 2: unknown flag --from for ADD"),
        ("FROM a\nENV a", "line 2: a needs a value"),
        ("FROM a\nENV a=1 b", "line 2: \"b\" is not NAME=VALUE"),
        ("FROM a\nSHELL sh", "line 2: SHELL needs a list"),
        ("FROM a\nEXPOSE 0", "line 2: \"0\" is not a valid port"),
        ("FROM a\nEXPOSE 80/http", "line 2: \"80/http\" is not a valid port"),
        ("FROM a\nHEALTHCHECK curl", "line 2: write HEALTHCHECK CMD"),
        ("FROM a\nHEALTHCHECK --interval=x CMD a", "line 2: --interval: \"x\" is not a duration"),
        ("FROM a\nONBUILD ONBUILD RUN a", "line 2: ONBUILD cannot contain ONBUILD"),
        ("FROM a\nRUN <<EOF\na", "line 2: unterminated heredoc"),
        ("FROM a\nRUN <<EOF\na\nEOF  \n", "line 4: EOF does not end the heredoc of line 2: remove the white space"),
        ("FROM a\nRUN cat << EOF\na\n EOF", "line 4: EOF does not end the heredoc of line 2"),
        ("FROM a\rRUN b\r", "line 1: the lines end with CR alone"),
        ("FROM a\nRUN --mount=type=bind a", "line 2: --mount=type=bind needs a target"),
        ("FROM a\nRUN --mount=type=x,target=/a a", "line 2: --mount: type must be bind"),
        ("FROM a\nRUN --mount=type=cache,size=1,target=/a a", "line 2: --mount: size is not valid for type=cache"),
        ("FROM a\nRUN --mount=type=cache,uid=$U,target=/a a", "line 2: --mount: uid must be a number, not \"\""),
        ("FROM a\nRUN --mount=from=$F,target=/a a", "line 2: --mount: from cannot contain variables"),
        ("FROM a\nRUN --mount=type=secret,id=a,src=b a", "line 2: --mount=type=secret takes id or source"),
        ("FROM a\nARG $N=1", "line 2: ARG $N: the name is empty"),
        ("FROM a\nRUN --security=insecure a", "line 2: --security is not supported"),
        ("FROM a\nWORKDIR ${x:?no x}", "line 2: x: no x"),
        ("# escape=x\nFROM a", "line 1: escape must be"),
        ("# escape=`\n# escape=`\nFROM a", "line 2: the directive escape appears twice"),
    ] {
        let output = problem(text);
        assert!(output.starts_with(expected), "{text:?}: {output}");
    }
}

#[test]
fn files_that_expand_too_far_are_refused() {
    // Each line makes A ten times as long.
    let grown =
        |times: usize| format!("FROM a\nENV A=xxxxxxxxxx\n{}", format!("ENV A={}\n", "$A".repeat(10)).repeat(times));
    // Spends most of the budget quickly, because exhausting it by comparisons takes seconds in a debug build.
    let nearly_spent = || grown(5) + &"ARG B=$A\n".repeat(32);
    let over_budget = "expanding the Dockerfile goes over the limit of 64 MiB";
    for (text, expected) in [
        (grown(9), "line 8: a value expands to 10000000 bytes, 1048576 are allowed"),
        (format!("ARG A=xxxxxxxxxx\n{}FROM a", "ARG A=$A$A\n".repeat(40)), "a value expands to"),
        (grown(5) + "COPY <<E /a\n" + &"$A".repeat(10_000) + "\nE", over_budget),
        (grown(5) + "ENV B=${A//x/$A}", over_budget),
        (nearly_spent() + "ENV B=${A//*y/z}", over_budget),
        (nearly_spent() + &"RUN x\n".repeat(5_000), over_budget),
        (nearly_spent() + "EXPOSE" + &" 1-65535".repeat(1_000), over_budget),
        (format!("FROM a\n{}", "ENV A=1\n".repeat(20_000)), "line 10001: a Dockerfile may have at most 10000 instr"),
        ("FROM a\n".repeat(2_000), "line 1001: a Dockerfile may have at most 1000 stages"),
    ] {
        let output = problem(&text);
        assert!(output.contains(expected), "{expected}: {output}");
    }
    let graph = Graph::new(parse(&nearly_spent()).unwrap(), Options::default()).unwrap();
    assert!(graph.steps(0, StageState::scratch()).is_ok(), "the common part alone is within the limit");
}

#[test]
fn an_unknown_target_lists_the_named_stages() {
    let file = parse("FROM a AS build\nFROM b").unwrap();
    let error = Graph::new(file, Options { target: Some("test".into()), ..Options::default() }).unwrap_err();
    assert_eq!(error.kind.to_string(), "there is no stage \"test\" to build: the named stages are build");
}

proptest! {
    #[test]
    fn no_file_makes_it_panic(lines in proptest::collection::vec(
        prop_oneof![
            Just("FROM scratch"), Just("FROM a AS b"), Just("COPY --from=b . ."), Just("RUN <<A cat"), Just("A"),
            Just("RUN a \\"), Just("# b"), Just("ENV a=$b ${c:-d}"), Just("ONBUILD COPY <<A /x"), Just("ARG x=1 y"),
            Just("RUN --mount=type=cache,target=/x \"a"), Just("CMD [\"a\"]"), Just("LABEL 'a b'=\"c"), Just("USER $x"),
        ],
        0..12,
    )) {
        if let Ok(graph) = parse(&lines.join("\n")).and_then(|file| Graph::new(file, Options::default())) {
            for stage in &graph.needed {
                _ = graph.steps(*stage, StageState::scratch());
            }
        }
    }
}
