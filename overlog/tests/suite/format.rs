//! The formatter: its layout, and that it never changes a program.

use super::generator::program;
use overlog::format;
use overlog::parser::parse;
use proptest::prelude::*;
use std::path::Path;

const BEFORE: &str = r#"
program   p ;


// What is stored.
table t(A:int,@B : addr,C:max<int>)keys( A,B )volatile;    // the rows
t( 1,@"h:1",- 3 ) ; t(2, @"h:2", 0o755);
define(old,keys(0),{int,string});
/* how
   it changes */
name:t(A,B,max<A+1>):-e(A , B),notin u( A ),!contains([ ],A),N:=count<*>{u(B),u(A)},N!=-1,C:=N>0?A:B ;
words kind=file|dir;
next long_enough_to_need_a_second_line(Who with{Uid:1},L[ 0 ],[X,..]):-some_event(Who,L),another_relation(X,Y),Y in[1,2],I , Z in L, third(Z);
next f(A) :- // why
  e(A),  // first
  // then

  u(A) // last
;
fn bits(Who,Mode,Owner,Group)=Who.Uid==Owner?shr(Mode,6):Who.Gid==Group||contains(Who.Groups,Group)?shr(Mode,3):Mode;
table inode(Ino: int, Kind: kind, Mode: int, Uid: int, Gid: int, Size: int, Nlink: int, Mtime: int) keys(Ino) replicated by apply;
t(1, 2, 3); // This comment is far too long to stand behind the statement that it explains, for a line has 120 bytes at most.
// The end.
"#;

const AFTER: &str = r#"program p;

// What is stored.
table t(A: int, @B: addr, C: max<int>) keys(A, B) volatile; // the rows
t(1, @"h:1", -3);
t(2, @"h:2", 0o755);
define(old, keys(0), {int, string});
/* how
   it changes */
name: t(A, B, max<A + 1>) :-
    e(A, B), notin u(A), !contains([], A), N := count<*> { u(B), u(A) }, N != -1, C := N > 0 ? A : B;
words kind = file | dir;
next long_enough_to_need_a_second_line(Who with { Uid: 1 }, L[0], [X, ..]) :-
    some_event(Who, L), another_relation(X, Y), Y in [1, 2], I, Z in L, third(Z);
next f(A) :- // why
    e(A), // first
    // then
    u(A); // last
fn bits(Who, Mode, Owner, Group) =
    Who.Uid == Owner ? shr(Mode, 6) : Who.Gid == Group || contains(Who.Groups, Group) ? shr(Mode, 3) : Mode;
table inode(Ino: int, Kind: kind, Mode: int, Uid: int, Gid: int, Size: int, Nlink: int, Mtime: int) keys(Ino)
    replicated by apply;
// This comment is far too long to stand behind the statement that it explains, for a line has 120 bytes at most.
t(1, 2, 3);
// The end.
"#;

#[test]
fn rules_have_one_canonical_layout() {
    assert_eq!(format(BEFORE).unwrap(), AFTER);
    assert_eq!(format(AFTER).unwrap(), AFTER);
}

#[test]
fn invalid_source_is_not_formatted() {
    let error = format("t(1);\nt(;").unwrap_err();
    assert!(error.render().contains("source:2:3"), "{error}");
}

/// The statements, without their places.
fn statements(text: &str) -> Vec<String> {
    let parsed = parse(0, text);
    assert!(parsed.diags.is_empty());
    let plain = |item| {
        let text = format!("{item:?}");
        let mut parts = text.split("Span { source: 0, range: ");
        let first = parts.next().unwrap_or_default().to_owned();
        parts.fold(first, |all, part| all + part.split_once(" }").unwrap().1)
    };
    parsed.items.into_iter().map(plain).collect()
}

/// Formats a text; says what is wrong with that.
fn check(text: &str) -> String {
    let new = format(text).unwrap_or_else(|why| panic!("{why}"));
    assert_eq!(statements(&new), statements(text), "{new}");
    assert_eq!(format(&new).unwrap(), new);
    let comments = |text: &str| text.matches("//").count();
    assert_eq!(comments(&new), comments(text));
    new
}

#[allow(clippy::disallowed_methods)] // the repository is on disk
fn files(directory: &Path, out: &mut Vec<String>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            files(&path, out);
        } else if name.ends_with(".olg") {
            out.push(std::fs::read_to_string(&path).unwrap());
        }
    }
}

#[test]
fn formatting_preserves_the_repositorys_rules() {
    let mut texts = Vec::new();
    files(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join(".."),
        &mut texts,
    );
    // Saved queries have the same extension, but the formatter takes only programs.
    texts.retain(|text| !text.lines().any(|line| line.starts_with('?')));
    assert!(texts.len() > 20);
    for text in texts {
        let new = check(&text);
        let long = new
            .lines()
            .find(|line| line.len() > 120 && !line.starts_with("//") && !line.contains('"'));
        assert_eq!(long, None); // a comment or a string may be longer
    }
}

proptest! {
    #[test]
    fn formatting_preserves_generated_programs(
        keys in prop::collection::vec(any::<u8>(), 20..40),
        rules in prop::collection::vec(prop::collection::vec(any::<u8>(), 50..100), 1..16),
    ) {
        check(&program(&keys, &rules).join(" "));
    }
}
