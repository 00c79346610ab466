//! Names, sizes and times as text.

use jiff::Timestamp;
use std::borrow::Cow;

/// Replaces control characters, so that the text is safe to print on a terminal.
pub fn plain(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { '?' } else { c })
        .collect()
}

/// Puts `'` before text that a spreadsheet would run as a formula. Escaping the apostrophe too keeps texts distinct.
pub(crate) fn spreadsheet_text(mut text: Cow<'_, str>) -> Cow<'_, str> {
    if text.starts_with(['=', '+', '-', '@', '\t', '\r', '\'']) {
        text.to_mut().insert(0, '\'');
    }
    text
}

/// Formats a size: 1.5 GiB.
pub fn size(bytes: u64) -> String {
    human(bytes, &["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"], " ")
}

/// A number of bytes as `ls -h` and `du -h` show it: 1.5G.
pub fn short_size(bytes: u64) -> String {
    human(bytes, &["", "K", "M", "G", "T", "P", "E"], "")
}

fn human(bytes: u64, units: &[&str], gap: &str) -> String {
    #[allow(clippy::cast_precision_loss)] // One digit behind the point is shown.
    let mut number = bytes as f64;
    let mut units = units.iter();
    let mut unit = units.next().copied().unwrap_or_default();
    if bytes < 1024 {
        return format!("{bytes}{gap}{unit}").trim_end().to_owned();
    }
    while number >= 1023.95 {
        let Some(next) = units.next() else { break };
        number /= 1024.0;
        unit = next;
    }
    format!("{number:.1}{gap}{unit}")
}

/// A time in UTC: 2026-01-31 23:59:59.
pub fn time(ns: i64) -> String {
    let seconds = ns.div_euclid(1_000_000_000);
    // Every i64 of nanoseconds is within the range of a timestamp.
    let time = Timestamp::from_second(seconds).unwrap_or_default();
    time.strftime("%F %T").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_one_decimal_place() {
        assert_eq!(size(0), "0 B");
        assert_eq!(size(1023), "1023 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(64 << 20), "64.0 MiB");
        assert_eq!(size((1 << 20) - 1), "1.0 MiB");
        assert_eq!(short_size(12), "12");
        assert_eq!(short_size(10 << 30), "10.0G");
        assert_eq!(size(u64::MAX), "16.0 EiB");
    }

    #[test]
    fn times_are_utc() {
        assert_eq!(time(0), "1970-01-01 00:00:00");
        assert_eq!(time(-1), "1969-12-31 23:59:59");
        assert_eq!(time(951_782_400_000_000_000), "2000-02-29 00:00:00");
        assert_eq!(time(1_767_225_599_999_999_999), "2025-12-31 23:59:59");
        assert_eq!(time(i64::MIN), "1677-09-21 00:12:43");
        assert_eq!(time(i64::MAX), "2262-04-11 23:47:16");
    }

    #[test]
    fn control_characters_are_not_shown() {
        assert_eq!(plain("a\u{1b}[2Jb\n"), "a?[2Jb?");
    }
}
