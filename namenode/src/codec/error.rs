//! Errors in the conversion between wire messages and rule events.

/// The rules lack a declaration that the server needs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the rules are incompatible with this NameNode: {0}")]
pub struct RulesMismatch(pub String);

/// A row from the rules does not have the expected shape.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadRow(pub(super) String);

impl serde::de::Error for BadRow {
    fn custom<T: std::fmt::Display>(why: T) -> BadRow {
        BadRow(why.to_string())
    }
}
