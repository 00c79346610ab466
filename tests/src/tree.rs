//! Generates and compares directory trees.

use crate::Numbers;
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::Read;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

/// A generated tree: the same for the same seed.
pub struct Tree {
    /// The root directory.
    pub path: PathBuf,
    /// How many files it has.
    pub files: usize,
}

impl Tree {
    /// Generates about `files` files from empty to 3 MB, with links, unusual names and various modes.
    pub fn generate(path: &Path, files: usize, seed: u64) -> Result<Tree> {
        let mut numbers = Numbers(seed);
        fs::create_dir_all(path)?;
        let mut directories = vec![path.to_owned()];
        for number in 0..files / 12 {
            let above = numbers.pick(&directories).context("no directory")?;
            let directory = above.join(format!("folder {number}"));
            fs::create_dir(&directory)?;
            directories.push(directory);
        }
        let names = [
            "plain",
            "with space",
            "with-\u{e9}\u{4e16}",
            ".hidden",
            "new\nline",
            "quote'\"",
            "trailing.",
        ];
        for number in 0..files {
            let directory = numbers.pick(&directories).context("no directory")?;
            let base = names.get(number % names.len()).copied().unwrap_or_default();
            let file = directory.join(format!("{base}{number}"));
            let size = match number % 10 {
                0 => 0,
                9 => numbers.below(40_000),
                _ => numbers.below(3_000),
            };
            let size = if number == 5 { 3_000_000 } else { size };
            fs::write(&file, numbers.bytes(usize::try_from(size)?))?;
            let mode = [0o644, 0o600, 0o755, 0o444]
                .get(number % 4)
                .copied()
                .unwrap_or(0o644);
            fs::set_permissions(&file, Permissions::from_mode(mode))?;
            if number % 25 == 0 {
                symlink("../somewhere/else", directory.join(format!("link{number}")))?;
                fs::hard_link(&file, directory.join(format!("hard{number}")))?;
            }
        }
        Ok(Tree {
            path: path.to_owned(),
            files,
        })
    }
}

/// The properties of an entry that a copy must preserve.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Node {
    Folder {
        mode: u32,
    },
    File {
        mode: u32,
        mtime: (i64, i64),
        size: u64,
        digest: u64,
    },
    Link(PathBuf),
    Other {
        mode: u32,
    },
}

/// Everything that differs between two trees: kinds, modes, contents, targets, and times of files.
pub fn differences(a: &Path, b: &Path) -> Result<Vec<String>> {
    let (left, right) = (list(a)?, list(b)?);
    let mut all: Vec<&PathBuf> = left.keys().chain(right.keys()).collect();
    all.sort();
    all.dedup();
    let differ = all
        .into_iter()
        .filter(|path| left.get(*path) != right.get(*path));
    Ok(differ
        .map(|path| {
            format!(
                "{}: {:?} and {:?}",
                path.display(),
                left.get(path),
                right.get(path)
            )
        })
        .collect())
}

fn list(root: &Path) -> Result<BTreeMap<PathBuf, Node>> {
    ensure!(root.is_dir(), "{} is no directory", root.display());
    let mut nodes = BTreeMap::new();
    let mut todo = vec![root.to_owned()];
    while let Some(directory) = todo.pop() {
        for entry in fs::read_dir(&directory).with_context(|| directory.display().to_string())? {
            let path = entry?.path();
            let meta = path
                .symlink_metadata()
                .with_context(|| path.display().to_string())?;
            let mode = meta.mode() & 0o7777;
            let node = if meta.is_dir() {
                todo.push(path.clone());
                Node::Folder { mode }
            } else if meta.is_file() {
                let digest = digest(&path).with_context(|| path.display().to_string())?;
                Node::File {
                    mode,
                    mtime: (meta.mtime(), meta.mtime_nsec()),
                    size: meta.size(),
                    digest,
                }
            } else if meta.is_symlink() {
                Node::Link(fs::read_link(&path)?)
            } else {
                Node::Other { mode }
            };
            nodes.insert(path.strip_prefix(root)?.to_owned(), node);
        }
    }
    Ok(nodes)
}

/// FNV-1a, 64 bits.
fn digest(path: &Path) -> Result<u64> {
    let mut file = fs::File::open(path)?;
    let mut buffer = vec![0; 1 << 16];
    let mut digest: u64 = 0xcbf2_9ce4_8422_2325;
    loop {
        let read = file.read(&mut buffer)?;
        if read == 0 {
            return Ok(digest);
        }
        for byte in buffer.iter().take(read) {
            digest = (digest ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_tree_is_deterministic_and_changes_are_detected() {
        let directory = tempfile::tempdir().unwrap();
        let (a, b) = (directory.path().join("a"), directory.path().join("b"));
        Tree::generate(&a, 60, 7).unwrap();
        let copied = std::process::Command::new("cp")
            .arg("-a")
            .arg(&a)
            .arg(&b)
            .status()
            .unwrap();
        assert!(copied.success());
        assert_eq!(differences(&a, &b).unwrap(), Vec::<String>::new());
        Tree::generate(&directory.path().join("c"), 60, 7).unwrap();
        let other = differences(&a, &directory.path().join("c")).unwrap();
        assert!(other.iter().all(|line| line.contains("mtime")), "{other:?}");
        fs::remove_file(b.join("link0"))
            .or_else(|_| fs::remove_dir_all(b.join("folder 0")))
            .unwrap();
        assert!(!differences(&a, &b).unwrap().is_empty());
    }
}
