//! `--chmod`: a mode in the syntax of chmod(1), such as `755` or `u=rwX,go=rX`.

use super::error::BuildError;

/// All permission bits of owner, group and others.
const ALL: u32 = 0o777;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Chmod {
    Exactly(u32),
    /// Symbolic changes, applied in order.
    Changes(Vec<Change>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Change {
    /// Mask of the classes (owner, group, others) whose bits change.
    who: u32,
    operator: Operator,
    rights: Rights,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Add,
    Remove,
    Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Rights {
    /// Permission bits for all three classes, and the setuid, setgid and sticky bits.
    bits: u32,
    /// `X`: execute permission, only for directories and for files that already have an execute bit.
    where_sensible: bool,
    /// `u`, `g` or `o`: copy the current permissions of that class. The value is the shift of its bits.
    like: Option<u32>,
}

impl Chmod {
    pub(super) fn parse(text: &str) -> Result<Self, BuildError> {
        let wrong = || BuildError::InvalidMode(text.to_owned());
        if text.starts_with(|first: char| first.is_ascii_digit()) {
            return u32::from_str_radix(text, 8)
                .ok()
                .filter(|mode| *mode <= 0o7777)
                .map(Self::Exactly)
                .ok_or_else(wrong);
        }
        let mut changes = Vec::new();
        for clause in text.split(',') {
            let start = clause.find(['+', '-', '=']).ok_or_else(wrong)?;
            let who = clause[..start].chars().try_fold(0, |who, letter| {
                Some(
                    who | match letter {
                        'u' => 0o700,
                        'g' => 0o070,
                        'o' => 0o007,
                        'a' => ALL,
                        _ => return None,
                    },
                )
            });
            let who = who.map(|who| if who == 0 { ALL } else { who }).ok_or_else(wrong)?;
            let mut rest = &clause[start..];
            while let Some(operator) = rest.chars().next() {
                let operator = match operator {
                    '+' => Operator::Add,
                    '-' => Operator::Remove,
                    _ => Operator::Set,
                };
                let end = rest[1..].find(['+', '-', '=']).map_or(rest.len(), |end| end + 1);
                changes.push(Change { who, operator, rights: Rights::parse(&rest[1..end]).ok_or_else(wrong)? });
                rest = &rest[end..];
            }
        }
        Ok(Self::Changes(changes))
    }

    /// Returns `mode` with the changes applied.
    pub(super) fn of(&self, mode: u32, is_directory: bool) -> u32 {
        match self {
            Self::Exactly(mode) => *mode,
            Self::Changes(changes) => changes.iter().fold(mode, |mode, change| change.apply(mode, is_directory)),
        }
    }
}

impl Rights {
    fn parse(text: &str) -> Option<Self> {
        if let Some(like) = ["o", "g", "u"].iter().position(|who| *who == text) {
            return Some(Self { like: u32::try_from(like * 3).ok(), ..Self::default() });
        }
        text.chars().try_fold(Self::default(), |rights, letter| {
            let bits = match letter {
                'r' => 0o444,
                'w' => 0o222,
                'x' => 0o111,
                's' => 0o6000,
                't' => 0o1000,
                'X' => return Some(Self { where_sensible: true, ..rights }),
                _ => return None,
            };
            Some(Self { bits: rights.bits | bits, ..rights })
        })
    }
}

impl Change {
    fn apply(self, mode: u32, is_directory: bool) -> u32 {
        let Self { who, operator, rights } = self;
        let mut wanted = rights.bits;
        if rights.where_sensible && (is_directory || mode & 0o111 != 0) {
            wanted |= 0o111;
        }
        if let Some(shift) = rights.like {
            wanted |= (mode >> shift & 0o7) * 0o111;
        }
        // Each special bit belongs to a class: setuid to `u`, setgid to `g`, sticky to `o`.
        let special = |class: u32, bit: u32| if who & class == 0 { 0 } else { bit };
        let mask = who | special(0o700, 0o4000) | special(0o070, 0o2000) | special(0o007, 0o1000);
        match operator {
            Operator::Add => mode | wanted & mask,
            Operator::Remove => mode & !(wanted & mask),
            // Directories keep their special bits, as with chmod(1).
            Operator::Set if is_directory => mode & !(mask & ALL) | wanted & mask,
            Operator::Set => mode & !mask | wanted & mask,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt, process::Command};

    use super::*;

    #[test]
    fn modes_come_out_as_with_chmod() {
        let directory = tempfile::tempdir().unwrap();
        let (file, dir) = (directory.path().join("file"), directory.path().join("dir"));
        fs::write(&file, "").unwrap();
        fs::create_dir(&dir).unwrap();
        let texts =
            ["755", "0640", "4711", "u=rwX,go=rX", "a+x", "+x", "go-rwx", "u=rw,g=u,o=", "g+s,o+t", "a=r+w-w", "o=g"];
        for text in texts {
            let chmod = Chmod::parse(text).unwrap();
            for (path, before) in [(&file, 0o644), (&file, 0o755), (&file, 0o4750), (&dir, 0o700), (&dir, 0o755)] {
                fs::set_permissions(path, fs::Permissions::from_mode(before)).unwrap();
                assert!(Command::new("chmod").arg("--").arg(text).arg(path).status().unwrap().success());
                let expected = path.metadata().unwrap().permissions().mode() & 0o7777;
                assert_eq!(
                    format!("{:o}", chmod.of(before, path.is_dir())),
                    format!("{expected:o}"),
                    "{text} of {before:o}"
                );
            }
        }
        for wrong in ["", "8", "77777", "rwx", "u", "z+x", "u+q", "u+x,", "a=rw,755"] {
            assert!(Chmod::parse(wrong).is_err(), "{wrong}");
        }
    }
}
