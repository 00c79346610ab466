//! Lets a subscription to changes resume without a gap. It follows the whole result and keeps a copy, so that after a
//! lost connection it can report the difference.

use boomfs_client::{QueryPage, WarningHandler};
use std::collections::HashMap;

/// The size of a copy.
const MAX_BYTES: usize = 2 << 30;
const BYTES_PER_ROW: usize = 48;

pub(crate) const MAY_HAVE_GAP: &str = "the subscription resumed on a new connection, and changes in between may be missing; `boomfs changes` has no gaps";

/// Rows with their counts, because a page does not say whether it added or removed a row first.
#[derive(Default)]
struct Rows {
    counts: HashMap<Box<str>, i32>,
    bytes: usize,
    is_too_large: bool,
}

impl Rows {
    fn apply(&mut self, page: &QueryPage, max_bytes: usize) {
        let added = page.added.iter().map(|row| (row, 1));
        for (row, sign) in added.chain(page.removed.iter().map(|row| (row, -1))) {
            if self.is_too_large {
                return;
            }
            let count = self.counts.entry(row.as_str().into()).or_default();
            *count += sign;
            if *count == 0 {
                self.counts.remove(row.as_str());
            }
            let bytes = (row.len() + BYTES_PER_ROW).cast_signed();
            self.bytes = self.bytes.saturating_add_signed(sign as isize * bytes);
            if self.bytes > max_bytes {
                (self.counts, self.is_too_large) = (HashMap::new(), true);
            }
        }
    }

    fn without(&self, other: &Rows) -> Vec<String> {
        let own = self
            .counts
            .keys()
            .filter(|row| !other.counts.contains_key(*row));
        let mut rows = Vec::from_iter(own.map(ToString::to_string));
        rows.sort_unstable();
        rows
    }
}

/// Turns the pages of a watched query into those of its changes.
pub(crate) struct Baseline {
    /// The result as of the last page that was passed on.
    reported: Option<Rows>,
    /// The result that is arriving after a start or a new connection.
    loading: Option<Rows>,
    max_bytes: usize,
    warn: WarningHandler,
}

impl Baseline {
    pub(crate) fn new(warn: WarningHandler) -> Baseline {
        Baseline {
            reported: None,
            loading: None,
            max_bytes: MAX_BYTES,
            warn,
        }
    }

    /// The page to pass on, if any.
    pub(crate) fn filter(&mut self, page: QueryPage) -> Option<QueryPage> {
        if page.restarted {
            self.loading = Some(Rows::default());
        }
        let Some(loading) = &mut self.loading else {
            self.reported.as_mut()?.apply(&page, self.max_bytes);
            return Some(page);
        };
        loading.apply(&page, self.max_bytes);
        let new = self.loading.take_if(|_| page.up_to_date)?;
        let (added, removed) = match &self.reported {
            Some(old) if old.is_too_large || new.is_too_large => {
                (self.warn)(MAY_HAVE_GAP.to_owned());
                Default::default()
            }
            Some(old) => (new.without(old), old.without(&new)),
            None => Default::default(),
        };
        self.reported = Some(new);
        Some(QueryPage {
            added,
            removed,
            restarted: true,
            ..page
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Arc, Mutex};

    /// `marks` has `s` for a start and `u` for up to date; each letter of the others is a row.
    fn page(marks: &str, added: &str, removed: &str) -> QueryPage {
        let rows = |letters: &str| letters.chars().map(String::from).collect();
        QueryPage {
            added: rows(added),
            removed: rows(removed),
            restarted: marks.contains('s'),
            up_to_date: marks.contains('u'),
            ..QueryPage::default()
        }
    }

    #[test]
    fn a_new_connection_reports_the_difference() {
        let mut baseline = Baseline::new(Arc::new(|warning| panic!("{warning}")));
        assert_eq!(baseline.filter(page("s", "ab", "")), None);
        assert_eq!(
            baseline.filter(page("u", "c", "")),
            Some(page("su", "", ""))
        );
        // The connection is lost within an update, and again while the result arrives.
        assert_eq!(
            baseline.filter(page("", "dx", "ax")),
            Some(page("", "dx", "ax"))
        );
        assert_eq!(baseline.filter(page("s", "z", "")), None);
        assert_eq!(
            baseline.filter(page("su", "cde", "")),
            Some(page("su", "e", "b"))
        );
    }

    #[test]
    fn a_result_that_is_too_large_gets_a_warning_instead() {
        let warnings = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&warnings);
        let mut baseline = Baseline::new(Arc::new(move |text| seen.lock().unwrap().push(text)));
        baseline.max_bytes = 2 * BYTES_PER_ROW;
        assert_eq!(
            baseline.filter(page("su", "ab", "")),
            Some(page("su", "", ""))
        );
        assert_eq!(
            baseline.filter(page("u", "c", "a")),
            Some(page("u", "c", "a"))
        );
        assert_eq!(
            baseline.filter(page("su", "d", "")),
            Some(page("su", "", ""))
        );
        assert_eq!(*warnings.lock().unwrap(), [MAY_HAVE_GAP]);
    }
}
