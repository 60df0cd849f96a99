//! The Dockerfile instructions with which a commit or an import changes an image's configuration. No I/O.

use roster_dockerfile::{Settings, apply_change};
use roster_model::signal::is_signal;
use roster_proto::wire::{self, image_change::Change};

#[derive(Debug, thiserror::Error)]
#[error("{instruction:?}: {problem}")]
pub struct InvalidChange {
    instruction: String,
    problem: String,
}

pub fn parse<'a>(instructions: impl IntoIterator<Item = &'a str>) -> Result<Vec<wire::ImageChange>, InvalidChange> {
    let mut changes = Vec::new();
    for instruction in instructions {
        let parsed = parse_instruction(instruction)
            .map_err(|problem| InvalidChange { instruction: instruction.to_owned(), problem })?;
        changes.extend(parsed.into_iter().map(|change| wire::ImageChange { change: Some(change) }));
    }
    Ok(changes)
}

fn parse_instruction(instruction: &str) -> Result<Vec<Change>, String> {
    let (name, rest) = instruction.trim().split_once(char::is_whitespace).unwrap_or((instruction.trim(), ""));
    let rest = rest.trim();
    if rest.is_empty() {
        return Err("write a Dockerfile instruction with its value, such as CMD [\"serve\"]".to_owned());
    }
    Ok(match name.to_ascii_uppercase().as_str() {
        "CMD" => vec![Change::Cmd(parse_command(rest)?)],
        "ENTRYPOINT" => vec![Change::Entrypoint(parse_command(rest)?)],
        "ENV" | "LABEL" | "WORKDIR" | "USER" | "EXPOSE" | "VOLUME" | "STOPSIGNAL" if rest.contains('$') => {
            vec![Change::Instruction(instruction.to_owned())]
        }
        // The directory is sent as it is, because a relative one is resolved against the image's.
        "WORKDIR" => vec![Change::Workdir(rest.to_owned())],
        // Without variables, these instructions can be checked before they are sent.
        "ENV" | "LABEL" | "USER" | "EXPOSE" | "VOLUME" | "STOPSIGNAL" => {
            let settings = apply_change(Settings::default(), instruction).map_err(|problem| problem.to_string())?;
            if !settings.stop_signal.is_empty() && !is_signal(&settings.stop_signal) {
                return Err("this is not a signal; write a name like SIGTERM, or a number".to_owned());
            }
            changes_for(settings)
        }
        other => {
            return Err(format!(
                "{other} is not one of CMD, ENTRYPOINT, ENV, LABEL, WORKDIR, USER, EXPOSE, VOLUME and STOPSIGNAL"
            ));
        }
    })
}

/// Parses the exec form (a JSON list) or the shell form.
fn parse_command(text: &str) -> Result<wire::StringList, String> {
    let values = match text.starts_with('[') {
        true => serde_json::from_str(text).map_err(|error| format!("the list is not valid JSON: {error}"))?,
        false => ["/bin/sh", "-c", text].map(str::to_owned).to_vec(),
    };
    Ok(wire::StringList { values })
}

/// The changes that make these settings from empty ones.
fn changes_for(Settings { env, labels, user, exposed_ports, volumes, stop_signal, .. }: Settings) -> Vec<Change> {
    let pair = |(name, value): (&str, &str)| wire::NamedValue { name: name.to_owned(), value: value.to_owned() };
    let mut changes: Vec<Change> =
        env.iter().filter_map(|entry| entry.split_once('=')).map(pair).map(Change::Env).collect();
    changes.extend(labels.into_iter().map(|(name, value)| Change::Label(wire::NamedValue { name, value })));
    changes.extend(exposed_ports.into_keys().map(Change::Expose));
    changes.extend(volumes.into_keys().map(Change::Volume));
    changes.extend((!user.is_empty()).then_some(Change::User(user)));
    changes.extend((!stop_signal.is_empty()).then_some(Change::StopSignal(stop_signal)));
    changes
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
        let parsed = |text: &str| parse_instruction(text).expect("it is right");
        assert_eq!(parsed(r#"CMD ["serve", "-p", "80"]"#), [Change::Cmd(words(&["serve", "-p", "80"]))]);
        assert_eq!(parsed("cmd serve && wait"), [Change::Cmd(words(&["/bin/sh", "-c", "serve && wait"]))]);
        assert_eq!(parsed("ENTRYPOINT []"), [Change::Entrypoint(words(&[]))]);
        assert_eq!(parsed("ENV A=1 B='two words'"), [Change::Env(pair("A", "1")), Change::Env(pair("B", "two words"))]);
        assert_eq!(parsed("ENV A one = two"), [Change::Env(pair("A", "one = two"))]);
        assert_eq!(parsed("LABEL made.by=us"), [Change::Label(pair("made.by", "us"))]);
        assert_eq!(parsed("WORKDIR /srv"), [Change::Workdir("/srv".into())]);
        assert_eq!(parsed("USER app:app"), [Change::User("app:app".into())]);
        assert_eq!(parsed("EXPOSE 80 53/udp"), [Change::Expose("53/udp".into()), Change::Expose("80/tcp".into())]);
        assert_eq!(parsed("EXPOSE 90-91"), [Change::Expose("90/tcp".into()), Change::Expose("91/tcp".into())]);
        assert_eq!(parsed(r#"LABEL "a b"=c"#), [Change::Label(pair("a b", "c"))]);
        assert_eq!(parsed("ENV A=/x:$A"), [Change::Instruction("ENV A=/x:$A".into())]);
        assert_eq!(parsed("VOLUME /a /b"), [Change::Volume("/a".into()), Change::Volume("/b".into())]);
        assert_eq!(parsed(r#"VOLUME ["/a", "/b c"]"#), [Change::Volume("/a".into()), Change::Volume("/b c".into())]);
        assert_eq!(parsed("STOPSIGNAL SIGQUIT"), [Change::StopSignal("SIGQUIT".into())]);
        assert!(parse_instruction("STOPSIGNAL FOO").unwrap_err().contains("not a signal"));
        for wrong in ["", "CMD", "CMD [x", "RUN make", "ENV =x", "ENV 'A", "EXPOSE 0", "EXPOSE 80/http", "EXPOSE web"] {
            assert!(parse_instruction(wrong).is_err(), "{wrong}");
        }
    }
}
