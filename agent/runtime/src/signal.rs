//! Parses signal names, and resets signal state for a new program.

use std::io;

use nix::{
    libc,
    sys::signal::{SigHandler, SigSet, SigmaskHow, Signal, sigprocmask},
};

use crate::sys;

/// Parses `SIGTERM`, `term`, `15` or `RTMIN+3`; `None` if the text is not a signal.
pub fn parse(text: &str) -> Option<i32> {
    if let Ok(number) = text.parse::<i32>() {
        return (1..=libc::SIGRTMAX()).contains(&number).then_some(number);
    }
    let name = text.to_ascii_uppercase();
    let name = match name.strip_prefix("SIG").unwrap_or(&name) {
        // Synonyms that nix does not know.
        "IOT" => "ABRT",
        "POLL" => "IO",
        name => name,
    };
    let realtime = |offset: &str| if offset.is_empty() { Some(0) } else { offset.parse::<i32>().ok() };
    let number = if let Some(offset) = name.strip_prefix("RTMIN") {
        libc::SIGRTMIN() + realtime(offset)?
    } else if let Some(offset) = name.strip_prefix("RTMAX") {
        libc::SIGRTMAX() + realtime(offset)?
    } else {
        return format!("SIG{name}").parse::<Signal>().ok().map(|signal| signal as i32);
    };
    (libc::SIGRTMIN()..=libc::SIGRTMAX()).contains(&number).then_some(number)
}

/// The usual termination signals.
const TERMINATING: [Signal; 4] = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM];

/// Makes the calling process exit on the usual termination signals until it executes a program. The kernel does not
/// deliver them to a pid namespace's init unless it has handlers.
pub(crate) fn exit_on_termination_signals() -> io::Result<()> {
    extern "C" fn end(signal: libc::c_int) {
        // SAFETY: async-signal-safe, signal-safety(7).
        unsafe { libc::_exit(128 + signal) }
    }
    for signal in TERMINATING {
        // SAFETY: see above.
        unsafe { nix::sys::signal::signal(signal, SigHandler::Handler(end)) }?;
    }
    Ok(())
}

/// Resets all dispositions and the signal mask. The program would inherit signals that any ancestor ignored or blocked.
pub fn reset() -> io::Result<()> {
    for signal in 1..=libc::SIGRTMAX() {
        sys::set_default_disposition(signal)?;
    }
    sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_read_as_docker_reads_them() {
        let term = Some(libc::SIGTERM);
        assert_eq!([parse("SIGTERM"), parse("term"), parse("15")], [term, term, term]);
        assert_eq!([parse("SIGIOT"), parse("poll")], [Some(libc::SIGABRT), Some(libc::SIGIO)]);
        assert_eq!(parse("RTMIN+3"), Some(libc::SIGRTMIN() + 3));
        assert_eq!(parse("SIGRTMAX-1"), Some(libc::SIGRTMAX() - 1));
        assert_eq!([parse("0"), parse("99"), parse("SIGFOO"), parse("RTMIN-1"), parse("")], [None; 5]);
    }
}
