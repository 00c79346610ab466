//! Shares the engine between clients and background runs, which process incremental reports and the rules' timers.
//!
//! A system call needs several runs in turn. Under heavy repair or deletion, each would wait for a long background run.
//! So while clients are active, a long background run is followed by a pause, and the next one also waits for a call in
//! progress. The waits are in proportion to the run, which leaves background work about half of the engine.

/// A background run of at least this length causes waits.
const LONG_RUN_NS: i64 = 5_000_000;

/// A longer run counts as this long.
const LONGEST_RUN_NS: i64 = 50_000_000;

/// How long clients count as active after a request, and a long run is remembered.
const RECENT_NS: i64 = 2_000_000_000;

/// How soon the next request of the same system call usually follows.
const FOLLOW_UP_NS: i64 = 1_000_000;

/// All times are on the monotonic clock.
#[derive(Default)]
pub(super) struct Pacing {
    /// When a client was last heard from or answered.
    client_ns: Option<i64>,
    /// The end and length of the last long background run.
    long_run: (i64, i64),
    pause_until_ns: i64,
    /// When the calls that were in progress since the last background run stop delaying the next.
    deadline_ns: Option<i64>,
    awaits_commit: bool,
    /// Reports have made way for timed work, and go next.
    is_turn_of_reports: bool,
}

impl Pacing {
    /// Background work waits until this time.
    pub(super) fn resume_ns(&self) -> i64 {
        let call_ends_ns = match self.awaits_commit {
            true => i64::MAX,
            false => self.client_ns.map_or(0, |ns| ns + FOLLOW_UP_NS),
        };
        let call_ends_ns = call_ends_ns.min(self.deadline_ns.unwrap_or(0));
        self.pause_until_ns.max(call_ends_ns)
    }

    /// Reports and timed work take turns, because a run with both would be twice as long.
    pub(super) fn admits_reports(&mut self, has_timed_work: bool, now_ns: i64) -> bool {
        if now_ns < self.resume_ns() {
            return false;
        }
        self.is_turn_of_reports = has_timed_work && !self.is_turn_of_reports;
        !self.is_turn_of_reports
    }

    pub(super) fn note_background_run(&mut self, started_ns: i64, ended_ns: i64) {
        let spent_ns = (ended_ns - started_ns).min(LONGEST_RUN_NS);
        let has_clients = self.client_ns.is_some_and(|ns| ended_ns - ns < RECENT_NS);
        self.awaits_commit &= has_clients;
        self.deadline_ns = None;
        if spent_ns >= LONG_RUN_NS {
            self.long_run = (ended_ns, spent_ns);
            if has_clients {
                self.pause_until_ns = ended_ns + spent_ns / 3;
                self.deadline_ns = self.awaits_commit.then_some(ended_ns + spent_ns);
            }
        }
    }

    /// A client waits for a read request, or with `is_command` for a command.
    pub(super) fn note_request(&mut self, is_command: bool, now_ns: i64) {
        self.client_ns = Some(now_ns);
        self.awaits_commit |= is_command;
        let (ended_ns, spent_ns) = self.long_run;
        if now_ns - ended_ns < RECENT_NS {
            self.deadline_ns.get_or_insert(now_ns + spent_ns);
        }
    }

    /// An applied slot had replies.
    pub(super) fn note_commit(&mut self, now_ns: i64) {
        if std::mem::take(&mut self.awaits_commit) {
            self.client_ns = Some(now_ns);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: i64 = 1_000_000;

    #[test]
    fn background_work_never_waits_without_clients_or_after_short_runs() {
        let mut pacing = Pacing::default();
        pacing.note_background_run(0, 30 * MS);
        assert_eq!(pacing.resume_ns(), 0);
        pacing.note_request(true, 5_000 * MS);
        pacing.note_background_run(5_000 * MS, 5_001 * MS);
        pacing.note_request(true, 5_002 * MS);
        assert!(pacing.resume_ns() <= 5_002 * MS);
    }

    #[test]
    fn timers_that_are_always_due_do_not_starve_reports() {
        let mut pacing = Pacing::default();
        let admitted =
            [true, true, true, false, false].map(|timed| pacing.admits_reports(timed, 0));
        assert_eq!(admitted, [false, true, false, true, true]);
    }

    #[test]
    fn a_call_in_progress_extends_the_pause_but_further_calls_do_not() {
        let mut pacing = Pacing::default();
        pacing.note_request(false, 0);
        pacing.note_background_run(0, 12 * MS);
        assert_eq!(pacing.resume_ns(), 16 * MS);
        pacing.note_request(true, 13 * MS);
        assert_eq!(pacing.resume_ns(), 25 * MS);
        pacing.note_commit(18 * MS);
        assert_eq!(pacing.resume_ns(), 19 * MS);
        pacing.note_request(true, 19 * MS);
        assert_eq!(pacing.resume_ns(), 25 * MS);
    }
}
