//! Uses the web page's API as the page does.

use std::process::Command;

use serde_json::{Value, json};

use crate::{netns::Netns, processes, ui::Server};

/// Plans and confirms an action, and returns the plan. `rctl` has no subcommand yet.
pub fn act(rctl: &mut Command, action: &Value) -> Value {
    let mut page = Server::start(rctl.args(["ui", "--no-open", "--write"]));
    let (link, netns) = (page.line(), Netns::of(page.pid()).expect("rctl is running"));
    let (origin, token) = link.split_once("/#token=").expect("the link has a token");
    let post = |path: &str, token: &str, body: &Value| {
        let mut curl = netns.command("curl");
        curl.args(["-fsS", "--oauth2-bearer", token, "-H", "Content-Type: application/json", "-d", &body.to_string()]);
        processes::run(curl.args(["-H", &format!("Origin: {origin}"), &format!("{origin}{path}")])).expect(path)
    };
    let session = post("/login", token, &Value::Null);
    let plan: Value = serde_json::from_str(&post("/api/plan", &session, action)).expect("a plan is JSON");
    post("/api/run", &session, &json!({"action": action, "base": plan["base"]}));
    plan
}
