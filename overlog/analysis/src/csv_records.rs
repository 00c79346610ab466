//! Splits delimited text into records.
//!
//! Facts need more than a CSV library reports: a quote that is never closed must be an error, and `""` is a value where
//! an empty field may be padding.

use std::borrow::Cow;

pub(crate) struct Field<'t> {
    pub text: Cow<'t, str>,
    pub is_quoted: bool,
}

impl Field<'_> {
    /// Whether nothing was written.
    fn is_blank(&self) -> bool {
        !self.is_quoted && self.text.trim().is_empty()
    }
}

pub(crate) struct Record<'t> {
    /// The line on which it starts, from 1.
    pub line: usize,
    pub fields: Vec<Field<'t>>,
}

impl Record<'_> {
    /// The number of fields up to the last one that is not blank.
    pub(crate) fn width(&self) -> usize {
        let last = self.fields.iter().rposition(|field| !field.is_blank());
        last.map_or(0, |at| at + 1)
    }
}

/// The records that are not blank. An error has its line, and ends the iteration.
#[derive(Clone)]
pub(crate) struct Records<'t> {
    pub rest: &'t str,
    pub delimiter: char,
    pub line: usize,
}

impl<'t> Records<'t> {
    /// Spaces around a field are layout, except between tabs.
    fn trim(&self, text: &'t str) -> &'t str {
        match self.delimiter {
            '\t' => text,
            _ => text.trim_matches(' '),
        }
    }

    /// Consumes the text before the next delimiter or line end.
    fn plain(&mut self) -> &'t str {
        let end = self.rest.find([self.delimiter, '\n', '\r']);
        let text;
        (text, self.rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        text
    }

    fn field(&mut self) -> Result<Field<'t>, &'static str> {
        let Some(mut inner) = self.rest.trim_start_matches(' ').strip_prefix('"') else {
            let text = self.plain();
            let (text, is_quoted) = (self.trim(text).into(), false);
            return Ok(Field { text, is_quoted });
        };
        let mut text = String::new();
        loop {
            let (part, after) = inner.split_once('"').ok_or(
                "a quote is never closed; close it, and write a quote inside a quoted field as \"\"",
            )?;
            text += part;
            match after.strip_prefix('"') {
                Some(more) => (inner, _) = (more, text.push('"')),
                None => break self.rest = after,
            }
        }
        self.line += text.matches('\n').count();
        if !self.plain().trim().is_empty() {
            return Err(
                "text follows a closing quote; quote the whole field, and write a quote inside it as \"\"",
            );
        }
        let (text, is_quoted) = (text.into(), true);
        Ok(Field { text, is_quoted })
    }

    fn record(&mut self) -> Result<Record<'t>, &'static str> {
        let (line, mut fields) = (self.line, vec![self.field()?]);
        while let Some(rest) = self.rest.strip_prefix(self.delimiter) {
            self.rest = rest;
            fields.push(self.field()?);
        }
        let end = if self.rest.starts_with("\r\n") { 2 } else { 1 };
        self.rest = self.rest.get(end..).unwrap_or_default();
        self.line += 1;
        Ok(Record { line, fields })
    }
}

impl<'t> Iterator for Records<'t> {
    type Item = Result<Record<'t>, (usize, &'static str)>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            let line = self.line;
            match self.record() {
                Ok(record) if record.width() == 0 => {}
                Ok(record) => return Some(Ok(record)),
                Err(why) => {
                    self.rest = "";
                    return Some(Err((line, why)));
                }
            }
        }
        None
    }
}
