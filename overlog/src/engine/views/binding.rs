//! Evaluates conditions, assignments and expressions for one binding of a rule's variables.

use super::pattern::{Pattern, Values};
use crate::eval;
use crate::functions::{EvalError, Function};
use crate::ir::{Expr, Term};
use crate::packed::{self, Row};

/// The rows of `output` that result from a term that reads no relation. `work` grows by the size of its value.
pub(super) fn run_local(
    term: &Term,
    values: &Values<'_>,
    functions: &[Function],
    output: &Pattern,
    work: &mut usize,
) -> Result<Vec<Row>, EvalError> {
    let with = |vars: &Pattern, first: &[u8], second: &[u8]| {
        let mut values = values.clone();
        let matches = vars.bind(first, second, &mut values);
        matches.then(|| output.row(&values))
    };
    let mut bytes = Vec::new();
    let rows = match term {
        Term::Test(e) => {
            let holds = eval::test(e, values, functions)?;
            Vec::from_iter(holds.then(|| output.row(values)))
        }
        Term::Assign(v, e) => {
            eval::eval(e, values, functions)?.write(&mut bytes);
            Vec::from_iter(with(&Pattern::of_vars([*v]), &bytes, &[]))
        }
        Term::Unnest { pos, item, list } => {
            eval::eval(list, values, functions)?.write(&mut bytes);
            if !packed::is_list(&bytes) {
                return Err(EvalError(
                    "the right side of `in` must be a list".to_string(),
                ));
            }
            let vars = Pattern::of_vars([*item].into_iter().chain(*pos));
            let each = |(element, i)| {
                let mut number = Vec::new();
                packed::pack_int(i, &mut number);
                with(&vars, element, &number)
            };
            packed::list_items(&bytes)
                .zip(0..)
                .filter_map(each)
                .collect()
        }
        Term::Atom(_) | Term::Not(_) | Term::Agg { .. } => Vec::new(),
    };
    *work += bytes.len();
    Ok(rows)
}

pub(super) fn pack_all(
    exprs: &[Expr],
    values: &Values<'_>,
    functions: &[Function],
) -> Result<Row, EvalError> {
    let mut out = Vec::new();
    for e in exprs {
        eval::eval(e, values, functions)?.write(&mut out);
    }
    Ok(Row::from_bytes(out))
}

pub(super) fn owned(bytes: &[u8]) -> Row {
    Row::from_bytes(bytes.to_vec())
}
