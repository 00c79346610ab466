//! Callers, paths and attribute changes that many tests use.

use boomfs_client::{At, Caller, Ino, SetAttr};

pub(crate) const ROOT: Caller = Caller {
    uid: 0,
    gid: 0,
    groups: Vec::new(),
};

/// The inode itself.
pub(crate) fn inode(base: Ino) -> At {
    At { base, path: vec![] }
}

/// A name in a directory.
pub(crate) fn child(base: Ino, name: impl Into<Vec<u8>>) -> At {
    let path = vec![name.into()];
    At { base, path }
}

/// A name in the root directory.
pub(crate) fn in_root(name: impl Into<Vec<u8>>) -> At {
    child(Ino::ROOT, name)
}

/// A path below a directory. Empty components are skipped.
pub(crate) fn below(base: Ino, path: &str) -> At {
    let names = path.split('/').filter(|name| !name.is_empty());
    let path = names.map(Vec::from).collect();
    At { base, path }
}

pub(crate) fn chmod(mode: u32) -> SetAttr {
    SetAttr {
        mode: Some(mode),
        ..SetAttr::default()
    }
}
