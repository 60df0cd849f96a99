//! The names of a release's files, and its list of them, `SHA256SUMS`. Does no I/O.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Deb,
    Tarball,
}

impl Format {
    pub(crate) fn extension(self) -> &'static str {
        match self {
            Self::Deb => ".deb",
            Self::Tarball => ".tar.gz",
        }
    }
}

/// A file named `roster_VERSION_ARCHITECTURE.deb` or `.tar.gz`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Artifact {
    pub(crate) version: String,
    pub(crate) architecture: String,
    pub(crate) format: Format,
}

impl Artifact {
    /// The name becomes part of a path or URL, so it must not lead elsewhere.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let rest = name.strip_prefix("roster_")?;
        let with = |format: Format| Some((rest.strip_suffix(format.extension())?, format));
        let (stem, format) = with(Format::Deb).or_else(|| with(Format::Tarball))?;
        let (version, architecture) = stem.split_once('_')?;
        let is_plain =
            |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || ".+-~".contains(c));
        (is_plain(version) && is_plain(architecture)).then(|| Self {
            version: version.to_owned(),
            architecture: architecture.to_owned(),
            format,
        })
    }

    pub(crate) fn file_name(&self) -> String {
        format!("roster_{}_{}{}", self.version, self.architecture, self.format.extension())
    }
}

/// The artifacts in the output of sha256sum(1), each with its checksum. Lines about other files are left out.
pub(crate) fn listed(checksums: &[u8]) -> Vec<(Artifact, String)> {
    let entry = |line: &str| {
        let (checksum, name) = line.trim().split_once(char::is_whitespace)?;
        let name = name.trim_start().trim_start_matches('*').trim_start_matches("./");
        let is_checksum = checksum.len() == 64 && checksum.chars().all(|c| c.is_ascii_hexdigit());
        Some((Artifact::parse(name).filter(|_| is_checksum)?, checksum.to_ascii_lowercase()))
    };
    encoding_rs::UTF_8.decode(checksums).0.split(['\r', '\n']).filter_map(entry).collect()
}

/// The newest artifact for the architecture, in the first of the formats in which there is one.
pub(crate) fn choose<'a>(
    listed: &'a [(Artifact, String)],
    architecture: &str,
    formats: &[Format],
) -> Option<&'a (Artifact, String)> {
    formats.iter().find_map(|format| {
        let fitting = listed.iter().filter(|(it, _)| it.architecture == architecture && it.format == *format);
        fitting.max_by_key(|(it, _)| rank(&it.version))
    })
}

pub(crate) fn is_older(version: &str, other: &str) -> bool {
    rank(version) < rank(other)
}

/// A pre-release, such as 0.4.0-rc1, precedes its release.
fn rank(version: &str) -> (Vec<u64>, bool, &str) {
    let (numbers, suffix) = version.split_once('-').unwrap_or((version, ""));
    (numbers.split('.').map_while(|number| number.parse().ok()).collect(), suffix.is_empty(), suffix)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checksums(names: &[&str]) -> String {
        names.iter().map(|name| format!("{}  {name}\n", "ab".repeat(32))).collect()
    }

    #[test]
    fn each_host_gets_the_newest_artifact_that_fits() {
        let names = ["roster_0.9.0_amd64.deb", "roster_0.10.0_amd64.deb", "roster_0.10.0-rc1_amd64.deb"];
        let more = ["roster_0.10.0_amd64.tar.gz", "roster_0.10.0_arm64.tar.gz", "rctl-macos-arm64"];
        let listed = listed((checksums(&names) + &checksums(&more)).as_bytes());
        let chosen = |architecture, formats| choose(&listed, architecture, formats).map(|(it, _)| it.file_name());
        assert_eq!(chosen("amd64", &[Format::Deb, Format::Tarball]).unwrap(), names[1]);
        assert_eq!(chosen("amd64", &[Format::Tarball]).unwrap(), more[0]);
        assert_eq!(chosen("arm64", &[Format::Deb, Format::Tarball]).unwrap(), more[1]);
        assert_eq!(chosen("arm64", &[Format::Deb]), None);
    }

    #[test]
    fn other_tools_and_editors_give_the_same_list() {
        let clean = checksums(&["roster_1.0.0_amd64.deb", "roster_1.0.0_arm64.deb"]);
        assert_eq!(listed(clean.as_bytes()).len(), 2);
        for variant in [
            format!("\u{feff}{clean}"),
            clean.replace('\n', "\r\n"),
            clean.replace("  ", " *"),
            clean.replace("  ", "  ./"),
            clean.replace("abab", "ABAB"),
        ] {
            assert_eq!(listed(variant.as_bytes()), listed(clean.as_bytes()), "{variant}");
        }
    }

    #[test]
    fn a_name_cannot_lead_out_of_the_release() {
        let names = ["roster_../../x_amd64.deb", "roster_1_amd64?x.deb", "../roster_1_amd64.deb", "roster__amd64.deb"];
        assert_eq!(listed(checksums(&names).as_bytes()), []);
    }
}
