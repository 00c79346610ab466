//! Value representations in generated code.

use crate::ir::{RelId, Relation, Type};
use crate::packed;

/// Values in compiled rules: ints and bools are native, and all others stay packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ty {
    Int,
    Bool,
    /// A packed value and its static type, which may be `Any`.
    Packed(Type),
}

impl Ty {
    /// Packed, and of a type that is known only when the rule runs.
    pub(crate) const ANY: Ty = Ty::Packed(Type::Any);
    pub(crate) const LIST: Ty = Ty::Packed(Type::List);

    /// The representation of a column type.
    pub(crate) fn of(ty: Type) -> Ty {
        match ty {
            Type::Int => Ty::Int,
            Type::Bool => Ty::Bool,
            other => Ty::Packed(other),
        }
    }

    pub(crate) fn rust(self) -> &'static str {
        match self {
            Ty::Int => "i64",
            Ty::Bool => "bool",
            Ty::Packed(_) => "B<'t>",
        }
    }

    /// The function that decodes this representation from a row.
    pub(crate) fn take(self) -> &'static str {
        match self {
            Ty::Int => "take_int",
            Ty::Bool => "take_bool",
            Ty::Packed(_) => "take",
        }
    }
}

/// The name of a relation's row type, with a lifetime if it borrows packed values.
pub(crate) fn row_type(id: RelId, relation: &Relation) -> String {
    format!("R{}{}", id.0, lifetime(relation))
}

/// The struct that [`row_type`] is an alias of.
pub(crate) fn shape_type(relation: &Relation) -> String {
    shape_name(relation) + lifetime(relation)
}

/// The name of that struct: one letter per column.
pub(crate) fn shape_name(relation: &Relation) -> String {
    let letters = relation.columns.iter().map(|c| match Ty::of(c.ty) {
        Ty::Int => 'i',
        Ty::Bool => 'b',
        Ty::Packed(_) => 'p',
    });
    "Row_".chars().chain(letters).collect()
}

fn lifetime(relation: &Relation) -> &'static str {
    let mut types = relation.columns.iter().map(|c| Ty::of(c.ty));
    if types.any(|ty| matches!(ty, Ty::Packed(_))) {
        "<'t>"
    } else {
        ""
    }
}

/// Packed bytes as a Rust pattern.
pub(crate) fn pattern(bytes: &[u8]) -> String {
    let escaped: String = bytes.iter().map(|b| format!("\\x{b:02x}")).collect();
    format!("b\"{escaped}\"")
}

/// Packed bytes as a Rust literal.
pub(crate) fn literal(bytes: &[u8]) -> String {
    format!("({} as B)", pattern(bytes))
}

pub(crate) fn constant(bytes: &[u8]) -> (String, Ty) {
    match packed::type_of(bytes) {
        Some(Type::Int) => {
            let int = packed::unpack_int(bytes).unwrap_or_default();
            // The magnitude of `i64::MIN` is not a valid literal.
            let text = match int {
                i64::MIN => "i64::MIN".to_string(),
                _ => format!("{int}_i64"),
            };
            (text, Ty::Int)
        }
        Some(Type::Bool) => ((bytes == [packed::TRUE]).to_string(), Ty::Bool),
        Some(ty) => (literal(bytes), Ty::Packed(ty)),
        None => (literal(bytes), Ty::ANY),
    }
}

/// Converts a value between representations.
pub(crate) fn convert(value: String, have: Ty, want: Ty) -> String {
    match (have, want) {
        (Ty::Int, Ty::Int) | (Ty::Bool, Ty::Bool) | (Ty::Packed(_), Ty::ANY) => value,
        (Ty::Packed(a), Ty::Packed(b)) if a == b => value,
        (Ty::Packed(_), Ty::Packed(ty)) => format!("need!(typed({value}, Type::{ty:?}))"),
        (Ty::Packed(_), Ty::Int) => format!("need!(as_int({value}))"),
        (Ty::Packed(_), Ty::Bool) => format!("need!(as_bool({value}))"),
        (Ty::Int, Ty::ANY) => format!("t.pack({value})"),
        (Ty::Bool, Ty::ANY) => format!("boolean({value})"),
        // The checker admits other combinations only where they fail at run time.
        (_, want) => format!("{{ let _ = {value}; None::<{}>? }}", want.rust()),
    }
}

/// An equality test between any two representations.
pub(crate) fn equal(a: &str, ta: Ty, b: &str, tb: Ty) -> String {
    match (ta, tb) {
        (Ty::Packed(_), Ty::Packed(_)) => format!("same({a}, {b})"),
        (Ty::Int, Ty::Int) | (Ty::Bool, Ty::Bool) => {
            format!("{a} == {b}")
        }
        (Ty::Packed(_), Ty::Int) => format!("is_int({a}, {b})"),
        (Ty::Int, Ty::Packed(_)) => format!("is_int({b}, {a})"),
        (Ty::Packed(_), Ty::Bool) => format!("is({a}, {b})"),
        (Ty::Bool, Ty::Packed(_)) => format!("is({b}, {a})"),
        _ => format!("{{ let _ = ({a}, {b}); false }}"),
    }
}
