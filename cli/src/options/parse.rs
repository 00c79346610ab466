//! Parsers of option values.

use boomfs_io::address;
use boomfs_io::text::trim;
use std::time::Duration;

/// The default NameNode port.
const PORT: &str = "8020";

/// Parses a positive, possibly fractional, number of seconds.
pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    let number: f64 = trim(text)
        .parse()
        .map_err(|_| "must be a number of seconds, such as 30 or 0.5".to_owned())?;
    match Duration::try_from_secs_f64(number) {
        Ok(span) if !span.is_zero() => Ok(span),
        _ => Err("must be a finite number greater than zero".into()),
    }
}

/// Parses a positive duration with units, such as 90s, 1h30m or 7d, or a number of seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let Ok(span) = trim(text).parse::<jiff::Span>() else {
        return seconds(text)
            .map_err(|_| "must be a duration, such as 90s, 30m, 1h or 7d".to_owned());
    };
    let length = span.to_duration(jiff::SpanRelativeTo::days_are_24_hours());
    let length = length.ok().filter(jiff::SignedDuration::is_positive);
    length
        .map(jiff::SignedDuration::unsigned_abs)
        .ok_or_else(|| "must be greater than zero, in weeks or a smaller unit".to_owned())
}

pub(crate) fn duration_ns(text: &str) -> Result<u64, String> {
    let ns = i64::try_from(duration(text)?.as_nanos());
    ns.map(i64::unsigned_abs)
        .map_err(|_| "is too long".to_owned())
}

/// Adds the default port to a NameNode address. The host is not resolved until it is used.
pub(crate) fn namenode(text: &str) -> Result<String, !> {
    let (host, port) = address::split(trim(text));
    Ok(address::join(host, port.unwrap_or(PORT)))
}

/// The address that a DataNode listens on. Without a port, the system picks one.
pub(crate) fn datanode(text: &str) -> Result<String, !> {
    let (host, port) = address::split(trim(text));
    Ok(address::join(host, port.unwrap_or("0")))
}

/// An address whose port has no default.
pub(crate) fn host_and_port(text: &str) -> Result<String, String> {
    match boomfs_io::address::split(text) {
        (host, Some(port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(text.into()),
        _ => Err("must be host:port, such as 127.0.0.1:8420 or 0.0.0.0:8420".into()),
    }
}

/// Parses a host or rack name.
pub(crate) fn name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.chars().any(|c| c.is_whitespace() || c.is_control()) {
        return Err("must be non-empty and contain no whitespace or control characters".into());
    }
    Ok(text.to_owned())
}

/// Parses a number of bytes with an optional unit: 4096, 64K, 64KiB, 1M, 2GiB.
pub(crate) fn bytes(text: &str) -> Result<u64, String> {
    let text = trim(text);
    let digits = text
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let number: u64 = number
        .parse()
        .map_err(|_| "must be a size, such as 4096, 64K or 1MiB".to_owned())?;
    let shift = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        _ => {
            return Err(format!(
                "unknown unit {unit}; use a whole number with K, M, G or T (powers of 1024)"
            ));
        }
    };
    number
        .checked_mul(1 << shift)
        .ok_or_else(|| "must be less than 16 EiB".into())
}

/// Parses a percentage below 100 into a probability.
pub(crate) fn probability(text: &str) -> Result<f64, String> {
    match text.trim_end_matches('%').parse::<f64>() {
        Ok(percent) if (0.0..100.0).contains(&percent) => Ok(percent / 100.0),
        _ => Err("expected a percentage below 100, such as 0.1".to_owned()),
    }
}

/// Parses a block size: a multiple of the checksum chunk, at most 1 GiB.
pub(crate) fn block_size(text: &str) -> Result<u64, String> {
    let size = bytes(text)?;
    let chunk = boomfs_wire::CHUNK as u64;
    if size == 0 || !size.is_multiple_of(chunk) || size > 1 << 30 {
        return Err(format!("must be a multiple of {chunk} and at most 1GiB"));
    }
    Ok(size)
}

/// Parses a log segment size. A segment must hold the largest entry, and a second one is preallocated.
pub(crate) fn log_segment(text: &str) -> Result<u64, String> {
    match bytes(text)? {
        size @ 65_536..=0x4000_0000 => Ok(size),
        _ => Err("must be between 64K and 1G".into()),
    }
}

/// Parses `Size`, `Size:asc`, `Size:desc`, `Size desc` or `-Size` into a column and whether it descends.
pub(crate) fn sort_key(text: &str) -> Result<(String, bool), String> {
    let text = text.trim();
    let (column, descending) = match text.rsplit_once([':', ' ']) {
        Some((column, word)) if word.eq_ignore_ascii_case("desc") => (column, true),
        Some((column, word)) if word.eq_ignore_ascii_case("asc") => (column, false),
        _ => text
            .strip_prefix('-')
            .map_or((text, false), |column| (column, true)),
    };
    if column.is_empty() || column.starts_with('-') {
        return Err("expected a column, such as Size or Size:desc".to_owned());
    }
    Ok((column.trim_end().to_owned(), descending))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namenode_address_gets_the_default_port() {
        let cases = [
            ("nn1", "nn1:8020"),
            ("nn1:9", "nn1:9"),
            ("10.0.0.1", "10.0.0.1:8020"),
            ("::1", "[::1]:8020"),
            ("[::1]:9", "[::1]:9"),
        ];
        for (text, place) in cases {
            assert_eq!(namenode(text).unwrap(), place);
        }
    }

    #[test]
    fn bytes_have_units() {
        assert_eq!(bytes("4096"), Ok(4096));
        assert_eq!(bytes("64K"), Ok(65_536));
        assert_eq!(bytes("1MiB"), Ok(1 << 20));
        assert_eq!(bytes("2g"), Ok(2 << 30));
        assert!(bytes("").is_err());
        assert!(bytes("1x").is_err());
        assert!(bytes("99999999T").is_err());
    }

    #[test]
    fn durations_have_units() {
        for (text, seconds) in [("90", 90), ("90s", 90), ("1h30m", 5400), ("7d", 604_800)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)));
        }
        for text in ["", "0s", "-1h", "1y", "soon"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn seconds_are_above_zero() {
        assert_eq!(seconds("0.5"), Ok(Duration::from_millis(500)));
        assert!(seconds("0").is_err());
        assert!(seconds("-1").is_err());
        assert!(seconds("soon").is_err());
    }
}
