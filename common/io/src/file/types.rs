//! The arguments and results of file calls.

/// How to open a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Open {
    /// For reading.
    pub read: bool,
    /// For writing.
    pub write: bool,
    /// Create the file if it is missing.
    pub create: bool,
    /// Create the file, and fail with `AlreadyExists` if it exists.
    pub create_new: bool,
    /// Truncate the file to zero length.
    pub truncate: bool,
}

impl Open {
    /// Opens an existing file for reading.
    #[must_use]
    pub fn read() -> Open {
        Open {
            read: true,
            ..Open::default()
        }
    }

    /// Opens a file for reading and writing, creating it if necessary.
    #[must_use]
    pub fn write_create() -> Open {
        Open {
            read: true,
            write: true,
            create: true,
            ..Open::default()
        }
    }

    /// Creates a new file for reading and writing.
    #[must_use]
    pub fn create_new() -> Open {
        Open {
            read: true,
            write: true,
            create_new: true,
            ..Open::default()
        }
    }
}

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirItem {
    /// The name.
    pub name: String,
    /// It is a directory.
    pub is_dir: bool,
    /// Length in bytes; 0 for a directory.
    pub len: u64,
}

/// Space of a filesystem, bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Total size.
    pub capacity: u64,
    /// Available space.
    pub free: u64,
    /// Identifies the filesystem across machines. Changes when the machine reboots.
    pub disk: u64,
}
