//! The end of a user's access.

use std::time::{Duration, SystemTime};

use roster_model::time::Timestamp;
use roster_tests::{
    cluster::bin,
    drive::{Output, Rctl},
    lab::cluster::TestCluster,
};

#[test]
#[ignore = "needs root"]
fn no_renewal_passes_the_end_of_access() {
    let cluster = TestCluster::without_agents(1, 1);
    let home = tempfile::tempdir().unwrap();
    let add = |file: &str, options: &[&str]| {
        let out = format!("--out={}", home.path().join(file).display());
        cluster.rctl(&[&["user", "add", "ann", "--role=operator", &out], options].concat())
    };
    let listed = || cluster.json(&["user", "ls", "-o", "json"]).into_iter().find(|user| user["name"] == "ann").unwrap();
    assert!(add("first", &["--until=2020-01-01"]).stderr.contains("is in the past"));
    assert!(add("first", &["--until=June"]).stderr.contains("write a date"));

    let tomorrow = Timestamp::from(SystemTime::now() + Duration::from_secs(86_400));
    assert_eq!(add("first", &[&format!("--until={tomorrow}"), "--ttl=1h"]).code, 0);
    let end = listed()["access_ends"].clone();
    assert!(listed()["expires"].as_str() < end.as_str());
    assert_eq!(add("second", &[]).code, 0);
    assert_eq!(listed()["expires"], end, "new credentials keep the end");

    // Certificates store whole seconds, so a renewal without a limit would end later only after this.
    std::thread::sleep(Duration::from_secs(1));
    for option in ["--from=second", "--refresh"] {
        let mut command = cluster.done(cluster.lab.operator()).command(bin("rctl"));
        command.current_dir(&home).env("XDG_CONFIG_HOME", home.path()).args(["context", "set", "lab", option]);
        let output = Output::from(command.output().unwrap());
        assert_eq!(output.code, 0, "{output:?}");
    }
    assert_eq!(listed()["expires"], end);
    assert!(cluster.ok(&["user", "ls"]).contains("ACCESS ENDS"));
    assert!(cluster.ok(&["events"]).contains("user ann renewed a certificate until "));
}
