//! The recipes in `deploy/examples`, with real Traefik and keepalived, through updates and a host's failure.

use std::{fs, path::PathBuf, process::Command, thread};

use roster_tests::{
    cluster::{bin, repository},
    drive::{Output, Rctl},
    lab::cluster::{TestCluster, programs},
    wait,
};
use tempfile::TempDir;

use crate::{node, of_stack, stand_in_images, until_running_elsewhere};

/// A cluster whose only controller is on h1, and a working directory with a copy of one example.
struct Recipe {
    cluster: TestCluster,
    directory: TempDir,
}

impl Recipe {
    fn new(example: &str, images: &[&str]) -> Self {
        let directory = TempDir::with_prefix("roster-test-recipe-").unwrap();
        for source in [format!("deploy/examples/{example}"), "tests/tests/cluster/recipes".to_owned()] {
            for entry in fs::read_dir(repository().join(source)).unwrap().map(Result::unwrap) {
                fs::copy(entry.path(), directory.path().join(entry.file_name())).unwrap();
            }
        }
        // With the short heartbeat, a busy machine could take a node Down while a test counts lost requests.
        let cluster = TestCluster::up(3, 1);
        if !images.is_empty() {
            stand_in_images::load(&cluster, images);
        }
        Self { cluster, directory }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, content: &str) {
        fs::write(self.path(name), content).unwrap();
    }

    /// Writes the Dockerfile of a web server that responds to `/version` with `version`.
    fn write_application(&self, version: &str) {
        // BusyBox's httpd ignores SIGTERM as process 1.
        let dockerfile = format!("FROM roster-hello\nRUN echo {version} > /www/version\nSTOPSIGNAL SIGKILL\n");
        self.write("Dockerfile", &dockerfile);
    }

    /// A command that runs in the working directory, on the lab's network but on none of its hosts.
    fn command(&self, program: &str) -> Command {
        let mut command = self.cluster.lab.operator().unwrap().command(program);
        command.current_dir(self.directory.path());
        command
    }

    #[track_caller]
    fn rctl(&self, arguments: &str) {
        let mut command = self.cluster.rctl_command(&[]);
        run(command.args(arguments.split(' ')).current_dir(self.directory.path())).expect(arguments);
    }

    fn curl(&self, arguments: &str) -> Result<String, Output> {
        run(self.command("curl").args(["-fsS", "--noproxy", "*", "--max-time", "10"]).args(arguments.split(' ')))
    }

    /// Waits for enough consecutive correct responses to have reached every replica.
    #[track_caller]
    fn until_serves(&self, request: &str, expected: &str) {
        wait::until(&format!("{request} to return {expected}"), || {
            (0..20).try_for_each(|_| match self.curl(request) {
                Ok(body) if body == expected => Ok(()),
                other => Err(other),
            })
        });
    }

    /// Repeats the request for as long as `action` runs.
    #[track_caller]
    fn assert_no_request_fails(&self, request: &str, action: impl FnOnce() + Send) {
        let mut responses = Vec::new();
        thread::scope(|scope| {
            let action = scope.spawn(action);
            while !action.is_finished() {
                responses.push(self.curl(request));
            }
        });
        let failures: Vec<_> = responses.iter().filter(|response| response.is_err()).collect();
        assert!(!responses.is_empty(), "no request was sent");
        assert!(failures.is_empty(), "{} of {} requests failed: {failures:#?}", failures.len(), responses.len());
    }

    /// Cuts the power of a host without a controller that runs a replica of the stack, and waits for the replacements.
    #[track_caller]
    fn kill_worker(&self, stack: &str) -> String {
        let tasks = self.cluster.tasks();
        let host = of_stack(&tasks, stack).into_iter().map(node).find(|host| host != "h1");
        let host = host.expect("a replica runs on a worker");
        self.cluster.kill(&host);
        until_running_elsewhere(&self.cluster, tasks.len(), &[host.as_str()]);
        host
    }
}

fn run(command: &mut Command) -> Result<String, Output> {
    let output = Output::from(command.output().expect("the program starts"));
    if output.code == 0 { Ok(output.stdout.trim().to_owned()) } else { Err(output) }
}

#[test]
fn the_manual_shows_the_tested_files() {
    let read = |path: String| fs::read_to_string(repository().join(path)).unwrap();
    for example in [
        "traefik-acme/proxy.yaml",
        "traefik-acme/site.yaml",
        "floating-ip/compose.yaml",
        "floating-ip/Dockerfile",
        "notify/compose.yaml",
        "notify/Dockerfile",
        "ci/deploy.yml",
        "ci/compose.yaml",
    ] {
        let (directory, _) = example.split_once('/').unwrap();
        let text = read(format!("deploy/examples/{directory}/README.md"));
        let content = read(format!("deploy/examples/{example}"));
        let mut blocks = text.split("```").filter_map(|block| block.split_once('\n'));
        assert!(blocks.any(|(_, code)| code == content), "deploy/examples/{example} differs from its README.md");
    }
}

#[test]
#[ignore = "needs root"]
fn two_https_stacks_lose_no_request_in_an_update_and_recover_from_a_host_failure() {
    let recipe = Recipe::new("traefik-acme", &["debian", "traefik"]);
    let certificate = "req -x509 -newkey rsa:2048 -nodes -subj /CN=acme -addext subjectAltName=IP:10.77.0.1 \
                       -keyout acme.key -out acme.pem";
    run(recipe.command("openssl").args(certificate.split(' '))).unwrap();
    recipe.rctl("apply acme.yaml");
    wait::until("Pebble's root certificate", || {
        recipe.curl("--cacert acme.pem -o root.pem https://10.77.0.1:15000/roots/0")
    });

    recipe.rctl("apply -f proxy.yaml -f use-acme.yaml");
    let stacks = ["shop", "blog"];
    let request = |stack: &str| format!("--cacert root.pem --connect-to ::10.77.0.1: https://{stack}.example/version");
    let deploy = |stack: &str, version: u32| {
        let body = format!("{stack}-{version}");
        recipe.write_application(&body);
        recipe.rctl(&format!("apply -p {stack} site.yaml"));
        recipe.until_serves(&request(stack), &body);
    };
    for stack in stacks {
        deploy(stack, 1);
    }
    let redirect = recipe.curl("-o /dev/null -w %{redirect_url} --connect-to ::10.77.0.1: http://shop.example/");
    assert_eq!(redirect.unwrap(), "https://shop.example/");
    recipe.rctl("scale blog/web=1");
    let site = fs::read_to_string(recipe.path("site.yaml")).unwrap();
    for (stack, replicas) in [("blog", "replicas: 1"), ("shop", "replicas: 3")] {
        recipe.write("site.yaml", &site.replace("replicas: 3", replicas));
        recipe.assert_no_request_fails(&request(stack), || deploy(stack, 2));
    }

    recipe.kill_worker("shop");
    recipe.until_serves(&request("shop"), "shop-2");
    recipe.until_serves(&request("blog"), "blog-2");
    recipe.cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_floating_ip_serves_through_an_update_and_moves_after_a_host_failure() {
    let recipe = Recipe::new("floating-ip", &["debian"]);
    let cluster = &recipe.cluster;
    let until_one_owner = |hosts: &[&'static str]| {
        wait::until("exactly one host to have the address", || {
            let mut owners = hosts.to_vec();
            owners.retain(|host| {
                let mut ip = cluster.host(host).command("ip").unwrap();
                run(ip.arg("address")).unwrap().contains("10.77.0.100/24")
            });
            if owners.len() == 1 { Ok(owners[0]) } else { Err(owners) }
        })
    };
    recipe.write(".env", "INTERFACE=eth0\nADDRESS=10.77.0.100/24\n");
    // The owner will lose power, so it must not be the controller's host.
    recipe.rctl("node pause h1");
    recipe.rctl("apply compose.yaml");
    let mut workers = vec!["h2", "h3"];
    until_one_owner(&workers);

    let request = "http://10.77.0.100:8080/version";
    fs::copy(repository().join("deploy/examples/ci/compose.yaml"), recipe.path("app.yaml")).unwrap();
    let deploy = |version: &str| {
        recipe.write_application(version);
        recipe.rctl("apply app.yaml");
        recipe.until_serves(request, version);
    };
    deploy("v1");
    recipe.assert_no_request_fails(request, || deploy("v2"));

    let owner = until_one_owner(&workers);
    cluster.kill(owner);
    workers.retain(|host| *host != owner);
    until_one_owner(&workers);
    recipe.until_serves(request, "v2");
    recipe.cluster.down();
}

#[test]
#[ignore = "needs root"]
fn notifications_report_a_failed_replica_and_the_failure_of_their_own_host() {
    let recipe = Recipe::new("notify", &["debian"]);
    let deploy = |channel: &str| {
        recipe.write(".env", &format!("WEBHOOK_URL=http://10.77.0.1:8099/cgi-bin/post?{channel}\n"));
        recipe.rctl("apply compose.yaml");
    };
    let until_received = |channel: &str, text: &str| {
        wait::until(&format!("the message {text:?} in the channel {channel}"), || {
            let output = recipe.cluster.rctl(&["exec", "webhook.1", "cat", "/tmp/messages"]);
            let received = output.stdout.lines().any(|line| line.starts_with(channel) && line.contains(text));
            if received { Ok(()) } else { Err(output) }
        });
    };
    recipe.rctl("apply webhook.yaml");
    recipe.rctl("user add notify --role viewer");
    // Symbols make the image larger and its build slower.
    run(recipe.command("strip").args(["-o", "rctl"]).arg(bin("rctl"))).unwrap();
    // The notifier's host will lose power, so it must not be the controller's.
    recipe.rctl("node pause h1");
    deploy("first");
    deploy("second");

    let host = recipe.kill_worker("notify");
    until_received("second", &format!("node {host} is Down"));

    recipe.write("broken.yaml", "name: broken\nservices: {crash: {image: roster-hello, command: [sh, -c, exit 7]}}\n");
    recipe.rctl("apply --detach broken.yaml");
    until_received("second", "exited with code 7");
    recipe.cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_ci_job_deploys_without_losing_requests_and_fails_for_a_broken_version() {
    let recipe = Recipe::new("ci", &[]);
    recipe.rctl("user add ci --role operator");
    let credentials = fs::read_to_string(recipe.path("ci.json")).unwrap();
    let workflow = fs::read_to_string(recipe.path("deploy.yml")).unwrap();
    let (_, script) = workflow.split_once("run: |\n").expect("the workflow ends with a script");
    let run_job = || {
        let mut bash = recipe.command("bash");
        bash.env_clear().env("HOME", recipe.directory.path()).env("CREDENTIALS", &credentials);
        run(bash.env("PATH", format!("{}:/usr/bin:/bin", programs().display())).args(["-ec", script]))
    };
    let request = "http://10.77.0.1:8080/version";
    let deploy = |version: &str| {
        recipe.write_application(version);
        run_job().unwrap();
        recipe.until_serves(request, version);
    };
    deploy("v1");
    recipe.assert_no_request_fails(request, || {
        deploy("v2");
        recipe.write("Dockerfile", "FROM roster-hello\nCMD [\"false\"]\n");
        let failure = run_job().expect_err("a broken version fails the job");
        assert!(failure.stderr.contains("rolled back"), "{failure:#?}");
        recipe.until_serves(request, "v2");
    });

    recipe.cluster.until_running(3);
    recipe.kill_worker("app");
    deploy("v3");
    recipe.cluster.down();
}
