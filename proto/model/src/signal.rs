//! The names of Linux signals, for programs that check them on any operating system.

/// The names of signal(7), without the `SIG` prefix and the real-time signals.
pub const NAMES: [&str; 33] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "IOT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM",
    "TERM", "STKFLT", "CHLD", "CONT", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO",
    "POLL", "PWR", "SYS", "STOP",
];
/// SIGRTMAX.
pub const LAST: u32 = 64;
/// In the C library's numbering, SIGRTMIN+30 is SIGRTMAX.
const LAST_OFFSET: u32 = 30;

/// Accepts a number, a name with or without SIG, or a real-time signal as SIGRTMIN+n or SIGRTMAX-n.
pub fn is_signal(text: &str) -> bool {
    if let Ok(number) = text.parse::<u32>() {
        return (1..=LAST).contains(&number);
    }
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let offset = name.strip_prefix("RTMIN+").or_else(|| name.strip_prefix("RTMAX-"));
    NAMES.contains(&name)
        || matches!(name, "RTMIN" | "RTMAX")
        || offset.and_then(|offset| offset.parse::<u32>().ok()).is_some_and(|offset| offset <= LAST_OFFSET)
}
