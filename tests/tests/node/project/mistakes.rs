//! Mistakes that beginners make, applied with default flags and without a terminal.

use std::{
    fs::{self, File},
    process::Stdio,
    time::Instant,
};

use roster_tests::{cluster::Cluster, wait};

use super::Project;
use crate::live::Running;

/// On each line: the mistake, its service, the cause, and the next step.
const MISTAKES: &str = include_str!("mistakes.txt");

#[test]
#[ignore = "needs root"]
fn each_mistake_is_explained_before_the_apply_ends() {
    let cluster = Cluster::start();
    for (number, line) in MISTAKES.lines().enumerate() {
        let [mistake, service, cause, next_step] = Vec::from_iter(line.split(" | "))[..] else { panic!("{line}") };
        let project = Project::new(&cluster, &format!("name: m{number}\nservices:\n  web: {service}\n"));
        project.write("crlf.sh", "#!/bin/sh\r\nserve\r\n");
        let (log, began) = (cluster.path("stderr"), Instant::now());
        let _apply =
            Running::start(project.command("apply").stdout(Stdio::null()).stderr(File::create(&log).expect("created")));
        let text = wait::until(mistake, || {
            let text = fs::read_to_string(&log).expect("there");
            if text.contains(cause) && text.contains(next_step) { Ok(text) } else { Err(text) }
        });
        assert!(!text.contains("accepted, but"), "{mistake}: only the end of the wait explained it: {text}");
        println!("{mistake}: {:.1?}\n{text}", began.elapsed());
    }
    cluster.down();
}
