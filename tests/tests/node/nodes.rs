//! Node management with the real binaries, checked against complete outputs.

use roster_tests::{
    cluster::{Cluster, bin},
    drive::Rctl,
    wait,
};

const SPEC: &str =
    "name: a\nservices:\n  s: {image: roster-hello, network_mode: none, init: true, command: sleep inf}\n";

/// The output of each command, without the parts that vary between runs.
struct Transcript<'a> {
    cluster: &'a Cluster,
    text: String,
}

impl Transcript<'_> {
    fn run(&mut self, words: &[&str]) {
        let answer = self.cluster.rctl(words);
        self.text += &format!("$ rctl {}\n", words.join(" "));
        for line in answer.stdout.lines().chain(answer.stderr.lines()) {
            self.text += &format!("{}\n", settled(line));
        }
        if answer.code != 0 {
            self.text += &format!("[exit code {}]\n", answer.code);
        }
        self.text.push('\n');
    }
}

/// Removes IDs, times, addresses and versions.
fn settled(line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    if let ["vm1", state @ ("Ready" | "Down"), _for, availability, tasks, _age, _agent, _address, labels] = words[..] {
        return format!("vm1 {state} _ {availability} {tasks} _ _ _ {labels}");
    }
    if let Some((before, _took)) = line.split_once("drained, in ") {
        return format!("{before}drained, in _");
    }
    match (line.split_once(" ("), line.split_once(") on ")) {
        (Some((before, _)), Some((_, after))) => format!("{before} (_) on {after}"),
        _ => words.join(" "),
    }
}

#[test]
#[ignore = "needs root"]
fn a_node_is_listed_labelled_paused_drained_and_removed() {
    let mut cluster = Cluster::start();
    cluster.apply(SPEC);
    let mut output = Transcript { cluster: &cluster, text: String::new() };
    output.run(&["node", "ls"]);
    output.run(&["node", "label", "vm1", "zone=a", "disk=ssd"]);
    output.run(&["node", "label", "vm1", "disk-"]);
    output.run(&["node", "label", "vm1", "disk-"]);
    output.run(&["node", "label", "vm1", "zone=a", "zone-"]);
    output.run(&["node", "label", "vm1", "a b=c"]);
    output.run(&["node", "drain", "vm1", "vm9"]);
    output.run(&["node", "inspect", "vm9"]);
    output.run(&["node", "rm", "vm1"]);
    output.run(&["node", "pause", "vm1"]);
    output.run(&["node", "ls"]);
    output.run(&["node", "drain", "vm1", "--timeout", "1s"]);
    output.run(&["node", "activate", "vm1"]);
    cluster.ok(&["rm", "a"]);
    output.run(&["node", "drain", "vm1"]);
    let Transcript { mut text, .. } = output;
    // On a host that has not joined a cluster, a running agent would register again immediately.
    cluster.stop_agent();
    let mut output = Transcript { cluster: &cluster, text: String::new() };
    output.run(&["node", "rm", "vm1"]);
    output.run(&["node", "ls"]);
    text += &output.text;
    insta::assert_snapshot!("nodes", text);
    cluster.start_agent();
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_service_waits_for_a_node_with_its_runtime() {
    let mut cluster = Cluster::start();
    let spec =
        "name: a\nservices:\n  s: {image: roster-hello, network_mode: none, command: sleep inf, runtime: other}\n";
    cluster.ok(&["apply", "--detach", &cluster.spec(spec).to_string_lossy()]);
    wait::until("the reason", || {
        let output = cluster.ok(&["ps"]);
        if output.contains("vm1 has no runtime other") { Ok(()) } else { Err(output) }
    });
    assert!(!cluster.ok(&["node", "inspect", "vm1"]).contains("Runtimes"));
    cluster.stop_agent();
    // Roster's own runtime serves as the other one, through its command line.
    cluster.start_agent_with(&[format!("--runtime=other={}", bin("roster-runtime").display())]);
    cluster.until_running(1);
    assert!(cluster.ok(&["node", "inspect", "vm1"]).contains("Runtimes:     other\n"));
    let document = cluster.ok(&["node", "inspect", "vm1", "-o", "json"]);
    assert_eq!(document.matches("\"tasks\":").count(), 1, "strict parsers reject a repeated key: {document}");
    let output = cluster.rctl(&["exec", "s", "true"]);
    assert!(output.stderr.contains("another runtime created the container"), "{output:?}");
    cluster.ok(&["rm", "a"]);
    cluster.until_no_traces();
    cluster.down();
}
