use super::*;

fn at(text: &str) -> Timestamp {
    let moment: jiff::Timestamp = text.parse().expect("a moment");
    Timestamp(u64::try_from(moment.as_microsecond()).expect("after 1970"))
}

/// Returns the next `count` run times after `from`.
fn runs(cron: &str, zone: &str, from: &str, count: usize) -> Vec<String> {
    let times = Schedule { time_zone: zone.to_owned(), ..Schedule::of(cron) }.times().expect("a good schedule");
    let mut last = at(from);
    let next = |_| {
        last = times.next(last).expect("there is a next one");
        last.to_string().replace(":00.000000Z", "Z")
    };
    (0..count).map(next).collect()
}

#[test]
fn cron_expressions_are_parsed() {
    for (cron, expected) in [
        ("0 3 * * *", ["2026-01-31T03:00Z", "2026-02-01T03:00Z"]),
        ("@daily", ["2026-01-31T00:00Z", "2026-02-01T00:00Z"]),
        ("*/15 8-17 * * mon-thu", ["2026-02-02T08:00Z", "2026-02-02T08:15Z"]),
        ("30 6 1,15 JAN,jul *", ["2026-07-01T06:30Z", "2026-07-15T06:30Z"]),
        ("0 0 L * *", ["2026-01-31T00:00Z", "2026-02-28T00:00Z"]),
        // As in cron, either day field may match.
        ("0 12 1 * SUN", ["2026-02-01T12:00Z", "2026-02-08T12:00Z"]),
        // Stored schedules keep this meaning; `+` gives that of crontab.
        ("0 3 */2 * MON", ["2026-01-31T03:00Z", "2026-02-01T03:00Z"]),
        ("0 3 */2 * +MON", ["2026-02-09T03:00Z", "2026-02-23T03:00Z"]),
        ("0 0 29 2 *", ["2028-02-29T00:00Z", "2032-02-29T00:00Z"]),
    ] {
        assert_eq!(runs(cron, "UTC", "2026-01-30T12:00:00Z", 2), expected, "{cron}");
    }
}

#[test]
fn daylight_saving_changes_neither_skip_nor_repeat_a_run() {
    // Forward on 29 March, from 2 to 3 o'clock; back on 25 October, from 3 to 2.
    let runs = |cron, from| runs(cron, "Europe/Berlin", from, 3);
    let daily = "30 2 * * *";
    assert_eq!(runs(daily, "2026-03-28T00:00:00Z"), ["2026-03-28T01:30Z", "2026-03-29T01:00Z", "2026-03-30T00:30Z"]);
    assert_eq!(runs(daily, "2026-10-24T00:00:00Z"), ["2026-10-24T00:30Z", "2026-10-25T00:30Z", "2026-10-26T01:30Z"]);
    // An hourly job runs in every elapsed hour.
    let hourly = "0 * * * *";
    assert_eq!(runs(hourly, "2026-03-29T00:00:00Z"), ["2026-03-29T01:00Z", "2026-03-29T02:00Z", "2026-03-29T03:00Z"]);
    assert_eq!(runs(hourly, "2026-10-24T23:00:00Z"), ["2026-10-25T00:00Z", "2026-10-25T01:00Z", "2026-10-25T02:00Z"]);
}

#[test]
fn the_last_run_is_found_at_its_own_moment_too() {
    let times = Schedule::of("0 * * * *").times().expect("a good schedule");
    assert_eq!(times.last(at("2026-01-01T05:00:00Z")), Some(at("2026-01-01T05:00:00Z")));
    assert_eq!(times.last(at("2026-01-01T05:59:59.999999Z")), Some(at("2026-01-01T05:00:00Z")));
    assert_eq!(times.next(at("2026-01-01T05:00:00Z")), Some(at("2026-01-01T06:00:00Z")));
}

#[test]
fn what_is_wrong_is_named_with_what_to_write() {
    let reported = |cron: &str| Schedule::of(cron).times().expect_err("it is wrong").to_string();
    let wrong = [
        "",
        "often",
        "0 3 * *",
        "0 0 3 * * *",
        "60 3 * * *",
        "0 24 * * *",
        "0 0 0 * *",
        "0 0 * 13 *",
        "0 0 * * monday",
        "0 0 30 2 *",
        "@fortnightly",
        "@reboot",
        "*/0 * * * *",
        "5-1 * * * *",
    ];
    let mut all: String = wrong.iter().map(|cron| format!("{cron:?}\n  {}\n", reported(cron))).collect();
    let nowhere = Schedule { time_zone: "Europe/Atlantis".to_owned(), ..Schedule::of("@daily") };
    all += &nowhere.times().expect_err("there is no such place").to_string();
    insta::assert_snapshot!(all);
}
