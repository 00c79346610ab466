//! The views that come with boomfs.

macro_rules! views {
    ($($name:literal),*) => { [$(($name, include_str!(concat!("../views/", $name, ".olg")))),*] };
}

/// Their names and programs.
pub const VIEWS: [(&str, &str); 5] = views!(
    "cold_data",
    "files_at_risk",
    "small_files",
    "usage_per_directory",
    "usage_per_user"
);
