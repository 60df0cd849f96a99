//! Runs blocking work and competing attempts from async code.

use std::{future::pending, panic::resume_unwind, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::sleep;
use tracing::Span;

/// Runs `work` on a blocking thread, in the current tracing span. It starts when the future is first polled, and
/// dropping the future does not stop it.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let span = Span::current();
    match tokio::task::spawn_blocking(move || span.in_scope(work)).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // Only a runtime that shuts down cancels the work, and it drops this future next.
        Err(_) => pending().await,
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

    #[tokio::test(start_paused = true)]
    async fn an_attempt_waits_for_the_head_start_or_a_failure() {
        assert_eq!(race(&[(9, Ok('a')), (0, Ok('b'))]).await, (Ok('a'), 9));
        assert_eq!(race(&[(60, Ok('a')), (1, Ok('b'))]).await, (Ok('b'), 11));
        assert_eq!(race(&[(2, Err('a')), (1, Ok('b'))]).await, (Ok('b'), 3));
        assert_eq!(race(&[(60, Err('a')), (1, Err('b'))]).await, (Err(vec!['a', 'b']), 60));
        assert_eq!(race(&[]).await, (Err(Vec::new()), 0));
    }
}
