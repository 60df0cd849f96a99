//! `RUN --mount=type=…`.

use std::path::{Path, PathBuf};

use roster_model::units;
use serde::Serialize;

use crate::error::{MountError, ProblemKind};

/// One `--mount` flag as written. Every value except `from` may contain variables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountFlag {
    fields: Vec<(String, Option<String>)>,
}

/// One mount of a RUN, with its variables expanded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mount {
    pub(crate) kind: MountKind,
    /// Empty if the mount type's default target applies.
    pub(crate) target: String,
    pub(crate) source: String,
    pub(crate) read_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum MountKind {
    Bind,
    Cache { id: String, sharing: Sharing, mode: u32, uid: u32, gid: u32 },
    Tmpfs { size: Option<u64> },
    Secret { id: String, env: Option<String>, required: bool, mode: u32, uid: u32, gid: u32 },
    Ssh { id: String, required: bool, mode: u32, uid: u32, gid: u32 },
}

/// How concurrent builds share a cache mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Sharing {
    Shared,
    /// A concurrent user gets a separate cache.
    Private,
    /// A concurrent user waits for the cache.
    Locked,
}

impl MountFlag {
    pub(crate) fn parse(text: &str) -> Result<Self, ProblemKind> {
        let mut fields = Vec::new();
        for field in csv(text)? {
            let (key, value) = field.split_once('=').map_or((field.as_str(), None), |(key, value)| (key, Some(value)));
            fields.push((key.trim().to_ascii_lowercase(), value.map(str::to_owned)));
        }
        let flag = Self { fields };
        // Without variables, mistakes can be reported before the build starts.
        if !text.contains('$') {
            flag.expand(|value| Ok(value.to_owned()))?;
        }
        Ok(flag)
    }

    /// The stage or image in `from`. `None` means the build context, or an empty directory for a cache.
    pub(crate) fn origin(&self) -> Option<&str> {
        self.fields.iter().rfind(|(key, _)| key == "from")?.1.as_deref().filter(|name| !name.is_empty())
    }

    pub(crate) fn expand(&self, word: impl Fn(&str) -> Result<String, ProblemKind>) -> Result<Mount, ProblemKind> {
        if let Some(from) = self.origin().filter(|from| from.contains('$')) {
            return Err(MountError::VariableInFrom(from.to_owned()).into());
        }
        let expanded =
            |(key, value): &(String, Option<String>)| Ok((key.clone(), value.as_deref().map(&word).transpose()?));
        Ok(mount(self.fields.iter().map(expanded).collect::<Result<_, ProblemKind>>()?)?)
    }
}

fn mount(fields: Vec<(String, Option<String>)>) -> Result<Mount, MountError> {
    let kind = fields.iter().rfind(|(key, _)| key == "type").and_then(|(_, value)| value.clone());
    let kind = kind.unwrap_or_else(|| "bind".to_owned());
    let (mut target, mut source, mut id) = (String::new(), String::new(), None);
    let (mut mode, mut uid, mut gid, mut size, mut env) = (None, None, None, None, None);
    let (mut read_only, mut required, mut sharing) = (None, false, Sharing::Shared);
    for (key, value) in fields {
        let allowed = match key.as_str() {
            // BuildKit ignores the `id` of a bind mount or a tmpfs.
            "type" | "target" | "dst" | "destination" | "id" => true,
            "readonly" | "ro" | "readwrite" | "rw" => kind != "tmpfs",
            "from" => matches!(kind.as_str(), "bind" | "cache"),
            "source" | "src" => matches!(kind.as_str(), "bind" | "cache" | "secret"),
            "mode" | "uid" | "gid" => matches!(kind.as_str(), "cache" | "secret" | "ssh"),
            "sharing" => kind == "cache",
            "size" => kind == "tmpfs",
            "env" => kind == "secret",
            "required" => matches!(kind.as_str(), "secret" | "ssh"),
            _ => return Err(MountError::UnknownOption(key)),
        };
        if !allowed {
            return Err(MountError::WrongType { option: key, kind });
        }
        let flag = || match value.as_deref() {
            None | Some("true" | "True" | "TRUE" | "t" | "T" | "1") => Ok(true),
            Some("false" | "False" | "FALSE" | "f" | "F" | "0") => Ok(false),
            Some(other) => Err(invalid(&key, "true or false", other)),
        };
        match key.as_str() {
            "readonly" | "ro" => read_only = Some(flag()?),
            "readwrite" | "rw" => read_only = Some(!flag()?),
            "required" => required = flag()?,
            _ => {
                let value = value.ok_or_else(|| MountError::MissingValue(key.clone()))?;
                let number = |radix| u32::from_str_radix(&value, radix).map_err(|_| invalid(&key, "a number", &value));
                match key.as_str() {
                    "target" | "dst" | "destination" => target = value,
                    "source" | "src" => source = value,
                    "id" => id = Some(value).filter(|id| !id.is_empty()),
                    "env" => env = Some(value),
                    "mode" => mode = Some(number(8)?),
                    "uid" => uid = Some(number(10)?),
                    "gid" => gid = Some(number(10)?),
                    "size" => size = Some(units::bytes(&value).map_err(|_| MountError::InvalidSize(value))?),
                    "sharing" => {
                        sharing = match value.as_str() {
                            "shared" => Sharing::Shared,
                            "private" => Sharing::Private,
                            "locked" => Sharing::Locked,
                            _ => return Err(invalid(&key, "shared, private or locked", &value)),
                        }
                    }
                    _ => {}
                }
            }
        }
    }
    let (uid, gid) = (uid.unwrap_or(0), gid.unwrap_or(0));
    if target.is_empty() && matches!(kind.as_str(), "bind" | "cache" | "tmpfs") {
        return Err(MountError::MissingTarget(kind));
    }
    let kind = match kind.as_str() {
        "bind" => MountKind::Bind,
        "cache" => MountKind::Cache {
            id: id.unwrap_or_else(|| Path::new(&target).components().collect::<PathBuf>().display().to_string()),
            sharing,
            mode: mode.unwrap_or(0o755),
            uid,
            gid,
        },
        "tmpfs" => MountKind::Tmpfs { size },
        "secret" => {
            // `source` is another name for a secret's id.
            if !source.is_empty() && id.replace(std::mem::take(&mut source)).is_some() {
                return Err(MountError::TwoSecretIds);
            }
            let target_name = || target.rsplit('/').next().map(str::to_owned).filter(|name| !name.is_empty());
            let id = id.or_else(target_name).ok_or(MountError::MissingSecretId)?;
            MountKind::Secret { id, env, required, mode: mode.unwrap_or(0o400), uid, gid }
        }
        "ssh" => {
            let id = id.unwrap_or_else(|| "default".to_owned());
            MountKind::Ssh { id, required, mode: mode.unwrap_or(0o600), uid, gid }
        }
        other => return Err(invalid("type", "bind, cache, tmpfs, secret or ssh", other)),
    };
    let read_only = read_only.unwrap_or(kind == MountKind::Bind);
    Ok(Mount { kind, target, source, read_only })
}

/// Splits comma-separated fields. A field in double quotes may contain commas.
fn csv(text: &str) -> Result<Vec<String>, MountError> {
    let (mut fields, mut field, mut quoted) = (Vec::new(), String::new(), false);
    for letter in text.chars() {
        match letter {
            '"' => quoted = !quoted,
            ',' if !quoted => fields.push(std::mem::take(&mut field)),
            _ => field.push(letter),
        }
    }
    if quoted {
        return Err(MountError::UnclosedQuote);
    }
    fields.push(field);
    Ok(fields)
}

fn invalid(option: &str, expected: &'static str, value: &str) -> MountError {
    MountError::InvalidValue { option: option.to_owned(), expected, value: value.to_owned() }
}
