//! Generates Compose projects with an override file, `extends`, `include` and env files.

use std::collections::BTreeMap;

use rand::{RngExt, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

/// The forms of each key's value. `WORD` stands for one of [`WORDS`], and `COMMAND` for a command string.
const KEYS: &[(&str, &[&str])] = &[
    ("command", &["COMMAND", "COMMAND", "[serve, 'WORD']", "[]", "''"]),
    ("entrypoint", &["COMMAND", "[sh, -c]", "[]"]),
    ("environment", &["{A: 'WORD', B: }", "['A=WORD', SHELL_ONLY]", "[FILE_ONLY, 'C=WORD=1']", "{C: 1, UNSET: }"]),
    (
        "env_file",
        &["app.env", "[app.env, other.env]", "[other.env, app.env, other.env]", "[{path: no.env, required: false}]"],
    ),
    ("labels", &["{a: 'WORD'}", "['a=WORD', b]", "{b: true, c: 2}"]),
    ("label_file", &["app.env", "[other.env, app.env]"]),
    (
        "volumes",
        &[
            "['./data:/data']",
            "['./data:/data:ro', '/tmp']",
            "['../up:/data:ro,rw']",
            "['data:/data/:nocopy']",
            "['~/home:/home', '${PWD}/here:/here:rw,ro']",
            "[{type: bind, source: ./long, target: /data, read_only: true}]",
            "[{type: volume, source: data, target: /home}]",
            "[{type: tmpfs, target: /tmp, tmpfs: {size: 1m}}]",
        ],
    ),
    ("tmpfs", &["/run", "[/run, '/cache:size=2m,noatime']", "['/cache:size=50%']"]),
    (
        "ports",
        &["['80']", "['PORT:80']", "['127.0.0.1:PORT:81/udp']", "[{target: 80, published: 'PORT'}]", "['90-91']"],
    ),
    ("expose", &["[80]", "['81/udp', '82-83']"]),
    (
        "build",
        &[
            "./src",
            "{}",
            "{dockerfile: Other}",
            "{context: ., args: [FILE_ONLY, 'A=WORD']}",
            "{args: {A: 1}, target: t}",
        ],
    ),
    ("networks", &["[front]", "[default, front]", "{front: {aliases: [alias]}}", "{default: }"]),
    (
        "depends_on",
        &["[db]", "{db: {condition: service_healthy}}", "{db: {condition: service_started, restart: true}}"],
    ),
    ("healthcheck", &["{test: 'check WORD'}", "{test: [CMD, check], interval: 90s}", "{retries: 2, timeout: 1m30s}"]),
    ("restart", &["always", "'no'", "on-failure:3", "unless-stopped"]),
    ("deploy", &["{replicas: 2}", "{resources: {limits: {cpus: '0.5', memory: 64M}}}", "{labels: ['a=WORD']}"]),
    ("dns", &["1.1.1.1", "[8.8.8.8, 1.1.1.1]"]),
    ("extra_hosts", &["['a:10.0.0.1']", "{a: 10.0.0.1, b: 10.0.0.2}", "['c=10.0.0.3']"]),
    ("cap_add", &["[KILL]", "[CHOWN, KILL]"]),
    ("sysctls", &["{net.core.somaxconn: 512}", "['net.core.somaxconn=1024', 'net.ipv4.tcp_syncookies=0']"]),
    ("ulimits", &["{nofile: 100}", "{nofile: {soft: 1, hard: 200}, nproc: 50}"]),
    ("secrets", &["[key]", "[{source: key, target: other}]", "[{source: key, mode: 0440}]"]),
    ("shm_size", &["0", "128m", "'1048576'"]),
    ("stop_grace_period", &["1s", "1m5s"]),
    ("user", &["'1000'", "'${UNSET:-7}:8'"]),
    ("init", &["true", "false", "'${UNSET:-true}'"]),
    ("logging", &["{options: {max-size: 1m}}", "{driver: json-file, options: {max-file: '2'}}", "{driver: none}"]),
];

const WORDS: &[&str] = &[
    "plain",
    "two words",
    "$$HOME",
    "$BOTH",
    "${BOTH}",
    "${FILE_ONLY}",
    "${SHELL_ONLY:-x}",
    "${EMPTY:-default}",
    "${EMPTY-default}",
    "${EMPTY:+set}",
    "${EMPTY+set}",
    "${UNSET:-${BOTH}}",
    "${UNSET-a b}",
    "${DERIVED}",
    "${PWD}",
    "${COMPOSE_PROJECT_NAME}",
    "${INCLUDED:-outside}",
];

/// Without operators and line continuations, which `docs/from-docker.md` lists as differences.
const COMMAND_PARTS: &[&str] = &[
    " ",
    " ",
    " ",
    "\n",
    "\t",
    "run",
    "--flag=1",
    "WORD",
    r"\ ",
    r"\n",
    r"\t",
    r"\\",
    r"\d",
    r#"\""#,
    r"\'",
    "''",
    "#",
    r#""a b""#,
    r#""a\nb""#,
    r#""a && \ b""#,
    r#""\"q\" \\ \d""#,
    r#""it's""#,
    r"'a\nb'",
    r#"'"a" | b'"#,
    "$$(a b)",
    "`a b`",
];

const ENV_LINES: &[&str] = &[
    "A=WORD",
    "A='WORD'",
    "B=\"WORD\\n\"",
    "export B=WORD # comment",
    "C = WORD",
    "C: WORD",
    "D=${A:-none}",
    "D=",
    "BOTH",
    "# comment",
    "",
    "E=\"a\nb\"",
    "E=a#b",
];

const SHARED: &str = "networks: {front: {}}\nvolumes: {data: {}}\nsecrets: {key: {file: ./other.env}}\n";

/// The variables of the process that reads a project.
pub(crate) const SHELL: [(&str, &str); 3] = [("BOTH", "shell"), ("SHELL_ONLY", "shell only"), ("HOME", "/home/user")];

/// The files' contents, by their paths in the project directory.
pub(crate) fn generate(rng: &mut ChaCha8Rng) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    let mut add = |path: &str, text: String| files.insert(path.to_owned(), text);
    for directory in ["", "base/", "included/"] {
        for name in ["app.env", "other.env"] {
            let lines: Vec<String> = (0..3).map(|_| fill(choose(ENV_LINES, rng), rng)).collect();
            // In Roster, an included project's env files see its `.env`, which `docs/from-docker.md` lists.
            let lines = lines.join("\n").replace("INCLUDED", "UNSET");
            add(&format!("{directory}{name}"), format!("FROM={directory}{name}\n{lines}\n"));
        }
    }
    add(".env", "BOTH=file\nFILE_ONLY=file only\nEMPTY=\nDERIVED=${BOTH}-${FILE_ONLY}\n".to_owned());
    add("included/.env", "INCLUDED=inside\nFILE_ONLY=included\n".to_owned());
    add("base/compose.yaml", format!("services:\n  base:\n    image: base:1\n{}", keys(rng, false)));
    add("included/compose.yaml", format!("services:\n  included:\n    image: included:1\n{}", keys(rng, false)));
    let include = choose(&["", "include: [included/compose.yaml]\n"], rng);
    let extends = choose(&["", "    extends: {file: base/compose.yaml, service: base}\n"], rng);
    let web = format!("  web:\n    image: web:1\n{extends}{}", keys(rng, false));
    let db = "  db: {image: db:1, healthcheck: {test: check}}\n";
    add("compose.yaml", format!("name: shop\n{include}services:\n{db}{web}{SHARED}"));
    if rng.random_bool(0.6) {
        add("compose.override.yaml", format!("services:\n  web:\n    image: web:2\n{}", keys(rng, true)));
    }
    files
}

fn keys(rng: &mut ChaCha8Rng, with_tags: bool) -> String {
    let mut text = String::new();
    for (key, forms) in KEYS {
        if rng.random_bool(0.3) {
            let tag = if with_tags { choose(&["", "", "", "!override ", "!reset "], rng) } else { "" };
            text += &format!("    {key}: {tag}{}\n", fill(choose(forms, rng), rng));
        }
    }
    text
}

fn fill(form: &str, rng: &mut ChaCha8Rng) -> String {
    let command: String = (0..rng.random_range(1..8)).map(|_| choose(COMMAND_PARTS, rng)).collect();
    form.replace("COMMAND", &serde_json::Value::from(format!("run {command}")).to_string())
        .replace("WORD", choose(WORDS, rng))
        .replace("PORT", &rng.random_range(1024..30_000).to_string())
}

fn choose(choices: &[&'static str], rng: &mut ChaCha8Rng) -> &'static str {
    choices.choose(rng).unwrap()
}
