//! The protobuf messages of Hadoop's protocols, limited to the fields that the gateway uses. Enumerations are `i32`.
//!
//! These are proto2 messages: Java rejects one that lacks a required field, even if its value is zero.

/// Declares messages. A field is its tag, name, Rust type and prost attributes.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($tag:tt $field:ident: $type:ty [$($attribute:tt)*],)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Message)]
        pub(crate) struct $name {
            $(#[prost($($attribute)*, tag = $tag)] pub $field: $type,)*
        }
    )*};
}

pub(crate) mod data;
pub(crate) mod listing;
pub(crate) mod namenode;
pub(crate) mod rpc;
pub(crate) mod snapshots;
