//! Parses the numbers of a Compose file that have rules of their own: durations, integers and permission bits.

use std::time::Duration;

use roster_model::units;

/// Longer than anything a service waits for.
const MAX_DURATION: Duration = Duration::from_secs(365 * 24 * 3600);

/// A hint on what to write instead.
pub(crate) type Advice = String;

pub(super) fn duration(text: &str) -> Result<Duration, Advice> {
    let duration = units::duration(text)?;
    if duration > MAX_DURATION { Err("write at most a year (8760h)".to_owned()) } else { Ok(duration) }
}

/// A whole number; also `0x1f` and `0o17` as YAML 1.2 has them.
pub(super) fn integer(text: &str) -> Option<i128> {
    let text = text.trim();
    let (digits, radix) = match text.get(..2) {
        Some("0x") => (&text[2..], 16),
        Some("0o") => (&text[2..], 8),
        _ => (text, 10),
    };
    let unsigned = digits.strip_prefix(['-', '+']).filter(|_| radix == 10).unwrap_or(digits);
    if !unsigned.starts_with(|c: char| c.is_ascii_hexdigit()) {
        return None;
    }
    i128::from_str_radix(digits, radix).ok()
}

/// `C:\data` or `C:/data`.
pub(super) fn is_windows_path(text: &str) -> bool {
    matches!(text.as_bytes(), [drive, b':', b'\\' | b'/', ..] if drive.is_ascii_alphabetic())
}

/// Parses permission bits in decimal, as `docker compose config` prints them: 420 for 0644. Returns `None` for anything
/// else, including numbers like 755 or 400 that are plausible as octal. 511 is the exception: it stands for 0777.
pub(super) fn decimal_mode(text: &str) -> Option<u32> {
    const OWNER_READS: u32 = 0o400;
    let decimal = text.trim().parse::<u32>().ok().filter(|mode| *mode <= 0o7777 && !text.trim().starts_with('0'))?;
    let is_plausible_as_octal = mode(text).is_ok_and(|octal| is_plausible_mode(octal) && octal & OWNER_READS != 0);
    (decimal == 0o777 || is_plausible_mode(decimal) && !is_plausible_as_octal).then_some(decimal)
}

/// Whether the group has no more permissions than the owner, and others no more than the group.
fn is_plausible_mode(mode: u32) -> bool {
    let (owner, group, others) = (mode >> 6 & 7, mode >> 3 & 7, mode & 7);
    owner & group == group && group & others == others
}

/// Permission bits, always octal: `0755`, `755`, `0o755`.
pub(super) fn mode(text: &str) -> Result<u32, Advice> {
    const FORM: &str = "write permission bits in octal, like 0755 or 1777";
    let digits = text.trim();
    let digits = digits.strip_prefix("0o").unwrap_or(digits);
    if !digits.starts_with(|c: char| c.is_digit(8)) {
        return Err(FORM.to_owned());
    }
    match u32::from_str_radix(digits, 8) {
        Ok(mode) if mode <= 0o7777 => Ok(mode),
        _ => Err(FORM.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use roster_model::units::{bytes, cpus};

    use super::*;

    #[test]
    fn a_duration_is_at_most_a_year() {
        assert_eq!(duration("365d"), Ok(MAX_DURATION));
        assert!(duration("999999h").is_err());
    }

    #[test]
    fn cores_modes_and_integers() {
        assert_eq!(cpus("0.5"), Ok(500_000_000));
        assert_eq!(cpus("2"), Ok(2_000_000_000));
        assert_eq!(cpus("0.000000001"), Ok(1));
        assert!(["", "x", "-1", "1k", "5000", "1e3", "NaN", "inf"].iter().all(|text| cpus(text).is_err()));
        assert_eq!((mode("0755"), mode("755"), mode("0o1777")), (Ok(0o755), Ok(0o755), Ok(0o1777)));
        assert_eq!(
            (decimal_mode("511"), decimal_mode("493"), decimal_mode("1023")),
            (Some(0o777), Some(0o755), Some(0o1777))
        );
        assert!(
            ["0755", "755", "1777", "700", "644", "0", "9999", "x"].iter().all(|text| decimal_mode(text).is_none())
        );
        assert!(["", "8", "99999", "-1", "+7", "rwx"].iter().all(|text| mode(text).is_err()));
        assert_eq!(
            (integer("12"), integer("-3"), integer("0x1f"), integer("0o17")),
            (Some(12), Some(-3), Some(31), Some(15))
        );
        assert!(["", "1.5", "x", "0x-1", "--1", "1 2", "é"].iter().all(|text| integer(text).is_none()));
    }

    #[test]
    fn a_usual_mode_is_read_correctly_in_both_notations() {
        let usual = [0o400, 0o440, 0o444, 0o500, 0o550, 0o555, 0o600, 0o640, 0o644, 0o660, 0o664, 0o666, 0o700, 0o711];
        for bits in usual.into_iter().chain([0o750, 0o755, 0o770, 0o775, 0o777, 0o1777, 0o2775]) {
            assert_eq!(decimal_mode(&bits.to_string()), Some(bits), "{bits:o}");
            assert_eq!(decimal_mode(&format!("{bits:o}")), None, "{bits:o}");
        }
    }

    proptest! {

        #[test]
        fn no_text_makes_them_panic(text in "([0-9.]|[a-z]|µ| |-){0,50}") {
            let _ = (duration(&text), bytes(&text), cpus(&text), mode(&text), integer(&text));
        }
    }
}
