//! File names as Hadoop clients see them.
//!
//! Hadoop cannot represent a colon or invalid UTF-8. Each is shown as a character of Unicode's private use area, which
//! the gateway converts back. A percent escape would not do, because Hive and Spark use those in real names.

/// Stands for a colon, as in Cygwin and WSL.
const COLON: char = '\u{f03a}';
/// A byte from 0x80 on is shown as the character that many places after this one.
const BYTES: u32 = 0xef00;

/// The byte that a character stands for.
fn escaped_byte(character: char) -> Option<u8> {
    match character {
        COLON => Some(b':'),
        _ => u8::try_from(u32::from(character).checked_sub(BYTES)?)
            .ok()
            .filter(|byte| !byte.is_ascii()),
    }
}

/// Converts a name or path for a client. The result is UTF-8.
pub(crate) fn escape(name: Vec<u8>) -> Vec<u8> {
    if name.iter().all(|byte| byte.is_ascii() && *byte != b':') {
        return name;
    }
    let byte = |byte: &u8| char::from_u32(BYTES + u32::from(*byte));
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        for character in chunk.valid().chars() {
            match (character, escaped_byte(character)) {
                (':', _) => text.push(COLON),
                (_, None) => text.push(character),
                // A name that contains one of the substitutes must stay distinct.
                _ => text.extend(character.to_string().as_bytes().iter().filter_map(byte)),
            }
        }
        text.extend(chunk.invalid().iter().filter_map(byte));
    }
    text.into_bytes()
}

/// Like [`escape`], as a string.
pub(crate) fn escape_text(name: Vec<u8>) -> String {
    String::from_utf8_lossy(&escape(name)).into_owned()
}

/// The inverse of [`escape`].
pub(crate) fn unescape(text: &str) -> Vec<u8> {
    if text.is_ascii() {
        return text.into();
    }
    let mut name = Vec::new();
    for character in text.chars() {
        match escaped_byte(character) {
            Some(byte) => name.push(byte),
            None => name.extend(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_hadoop_cannot_represent_is_changed() {
        for name in ["plain", "hour=12%3A00", "caf\u{e9} \u{f0b7}+"] {
            assert_eq!(escape_text(name.into()), name);
        }
        assert_eq!(escape_text(b"12:00\xe9".into()), "12\u{f03a}00\u{efe9}");
    }

    #[test]
    fn every_name_is_reachable_under_its_escape() {
        let bytes = [b'a', b':', 0x80, 0xba, 0xbe, 0xc3, 0xee, 0xef];
        for number in 0..8_usize.pow(5) {
            let name = Vec::from_iter((0..5).map(|place| bytes[number >> (3 * place) & 7]));
            let shown = String::from_utf8(escape(name.clone())).unwrap();
            assert!(!shown.contains(':'));
            assert_eq!(unescape(&shown), name);
        }
    }
}
