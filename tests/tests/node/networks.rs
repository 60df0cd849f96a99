//! Services find each other by name on the networks that their Compose file assigns.

use std::collections::BTreeSet;

use roster_tests::{cluster::Cluster, drive::Rctl, wait};

const SHOP: &str = "
name: shop
x-service: &service {image: roster-hello, init: true, stop_grace_period: 1s}
services:
  web:
    <<: *service
    networks: {front: {aliases: [site]}, back: }
    deploy: {replicas: 2}
  db:
    <<: *service
    container_name: the-db
    hostname: post
    domainname: site.example
    networks: {back: {ipv4_address: 10.77.0.9}}
  proxy:
    <<: *service
    networks: [front]
    links: ['web:upstream']
    extra_hosts: ['here=host-gateway']
  side: {<<: *service, command: [sleep, inf], network_mode: 'service:db'}
  old: {<<: *service, network_mode: bridge}
networks:
  front:
  back: {internal: true, ipam: {config: [{subnet: 10.77.0.0/28}]}}
";

/// Returns the replica that responds when container `from` sends a request to `name`.
fn asks(cluster: &Cluster, from: &str, name: &str) -> Result<String, String> {
    let url = format!("http://{name}:8080/");
    let output = cluster.rctl(&["exec", from, "timeout", "3", "wget", "-q", "-O", "-", &url]);
    if output.code == 0 { Ok(output.stdout.trim().to_owned()) } else { Err(output.stderr) }
}

#[track_caller]
fn reaches(cluster: &Cluster, from: &str, name: &str, whom: &[&str]) {
    let whom: BTreeSet<String> = whom.iter().map(|name| (*name).to_owned()).collect();
    let mut answers = BTreeSet::new();
    wait::until(&format!("{from} to reach {whom:?} by {name}"), || {
        answers.insert(asks(cluster, from, name)?);
        if answers == whom { Ok(()) } else { Err(format!("{answers:?}")) }
    });
}

#[test]
#[ignore = "needs root"]
fn services_find_each_other_on_their_networks_alone() {
    let mut cluster = Cluster::start();
    let applied = cluster.apply(SHOP);
    assert!(applied.contains("+ network shop_front  create"), "{applied}");

    for name in ["web", "site", "upstream", "WEB", "web.shop_front", "tasks.web", "shop_web", "tasks.shop_web"] {
        reaches(&cluster, "proxy.1", name, &["web.1", "web.2"]);
    }
    reaches(&cluster, "proxy.1", "web.2", &["web.2"]);
    for name in ["db", "the-db", "post.site.example", "10.77.0.9"] {
        reaches(&cluster, "web.1", name, &["db.1"]);
    }
    reaches(&cluster, "side.1", "127.0.0.1", &["db.1"]);
    reaches(&cluster, "side.1", "web", &["web.1", "web.2"]);
    for (from, name) in [("proxy.1", "db"), ("proxy.1", "10.77.0.9"), ("old.1", "web"), ("db.1", "proxy")] {
        assert!(asks(&cluster, from, name).is_err(), "{from} must not reach {name}");
    }

    let questions = [
        "proxy upstream",
        "proxy tasks.SITE.shop_front",
        "proxy shop-web-2",
        "proxy here",
        "side web",
        "proxy the-db",
        "old web",
        "web old",
        "web side",
        "web prxy",
    ];
    let why =
        |question: &str| cluster.ok(&["network", "why"].into_iter().chain(question.split(' ')).collect::<Vec<_>>());
    let by_stack = why("proxy shop_web");
    assert!(by_stack.contains("it is shop/web, on the network shop_front"), "{by_stack}");
    // The output also reports problems of the machine that runs the test; filter those out.
    let reported = questions.map(why).concat();
    insta::assert_snapshot!(
        "why",
        reported.lines().filter(|line| !line.starts_with("  node ")).collect::<Vec<_>>().join("\n")
    );

    let file = cluster.ok(&["inspect", "--compose", "shop"]);
    let plan = cluster.rctl(&["plan", &cluster.spec(&file).to_string_lossy()]);
    assert_eq!(plan.code, 0, "what is printed changes nothing: {plan:?}\n{file}");

    // DNS and routing work without the agent.
    cluster.kill_agent();
    let by_name = |cluster: &Cluster| {
        let pid = cluster.tasks().iter().find(|task| task["name"] == "proxy.1").map(roster_tests::drive::pid);
        let pid = pid.expect("it runs").to_string();
        let inside = ["-t", &pid, "-n", "-m", "/bin/wget", "-q", "-O", "-", "http://web:8080/"];
        std::process::Command::new("nsenter").args(inside).output().expect("util-linux has it")
    };
    let answer = by_name(&cluster);
    assert!(answer.status.success(), "{answer:?}");
    cluster.start_agent();
    cluster.ok(&["restart", "--settle=1s", "db"]);
    reaches(&cluster, "web.2", "db.shop_back", &["db.1"]);
    cluster.ok(&["scale", "web=0"]);
    assert!(cluster.ok(&["network", "why", "db", "web"]).contains("no replica behind it is up"));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_standalone_network_joins_stacks_and_cannot_be_removed_while_in_use() {
    let cluster = Cluster::start();
    let of = |name: &str| {
        format!(
            "name: {name}\nservices:\n  {name}-web: {{image: roster-hello, init: true, stop_grace_period: 1s, networks: [shared]}}\n\
             networks: {{shared: {{external: true}}}}\n"
        )
    };
    let refused = cluster.rctl(&["apply", &cluster.spec(&of("one")).to_string_lossy()]);
    assert!(refused.code == 1 && refused.stderr.contains("rctl network create shared"), "{refused:?}");
    assert!(cluster.ok(&["network", "create", "shared", "--subnet=10.78.0.0/24"]).contains("10.78.0.0/24"));
    cluster.apply(&of("one"));
    cluster.apply(&of("two"));
    reaches(&cluster, "one-web.1", "two-web", &["two-web.1"]);

    let network = &cluster.json(&["network", "ls", "-o", "json", "--filter", "name=shared"])[0];
    assert_eq!((&network["used"], &network["addresses"]), (&4.into(), &253.into()), "{network}");
    assert!(cluster.ok(&["network", "inspect", "shared"]).contains("two/two-web.1"));
    let refused = cluster.rctl(&["network", "rm", "shared"]);
    assert!(refused.code == 1 && refused.stderr.contains("in use by service"), "{refused:?}");
    cluster.ok(&["rm", "one"]);
    cluster.ok(&["rm", "two"]);
    cluster.ok(&["network", "rm", "shared"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn containers_have_ipv6_loopback_and_localhost_stays_ipv4() {
    if !std::path::Path::new("/proc/net/if_inet6").exists() {
        roster_util::testing::skip("needs a kernel with IPv6");
        return;
    }
    let cluster = Cluster::start();
    cluster.apply(
        "
name: loopback
x-service: &service {image: roster-hello, init: true, stop_grace_period: 1s}
services:
  routed: *service
  bridged: {<<: *service, network_mode: bridge}
  disabled: {<<: *service, sysctls: {net.ipv6.conf.all.disable_ipv6: 1}}
",
    );
    let interfaces = |service| cluster.ok(&["exec", service, "cat", "/proc/net/if_inet6"]).lines().count();
    for service in ["routed", "bridged"] {
        for (port, server, client) in [(81, "[::1]", "[::1]"), (82, "0.0.0.0", "localhost")] {
            let script = format!("httpd -h /etc -p '{server}:{port}' && wget -q -O - 'http://{client}:{port}/hosts'");
            assert!(cluster.ok(&["exec", service, "sh", "-c", &script]).contains("localhost"));
        }
        assert_eq!(cluster.ok(&["exec", service, "grep", "localhost", "/etc/hosts"]), "127.0.0.1\tlocalhost\n");
        assert_eq!(interfaces(service), 1);
    }
    assert_eq!(interfaces("disabled"), 0);
    cluster.down();
}
