//! Durations, sizes and CPU counts: the one parser for each, and their display forms.
//!
//! The main notations are Compose's: `1m30s` and `1.5h`, and sizes in which every unit is a power of 1024, `kb` as well
//! as `k`. Parsing uses integers, so only fractions of a nanosecond, a byte or a nano-CPU are rounded. Each error says
//! what to write instead.

use std::{fmt, time::Duration};

/// Formats a byte count in the largest binary unit that fits.
#[derive(Clone, Copy, Debug)]
pub struct Bytes(pub u64);

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
        let mut unit = 0;
        let mut value = self.0 as f64;
        while value >= 1024.0 && unit + 1 < UNITS.len() {
            value /= 1024.0;
            unit += 1;
        }
        let text = if value.fract().abs() < 0.05 || unit == 0 {
            format!("{value:.0} {}", UNITS[unit])
        } else {
            format!("{value:.1} {}", UNITS[unit])
        };
        f.pad(&text)
    }
}

/// Formats billionths of a core as cores.
#[derive(Clone, Copy, Debug)]
pub struct Cpus(pub u64);

impl fmt::Display for Cpus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{:.3}", self.0 as f64 / 1e9);
        f.pad(text.trim_end_matches('0').trim_end_matches('.'))
    }
}

/// Formats a duration for users: `850ms`, `4.2s`, `3m10s`, `2h5m`, `3d4h`.
#[derive(Clone, Copy, Debug)]
pub struct HumanDuration(pub Duration);

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.as_secs();
        let text = match seconds {
            0 => format!("{}ms", self.0.as_millis()),
            1..=9 => format!("{:.1}s", self.0.as_secs_f64()),
            10..=59 => format!("{seconds}s"),
            60..=3599 => format!("{}m{}s", seconds / 60, seconds % 60),
            3600..=86399 => format!("{}h{}m", seconds / 3600, seconds % 3600 / 60),
            _ => format!("{}d{}h", seconds / 86400, seconds % 86400 / 3600),
        };
        f.pad(&text)
    }
}

/// More cores than a machine has.
const MAX_CPUS: u64 = 4096;

const NANO: u128 = 1_000_000_000;

/// The spellings of each unit in lower case, and its length in nanoseconds.
const DURATION_UNITS: [(&[&str], u128); 8] = [
    (&["ns", "nsec", "nsecs", "nanosecond", "nanoseconds"], 1),
    (&["us", "µs", "usec", "usecs", "microsecond", "microseconds"], 1_000),
    (&["ms", "msec", "msecs", "millisecond", "milliseconds"], 1_000_000),
    (&["s", "sec", "secs", "second", "seconds"], NANO),
    (&["m", "min", "mins", "minute", "minutes"], 60 * NANO),
    (&["h", "hr", "hrs", "hour", "hours"], 3600 * NANO),
    (&["d", "day", "days"], 24 * 3600 * NANO),
    (&["w", "wk", "wks", "week", "weeks"], 7 * 24 * 3600 * NANO),
];

/// Parses `1m30s`, `1H`, `30min`, `1 hour` and ISO 8601 (`PT5M`).
pub fn duration(text: &str) -> Result<Duration, String> {
    const FORM: &str = "write a duration like 1m30s, 500ms or 2h (units: us, ms, s, m, h, d, w)";
    let text = text.trim();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    match decimal(text, NANO) {
        Some((_, "")) => return Err(format!("a duration needs a unit: {text}s for seconds, {text}m for minutes")),
        // Grafana and other tools write `1M` for a month.
        Some((_, unit)) if unit.trim_start() == "M" => {
            return Err("`M` could mean minutes or months: write minutes like 5m, and months in days like 30d".into());
        }
        _ => {}
    }
    let other_notation = || u128::try_from(text.parse::<jiff::SignedDuration>().ok()?.as_nanos()).ok();
    let nanos = sum_of_units(text).or_else(other_notation).ok_or(FORM)?;
    u64::try_from(nanos).map(Duration::from_nanos).map_err(|_| "write a shorter duration".to_owned())
}

/// The nanoseconds in one or more pairs of a number and a unit.
fn sum_of_units(mut rest: &str) -> Option<u128> {
    let is_of_number = |c: char| c.is_ascii_digit() || c == '.';
    let mut total = 0u128;
    loop {
        let (number, after) = rest.split_at(rest.find(|c| !is_of_number(c))?);
        let (unit, next) = after.split_at(after.find(is_of_number).unwrap_or(after.len()));
        let unit = unit.trim().to_ascii_lowercase();
        let (_, scale) = DURATION_UNITS.iter().find(|(spellings, _)| spellings.contains(&unit.as_str()))?;
        total = total.saturating_add(decimal(number, *scale)?.0);
        if next.is_empty() {
            return Some(total);
        }
        rest = next;
    }
}

pub fn bytes(text: &str) -> Result<u64, String> {
    const FORM: &str = "write a size like 512m, 1.5g or 1048576 (units: b, k, m, g, kb, mb, gb)";
    let text = text.trim();
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.').len();
    let unit = text[digits..].trim_start().to_ascii_lowercase();
    let scale: u128 = match unit.as_str() {
        "" | "b" => 1,
        "k" | "kb" | "kib" => 1 << 10,
        "m" | "mb" | "mib" => 1 << 20,
        "g" | "gb" | "gib" => 1 << 30,
        "t" | "tb" | "tib" => 1 << 40,
        _ => return Err(FORM.to_owned()),
    };
    let (value, _) = decimal(&text[..digits], scale).ok_or(FORM)?;
    match i64::try_from(value) {
        Ok(value) => Ok(value.unsigned_abs()),
        Err(_) => Err("write a size below 8388608t".to_owned()),
    }
}

/// Parses a number of cores into nano-CPUs (billionths of a core).
pub fn cpus(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let value = decimal(text, NANO).filter(|(_, rest)| rest.is_empty()).map(|(value, _)| value);
    let value = value.ok_or("write a number of cores like 0.5 or 2")?;
    match u64::try_from(value) {
        Ok(value) if value <= MAX_CPUS * 1_000_000_000 => Ok(value),
        _ => Err(format!("write at most {MAX_CPUS} cores")),
    }
}

/// Parses a leading decimal number. Returns it multiplied by `scale` and truncated, with the remaining text, or `None`
/// if there is no number.
fn decimal(text: &str, scale: u128) -> Option<(u128, &str)> {
    let whole_end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (whole, rest) = text.split_at(whole_end);
    let (fraction, rest) = match rest.strip_prefix('.') {
        Some(after) => after.split_at(after.find(|c: char| !c.is_ascii_digit()).unwrap_or(after.len())),
        None => ("", rest),
    };
    if (whole.is_empty() && fraction.is_empty()) || whole.len() > 20 || rest.starts_with('.') {
        return None;
    }
    let whole = if whole.is_empty() { 0 } else { whole.parse::<u128>().ok()?.checked_mul(scale)? };
    let digits = &fraction[..fraction.len().min(15)];
    let part = if digits.is_empty() { 0 } else { digits.parse::<u128>().ok()?.checked_mul(scale)? };
    let value = whole.checked_add(part / 10u128.pow(u32::try_from(digits.len()).ok()?))?;
    Some((value, rest))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations() {
        let cases = [
            ("0", 0),
            ("1us", 1_000),
            ("10ms", 10_000_000),
            ("1.5s", 1_500_000_000),
            (".5s", 500_000_000),
            ("1m30s", 90_000_000_000),
            ("1h1m1s1ms", 3_661_001_000_000),
            ("1d", 86_400_000_000_000),
        ];
        for (text, nanos) in cases {
            assert_eq!(duration(text), Ok(Duration::from_nanos(nanos)), "{text}");
        }
        for text in [
            "",
            "5",
            "s",
            "5x",
            "-1s",
            "1s2",
            "1..5s",
            "1 2s",
            "1M",
            "1 month",
            "soon",
            "9999999h",
            "99999999999999999999999s",
        ] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes() {
        let cases = [
            ("0", 0),
            ("1048576", 1 << 20),
            ("10b", 10),
            ("1k", 1 << 10),
            ("1KB", 1 << 10),
            ("64m", 64 << 20),
            ("64 mb", 64 << 20),
            ("1.5m", 3 << 19),
            ("2g", 2 << 30),
            ("0.1k", 102),
            ("1GiB", 1 << 30),
        ];
        for (text, want) in cases {
            assert_eq!(bytes(text), Ok(want), "{text}");
        }
        for text in ["", "m", "-1", "1x", "1e3", "9999999999t", "1.2.3m"] {
            assert!(bytes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_may_have_capitals_words_and_spaces() {
        let cases = [
            ("1H", 3600),
            ("1H30M", 5400),
            ("30min", 1800),
            ("1 hour", 3600),
            ("1.5 Hours", 5400),
            ("2 days 1 hr", 176_400),
            ("1 week", 604_800),
            ("1h 30m", 5400),
            ("1h, 30m", 5400),
            ("PT5M", 300),
        ];
        for (text, seconds) in cases {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
    }

    proptest! {
        #[test]
        fn whole_units_are_exact(count in 0u64..1_000_000) {
            prop_assert_eq!(bytes(&format!("{count}k")), Ok(count << 10));
            prop_assert_eq!(duration(&format!("{count}ms")), Ok(Duration::from_millis(count)));
        }
    }
}
