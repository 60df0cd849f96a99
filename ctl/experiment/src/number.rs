//! Formats numbers for display, with only the significant digits.

/// Requests per second: `2,310`, `84.5`, `3.25`.
pub(crate) fn rate(value: f64) -> String {
    let digits = match value.abs() {
        100.0.. => 0,
        10.0.. => 1,
        _ => 2,
    };
    grouped(&trimmed(value, digits))
}

/// Like [`rate`], but with three significant digits below 1 too: `0.00412`.
pub(crate) fn significant(value: f64) -> String {
    if value.abs() >= 1.0 {
        rate(value)
    } else {
        trimmed(value, (2.0 - value.abs().log10().floor()).min(15.0) as usize)
    }
}

pub(crate) fn count(value: u64) -> String {
    grouped(&value.to_string())
}

/// Microseconds as `850 µs`, `12.3 ms`, `1.25 s`.
pub(crate) fn time(micros: f64) -> String {
    let (value, unit) = match micros {
        ..999.5 => (micros, "µs"),
        ..999_500.0 => (micros / 1e3, "ms"),
        _ => (micros / 1e6, "s"),
    };
    let digits = match value {
        100.0.. => 0,
        10.0.. => 1,
        _ => 2,
    };
    format!("{} {unit}", grouped(&trimmed(value, digits)))
}

/// A ratio: `1.08`, `2.44`, `12.2`.
pub(crate) fn times(value: f64) -> String {
    if value.is_infinite() {
        return "∞".to_owned();
    }
    let digits = match value {
        100.0.. => 0,
        10.0.. => 1,
        ..0.1 => return significant(value),
        _ => 2,
    };
    trimmed(value, digits)
}

/// A fraction as a percentage, without the percent sign: `99.9`, `0.1`.
pub(crate) fn percent(share: f64) -> String {
    trimmed(share * 100.0, 2)
}

/// `512 KiB`, `12.3 MiB`, `1.25 GiB`.
pub(crate) fn bytes(value: f64) -> String {
    let units = [(1024.0 * 1024.0 * 1024.0, "GiB"), (1024.0 * 1024.0, "MiB")];
    let (size, unit) = units.into_iter().find(|(size, _)| value >= *size).unwrap_or((1024.0, "KiB"));
    format!("{} {unit}", rate(value / size))
}

/// A fraction in whole percent: `98 %`.
pub(crate) fn share(fraction: f64) -> String {
    format!("{:.0} %", fraction * 100.0)
}

/// `1 node`, `4 nodes`
pub(crate) fn counted(count: impl Into<u64>, noun: &str) -> String {
    let count = count.into();
    format!("{} {noun}{}", self::count(count), if count == 1 { "" } else { "s" })
}

pub(crate) fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

/// `1`, `1 and 2`, `1, 2 and 4`
pub(crate) fn listed(items: &[String]) -> String {
    match items {
        [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => items.concat(),
    }
}

fn trimmed(value: f64, digits: usize) -> String {
    let text = format!("{value:.digits$}");
    if digits == 0 { text } else { text.trim_end_matches('0').trim_end_matches('.').to_owned() }
}

fn grouped(text: &str) -> String {
    let whole = text.find('.').unwrap_or(text.len());
    let mut out = String::with_capacity(text.len() + 4);
    for (at, c) in text.char_indices() {
        if at > 0 && at < whole && (whole - at).is_multiple_of(3) && !out.ends_with('-') {
            out.push(',');
        }
        out.push(c);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_significant_digits_are_shown() {
        for (value, text) in
            [(0.0, "0"), (3.254, "3.25"), (84.46, "84.5"), (100.0, "100"), (2310.4, "2,310"), (1234567.0, "1,234,567")]
        {
            assert_eq!(rate(value), text);
        }
        for (micros, text) in
            [(850.0, "850 µs"), (999.7, "1 ms"), (12_340.0, "12.3 ms"), (999_900.0, "1 s"), (12_000_000.0, "12 s")]
        {
            assert_eq!(time(micros), text);
        }
        assert_eq!((times(1.084), times(2.44), times(12.2)), ("1.08".into(), "2.44".into(), "12.2".into()));
        assert_eq!((percent(0.001), percent(0.5)), ("0.1".into(), "50".into()));
        assert_eq!(count(1000), "1,000");
    }
}
