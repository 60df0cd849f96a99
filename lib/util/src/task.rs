//! Runs blocking work and competing attempts from async code.

use std::{
    panic::resume_unwind,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{task::JoinHandle, time::sleep};
use tracing::Span;

/// Runs `work` on a blocking thread, in the current tracing span. It starts when the future is first polled, and
/// dropping the future does not stop it.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    start_blocking(work).await
}

/// Like [`blocking`], but starts at once, for work that runs beside its caller or whose result is not awaited.
#[expect(clippy::disallowed_methods, reason = "all other code uses this function")]
pub fn start_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    let span = Span::current();
    Blocking(Some(tokio::task::spawn_blocking(move || span.in_scope(work))))
}

/// Runs `work` on this thread, so that it can borrow. Other futures of the same task do not run meanwhile. Panics on a
/// single-threaded runtime.
#[expect(clippy::disallowed_methods, reason = "all other code uses this function")]
pub fn blocking_in_place<T>(work: impl FnOnce() -> T) -> T {
    tokio::task::block_in_place(work)
}

/// The result of work on a blocking thread. A panic of the work continues in the task that awaits this.
#[derive(Debug)]
pub struct Blocking<T>(Option<JoinHandle<T>>);

impl<T> Future for Blocking<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let Some(thread) = &mut self.0 else { return Poll::Pending };
        let result = ready!(Pin::new(thread).poll(context));
        self.0 = None;
        match result {
            Ok(value) => Poll::Ready(value),
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            // Only a runtime that shuts down cancels the work, and it drops this future next.
            Err(_) => Poll::Pending,
        }
    }
}

/// The first success among `attempts`, or all errors in the order of the attempts. Each attempt comes with its head
/// start: the next one begins after that time, or as soon as an attempt fails.
pub async fn staggered<T, E>(
    attempts: impl IntoIterator<Item = (Duration, impl Future<Output = Result<T, E>>)>,
) -> Result<T, Vec<E>> {
    let mut waiting = attempts.into_iter().enumerate();
    let (mut running, mut errors) = (FuturesUnordered::new(), Vec::new());
    loop {
        let head_start = waiting.next().map(|(index, (head_start, attempt))| {
            running.push(async move { (index, attempt.await) });
            head_start
        });
        tokio::select! {
            ended = running.next() => match ended {
                Some((_, Ok(value))) => return Ok(value),
                Some((index, Err(error))) => errors.push((index, error)),
                None => break,
            },
            () = sleep(head_start.unwrap_or_default()), if head_start.is_some() => {}
        }
    }
    errors.sort_unstable_by_key(|(index, _)| *index);
    Err(errors.into_iter().map(|(_, error)| error).collect())
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    /// The result and the simulated seconds, for attempts with a head start of 10 s that each take the given seconds.
    async fn race(attempts: &[(u64, Result<char, char>)]) -> (Result<char, Vec<char>>, u64) {
        let began = Instant::now();
        let attempts = attempts.iter().map(|&(seconds, result)| {
            (Duration::from_secs(10), async move {
                sleep(Duration::from_secs(seconds)).await;
                result
            })
        });
        (staggered(attempts).await, began.elapsed().as_secs())
    }

    #[tokio::test]
    async fn started_work_runs_without_being_polled() {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        drop(start_blocking(move || sender.send(7)));
        assert_eq!(receiver.await, Ok(7));
    }

    #[tokio::test]
    #[should_panic = "in the work"]
    async fn a_panic_continues_in_the_caller() {
        blocking(|| panic!("in the work")).await
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_waits_for_the_head_start_or_a_failure() {
        assert_eq!(race(&[(9, Ok('a')), (0, Ok('b'))]).await, (Ok('a'), 9));
        assert_eq!(race(&[(60, Ok('a')), (1, Ok('b'))]).await, (Ok('b'), 11));
        assert_eq!(race(&[(2, Err('a')), (1, Ok('b'))]).await, (Ok('b'), 3));
        assert_eq!(race(&[(60, Err('a')), (1, Err('b'))]).await, (Err(vec!['a', 'b']), 60));
        assert_eq!(race(&[]).await, (Err(Vec::new()), 0));
    }
}
