//! Reads the rules of iptables-legacy. They are in an older kernel subsystem that nft cannot see.

use std::{fs, process::Stdio, time::Duration};

use serde_json::{Value, json};
use tokio::{process::Command, time::timeout};

/// The output of `iptables-legacy-save` and `ip6tables-legacy-save`.
#[derive(Debug, Default)]
pub(crate) struct Saved {
    pub(super) v4: String,
    pub(super) v6: String,
}

/// Timeout for the save command, which normally takes milliseconds. A hung command must not block the agent.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn save() -> Saved {
    Saved { v4: saved_by("ip").await, v6: saved_by("ip6").await }
}

/// Returns an empty string if there are no rules or the program is missing, since creating rules would have required
/// it.
async fn saved_by(version: &str) -> String {
    // This file lists the tables in use in this network namespace. It may not exist.
    let tables = fs::read_to_string(format!("/proc/thread-self/net/{version}_tables_names"));
    if tables.map_or(true, |names| names.is_empty()) {
        return String::new();
    }
    let saved = Command::new(format!("{version}tables-legacy-save")).stdin(Stdio::null()).kill_on_drop(true).output();
    match timeout(SAVE_TIMEOUT, saved).await {
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stdout).into_owned(),
        Ok(Err(_)) | Err(_) => String::new(),
    }
}

/// Converts saved rules to nft's JSON, as far as the analysis needs. Other options become `xt` extensions, as in nft's
/// own output.
pub(super) fn as_json(saved: &str, family: &str) -> Value {
    let mut table = "";
    let mut objects = Vec::new();
    for line in saved.lines() {
        if let Some(name) = line.strip_prefix('*') {
            table = name;
        } else if let Some(chain) = line.strip_prefix(':') {
            let mut words = chain.split(' ');
            let (name, policy) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
            // Built-in chains have a policy and are named after their hooks.
            let hook = (policy != "-").then(|| name.to_lowercase());
            let policy = hook.as_ref().map(|_| policy.to_lowercase());
            objects.push(
                json!({"chain": {"family": family, "table": table, "name": name, "hook": hook, "policy": policy}}),
            );
        } else if let Some(rule) = line.strip_prefix("-A ") {
            let words = words(rule);
            let [chain, options @ ..] = words.as_slice() else { continue };
            let expressions = expressions(options);
            objects.push(json!({"rule": {"family": family, "table": table, "chain": chain, "expr": expressions}}));
        }
    }
    json!({"nftables": objects})
}

fn expressions(options: &[String]) -> Vec<Value> {
    let mut expressions = Vec::new();
    let mut protocol = "";
    let mut operator = "==";
    let mut rest = options.iter().map(String::as_str);
    while let Some(option) = rest.next() {
        if option == "!" {
            operator = "!=";
            continue;
        }
        if !option.starts_with('-') {
            // Skip the value of an unknown option.
            continue;
        }
        let mut value = || rest.next().unwrap_or_default();
        let meta = |key| json!({"meta": {"key": key}});
        let field = |protocol, field| json!({"payload": {"protocol": protocol, "field": field}});
        let (left, right) = match option {
            "-i" => (meta("iifname"), interface(value())),
            "-o" => (meta("oifname"), interface(value())),
            "-s" => (field("ip", "saddr"), network(value())),
            "-d" => (field("ip", "daddr"), network(value())),
            "-p" => {
                protocol = value();
                (meta("l4proto"), json!(protocol))
            }
            "--dport" | "--dports" => (field(protocol, "dport"), ports(value())),
            "-m" | "--comment" => {
                value();
                continue;
            }
            // The remaining options belong to the target.
            "-j" => {
                expressions.push(target("jump", value()));
                break;
            }
            "-g" => {
                expressions.push(target("goto", value()));
                break;
            }
            _ => {
                expressions.push(json!({"xt": {"type": "match", "name": option}}));
                operator = "==";
                continue;
            }
        };
        expressions.push(json!({"match": {"op": operator, "left": left, "right": right}}));
        operator = "==";
    }
    expressions
}

fn target(how: &str, name: &str) -> Value {
    match name {
        "ACCEPT" | "DROP" | "RETURN" | "LOG" => json!({name.to_lowercase(): null}),
        "REJECT" | "DNAT" | "REDIRECT" => json!({"xt": {"type": "target", "name": name}}),
        _ => json!({how: {"target": name}}),
    }
}

/// Converts an interface pattern: `veth+` matches all names that start with `veth`.
fn interface(name: &str) -> Value {
    json!(name.strip_suffix('+').map_or(name.to_owned(), |start| format!("{start}*")))
}

fn network(text: &str) -> Value {
    match text.split_once('/') {
        Some((address, "32")) => json!(address),
        Some((address, length)) => json!({"prefix": {"addr": address, "len": length.parse::<u8>().ok()}}),
        None => json!(text),
    }
}

/// `80` or `80,90:95`.
fn ports(text: &str) -> Value {
    let number = |text: &str| text.parse::<u16>().ok();
    let port = |text: &str| match text.split_once(':') {
        Some((first, last)) => json!({"range": [number(first), number(last)]}),
        None => json!(number(text)),
    };
    json!({"set": text.split(',').map(port).collect::<Vec<_>>()})
}

/// Splits a rule into words. Words with spaces, such as comments, are quoted, and a backslash escapes within quotes.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut is_quoted = false;
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match (character, words.last_mut()) {
            ('"', _) => is_quoted = !is_quoted,
            (' ', _) if !is_quoted => words.push(String::new()),
            ('\\', Some(word)) if is_quoted => word.extend(characters.next()),
            (_, Some(word)) => word.push(character),
            (_, None) => {}
        }
    }
    words
}
