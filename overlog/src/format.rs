//! The source formatter. Long statements are wrapped after `:-` and at commas.
//!
//! It preserves the token sequence, so it cannot change a program's meaning. The one exception is that `Col:-1` becomes
//! `Col: -1`.

use crate::diag::{Diagnostics, sort};
use crate::ir::Source;
use crate::lexer::{Tok, Token, lex};
use crate::parser::{aggregate_named, parse};

/// The longest line, in bytes.
const WIDTH: usize = 120;

/// Formats a source, preserving comments and single blank lines between statements.
///
/// # Errors
/// The source has syntax errors. The diagnostics use the file name `source`.
pub fn format(source: &str) -> Result<String, Diagnostics> {
    let mut list = parse(0, source).diags;
    if !list.is_empty() {
        sort(&mut list);
        let (name, text) = ("source".to_owned(), source.to_owned());
        return Err(Diagnostics {
            list,
            sources: vec![Source { name, text }],
        });
    }
    let mut page = Layout::default();
    let mut statement = Vec::new();
    for piece in pieces(source, &lex(0, source).0) {
        let last = matches!(piece.text.as_str(), ";" | "");
        statement.push(piece);
        if last {
            page.statement(&mut statement);
        }
    }
    Ok(page.out)
}

struct Comment {
    text: String,
    /// It begins its line.
    own_line: bool,
    /// Preceded by a blank line.
    blank: bool,
}

/// A token with its layout.
#[derive(Default)]
struct Piece {
    text: String,
    comments: Vec<Comment>,
    /// Preceded by a blank line.
    blank: bool,
    /// Preceded by a space, unless it starts a line.
    space: bool,
    /// The penalty for a line break before it. `None` forbids a break.
    cut: Option<usize>,
    /// It starts a line whenever the statement is wrapped.
    must_cut: bool,
    /// How many brackets are open around it.
    depth: usize,
}

#[derive(Default)]
struct Layout {
    out: String,
    /// Where the last statement begins.
    last: usize,
    /// A comment already follows the last statement.
    commented: bool,
}

impl Layout {
    /// Writes a statement with its `;`, or the comments at the end of the source.
    fn statement(&mut self, pieces: &mut Vec<Piece>) {
        let mut pieces = std::mem::take(pieces);
        let Some(first) = pieces.first_mut() else {
            return;
        };
        let (comments, blank) = (std::mem::take(&mut first.comments), first.blank);
        for comment in comments {
            self.comment(&comment);
        }
        let behind = match pieces.last_mut() {
            Some(end) => std::mem::take(&mut end.comments),
            None => Vec::new(),
        };
        if pieces.len() > 1 {
            self.blank(blank);
            self.last = self.out.len();
            self.commented = false;
            self.out.push_str(&lines(&pieces));
        }
        for comment in behind {
            self.comment(&comment);
        }
    }

    fn blank(&mut self, blank: bool) {
        if blank && !self.out.is_empty() {
            self.out.push('\n');
        }
    }

    /// Writes a comment between statements. A trailing comment that does not fit moves above its statement.
    fn comment(&mut self, comment: &Comment) {
        let last = self.out.lines().next_back().unwrap_or_default();
        let commented = std::mem::replace(&mut self.commented, true);
        if comment.own_line || commented || comment.text.contains('\n') {
            self.blank(comment.blank);
            self.out.push_str(&comment.text);
            self.out.push('\n');
        } else if last.len() + 1 + comment.text.len() <= WIDTH {
            self.out.pop();
            self.out.push(' ');
            self.out.push_str(&comment.text);
            self.out.push('\n');
        } else {
            let line = format!("{}\n", comment.text);
            self.out.insert_str(self.last, &line);
            self.last += line.len();
        }
    }
}

/// Formats a statement, wrapping it if necessary.
fn lines(pieces: &[Piece]) -> String {
    let commented = pieces.iter().any(|p| !p.comments.is_empty());
    let line = joined(pieces);
    if !commented && line.len() <= WIDTH {
        return line + "\n";
    }
    let is_rule = pieces.iter().any(|p| p.must_cut);
    let mut out = String::new();
    let mut rest = pieces;
    let mut indent = 0;
    while !rest.is_empty() {
        let (line, after) = rest.split_at(line_end(rest, indent));
        out.push_str(&" ".repeat(indent));
        out.push_str(&joined(line));
        indent = match after.first() {
            Some(next) if is_rule && next.depth > 0 => 8,
            _ => 4,
        };
        for comment in after.first().iter().flat_map(|next| &next.comments) {
            let width = out.len() - out.rfind('\n').map_or(0, |at| at + 1);
            let fits = width + 1 + comment.text.len() <= WIDTH && !comment.text.contains('\n');
            if fits && !comment.own_line {
                out.push(' ');
            } else {
                out.push('\n');
                out.push_str(&" ".repeat(indent));
            }
            out.push_str(&comment.text);
        }
        out.push('\n');
        rest = after;
    }
    out
}

fn joined(pieces: &[Piece]) -> String {
    let mut out = String::new();
    for piece in pieces {
        if piece.space && !out.is_empty() {
            out.push(' ');
        }
        out.push_str(&piece.text);
    }
    out
}

/// The number of pieces on the next line, which ends at the last lowest-penalty break that fits.
fn line_end(pieces: &[Piece], indent: usize) -> usize {
    let mut width = indent;
    let mut best: Option<(usize, usize)> = None;
    for (at, piece) in pieces.iter().enumerate() {
        if at > 0 {
            if piece.must_cut || !piece.comments.is_empty() {
                return at;
            }
            if let Some(cost) = piece.cut
                && best.is_none_or(|(least, _)| cost <= least)
            {
                best = Some((cost, at));
            }
        }
        width += piece.text.len() + usize::from(piece.space && at > 0);
        if let (true, Some((_, at))) = (width > WIDTH, best) {
            return at;
        }
    }
    pieces.len()
}

/// Attaches comments to the following token. Comments before a comma or semicolon move after it.
fn pieces(source: &str, tokens: &[Token]) -> Vec<Piece> {
    let mut spacing = Spacing::default();
    let mut out: Vec<Piece> = Vec::new();
    let mut end = 0;
    let mut moved = Vec::new();
    for token in tokens {
        let gap = source.get(end..token.range.start).unwrap_or_default();
        let text = source.get(token.range.clone()).unwrap_or_default();
        end = token.range.end;
        let mut piece = spacing.piece(&token.tok, text);
        (piece.comments, piece.blank) = comments(gap, out.is_empty());
        if token.tok == Tok::Comma {
            moved.append(&mut piece.comments);
        } else if !moved.is_empty() {
            piece.comments.splice(0..0, moved.drain(..));
        }
        out.push(piece);
    }
    out
}

/// The comments between two tokens, and whether a blank line precedes the second.
fn comments(gap: &str, first: bool) -> (Vec<Comment>, bool) {
    let mut out = Vec::new();
    let mut rest = gap;
    loop {
        let text = rest.trim_start();
        let blank_part = rest.get(..rest.len() - text.len()).unwrap_or_default();
        let breaks = blank_part.matches('\n').count();
        let length = match text.get(..2) {
            Some("//") => text.find('\n').unwrap_or(text.len()),
            Some("/*") => text.find("*/").map_or(text.len(), |at| at + 2),
            _ => return (out, breaks > 1),
        };
        let (comment, after) = text.split_at(length);
        out.push(Comment {
            text: comment.trim_end().to_owned(),
            own_line: breaks > 0 || !out.is_empty() || first,
            blank: breaks > 1,
        });
        rest = after;
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Open {
    /// `(`, `[` or a legacy type list, with no spaces inside.
    Tight,
    /// `count<`
    Angle,
    /// `{ terms }`
    Wide,
}

/// Decides the spacing between tokens.
#[derive(Default)]
struct Spacing {
    before: Option<Tok>,
    /// No space follows the last token: an opening bracket, `!` or a sign.
    clings: bool,
    open: Vec<Open>,
    /// The number of unmatched `?` at each bracket depth.
    conditions: Vec<usize>,
}

impl Spacing {
    fn piece(&mut self, tok: &Tok, text: &str) -> Piece {
        let mut piece = Piece {
            text: text.to_owned(),
            space: !self.clings && self.before.is_some(),
            depth: self.open.len(),
            ..Piece::default()
        };
        let depth = self.open.len();
        let clung = std::mem::take(&mut self.clings);
        let value = self.is_value();
        let cost = |operator: usize| Some(4 * depth + operator);
        if self.before == Some(Tok::Comma) {
            piece.cut = cost(0);
        }
        match tok {
            Tok::Comma | Tok::Semi => piece.space = false,
            Tok::LParen | Tok::LBracket => {
                piece.space &= !value;
                self.enter(Open::Tight);
            }
            Tok::LBrace if self.before == Some(Tok::Comma) => self.enter(Open::Tight),
            Tok::LBrace => self.enter(Open::Wide),
            Tok::Lt if self.opens_aggregate() => {
                piece.space = false;
                self.enter(Open::Angle);
            }
            Tok::RParen | Tok::RBracket | Tok::RBrace => {
                piece.space = self.open.last() == Some(&Open::Wide) && !clung;
                self.leave();
            }
            Tok::Gt if self.open.last() == Some(&Open::Angle) => {
                piece.space = false;
                self.leave();
                self.before = Some(Tok::RParen);
                return piece;
            }
            Tok::Path | Tok::Hash | Tok::Dot => {
                piece.space = false;
                self.clings = true;
            }
            Tok::At | Tok::Not => self.clings = true,
            Tok::Minus if !value => self.clings = true,
            Tok::Question => {
                piece.cut = cost(1);
                self.conditions.resize(depth + 1, 0);
                self.waiting(|n| n + 1);
            }
            Tok::Colon | Tok::If => self.colon(tok, &mut piece),
            Tok::Ident(word) if depth == 0 && ["keys", "replicated"].contains(&word.as_str()) => {
                piece.cut = cost(0);
            }
            _ => piece.cut = operator_cost(tok).and_then(cost).or(piece.cut),
        }
        if matches!(self.before, Some(Tok::Eq | Tok::PlusEq)) && depth == 0 {
            piece.cut = cost(0);
        }
        if self.before == Some(Tok::If) && depth == 0 {
            piece.must_cut = true;
        }
        self.before = Some(tok.clone());
        if *tok == Tok::If && self.clings {
            self.before = Some(Tok::Minus);
        }
        if *tok == Tok::Semi {
            *self = Spacing::default();
        }
        piece
    }

    /// `Col: e`, `c ? a : b`, `name: head`, or the `:-` of a rule. `:-` is also a colon and a sign.
    fn colon(&mut self, tok: &Tok, piece: &mut Piece) {
        let depth = self.open.len();
        let condition = self.conditions.get(depth).is_some_and(|n| *n > 0);
        if condition {
            piece.cut = Some(4 * depth + 1);
            self.waiting(|n| n - 1);
        }
        if *tok == Tok::Colon {
            piece.space = condition;
        } else if condition || depth > 0 {
            piece.space = condition;
            piece.text = ": -".to_owned();
            self.clings = true;
        }
    }

    fn waiting(&mut self, change: impl Fn(usize) -> usize) {
        if let Some(n) = self.conditions.get_mut(self.open.len()) {
            *n = change(*n);
        }
    }

    fn enter(&mut self, open: Open) {
        self.open.push(open);
        self.conditions.truncate(self.open.len());
        self.clings = open != Open::Wide;
    }

    fn leave(&mut self) {
        self.open.pop();
        self.conditions.truncate(self.open.len() + 1);
    }

    /// Whether the previous token ends an operand or a name.
    fn is_value(&self) -> bool {
        match &self.before {
            Some(Tok::Ident(word)) => word != "in",
            Some(Tok::RParen | Tok::RBracket | Tok::RBrace) => true,
            Some(Tok::Int(_) | Tok::Duration(_) | Tok::Float(_) | Tok::Str(_) | Tok::Bytes(_)) => {
                true
            }
            _ => false,
        }
    }

    fn opens_aggregate(&self) -> bool {
        matches!(&self.before, Some(Tok::Ident(name)) if aggregate_named(name).is_some())
    }
}

/// The penalty for a line break before an operator.
fn operator_cost(tok: &Tok) -> Option<usize> {
    match tok {
        Tok::Or | Tok::And | Tok::Pipe => Some(2),
        Tok::Plus | Tok::Minus | Tok::Star | Tok::Slash | Tok::Percent => Some(3),
        _ => None,
    }
}
