//! Parses statements into instructions.

use roster_model::units;

use crate::{
    MAX_BYTES, MAX_STAGES,
    error::{Problem, ProblemKind},
    instruction::{Arg, Copy, Health, Instruction, Located, Program, Run, Stage},
    lines::{self, Directives, Statement, heredoc, join_heredoc_names},
    mounts::MountFlag,
    words::{self, Quotes},
};

/// A parsed Dockerfile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dockerfile {
    pub directives: Directives,
    /// The ARGs before the first FROM.
    pub globals: Vec<Arg>,
    pub stages: Vec<Stage>,
}

/// Decodes a Dockerfile as UTF-8 or, after a byte order mark for it, UTF-16. Invalid bytes are allowed in comments,
/// where they have no effect.
pub fn decode(bytes: &[u8]) -> Result<String, Problem> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if !is_malformed {
        return Ok(text.into_owned());
    }
    let is_damaged = |text: &str| text.contains(char::REPLACEMENT_CHARACTER);
    for statement in lines::read(&text)?.1 {
        if is_damaged(&statement.text) || statement.heredocs.iter().any(|heredoc| is_damaged(&heredoc.content)) {
            return Err(Problem::new(statement.line, ProblemKind::NotUtf8));
        }
    }
    Ok(text.into_owned())
}

pub fn parse(text: &str) -> Result<Dockerfile, Problem> {
    if text.len() > MAX_BYTES {
        return Err(Problem::new(1, ProblemKind::FileTooLarge { bytes: text.len(), limit: MAX_BYTES }));
    }
    let (directives, statements) = lines::read(text)?;
    let (mut globals, mut stages) = (Vec::new(), Vec::<Stage>::new());
    for statement in statements {
        let line = statement.line;
        let wrong = |kind| Problem::new(line, kind);
        let (keyword, rest) = words::first(&statement.text);
        if keyword.eq_ignore_ascii_case("FROM") {
            if stages.len() == MAX_STAGES {
                return Err(wrong(ProblemKind::TooMany { what: "stages", limit: MAX_STAGES }));
            }
            stages.push(from(line, rest, directives.escape).map_err(wrong)?);
            continue;
        }
        let instruction = instruction(&statement, directives.escape).map_err(wrong)?;
        match (stages.last_mut(), instruction) {
            (Some(stage), instruction) => {
                let Statement { end, text, .. } = statement;
                stage.instructions.push(Located { line, end, text, instruction });
            }
            (None, Instruction::Arg(args)) => globals.extend(args),
            (None, _) => return Err(wrong(ProblemKind::BeforeFrom(keyword.to_owned()))),
        }
    }
    if stages.is_empty() {
        return Err(Problem::new(1, ProblemKind::NoFrom));
    }
    Ok(Dockerfile { directives, globals, stages })
}

/// Parses an ONBUILD trigger stored in an image: one instruction, with its heredocs.
pub(crate) fn trigger(text: &str, escape: char) -> Result<Instruction, ProblemKind> {
    // A stored trigger has no `escape` directive of its own; `escape` applies to its words.
    let (_, statements) = lines::read(text).map_err(|problem| problem.kind)?;
    match &statements[..] {
        [statement] => instruction(statement, escape),
        _ => Err(ProblemKind::NotOneInstruction),
    }
}

fn from(line: u32, rest: &str, escape: char) -> Result<Stage, ProblemKind> {
    let (flags, rest) = flags(rest, escape)?;
    let mut platform = None;
    for (name, value) in flags {
        match (name.as_str(), value) {
            ("platform", Some(value)) => platform = Some(value),
            _ => return Err(ProblemKind::unknown_flag(name, "FROM")),
        }
    }
    let words: Vec<&str> = rest.split_whitespace().collect();
    let (base, name) = match words[..] {
        [base] => (base, None),
        [base, r#as, name] if r#as.eq_ignore_ascii_case("as") => (base, Some(name.to_ascii_lowercase())),
        _ => return Err(ProblemKind::FromSyntax),
    };
    let is_name = |name: &String| {
        name.starts_with(|first: char| first.is_ascii_lowercase())
            && name.chars().all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_' | '.'))
    };
    if let Some(name) = name.as_ref().filter(|name| !is_name(name)) {
        return Err(ProblemKind::InvalidStageName(name.clone()));
    }
    Ok(Stage { line, name, base: base.to_owned(), platform, instructions: Vec::new() })
}

fn instruction(statement: &Statement, escape: char) -> Result<Instruction, ProblemKind> {
    let (keyword, rest) = words::first(&statement.text);
    let keyword = keyword.to_ascii_uppercase();
    let needed =
        |what| if rest.is_empty() { Err(ProblemKind::missing_argument(&keyword, what)) } else { Ok(rest.to_owned()) };
    Ok(match keyword.as_str() {
        "ADD" => Instruction::Add(copy(&keyword, statement, rest, escape)?),
        "COPY" => Instruction::Copy(copy(&keyword, statement, rest, escape)?),
        "ARG" => {
            needed("a name")?;
            Instruction::Arg(
                words::split(rest, escape, Quotes::Kept)?.iter().map(|word| arg(word)).collect::<Result<_, _>>()?,
            )
        }
        "CMD" => Instruction::Cmd(program(rest)),
        "ENTRYPOINT" => Instruction::Entrypoint(program(rest)),
        "ENV" => Instruction::Env(pairs(&needed("NAME=VALUE")?, escape)?),
        "LABEL" => Instruction::Label(pairs(&needed("NAME=VALUE")?, escape)?),
        "EXPOSE" => Instruction::Expose(needed("a port")?.split_whitespace().map(str::to_owned).collect()),
        "HEALTHCHECK" => Instruction::Healthcheck(health(rest, escape)?),
        "MAINTAINER" => Instruction::Maintainer(needed("a name")?),
        "ONBUILD" => {
            let inner = words::first(&needed("an instruction")?).0.to_ascii_uppercase();
            if matches!(inner.as_str(), "ONBUILD" | "FROM" | "MAINTAINER") {
                return Err(ProblemKind::ForbiddenTrigger(inner));
            }
            let mut text = rest.to_owned();
            for heredoc in &statement.heredocs {
                text.push_str(&format!("\n{}{}", heredoc.content, heredoc.name));
            }
            let held = Statement { text: rest.to_owned(), ..statement.clone() };
            instruction(&held, escape)?;
            Instruction::OnBuild(text)
        }
        "RUN" => Instruction::Run(run(statement, rest, escape)?),
        "SHELL" => match program(rest) {
            Program::Exec(words) if !words.is_empty() => Instruction::Shell(words),
            _ => return Err(ProblemKind::missing_argument("SHELL", r#"a list, such as ["/bin/bash", "-c"]"#)),
        },
        "STOPSIGNAL" => Instruction::StopSignal(needed("a signal")?),
        "USER" => Instruction::User(needed("a user")?),
        "VOLUME" => match program(&needed("a path")?) {
            Program::Exec(paths) => Instruction::Volume(paths),
            Program::Shell(paths) => Instruction::Volume(paths.split_whitespace().map(str::to_owned).collect()),
        },
        "WORKDIR" => Instruction::Workdir(needed("a path")?),
        _ => return Err(ProblemKind::UnknownInstruction(keyword)),
    })
}

type Flags = Vec<(String, Option<String>)>;

/// Parses the leading `--name=value` flags and returns the rest.
fn flags(text: &str, escape: char) -> Result<(Flags, &str), ProblemKind> {
    let (mut flags, mut rest) = (Flags::new(), text.trim_start());
    while let Some(flag) = rest.strip_prefix("--") {
        let (mut quote, mut escaped) = (None, false);
        let end = flag.find(|letter: char| {
            if std::mem::take(&mut escaped) {
                return false;
            }
            match letter {
                _ if letter == escape => escaped = true,
                '"' | '\'' if quote == Some(letter) => quote = None,
                '"' | '\'' if quote.is_none() => quote = Some(letter),
                _ => return quote.is_none() && letter.is_whitespace(),
            }
            false
        });
        let (word, after) = flag.split_at(end.unwrap_or(flag.len()));
        rest = after.trim_start();
        if word.is_empty() {
            break;
        }
        let (name, value) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
        // Keep the quotes of a mount: they are part of its CSV syntax.
        let value = match name {
            "mount" => value.map(str::to_owned),
            _ => value.map(|value| words::unquoted(value, escape)).transpose()?,
        };
        flags.push((name.to_owned(), value));
    }
    Ok((flags, rest))
}

/// Parses the exec form (a JSON array) or the shell form.
fn program(text: &str) -> Program {
    match serde_json::from_str(text) {
        Ok(words) if text.starts_with('[') => Program::Exec(words),
        _ => Program::Shell(text.to_owned()),
    }
}

fn run(statement: &Statement, rest: &str, escape: char) -> Result<Run, ProblemKind> {
    let (flags, rest) = flags(rest, escape)?;
    let (mut mounts, mut offline) = (Vec::new(), false);
    for (name, value) in flags {
        match (name.as_str(), value.as_deref()) {
            ("mount", Some(value)) => mounts.push(MountFlag::parse(value)?),
            ("network", Some("default")) | ("security", Some("sandbox")) => {}
            ("network", Some("none")) => offline = true,
            ("network", Some("host")) => return Err(ProblemKind::HostNetwork),
            ("security", Some(_)) | ("device", _) => return Err(ProblemKind::PrivilegedFlag(name)),
            _ => return Err(ProblemKind::unknown_flag(name, "RUN")),
        }
    }
    if rest.is_empty() {
        return Err(ProblemKind::missing_argument("RUN", "a command"));
    }
    let program = program(rest);
    let heredocs = if matches!(program, Program::Shell(_)) { statement.heredocs.clone() } else { Vec::new() };
    Ok(Run { program, heredocs, mounts, offline })
}

fn copy(keyword: &str, statement: &Statement, rest: &str, escape: char) -> Result<Copy, ProblemKind> {
    let (flags, rest) = flags(rest, escape)?;
    let mut copy = Copy::default();
    for (name, value) in flags {
        let is_on = match value.as_deref() {
            None | Some("true" | "1") => Ok(true),
            Some("false" | "0") => Ok(false),
            Some(other) => Err(ProblemKind::invalid_flag_value(&name, "true or false", other)),
        };
        match (keyword, name.as_str(), value.clone()) {
            ("COPY", "from", Some(value)) => copy.from = Some(value),
            ("COPY", "parents", _) => copy.parents = is_on?,
            (_, "link", _) => copy.link = is_on?,
            (_, "chown", Some(value)) => copy.chown = Some(value),
            (_, "chmod", Some(value)) => copy.chmod = Some(value),
            (_, "exclude", Some(value)) => copy.exclude.push(value),
            ("ADD", "checksum", Some(value)) => copy.checksum = Some(value),
            ("ADD", "unpack", _) => copy.unpack = Some(is_on?),
            ("ADD", "keep-git-dir", _) => copy.keep_git_dir = is_on?,
            _ => return Err(ProblemKind::unknown_flag(name, keyword)),
        }
    }
    let mut words = match program(rest) {
        Program::Exec(words) => words,
        Program::Shell(line) => line.split_whitespace().map(str::to_owned).collect(),
    };
    let usage = || ProblemKind::missing_argument(keyword, "at least one source and a destination");
    copy.target = words.pop().ok_or_else(usage)?;
    if !statement.heredocs.is_empty() {
        words = join_heredoc_names(words).into_iter().map(|(word, _)| word).collect();
    }
    words.retain(|word| heredoc(word, escape).is_none());
    copy.heredocs = statement.heredocs.clone();
    copy.sources = words;
    if copy.sources.is_empty() && copy.heredocs.is_empty() {
        return Err(usage());
    }
    Ok(copy)
}

fn arg(word: &str) -> Result<Arg, ProblemKind> {
    let (name, default) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value.to_owned())));
    if name.is_empty() {
        return Err(ProblemKind::MissingArgName(word.to_owned()));
    }
    Ok(Arg { name: name.to_owned(), default })
}

/// Parses `NAME=VALUE …`, or the legacy form of a name followed by the rest of the line. Values keep their quotes until
/// they are expanded.
fn pairs(text: &str, escape: char) -> Result<Vec<(String, String)>, ProblemKind> {
    let words = words::split(text, escape, Quotes::Kept)?;
    if !words.first().is_some_and(|first| first.contains('=')) {
        let (name, value) = words::first(text);
        if value.is_empty() {
            return Err(ProblemKind::MissingValue(name.to_owned()));
        }
        return Ok(vec![(name.to_owned(), value.to_owned())]);
    }
    let pair = |word: &String| match word.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err(ProblemKind::InvalidPair(word.clone())),
    };
    words.iter().map(pair).collect()
}

fn health(rest: &str, escape: char) -> Result<Health, ProblemKind> {
    let (flags, rest) = flags(rest, escape)?;
    let mut health = Health::default();
    for (name, value) in flags {
        let value = value.ok_or_else(|| ProblemKind::MissingFlagValue(name.clone()))?;
        let time = || {
            units::duration(&value)
                .map_err(|_| ProblemKind::InvalidDuration { flag: name.clone(), value: value.clone() })
        };
        match name.as_str() {
            "interval" => health.interval = Some(time()?),
            "timeout" => health.timeout = Some(time()?),
            "start-period" => health.start_period = Some(time()?),
            "start-interval" => health.start_interval = Some(time()?),
            "retries" => {
                health.retries =
                    Some(value.parse().map_err(|_| ProblemKind::invalid_flag_value(&name, "a number", &value))?);
            }
            _ => return Err(ProblemKind::unknown_flag(name, "HEALTHCHECK")),
        }
    }
    let (kind, command) = words::first(rest);
    match kind.to_ascii_uppercase().as_str() {
        "NONE" if command.is_empty() => {}
        "CMD" if !command.is_empty() => health.test = Some(program(command)),
        _ => return Err(ProblemKind::HealthcheckSyntax),
    }
    Ok(health)
}
