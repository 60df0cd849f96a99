//! Builds with a base image from a registry that limits anonymous pulls.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    thread,
};

use roster_tests::{
    cluster::Cluster,
    drive::{Output, Rctl},
};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{built, directory_with};

/// "ann:secret".
const LOGIN: &str = "YW5uOnNlY3JldA==";

/// Serves an image without layers to ann. Like Docker Hub, it issues a token to anyone, and responds 429 to anonymous
/// tokens.
fn serve(cluster: &Cluster) -> String {
    let listener = cluster.netns.within(|| TcpListener::bind("127.0.0.1:0")).expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let config = json!({ "config": {}, "rootfs": { "type": "layers", "diff_ids": [] } }).to_string();
    let digest: String = Sha256::digest(&config).iter().map(|byte| format!("{byte:02x}")).collect();
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": { "mediaType": "application/vnd.oci.image.config.v1+json", "digest": format!("sha256:{digest}"), "size": config.len() },
        "layers": [],
    });
    let challenge = format!("401 Unauthorized\r\nWWW-Authenticate: Bearer realm=\"http://{address}/token\"");
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut reader = BufReader::new(&client);
            // The agent tries TLS first.
            if !reader.fill_buf().is_ok_and(|start| start.first().is_some_and(u8::is_ascii_uppercase)) {
                continue;
            }
            let request: String = reader.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let (status, body) = match () {
                () if request.contains(LOGIN) => ("200 OK", json!({ "token": "ann" }).to_string()),
                () if request.starts_with("GET /token") => ("200 OK", json!({ "token": "nobody" }).to_string()),
                () if request.contains("Bearer nobody") => ("429 Too Many Requests\r\nRetry-After: 900", String::new()),
                () if !request.contains("Bearer ann") => (challenge.as_str(), String::new()),
                () if request.contains("/blobs/") => ("200 OK", config.clone()),
                () => ("200 OK", manifest.to_string()),
            };
            let length = body.len();
            write!(client, "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}")
                .expect("it waits for the response");
        }
    });
    address
}

#[test]
#[ignore = "needs root"]
fn the_login_lifts_the_rate_limit_of_a_registry_that_the_dockerfile_names() {
    let cluster = Cluster::start();
    let registry = serve(&cluster);
    let home = directory_with(&[("config.json", &json!({ "auths": { &registry: { "auth": LOGIN } } }).to_string())]);
    let context =
        directory_with(&[("Dockerfile", &format!("FROM roster-hello\nONBUILD COPY --from={registry}/a / /\n"))]);
    built(&cluster, context.path(), &["-t", "trigger"]);
    let build = |text: &str| -> Output {
        fs::write(context.path().join("Dockerfile"), text).expect("written");
        let mut rctl = cluster.rctl_command(&["build", &context.path().to_string_lossy()]);
        rctl.env("DOCKER_CONFIG", home.path()).output().expect("rctl starts").into()
    };
    let output = build("FROM trigger\n");
    assert!(
        output.code == 1 && output.stderr.contains("429") && output.stderr.contains("no login is sent"),
        "{output:?}"
    );
    let output = build(&format!("FROM {registry}/a\nENV A=1\n"));
    assert_eq!(output.code, 0, "{output:?}");
    cluster.down();
}
