//! Hints for words of SQL.

const AGGREGATES: [&str; 6] = ["count", "sum", "avg", "min", "max", "median"];

pub(super) fn is_aggregate(word: &str) -> bool {
    AGGREGATES.contains(&word.to_ascii_lowercase().as_str())
}

/// How to write what a keyword or function of SQL does.
pub(crate) fn translation(word: &str) -> Option<String> {
    let word = word.to_ascii_lowercase();
    let hint = match word.as_str() {
        "count" => "an aggregate has angle brackets: count<*>, or count<X> for distinct values",
        "percentile" | "quantile" | "percentile_disc" => "write percentile<95, X>",
        _ if is_aggregate(&word) => {
            return Some(format!("an aggregate has angle brackets: {word}<X>"));
        }
        "like" | "ilike" => "for `Path like \"%.log\"`, write glob(Path, \"*.log\")",
        "limit" => "pass --limit N, and --sort COLUMN to choose the rows",
        "order" => "pass --sort COLUMN or --sort COLUMN:desc",
        "group" => {
            "the columns of the head that are not aggregates form the groups: ? r(K, count<*>) :- t(K);"
        }
        "having" => {
            "aggregate in a helper, and filter its rows: total(K, count<*>) :- t(K); ? total(K, N), N > 1;"
        }
        "where" => "conditions follow the relations after a comma: ? r(A) :- t(A), A > 1;",
        "between" => "write two comparisons: X >= 1, X <= 9",
        _ => return None,
    };
    Some(hint.to_owned())
}
