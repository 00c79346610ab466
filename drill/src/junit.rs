//! The outcome of a drill as JUnit XML, with a test case for each pass condition.

use std::time::Duration;

/// A pass condition.
#[derive(Clone, Debug)]
pub struct Check {
    pub(crate) name: &'static str,
    pub(crate) outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed,
    Failed(String),
    Skipped(&'static str),
}

impl Check {
    /// A condition that holds unless there is a `failure`.
    pub fn new(name: &'static str, failure: Option<String>) -> Check {
        let outcome = failure.map_or(Outcome::Passed, Outcome::Failed);
        Check { name, outcome }
    }

    /// Whether it fails the drill.
    pub fn has_failed(&self) -> bool {
        matches!(self.outcome, Outcome::Failed(_))
    }
}

/// A document with one test suite.
pub fn document(scenario: &str, time: Duration, checks: &[Check]) -> String {
    let suite = escape(&format!("boomfs.drill.{scenario}"));
    let is_skipped = |check: &&Check| matches!(check.outcome, Outcome::Skipped(_));
    let mut xml = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n\
         <testsuite name=\"{suite}\" tests=\"{}\" failures=\"{}\" errors=\"0\" skipped=\"{}\" time=\"{:.3}\">\n",
        checks.len(),
        checks.iter().filter(|check| check.has_failed()).count(),
        checks.iter().filter(is_skipped).count(),
        time.as_secs_f64()
    );
    for Check { name, outcome } in checks {
        let detail = match outcome {
            Outcome::Passed => String::new(),
            Outcome::Skipped(why) => format!("<skipped message=\"{why}\"/>"),
            Outcome::Failed(why) => {
                let summary = escape(why.lines().next().unwrap_or_default());
                format!("<failure message=\"{summary}\">{}</failure>", escape(why))
            }
        };
        xml += &format!("<testcase classname=\"{suite}\" name=\"{name}\">{detail}</testcase>\n");
    }
    xml + "</testsuite>\n</testsuites>\n"
}

/// Text as the contents or an attribute of an XML or HTML element. XML cannot represent most control characters.
pub(crate) fn escape(text: &str) -> String {
    let is_invalid =
        |c: char| matches!(c, '\0'..='\x08' | '\x0b'..='\x1f' | '\u{fffe}' | '\u{ffff}');
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace(is_invalid, "\u{fffd}")
}
