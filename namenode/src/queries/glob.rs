//! Shell patterns as `find -path` reads them: `*`, `?`, `[a-z]`, `[!a-z]` and `\`. A `/` is not special.

use overlog::functions::EvalError;

/// The largest product of the lengths of text and pattern, which bounds the time of a match.
const MAX_WORK: usize = 1 << 22;

/// Whether the whole text matches.
pub(crate) fn matches(mut text: &[u8], mut pattern: &[u8]) -> Result<bool, EvalError> {
    if text.len().saturating_mul(pattern.len()) > MAX_WORK {
        return Err(EvalError(
            "glob: the text and the pattern are too long".to_owned(),
        ));
    }
    // Where to resume if the most recent `*` has to cover one more character.
    let mut resume: Option<(&[u8], &[u8])> = None;
    loop {
        if let Some(rest) = pattern.strip_prefix(b"*") {
            pattern = rest;
            resume = Some((text, pattern));
            continue;
        }
        let Some(c) = take(&mut text) else {
            return Ok(pattern.is_empty());
        };
        let matched = match take(&mut pattern) {
            Some(b"?") => true,
            Some(b"[") => in_class(c, &mut pattern).ok_or_else(unclosed)?,
            Some(b"\\") => take(&mut pattern) == Some(c),
            literal => literal == Some(c),
        };
        if !matched {
            let Some(resume) = &mut resume else {
                return Ok(false);
            };
            take(&mut resume.0);
            (text, pattern) = *resume;
        }
    }
}

fn unclosed() -> EvalError {
    EvalError("glob: the pattern has a [ without a ]; write [[] for the character".to_owned())
}

/// Removes the first UTF-8 character, or one byte that is not part of any.
fn take<'a>(text: &mut &'a [u8]) -> Option<&'a [u8]> {
    let width = text.first()?.leading_ones() as usize;
    let valid = width > 1 && text.get(..width).is_some_and(|c| str::from_utf8(c).is_ok());
    text.split_off(..if valid { width } else { 1 })
}

/// Reads a class from after its `[`. `None` if it is not closed.
fn in_class(c: &[u8], pattern: &mut &[u8]) -> Option<bool> {
    let negated = matches!(pattern.first(), Some(b'!' | b'^'));
    if negated {
        take(pattern);
    }
    let mut found = false;
    loop {
        let low = take(pattern)?;
        let mut high = low;
        if let Some(rest) = pattern
            .strip_prefix(b"-")
            .filter(|rest| !rest.starts_with(b"]"))
        {
            *pattern = rest;
            high = take(pattern)?;
        }
        found |= low <= c && c <= high;
        if let Some(rest) = pattern.strip_prefix(b"]") {
            *pattern = rest;
            return Some(found != negated);
        }
    }
}
