//! Lossless text forms of byte strings, such as file names that are not UTF-8.

use std::fmt::Write;

const MARK: char = char::REPLACEMENT_CHARACTER;

/// The form that query results use: each byte that is not valid UTF-8 becomes U+FFFD and two lowercase hexadecimal
/// digits. A real U+FFFD is escaped as its three bytes, so different inputs stay different.
pub fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text += &chunk
            .valid()
            .replace(MARK, "\u{fffd}ef\u{fffd}bf\u{fffd}bd");
        for byte in chunk.invalid() {
            let _ = write!(text, "{MARK}{byte:02x}");
        }
    }
    text
}

/// The inverse of [`escape`]. A U+FFFD without two hexadecimal digits stands for itself.
pub fn unescape(text: &str) -> Vec<u8> {
    let mut parts = text.split(MARK);
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let escaped = part
            .split_at_checked(2)
            .filter(|(digits, _)| !digits.starts_with('+'))
            .and_then(|(digits, rest)| Some((u8::from_str_radix(digits, 16).ok()?, rest)));
        match escaped {
            Some((byte, rest)) => bytes.extend([byte].into_iter().chain(rest.bytes())),
            None => bytes.extend(format!("{MARK}{part}").bytes()),
        }
    }
    bytes
}

/// A quoted Overlog string literal with exactly these bytes. It contains neither control characters nor U+FFFD.
pub fn literal(bytes: &[u8]) -> String {
    fn hex(bytes: &[u8], text: &mut String) {
        for byte in bytes {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' => text.extend(['\\', c]),
                _ if c.is_control() || c == MARK => {
                    hex(c.encode_utf8(&mut [0; 4]).as_bytes(), &mut text)
                }
                _ => text.push(c),
            }
        }
        hex(chunk.invalid(), &mut text);
    }
    text + "\""
}
