//! Waiting for a condition, with a deadline.

use anyhow::{Result, bail};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// The minimum polling interval.
const PAUSE: Duration = Duration::from_millis(20);
/// The maximum polling interval.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Retries `ask` until it succeeds. `what` names the condition in the error.
///
/// # Errors
/// The deadline passes. The error includes the last failure.
pub fn eventually<T>(
    deadline: Duration,
    what: &str,
    mut ask: impl FnMut() -> Result<T>,
) -> Result<T> {
    let start = Instant::now();
    loop {
        let attempt = Instant::now();
        match ask() {
            Ok(answer) => return Ok(answer),
            Err(why) if start.elapsed() >= deadline => {
                bail!("{what}: timed out after {deadline:?}: {why:#}")
            }
            // Poll expensive conditions less often, so that they do not starve the process being waited for.
            Err(_) => thread::sleep((attempt.elapsed() * 4).clamp(PAUSE, MAX_PAUSE)),
        }
    }
}

/// Runs an operation that may hang, such as a system call on a mount, on a separate thread.
///
/// # Errors
/// The operation fails, or the deadline passes, in which case the thread is leaked.
pub fn within<T: Send + 'static>(
    deadline: Duration,
    what: &str,
    act: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (sender, done) = mpsc::channel();
    thread::spawn(move || {
        // The receiver is gone after a timeout.
        let _ = sender.send(act());
    });
    match done.recv_timeout(deadline) {
        Ok(result) => result,
        Err(_) => bail!("{what}: timed out after {deadline:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_names_the_awaited_condition() {
        let error =
            eventually::<()>(Duration::ZERO, "the sun", || bail!("it is dark")).unwrap_err();
        assert_eq!(
            error.to_string(),
            "the sun: timed out after 0ns: it is dark"
        );
        let mut tries = 0;
        let answer = eventually(Duration::from_secs(10), "three", || {
            tries += 1;
            if tries == 3 {
                Ok(tries)
            } else {
                bail!("{tries}")
            }
        });
        assert_eq!(answer.unwrap(), 3);
    }
}
