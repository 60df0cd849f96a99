//! Commands of `rctl` that serve until they are stopped, and the scripts that drive a browser.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, ChildStdout, Command, Stdio},
};

use serde_json::{Value, json};

use crate::{cluster::repository, netns::Netns};

/// A running `rctl ui` or `rctl port-forward`, which is stopped on drop.
#[derive(Debug)]
pub struct Server {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Server {
    pub fn start(command: &mut Command) -> Self {
        let mut process = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("rctl starts");
        let output = BufReader::new(process.stdout.take().expect("it is piped"));
        Self { process, output }
    }

    /// The next line that it prints.
    #[track_caller]
    pub fn line(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(self.output.read_line(&mut line).expect("text"), 0, "rctl has exited");
        line.trim_end().to_owned()
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Err(error) = self.process.kill().and_then(|()| self.process.wait()) {
            eprintln!("cannot stop rctl: {error}");
        }
    }
}

/// A client of the page's HTTP API.
#[derive(Debug)]
pub struct Session<'a> {
    netns: &'a Netns,
    origin: String,
    token: String,
}

impl<'a> Session<'a> {
    /// `url` is the line that the server has printed.
    pub fn login(netns: &'a Netns, url: &str) -> Result<Self, String> {
        let (origin, token) = url.split_once("/#token=").ok_or_else(|| format!("{url} has no token"))?;
        let mut session = Self { netns, origin: origin.to_owned(), token: token.to_owned() };
        session.token = session.request("/login", Some(&Value::Null))?;
        Ok(session)
    }

    pub fn get(&self, path: &str) -> Result<Value, String> {
        self.request_json(path, None)
    }

    pub fn plan(&self, action: &Value) -> Result<Value, String> {
        self.request_json("/api/plan", Some(action))
    }

    /// Runs an action, as when a user confirms its plan.
    pub fn confirm(&self, action: &Value, plan: &Value) -> Result<Value, String> {
        self.request_json("/api/run", Some(&json!({"action": action, "base": plan["base"]})))
    }

    fn request_json(&self, path: &str, body: Option<&Value>) -> Result<Value, String> {
        serde_json::from_str(&self.request(path, body)?).map_err(|error| format!("{path}: {error}"))
    }

    /// A request with a body is a POST.
    fn request(&self, path: &str, body: Option<&Value>) -> Result<String, String> {
        let Self { netns, origin, token } = self;
        let mut curl = netns.command("curl");
        curl.args(["-fsS", "--noproxy", "*", &format!("{origin}{path}")]);
        curl.args(["-H", &format!("Origin: {origin}"), "-H", &format!("Authorization: Bearer {token}")]);
        if let Some(body) = body {
            curl.args(["--json", &body.to_string()]);
        }
        crate::processes::run(&mut curl)
    }
}

/// Plans and confirms an action on a page of its own, and returns the plan. `rctl` has no subcommand yet.
pub fn act(rctl: &mut Command, action: &Value) -> Value {
    let mut server = Server::start(rctl.args(["ui", "--no-open", "--write"]));
    let (url, netns) = (server.line(), Netns::of(server.pid()).expect("rctl is running"));
    let session = Session::login(&netns, &url).expect("the address is new");
    let plan = session.plan(action).expect("the action has a plan");
    session.confirm(action, &plan).expect("the action runs");
    plan
}

/// Runs a script of `ctl/ui/tests`, and answers its requests. Returns whether it succeeded.
pub fn browse(netns: &Netns, script: &[&str], mut answer: impl FnMut(&[Value]) -> Value) -> bool {
    let directory = repository().join("ctl/ui");
    assert!(directory.join("node_modules").exists(), "run `npm ci` in ctl/ui, as `tests/run --step tools` does");
    let mut node = netns.command("node");
    node.args(script).current_dir(directory.join("tests")).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut node = node.spawn().expect("node starts");
    let mut replies = node.stdin.take().expect("it is piped");
    for request in BufReader::new(node.stdout.take().expect("it is piped")).lines() {
        let words: Vec<Value> = serde_json::from_str(&request.expect("text")).expect("a list of words");
        writeln!(replies, "{}", answer(&words)).expect("the script waits for the reply");
    }
    node.wait().expect("node exits").success()
}
