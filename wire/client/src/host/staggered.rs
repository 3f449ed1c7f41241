//! Staggered attempts, where each starts without waiting for the earlier ones to fail ("Happy Eyeballs", RFC 8305).
//!
//! A connection attempt through a firewall that drops packets takes a long time to fail. The client therefore tries the
//! next address after a short delay, and uses the first connection that succeeds.

use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use super::Host;

/// An attempt, with the delay before the next attempt starts.
pub(crate) type Attempt<F> = (Duration, F);

/// Returns the index and result of the first attempt that succeeds, and drops the others. Each attempt starts when the
/// previous attempt has failed, or when the previous attempt has run for its given delay.
///
/// # Errors
/// Returns the errors of all attempts, in order, if every attempt fails.
pub(crate) async fn staggered<T, E, F: Future<Output = Result<T, E>>>(
    host: &dyn Host,
    attempts: impl IntoIterator<Item = Attempt<F>>,
) -> Result<(usize, T), Vec<E>> {
    let mut waiting = attempts.into_iter().enumerate();
    let mut running: Vec<(usize, Pin<Box<F>>)> = Vec::new();
    let mut failed: Vec<(usize, E)> = Vec::new();
    loop {
        let mut alone = None;
        if let Some((place, (delay, attempt))) = waiting.next() {
            running.push((place, Box::pin(attempt)));
            alone = Some(delay);
        }
        if running.is_empty() {
            failed.sort_unstable_by_key(|(place, _)| *place);
            return Err(failed.into_iter().map(|(_, error)| error).collect());
        }
        let ended = std::future::poll_fn(|cx| {
            for index in 0..running.len() {
                if let Poll::Ready(outcome) = running[index].1.as_mut().poll(cx) {
                    let (place, _) = running.swap_remove(index);
                    return Poll::Ready((place, outcome));
                }
            }
            Poll::Pending
        });
        let ended = match alone {
            Some(delay) => host.within(delay, ended).await,
            None => Some(ended.await),
        };
        match ended {
            Some((place, Ok(success))) => return Ok((place, success)),
            Some((place, Err(error))) => failed.push((place, error)),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;
    use crate::host::Tokio;

    const SOON: Duration = Duration::from_millis(1);
    /// A delay longer than any test may take, so a test that waits for it hangs.
    const NEVER: Duration = Duration::from_hours(1);

    type Outcome = Pin<Box<dyn Future<Output = Result<char, char>>>>;

    fn run(attempts: Vec<Attempt<Outcome>>) -> Result<(usize, char), Vec<char>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(staggered(&*Tokio::host(crate::Security::default()), attempts))
    }

    fn silent() -> Outcome {
        Box::pin(pending())
    }

    fn ends(outcome: Result<char, char>) -> Outcome {
        Box::pin(ready(outcome))
    }

    #[test]
    fn a_silent_attempt_does_not_hold_up_the_next_one() {
        assert_eq!(run(vec![(SOON, silent()), (NEVER, ends(Ok('b')))]), Ok((1, 'b')));
    }

    #[test]
    fn a_failure_starts_the_next_one_at_once_and_the_first_success_ends_it() {
        let attempts = vec![
            (SOON, silent()),
            (NEVER, ends(Err('b'))),
            (NEVER, ends(Ok('c'))),
            (NEVER, ends(Ok('d'))),
        ];
        assert_eq!(run(attempts), Ok((2, 'c')));
    }

    #[test]
    fn an_early_attempt_that_succeeds_late_counts() {
        let slow: Outcome = Box::pin(async {
            tokio::time::sleep(SOON * 5).await;
            Ok('a')
        });
        assert_eq!(run(vec![(SOON, slow), (NEVER, ends(Err('b')))]), Ok((0, 'a')));
    }

    #[test]
    fn all_failures_are_told_in_their_order() {
        let slow: Outcome = Box::pin(async {
            tokio::time::sleep(SOON * 5).await;
            Err('a')
        });
        assert_eq!(run(vec![(SOON, slow), (NEVER, ends(Err('b')))]), Err(vec!['a', 'b']));
        assert_eq!(run(Vec::new()), Err(Vec::new()));
    }
}
