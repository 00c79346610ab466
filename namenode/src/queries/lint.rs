//! Refuses a query that is valid, but whose text shows that its result would be wrong.

mod finding;
mod keys;
mod values;

use super::checks::{self, Check, LOCAL_MOUNT};
use finding::Finding;
use overlog::parser::parse_script;
use overlog::{Function, Prepared};

/// Checks the text of a query, which was prepared with these functions.
///
/// # Errors
/// The rendered diagnostics.
pub fn refuse_mistakes(query: &Prepared, functions: &[Function]) -> Result<(), String> {
    refuse(query, functions, |check| check != Check::Clock)
}

/// Checks the text of a subscription in which `now()` does not advance.
///
/// # Errors
/// The rendered diagnostics.
pub fn refuse_fixed_time(query: &Prepared) -> Result<(), String> {
    refuse(query, &[], |check| check == Check::Clock)
}

fn refuse(
    query: &Prepared,
    functions: &[Function],
    applies: fn(Check) -> bool,
) -> Result<(), String> {
    let (program, source) = (&*query.program, query.rule.span.source);
    let text = program.sources.get(source as usize);
    let text = text.map_or("", |source| &source.text);
    let allowed = checks::allowed(text)?;
    let Ok(script) = parse_script(source, text) else {
        return Ok(());
    };
    let mounts = checks::strings_of_fact(text, LOCAL_MOUNT);
    let mut found: Vec<Finding> = values::find(program, source, &script, functions, &mounts);
    found.extend(keys::find(program, text, &script));
    found.retain(|finding| applies(finding.check) && !allowed.contains(&finding.check));
    match found.is_empty() {
        true => Ok(()),
        false => Err(finding::render(found, text, &program.sources)),
    }
}
