//! Logins to Debian's registry, which redirects clients to a token server.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::Command,
    thread,
};

use roster_tests::{cluster::Cluster, docker_api::DockerApi, drive::Rctl, lab::run, wait};

use super::{
    directory_with,
    registry::{REGISTRY, Registry},
};

const TOKENS: &str = "127.0.0.1:5002";
/// "ann:secret".
const ANN: &str = "Basic YW5uOnNlY3JldA==";

/// Creates `issuer.pem` and prints a JSON Web Token (RFC 7519) that it signed for the repository `shop`.
const SIGN: &str = r#"
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=issuer -keyout issuer.key -out issuer.pem 2> /dev/null
encode() { base64 -w0 | tr +/ -_ | tr -d =; }
chain=$(openssl x509 -in issuer.pem -outform der | base64 -w0)
now=$(date +%s)
head=$(printf '{"typ":"JWT","alg":"RS256","x5c":["%s"]}' "$chain" | encode)
claims=$(printf '{"iss":"issuer","sub":"ann","aud":"registry","nbf":%s,"exp":%s,"access":[%s]}' \
    $((now - 60)) $((now + 3600)) '{"type":"repository","name":"shop","actions":["pull","push"]}' | encode)
printf %s "$head.$claims.$(printf %s "$head.$claims" | openssl dgst -sha256 -sign issuer.key | encode)"
"#;

/// A Docker credential helper that stores one login in a file next to itself.
const HELPER: &str = r#"#!/bin/sh
case $1 in
    store) cat > "$0.kept" ;;
    erase) cat > /dev/null; rm "$0.kept" ;;
    get) cat > /dev/null; cat "$0.kept" 2> /dev/null || { echo credentials not found in native keychain; exit 1; } ;;
esac
"#;

/// Issues a token to ann only.
fn serve_tokens(cluster: &Cluster, directory: &Path) {
    let token = run(Command::new("sh").current_dir(directory).args(["-ec", SIGN])).expect("openssl signs");
    let listener = cluster.netns.within(|| TcpListener::bind(TOKENS)).expect("the port is free");
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let (status, body) = match head.iter().any(|line| line.ends_with(ANN)) {
                true => ("200 OK", format!(r#"{{"token": "{token}"}}"#)),
                false => ("401 Unauthorized", String::new()),
            };
            let answer =
                format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            client.write_all(answer.as_bytes()).expect("it waits for the answer");
        }
    });
}

fn private_registry(cluster: &Cluster, home: &Path) -> Registry {
    serve_tokens(cluster, home);
    let auth = format!(
        "auth: {{token: {{realm: 'http://{TOKENS}/token', service: registry, issuer: issuer, rootcertbundle: {}}}}}\n",
        home.join("issuer.pem").display()
    );
    let registry = Registry::start_with(cluster, home, &auth);
    wait::until("the registry", || cluster.netns.within(|| TcpStream::connect(REGISTRY)));
    registry
}

#[test]
#[ignore = "needs root"]
fn the_docker_api_pushes_pulls_and_builds_with_its_clients_login() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let _registry = private_registry(&cluster, api.directory());
    let shop = format!("{REGISTRY}/shop");
    let build = format!("printf 'FROM {shop}:2\\nRUN echo ran\\n' | docker build -");
    let digests = format!("docker inspect -f '{{{{.RepoDigests}}}}' {shop}:1");
    api.check(&[
        (&format!("echo secret | docker login -u ann --password-stdin {REGISTRY}"), 0, "Login Succeeded"),
        (&format!("docker push -a {shop}"), 1, "No such image"),
        (&format!("docker tag roster-hello {shop}:1; docker tag roster-hello {shop}:2; {digests}"), 0, "[]"),
        (
            &format!("docker push -a {shop} | grep -o '^.: digest: sha256' | xargs"),
            0,
            "1: digest: sha256 2: digest: sha256",
        ),
        (&digests, 0, &format!("[{shop}@sha256:")),
        (&format!("docker rmi {shop}:1 {shop}:2; docker pull {shop}:1"), 0, "Downloaded newer image"),
        (&format!("docker pull {shop}:1"), 0, "Image is up to date"),
        (&format!("export DOCKER_CONFIG=$PWD/none; {build}"), 1, "login"),
        (&build, 0, "Step 2/2 : RUN echo ran\nran\n"),
    ]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_login_opens_the_registry_until_the_logout() {
    let cluster = Cluster::start();
    let home = directory_with(&[
        ("right", "secret\n"),
        ("wrong", "guess\n"),
        ("docker-credential-test", HELPER),
        ("shop/Dockerfile", "FROM roster-hello\nRUN touch /shop\n"),
    ]);
    let home = home.path();
    fs::set_permissions(home.join("docker-credential-test"), fs::Permissions::from_mode(0o755)).expect("ours");
    let _registry = private_registry(&cluster, home);
    let rctl = |arguments: &[&str], password: &str| {
        let path = format!("{}:{}", home.display(), std::env::var("PATH").expect("there is one"));
        let mut command = cluster.rctl_command(arguments);
        command.env("DOCKER_CONFIG", home).env("PATH", path).stdin(File::open(home.join(password)).expect("ours"));
        let output = command.output().expect("rctl starts");
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    let says = |code: i32, words: &str, (ended, text): (Option<i32>, String)| {
        assert!(ended == Some(code) && text.contains(words), "{words}: {ended:?} {text}");
    };
    let (name, context) = (format!("{REGISTRY}/shop:1"), home.join("shop").display().to_string());
    let login = ["login", "--username", "ann", "--password-stdin", REGISTRY];

    for (config, keeper) in [("{}", "config.json"), (r#"{"credsStore": "test"}"#, "docker-credential-test")] {
        fs::write(home.join("config.json"), config).expect("ours");
        says(1, REGISTRY, rctl(&login, "wrong"));
        says(0, "not logged in", rctl(&["logout", REGISTRY], "right"));
        says(0, keeper, rctl(&login, "right"));
        says(0, &format!("pushed {name} (sha256:"), rctl(&["build", "--push", "-t", &name, &context], "right"));
        cluster.ok(&["image", "rm", &name]);
        says(0, &name, rctl(&["image", "pull", &name], "right"));
        says(0, "logged out", rctl(&["logout", REGISTRY], "right"));
        says(1, "rctl login", rctl(&["push", &name], "right"));
        says(1, "rctl login", rctl(&["image", "pull", &name], "right"));
    }
    // This is the response of docker-credential-pass 0.6 when it has no login.
    fs::write(home.join("docker-credential-test.kept"), r#"{"Username": "", "Secret": ""}"#).expect("ours");
    says(1, "requires a login", rctl(&["image", "pull", &name], "right"));
    says(0, "not logged in", rctl(&["logout", REGISTRY], "right"));
    cluster.down();
}
