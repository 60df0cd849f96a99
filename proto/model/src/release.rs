//! Roster's releases, as far as they decide which programs work together. Only adjacent ones do.

use semver::Version;

/// A major and a minor version. Its patch versions all speak the same protocols.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    pub major: u64,
    pub minor: u64,
}

impl Release {
    /// The release before the current one.
    pub const OLDEST_COMPATIBLE: Self = Self { major: 0, minor: 7 };

    pub const fn current() -> Self {
        const {
            Self {
                major: parse_number(env!("CARGO_PKG_VERSION_MAJOR")),
                minor: parse_number(env!("CARGO_PKG_VERSION_MINOR")),
            }
        }
    }

    /// The release of a version such as `0.7.0`. Any other text is older than every release.
    pub fn of(version: &str) -> Self {
        Version::parse(version).map_or_default(|Version { major, minor, .. }| Self { major, minor })
    }
}

const fn parse_number(digits: &str) -> u64 {
    match u64::from_str_radix(digits, 10) {
        Ok(number) => number,
        Err(_) => panic!("cargo sets the parts of a version to numbers"),
    }
}

/// The error for a request that would store a new spec while a controller runs an earlier release.
pub fn upgrade_first(controller: &str, release: &str) -> String {
    format!(
        "controller {controller} runs {release}, and new specs are accepted only when all controllers run {}: run \
         `rctl cluster upgrade`, or install the package on every host, then repeat this command",
        env!("CARGO_PKG_VERSION"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_ordered_by_their_major_and_minor_numbers() {
        assert_eq!(Release::of("0.7.3"), Release::of("0.7.0-rc.1"));
        assert!(Release::of("0.9.0") < Release::of("0.10.0"));
        assert!(Release::of("0.10.0") < Release::of("1.0.0"));
        assert!(Release::of("") < Release::of("0.1.0"));
        assert_eq!(Release::of(env!("CARGO_PKG_VERSION")), Release::current());
    }
}
