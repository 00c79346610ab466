//! Text that users save or type. Editors and shells on Windows add byte order marks and carriage returns, and
//! PowerShell saves redirected output as UTF-16.

use std::ffi::{OsStr, OsString};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

const BOM: char = '\u{feff}';

/// Decodes UTF-8, or UTF-16 that starts with a byte order mark, and drops that mark. Lines end in LF or CRLF
/// afterward.
///
/// # Errors
/// The bytes are in neither encoding.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks();
        let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
        text.ok_or_else(|| "invalid UTF-16".to_owned())
    };
    let text = match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => str::from_utf8(bytes)
            .map(str::to_owned)
            .map_err(|why| format!("invalid UTF-8 at byte {}", why.valid_up_to())),
    };
    let invalid = |why| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{why}; save the text as UTF-8"),
        )
    };
    let text = text.map_err(invalid)?;
    let text = text.trim_start_matches(BOM);
    // Otherwise a comment would extend to the end of a file whose lines end in CR alone.
    Ok(match text.contains('\n') {
        true => text.to_owned(),
        false => text.replace('\r', "\n"),
    })
}

/// Reads a file of at most 1 MiB, such as a configuration, and [decodes](decode) it.
///
/// # Errors
/// It cannot be read, is too large, or is not text.
pub fn read(path: &Path) -> io::Result<String> {
    read_from(std::fs::File::open(path)?, 1)
}

/// Like [`read`], for a source of at most `max_mib` MiB. A device such as `/dev/zero` never ends.
///
/// # Errors
/// As [`read`].
pub fn read_from(source: impl Read, max_mib: u64) -> io::Result<String> {
    let (mut bytes, max) = (Vec::new(), max_mib << 20);
    if source.take(max + 1).read_to_end(&mut bytes)? as u64 > max {
        let why = format!("it exceeds the limit of {max_mib} MiB; check that it is the right file");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    decode(&bytes)
}

/// A single value without the white space and byte order mark around it, which `$(cat FILE)` passes on.
#[must_use]
pub fn trim(value: &str) -> &str {
    value.trim_matches(|c: char| c.is_whitespace() || c == BOM)
}

/// An environment variable, without the carriage return that a file with CRLF line ends leaves in it.
#[must_use]
pub fn variable(name: &str) -> Option<OsString> {
    let value = std::env::var_os(name)?;
    let bytes = value.as_bytes();
    Some(OsStr::from_bytes(bytes.strip_suffix(b"\r").unwrap_or(bytes)).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_source_is_refused() {
        assert_eq!(
            read_from(io::repeat(b'a').take(1 << 20), 1).unwrap().len(),
            1 << 20
        );
        let error = read_from(io::repeat(b'a'), 1).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        for bytes in [
            &b"\xc3\xa9"[..],
            b"\xef\xbb\xbf\xc3\xa9",
            b"\xff\xfe\xe9\0",
            b"\xfe\xff\0\xe9",
        ] {
            assert_eq!(decode(bytes).unwrap(), "\u{e9}");
        }
        assert_eq!(decode(b"a\rb\r").unwrap(), "a\nb\n");
        assert!(decode(b"\xff\xfea").is_err());
        let latin1 = decode(b"caf\xe9").unwrap_err().to_string();
        assert_eq!(latin1, "invalid UTF-8 at byte 3; save the text as UTF-8");
    }
}
