//! Value representations in generated code.

use crate::ir::{RelId, Relation, Type};

/// Values in compiled rules: ints and bools are native, and all others stay packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ty {
    Int,
    Bool,
    /// A packed value and its static type, which may be `Any`.
    Packed(Type),
}

impl Ty {
    /// Packed, and of a type that is known only when the rule runs.
    pub const ANY: Ty = Ty::Packed(Type::Any);
    /// A packed list.
    pub const LIST: Ty = Ty::Packed(Type::List);

    /// The representation of a column type.
    pub fn of(ty: Type) -> Ty {
        match ty {
            Type::Int => Ty::Int,
            Type::Bool => Ty::Bool,
            other => Ty::Packed(other),
        }
    }

    /// The Rust type.
    pub fn rust(self) -> &'static str {
        match self {
            Ty::Int => "i64",
            Ty::Bool => "bool",
            Ty::Packed(_) => "B<'t>",
        }
    }

    /// The function that decodes this representation from a row.
    pub fn take(self) -> &'static str {
        match self {
            Ty::Int => "take_int",
            Ty::Bool => "take_bool",
            Ty::Packed(_) => "take",
        }
    }
}

/// The name of a relation's row type, with a lifetime if it borrows packed values.
pub fn row_type(id: RelId, relation: &Relation) -> String {
    format!("R{}{}", id.0, lifetime(relation))
}

/// The struct that [`row_type`] is an alias of.
pub fn shape_type(relation: &Relation) -> String {
    shape_name(relation) + lifetime(relation)
}

/// The name of that struct: one letter per column.
pub fn shape_name(relation: &Relation) -> String {
    let letters = relation.columns.iter().map(|c| match Ty::of(c.ty) {
        Ty::Int => 'i',
        Ty::Bool => 'b',
        Ty::Packed(_) => 'p',
    });
    "Shape".chars().chain(letters).collect()
}

fn lifetime(relation: &Relation) -> &'static str {
    let mut types = relation.columns.iter().map(|c| Ty::of(c.ty));
    if types.any(|ty| matches!(ty, Ty::Packed(_))) {
        "<'t>"
    } else {
        ""
    }
}

/// Packed bytes as a Rust literal.
pub fn literal(bytes: &[u8]) -> String {
    let escaped: String = bytes.iter().map(|b| format!("\\x{b:02x}")).collect();
    format!("b\"{escaped}\".as_slice()")
}
