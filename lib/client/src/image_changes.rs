//! The Dockerfile instructions with which a commit or an import changes an image's configuration. No I/O.

use roster_compose::command_words;
use roster_proto::wire::{self, image_change::Change};

#[derive(Debug, thiserror::Error)]
#[error("{instruction:?}: {problem}")]
pub struct InvalidChange {
    instruction: String,
    problem: String,
}

pub fn parse<'a>(instructions: impl IntoIterator<Item = &'a str>) -> Result<Vec<wire::ImageChange>, InvalidChange> {
    let mut found = Vec::new();
    for instruction in instructions {
        let read =
            change(instruction).map_err(|problem| InvalidChange { instruction: instruction.to_owned(), problem })?;
        found.extend(read.into_iter().map(|change| wire::ImageChange { change: Some(change) }));
    }
    Ok(found)
}

fn change(instruction: &str) -> Result<Vec<Change>, String> {
    let (name, rest) = instruction.trim().split_once(char::is_whitespace).unwrap_or((instruction.trim(), ""));
    let rest = rest.trim();
    if rest.is_empty() {
        return Err("write a Dockerfile instruction with its value, such as CMD [\"serve\"]".to_owned());
    }
    Ok(match name.to_ascii_uppercase().as_str() {
        "CMD" => vec![Change::Cmd(program(rest)?)],
        "ENTRYPOINT" => vec![Change::Entrypoint(program(rest)?)],
        "ENV" => pairs(rest)?.into_iter().map(Change::Env).collect(),
        "LABEL" => pairs(rest)?.into_iter().map(Change::Label).collect(),
        "WORKDIR" => vec![Change::Workdir(rest.to_owned())],
        "USER" => vec![Change::User(rest.to_owned())],
        "EXPOSE" => rest.split_whitespace().map(port).collect::<Result<_, _>>()?,
        "VOLUME" if rest.starts_with('[') => program(rest)?.values.into_iter().map(Change::Volume).collect(),
        "VOLUME" => command_words(rest)?.into_iter().map(Change::Volume).collect(),
        "STOPSIGNAL" => vec![Change::StopSignal(rest.to_owned())],
        other => {
            return Err(format!(
                "{other} is not one of CMD, ENTRYPOINT, ENV, LABEL, WORKDIR, USER, EXPOSE, VOLUME and STOPSIGNAL"
            ));
        }
    })
}

/// Parses the exec form (a JSON list) or the shell form.
fn program(text: &str) -> Result<wire::StringList, String> {
    let values = match text.starts_with('[') {
        true => serde_json::from_str(text).map_err(|error| format!("the list is not valid JSON: {error}"))?,
        false => ["/bin/sh", "-c", text].map(str::to_owned).to_vec(),
    };
    Ok(wire::StringList { values })
}

/// Parses one or more `NAME=VALUE`, or `NAME` followed by the rest of the line as the value.
fn pairs(text: &str) -> Result<Vec<wire::NamedValue>, String> {
    let words = command_words(text)?;
    let pair = |name: &str, value: &str| wire::NamedValue { name: name.to_owned(), value: value.to_owned() };
    if let Some((name, value)) = text.split_once(char::is_whitespace).filter(|(name, _)| !name.contains('=')) {
        return Ok(vec![pair(name, value.trim())]);
    }
    let read = |word: &String| match word.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok(pair(name, value)),
        _ => Err(format!("{word:?} is not NAME=VALUE")),
    };
    words.iter().map(read).collect()
}

fn port(text: &str) -> Result<Change, String> {
    let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    match (number.parse::<u16>(), protocol) {
        (Ok(number @ 1..), "tcp" | "udp" | "sctp") => Ok(Change::Expose(format!("{number}/{protocol}"))),
        _ => Err(format!("{text:?} is not a port, such as 80 or 53/udp")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(values: &[&str]) -> wire::StringList {
        wire::StringList { values: values.iter().map(ToString::to_string).collect() }
    }

    fn pair(name: &str, value: &str) -> wire::NamedValue {
        wire::NamedValue { name: name.into(), value: value.into() }
    }

    #[test]
    fn instructions_are_read_as_in_a_dockerfile() {
        let one = |text: &str| change(text).expect("it is right");
        assert_eq!(one(r#"CMD ["serve", "-p", "80"]"#), [Change::Cmd(words(&["serve", "-p", "80"]))]);
        assert_eq!(one("cmd serve && wait"), [Change::Cmd(words(&["/bin/sh", "-c", "serve && wait"]))]);
        assert_eq!(one("ENTRYPOINT []"), [Change::Entrypoint(words(&[]))]);
        assert_eq!(one("ENV A=1 B='two words'"), [Change::Env(pair("A", "1")), Change::Env(pair("B", "two words"))]);
        assert_eq!(one("ENV A one = two"), [Change::Env(pair("A", "one = two"))]);
        assert_eq!(one("LABEL made.by=us"), [Change::Label(pair("made.by", "us"))]);
        assert_eq!(one("WORKDIR /srv"), [Change::Workdir("/srv".into())]);
        assert_eq!(one("USER app:app"), [Change::User("app:app".into())]);
        assert_eq!(one("EXPOSE 80 53/udp"), [Change::Expose("80/tcp".into()), Change::Expose("53/udp".into())]);
        for volumes in ["VOLUME /a '/b c'", r#"VOLUME ["/a", "/b c"]"#] {
            assert_eq!(one(volumes), [Change::Volume("/a".into()), Change::Volume("/b c".into())]);
        }
        assert_eq!(one("STOPSIGNAL SIGQUIT"), [Change::StopSignal("SIGQUIT".into())]);
        for wrong in ["", "CMD", "CMD [x", "RUN make", "ENV =x", "ENV 'A", "EXPOSE 0", "EXPOSE 80/http", "EXPOSE web"] {
            assert!(change(wrong).is_err(), "{wrong}");
        }
    }
}
