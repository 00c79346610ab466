//! Checks of the names that the kernel has cached, so that no call acts on an outdated one (S44).

pub(crate) mod cached_paths;
pub(crate) mod conditional;
pub(crate) mod dentries;
pub(crate) mod final_lookups;
pub(crate) mod lock_grants;
pub(crate) mod locked_names;
pub(crate) mod lookup_errors;
pub(crate) mod retries;
pub(crate) mod revalidate;
pub(crate) mod substitutes;
