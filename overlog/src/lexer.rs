//! The lexer. It reports and skips invalid input, so it always produces tokens.

use crate::diag::{Diagnostic, code};
use crate::ir::Span;
use std::ops::Range;

#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)] // punctuation is self-explanatory
pub enum Tok {
    /// A name, `_` included.
    Ident(String),
    /// An int, decimal, `0o755` or `4KiB`, up to 2^63 (for `-9223372036854775808`).
    Int(u64),
    /// A number with a unit, in ns.
    Duration(u64),
    Float(f64),
    Str(Vec<u8>),
    /// `0x..`
    Bytes(Vec<u8>),
    LParen,
    RParen,
    LBrace,
    RBrace,
    LBracket,
    RBracket,
    Comma,
    Semi,
    Colon,
    /// `::`
    Path,
    /// `:-`
    If,
    /// `:=`
    Assign,
    PlusEq,
    Plus,
    Minus,
    Star,
    Slash,
    Percent,
    EqEq,
    Eq,
    Ne,
    Not,
    Lt,
    Le,
    Gt,
    Ge,
    And,
    Or,
    Question,
    At,
    Hash,
    /// `|`
    Pipe,
    Dot,
    /// `..`
    Rest,
    Eof,
}

impl Tok {
    /// Describes the token for a diagnostic.
    pub fn describe(&self) -> String {
        match self {
            Tok::Ident(name) => format!("`{name}`"),
            Tok::Int(i) => format!("`{i}`"),
            Tok::Duration(_) => "a duration".to_owned(),
            Tok::Float(x) => format!("`{x:?}`"),
            Tok::Str(_) => "a string".to_owned(),
            Tok::Bytes(_) => "bytes".to_owned(),
            Tok::Eof => "the end of the input".to_owned(),
            other => format!("`{}`", other.punctuation()),
        }
    }

    fn punctuation(&self) -> &'static str {
        PUNCTUATION
            .iter()
            .find(|(_, tok)| tok == self)
            .map_or("", |(text, _)| text)
    }
}

/// Longer tokens must precede their prefixes.
const PUNCTUATION: &[(&str, Tok)] = &[
    ("::", Tok::Path),
    (":-", Tok::If),
    (":=", Tok::Assign),
    ("+=", Tok::PlusEq),
    ("==", Tok::EqEq),
    ("!=", Tok::Ne),
    ("<=", Tok::Le),
    (">=", Tok::Ge),
    ("&&", Tok::And),
    ("||", Tok::Or),
    ("..", Tok::Rest),
    ("(", Tok::LParen),
    (")", Tok::RParen),
    ("{", Tok::LBrace),
    ("}", Tok::RBrace),
    ("[", Tok::LBracket),
    ("]", Tok::RBracket),
    (",", Tok::Comma),
    (";", Tok::Semi),
    (":", Tok::Colon),
    ("+", Tok::Plus),
    ("-", Tok::Minus),
    ("*", Tok::Star),
    ("/", Tok::Slash),
    ("%", Tok::Percent),
    ("=", Tok::Eq),
    ("!", Tok::Not),
    ("<", Tok::Lt),
    (">", Tok::Gt),
    ("?", Tok::Question),
    ("@", Tok::At),
    ("#", Tok::Hash),
    ("|", Tok::Pipe),
    (".", Tok::Dot),
];

fn punctuation_at(rest: &str) -> Option<&'static (&'static str, Tok)> {
    // The first byte rules out most candidates without a call of `memcmp`.
    let first = rest.as_bytes().first();
    let fits = |text: &str| text.as_bytes().first() == first && rest.starts_with(text);
    PUNCTUATION.iter().find(|(text, _)| fits(text))
}

/// A token and its byte range.
#[derive(Clone, Debug)]
pub struct Token {
    pub tok: Tok,
    /// Its byte range in the source.
    pub range: Range<usize>,
    /// Whether it is the first token on its line.
    pub starts_line: bool,
}

/// The magnitude of `i64::MIN`.
const MAX_MAGNITUDE: u64 = 1 << 63;

const UNITS: &str = "duration units are ns, us, ms, s, m, h, d, w and y; \
    size units are B, KB, MB, GB, TB and PB (or KiB, MiB, ...)";

/// Tokenizes a source. The last token is [`Tok::Eof`].
pub fn lex(source: u32, text: &str) -> (Vec<Token>, Vec<Diagnostic>) {
    let mut lexer = Lexer {
        source,
        text,
        at: 0,
        tokens: Vec::new(),
        diags: Vec::new(),
        starts_line: true,
    };
    while lexer.skip_blank() {
        lexer.token();
    }
    lexer.push(Tok::Eof, text.len());
    (lexer.tokens, lexer.diags)
}

/// Warns of integers such as `0644`, which are decimal here but octal in C and the shell.
pub fn leading_zeros(source: u32, text: &str) -> Vec<Diagnostic> {
    let may_have_one = |bytes: &[u8]| matches!(bytes, [a, b'0', b] if !a.is_ascii_alphanumeric() && b.is_ascii_digit());
    if !text.as_bytes().windows(3).any(may_have_one) {
        return Vec::new();
    }
    let warning = |token: Token| {
        let (Tok::Int(value @ 8..), written) = (token.tok, text.get(token.range.clone())?) else {
            return None;
        };
        let digits = written.strip_prefix('0')?;
        u64::from_str_radix(digits, 8).ok()?;
        let range = token.range;
        let message = format!("`{written}` is the decimal number {value}");
        let hint = format!("write 0o{value} for an octal number such as a mode, or else {value}");
        Some(Diagnostic::warning(code::LEADING_ZERO, &Span { source, range }, message).hint(hint))
    };
    lex(source, text)
        .0
        .into_iter()
        .filter_map(warning)
        .collect()
}

struct Lexer<'a> {
    source: u32,
    text: &'a str,
    at: usize,
    tokens: Vec<Token>,
    diags: Vec<Diagnostic>,
    starts_line: bool,
}

impl<'a> Lexer<'a> {
    fn rest(&self) -> &'a str {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn push(&mut self, tok: Tok, start: usize) {
        self.tokens.push(Token {
            tok,
            range: start..self.at,
            starts_line: self.starts_line,
        });
        self.starts_line = false;
    }

    fn error(
        &mut self,
        code: &'static str,
        range: Range<usize>,
        message: impl Into<String>,
        hint: Option<&str>,
    ) {
        let source = self.source;
        let mut diag = Diagnostic::error(code, &Span { source, range }, message);
        diag.hint = hint.map(str::to_owned);
        self.diags.push(diag);
    }

    /// Reports a number that is too large.
    fn overflow(&mut self, range: Range<usize>, number: &str) {
        let message = format!("{number} does not fit in a 64-bit int");
        self.error(code::BAD_NUMBER, range, message, None);
    }

    /// Skips white space and comments; false at the end.
    fn skip_blank(&mut self) -> bool {
        loop {
            let rest = self.rest();
            let Some(c) = rest.chars().next() else {
                return false;
            };
            if c == '\n' {
                self.starts_line = true;
            }
            if c.is_whitespace() {
                self.at += c.len_utf8();
            } else if rest.starts_with("//") {
                self.at += rest.find('\n').unwrap_or(rest.len());
            } else if rest.starts_with("/*") {
                self.block_comment(rest);
            } else {
                return true;
            }
        }
    }

    fn block_comment(&mut self, rest: &str) {
        match rest.get(2..).and_then(|body| body.find("*/")) {
            Some(end) => self.at += end + 4,
            None => {
                let range = self.at..self.at + 2;
                let hint = Some("close it with */");
                self.error(code::OPEN_COMMENT, range, "unterminated comment", hint);
                self.at = self.text.len();
            }
        }
    }

    fn token(&mut self) {
        let start = self.at;
        let rest = self.rest();
        let Some(c) = rest.chars().next() else { return };
        if c.is_ascii_alphabetic() || c == '_' {
            let word = word_at(rest, 0);
            self.at += word.len();
            self.push(Tok::Ident(word.to_owned()), start);
        } else if c.is_ascii_digit() {
            self.number(start, rest);
        } else if c == '"' || c == '\'' {
            self.string(start, rest, c);
        } else if let Some((text, tok)) = punctuation_at(rest) {
            self.at += text.len();
            self.push(tok.clone(), start);
        } else {
            self.at += c.len_utf8();
            let shown = c.escape_default();
            let message = format!("unexpected character `{shown}`");
            self.error(code::BAD_CHAR, start..self.at, message, None);
        }
    }

    fn number(&mut self, start: usize, rest: &str) {
        if rest.starts_with("0x") || rest.starts_with("0X") {
            return self.bytes(start, rest);
        }
        if rest.starts_with("0o") {
            return self.octal(start, rest);
        }
        let digits = digits_at(rest, 0);
        let mut len = digits;
        let mut float = false;
        if rest.get(len..).is_some_and(|r| r.starts_with('.')) && digits_at(rest, len + 1) > 0 {
            len += 1 + digits_at(rest, len + 1);
            float = true;
        }
        if let Some(exponent) = exponent_at(rest, len) {
            len += exponent;
            float = true;
        }
        let text = rest.get(..len).unwrap_or_default();
        let unit = word_at(rest, len);
        self.at += len + unit.len();
        let range = start..self.at;
        if let Some(scale) = unit_bytes(unit) {
            let bytes = match float {
                true => text
                    .parse()
                    .ok()
                    .map(|x: f64| (x * scale as f64).round() as u64),
                false => text.parse().ok().and_then(|n: u64| n.checked_mul(scale)),
            };
            let bytes = bytes.filter(|bytes| *bytes < MAX_MAGNITUDE);
            if bytes.is_none() {
                self.overflow(range, &format!("`{text}{unit}`"));
            }
            return self.push(Tok::Int(bytes.unwrap_or(0)), start);
        }
        if float {
            if !unit.is_empty() {
                let message = format!("invalid number `{text}{unit}`");
                let hint = "a duration must be a whole number of ns, us, ms, s, m, h, d, w or y";
                self.error(code::BAD_UNIT, range, message, Some(hint));
            }
            return self.push(Tok::Float(text.parse().unwrap_or(f64::INFINITY)), start);
        }
        let value = text.parse::<u64>().ok().filter(|v| *v <= MAX_MAGNITUDE);
        let tok = match (value, unit_ns(unit)) {
            (Some(v), _) if unit.is_empty() => Some(Tok::Int(v)),
            (Some(v), Some(ns)) => match v.checked_mul(ns).filter(|v| *v < MAX_MAGNITUDE) {
                Some(v) => Some(Tok::Duration(v)),
                None => {
                    self.overflow(range, &format!("`{text}{unit}` in nanoseconds"));
                    None
                }
            },
            (None, _) => {
                self.overflow(range, &format!("`{text}`"));
                None
            }
            (Some(_), None) => {
                let message = format!("unknown unit `{unit}`");
                self.error(code::BAD_UNIT, range, message, Some(UNITS));
                None
            }
        };
        self.push(tok.unwrap_or(Tok::Int(0)), start);
    }

    fn octal(&mut self, start: usize, rest: &str) {
        let digits = word_at(rest, 2);
        self.at += 2 + digits.len();
        let value = u64::from_str_radix(digits, 8).ok();
        if value.is_none_or(|v| v >= MAX_MAGNITUDE) {
            let message = format!("`0o{digits}` is not a valid 64-bit octal number");
            let hint = "use the digits 0 to 7, as in 0o755";
            self.error(code::BAD_NUMBER, start..self.at, message, Some(hint));
        }
        self.push(Tok::Int(value.unwrap_or(0).min(MAX_MAGNITUDE - 1)), start);
    }

    fn bytes(&mut self, start: usize, rest: &str) {
        let digits = word_at(rest, 2).as_bytes();
        self.at += 2 + digits.len();
        let parsed: Option<Vec<u8>> = digits
            .chunks(2)
            .map(|pair| match pair {
                [hi, lo] => Some(hex_digit(*hi)? << 4 | hex_digit(*lo)?),
                _ => None,
            })
            .collect();
        if parsed.is_none() {
            let message = "a bytes literal must have an even number of hexadecimal digits";
            let hint = "0x starts a bytes literal; write an int in decimal or octal (0o755)";
            self.error(code::BAD_BYTES, start..self.at, message, Some(hint));
        }
        self.push(Tok::Bytes(parsed.unwrap_or_default()), start);
    }

    fn string(&mut self, start: usize, rest: &str, quote: char) {
        let mut out = Vec::new();
        let mut skip_to = 0;
        for (i, c) in rest.char_indices().skip(1) {
            if i < skip_to {
                continue;
            }
            match c {
                c if c == quote => {
                    self.at = start + i + 1;
                    return self.push(Tok::Str(out), start);
                }
                '\n' => {
                    self.at = start + i;
                    return self.open_string(start, out, quote);
                }
                '\\' => {
                    let after = rest.get(i + 1..).unwrap_or_default();
                    match escape(after, &mut out) {
                        Some(len) => skip_to = i + 1 + len,
                        None => {
                            let range = start + i..start + i + 1;
                            let message = "unknown escape sequence";
                            let hint =
                                "the escapes are \\n \\r \\t \\0 \\\\ \\\" \\' \\xHH and \\u{..}";
                            self.error(code::BAD_ESCAPE, range, message, Some(hint));
                            // A quote after the backslash does not close the string.
                            let next = after.chars().next().filter(|c| *c != '\n');
                            skip_to = i + 1 + next.map_or(0, char::len_utf8);
                        }
                    }
                }
                c => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        self.at = self.text.len();
        self.open_string(start, out, quote);
    }

    fn open_string(&mut self, start: usize, out: Vec<u8>, quote: char) {
        let hint = format!("close it with {quote} on the same line; write a newline as \\n");
        let range = start..start + 1;
        self.error(code::OPEN_STRING, range, "unterminated string", Some(&hint));
        self.push(Tok::Str(out), start);
    }
}

/// Decodes the escape after a backslash: its length, or `None`.
fn escape(after: &str, out: &mut Vec<u8>) -> Option<usize> {
    let byte = |out: &mut Vec<u8>, b: u8| {
        out.push(b);
        Some(1)
    };
    match after.chars().next()? {
        'n' => byte(out, b'\n'),
        'r' => byte(out, b'\r'),
        't' => byte(out, b'\t'),
        '0' => byte(out, 0),
        '\\' => byte(out, b'\\'),
        '"' => byte(out, b'"'),
        '\'' => byte(out, b'\''),
        'x' => {
            let digits = after.get(1..3)?.as_bytes();
            out.push(hex_digit(*digits.first()?)? << 4 | hex_digit(*digits.get(1)?)?);
            Some(3)
        }
        'u' => {
            let body = after.get(1..)?.strip_prefix('{')?;
            let end = body.find('}').filter(|end| (1..=6).contains(end))?;
            let c = char::from_u32(u32::from_str_radix(body.get(..end)?, 16).ok()?)?;
            out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
            Some(end + 3)
        }
        _ => None,
    }
}

/// The run of letters, digits and `_` at an offset.
fn word_at(text: &str, at: usize) -> &str {
    let rest = text.get(at..).unwrap_or_default();
    let len = rest
        .find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .unwrap_or(rest.len());
    rest.get(..len).unwrap_or_default()
}

fn digits_at(text: &str, at: usize) -> usize {
    let rest = text.get(at..).unwrap_or_default();
    rest.bytes().take_while(u8::is_ascii_digit).count()
}

/// The length of an exponent such as `e9` or `E-9` at an offset.
fn exponent_at(text: &str, at: usize) -> Option<usize> {
    let rest = text.get(at..)?;
    let tail = rest.strip_prefix(['e', 'E'])?;
    let sign = usize::from(tail.starts_with(['+', '-']));
    let digits = digits_at(tail, sign);
    (digits > 0).then_some(1 + sign + digits)
}

fn hex_digit(b: u8) -> Option<u8> {
    char::from(b)
        .to_digit(16)
        .and_then(|d| u8::try_from(d).ok())
}

/// Size units are powers of 1024. Without the `B` they must be capitals, because `m` is a minute.
fn unit_bytes(unit: &str) -> Option<u64> {
    if unit == "B" {
        return Some(1);
    }
    let (prefix, rest) = unit.split_at_checked(1)?;
    let power = match rest.to_ascii_lowercase().as_str() {
        "" => "KMGTP".find(prefix)?,
        "b" | "ib" => "KMGTP".find(&prefix.to_ascii_uppercase())?,
        _ => return None,
    };
    Some(1024 << (10 * power))
}

fn unit_ns(unit: &str) -> Option<u64> {
    Some(match unit {
        "ns" => 1,
        "us" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        "d" => 86_400_000_000_000,
        "w" => 604_800_000_000_000,
        "y" => 31_536_000_000_000_000,
        _ => return None,
    })
}
