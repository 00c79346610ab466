//! The rules that the manual names exist.

use boomfs_namenode::rules::FILES;

const TOUR: &str = include_str!("../../rules/README.md");
const PAGES: &[(&str, &str)] = &[
    ("namenode/rules/README.md", TOUR),
    (
        "namenode/rules/paxos/README.md",
        include_str!("../../rules/paxos/README.md"),
    ),
];

/// What stands in backquotes.
fn quoted(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

/// In a row of a table that names rule files, every other name is of a rule in one of them.
#[test]
fn documented_rules_exist_in_the_named_files() {
    let mut checked = 0;
    for (page, text) in PAGES {
        let rows = text.lines().filter(|line| line.starts_with('|'));
        for row in rows.filter(|row| row.contains(".olg`")) {
            let (files, names): (Vec<&str>, Vec<&str>) =
                quoted(row).partition(|name| name.ends_with(".olg"));
            let text_of = |file: &&str| {
                let found = FILES.iter().find(|(name, _)| name == file);
                found
                    .unwrap_or_else(|| panic!("{page}: there is no {file}"))
                    .1
            };
            let rules: Vec<&str> = files.iter().map(text_of).collect();
            let is_name = |c: char| c.is_ascii_lowercase() || c == '_';
            for name in names.iter().filter(|name| name.chars().all(is_name)) {
                let rule = format!("\n{name}: ");
                assert!(
                    rules.iter().any(|text| text.contains(&rule)),
                    "{page}: no rule {name} in {files:?}"
                );
                checked += 1;
            }
        }
    }
    assert!(checked > 80, "{checked}");
}

/// In an excerpt, a comment names the file of the statements that follow.
#[test]
fn excerpts_of_the_tour_equal_the_rule_files() {
    let mut checked = 0;
    for block in TOUR.split("```overlog").skip(1) {
        let (block, _) = block.split_once("\n```").unwrap();
        for excerpt in block.strip_prefix("\n// ").unwrap().split("\n// ") {
            let (file, statements) = excerpt.split_once('\n').unwrap();
            let (_, text) = FILES.iter().find(|(name, _)| *name == file).expect(file);
            for statement in statements.split_inclusive(";\n") {
                assert!(
                    text.contains(&format!("\n{statement}")),
                    "{file} lacks:\n{statement}"
                );
                checked += 1;
            }
        }
    }
    assert!(checked > 80, "{checked}");
}
