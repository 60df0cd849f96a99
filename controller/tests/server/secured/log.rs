//! Captures the warnings that this process's controllers log.

use std::{
    io,
    sync::{Mutex, Once, PoisonError},
};

use tracing::Level;

use super::poll_delay;
use crate::harness::within;

static CAPTURED: Mutex<String> = Mutex::new(String::new());

struct LogCapture;

impl io::Write for LogCapture {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        CAPTURED.lock().unwrap_or_else(PoisonError::into_inner).push_str(&String::from_utf8_lossy(text));
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts capturing. The lines of all tests are mixed, so tests use distinct names.
pub(super) fn listen() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let log =
            tracing_subscriber::fmt().with_max_level(Level::WARN).with_ansi(false).with_writer(|| LogCapture).finish();
        tracing::subscriber::set_global_default(log).expect("nobody else listens");
    });
}

/// Waits for one line with all of the words.
pub(crate) async fn logged(words: &[&str]) {
    let heard = || {
        let heard = CAPTURED.lock().unwrap_or_else(PoisonError::into_inner);
        heard.lines().any(|line| words.iter().all(|word| line.contains(word)))
    };
    let logged = async {
        while !heard() {
            poll_delay().await;
        }
    };
    within(&format!("a line of the log with {words:?}"), logged).await;
}
