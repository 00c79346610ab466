//! The access method for a view of paths. Paths are never stored: a known path is resolved from the root, a known node
//! is named by climbing to the root, and a prefix limits a walk to one subtree.

use super::collections::{Log, Map, project};
use super::meter::Meter;
use super::table::{Next, Reader, Table, Version, after};
use crate::engine::tables::columns_of;
use crate::ir::RelId;
use crate::packed::{self, Row};
use crate::value::Value;
use hashbrown::HashMap;
use std::rc::Rc;

/// Declares that a view holds the paths of a tree, so that queries need not evaluate its recursive rules.
///
/// The host guarantees that the view's rules derive exactly the `/`-separated paths from the root, that names are
/// non-empty strings without `/`, and that the root has no entry and every other branch at most one.
#[derive(Clone, Debug)]
pub struct Tree {
    /// The view, with the columns path and node.
    pub paths: RelId,
    /// The table whose first columns are parent, name and child, keyed by the first two.
    pub entries: RelId,
    /// A table, keyed by its first column, that lists every node that has entries.
    pub branches: RelId,
    /// The node whose path is `/`.
    pub root: Value,
}

/// Bytes of branch paths that one reader remembers.
const CACHE_BYTES: usize = 8 << 20;

/// A tree in the snapshots of one query.
pub(super) struct Paths {
    pub rel: RelId,
    pub entries: Rc<Table>,
    branches: Rc<Table>,
    /// The arrangement of `entries` by child.
    by_child: usize,
    root: Row,
    meter: Rc<Meter>,
}

impl Paths {
    /// Returns `None` if the tables lack the arrangements that are needed.
    pub(crate) fn new(
        tree: &Tree,
        entries: Rc<Table>,
        branches: Rc<Table>,
        meter: &Rc<Meter>,
    ) -> Option<Paths> {
        let find = |order: &[usize]| {
            entries
                .arrangements
                .iter()
                .position(|a| a.def.order.starts_with(order))
        };
        find(&[0, 1, 2]).filter(|at| *at == 0)?;
        Some(Paths {
            rel: tree.paths,
            by_child: find(&[2, 0, 1])?,
            entries,
            branches,
            root: Row::new(std::slice::from_ref(&tree.root)),
            meter: Rc::clone(meter),
        })
    }

    fn is_branch(&self, node: &[u8], version: Version) -> bool {
        let primary = self.branches.arrangements.first();
        primary.is_some_and(|a| a.point(version, node, |_, _| ()).is_some())
    }

    /// The node at a path. Here the root's path is empty.
    fn resolve(&self, path: &[u8], version: Version) -> Option<Vec<u8>> {
        let mut names = path.split(|byte| *byte == b'/');
        names.next().filter(|first| first.is_empty())?;
        names.try_fold(self.root.as_bytes().to_vec(), |branch, name| {
            self.child(branch, name, version)
        })
    }

    fn child(&self, mut branch: Vec<u8>, name: &[u8], version: Version) -> Option<Vec<u8>> {
        self.meter.charge(3);
        pack_text(name, &mut branch);
        let primary = self.entries.arrangements.first()?;
        primary.point(version, &branch, |rest, _| {
            packed::split_first(rest).0.to_vec()
        })
    }

    /// The rows of the view that changed with the entries.
    pub(crate) async fn changes(self: &Rc<Self>) -> Option<Rc<Log>> {
        let log = self.entries.changes()?;
        let mut changed = Map::new(&self.meter);
        for (row, diff) in log.iter() {
            changed.add(&project(row, &[0, 1, 2]), diff);
            self.meter.tick(1).await;
        }
        let changed = Rc::new(changed);
        let mut out = Log::new(&self.meter);
        for (version, sign) in [(Version::Old, -1), (Version::New, 1)] {
            // A path with several changed entries is reported once, for the one farthest from the root.
            let mut reader = PathReader::new(self, version);
            reader.skipped = Some(Rc::clone(&changed));
            for (entry, diff) in changed.iter() {
                self.meter.tick(1).await;
                if *diff != sign {
                    continue;
                }
                reader.open_entry(entry);
                loop {
                    match reader.advance() {
                        Next::Row => out.push(&reader.row, sign),
                        Next::Skip => {}
                        Next::End => break,
                    }
                    self.meter.tick(2).await;
                }
            }
        }
        Some(Rc::new(out))
    }
}

/// The contents of a packed string, still escaped. Escaping commutes with concatenation.
pub(super) fn text(value: &[u8]) -> Option<&[u8]> {
    value.strip_prefix(&[packed::STR])?.strip_suffix(&[0, 0])
}

fn pack_text(text: &[u8], out: &mut Vec<u8>) {
    out.push(packed::STR);
    out.extend_from_slice(text);
    out.extend_from_slice(&[0, 0]);
}

/// The first two values of a row that is in two pieces.
#[inline]
fn two_values<'r>((first, second): (&'r [u8], &'r [u8])) -> (&'r [u8], &'r [u8]) {
    let (a, rest) = packed::split_first(first);
    (
        a,
        packed::split_first(if rest.is_empty() { second } else { rest }).0,
    )
}

fn append(path: &mut Vec<u8>, name: &[u8]) {
    path.push(b'/');
    path.extend_from_slice(text(name).unwrap_or_default());
}

fn write_row(row: &mut Vec<u8>, path: &[u8], node: &[u8]) {
    row.clear();
    pack_text(if path.is_empty() { b"/" } else { path }, row);
    row.extend_from_slice(node);
}

fn seek(reader: &mut Reader, paths: &Paths, arrangement: usize, prefix: &[u8], version: Version) {
    let seek = reader.cursor.seek_mut();
    prefix.clone_into(&mut seek.prefix);
    seek.columns = 1;
    reader.open(&paths.entries, arrangement, version);
    paths.meter.charge(3);
}

/// Finds and remembers the paths of branches.
#[derive(Default)]
struct AncestorWalk {
    known: HashMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
    reader: Reader,
}

impl AncestorWalk {
    /// Writes the path of a branch. Returns `None` if the branch is not connected to the root.
    fn path(
        &mut self,
        paths: &Paths,
        branch: &[u8],
        version: Version,
        path: &mut Vec<u8>,
    ) -> Option<()> {
        if let Some(known) = self.known.get(branch) {
            path.clone_from(known);
            return Some(());
        }
        let (mut node, mut climbed) = (branch.to_vec(), Vec::new());
        while node != paths.root.as_bytes() && !self.known.contains_key(&node) {
            // A climb cannot yield, so it ends once the query is bound to fail.
            paths.meter.check().ok()?;
            seek(&mut self.reader, paths, paths.by_child, &node, version);
            let found =
                std::iter::repeat_with(|| self.reader.advance()).find(|next| *next != Next::Skip);
            // A longer climb than there are branches is a detached cycle.
            if found != Some(Next::Row)
                || climbed.len() > paths.branches.arrangements.first()?.at(version).updates()
            {
                return None;
            }
            let (parent, name) = two_values(after(self.reader.row(), node.len()));
            climbed.push((std::mem::replace(&mut node, parent.to_vec()), name.to_vec()));
        }
        *path = self.known.get(&node).cloned().unwrap_or_default();
        if self.bytes > CACHE_BYTES {
            self.known.clear();
            self.bytes = 0;
        }
        while let Some((node, name)) = climbed.pop() {
            append(path, &name);
            // Remembering all ancestors would be quadratic in the depth.
            if climbed.len() < 4 {
                self.bytes += path.len() + 96;
                self.known.insert(node, path.clone());
            }
        }
        Some(())
    }
}

/// A branch whose entries are being read.
struct Level {
    reader: Reader,
    node: Vec<u8>,
    path_length: usize,
}

/// Iterates over rows of the view.
pub(super) struct PathReader {
    paths: Rc<Paths>,
    version: Version,
    pub row: Vec<u8>,
    /// Whether `row` has yet to be returned.
    ready: bool,
    path: Vec<u8>,
    levels: Vec<Level>,
    /// Entries that a walk does not follow.
    skipped: Option<Rc<Map<i64>>>,
    /// The node whose entries `names` reads, or nothing.
    node: Vec<u8>,
    names: Reader,
    climber: AncestorWalk,
    /// The path of the last branch that was resolved, and its node.
    resolved: Option<(Vec<u8>, Option<Vec<u8>>)>,
}

impl PathReader {
    pub(crate) fn new(paths: &Rc<Paths>, version: Version) -> PathReader {
        PathReader {
            paths: Rc::clone(paths),
            version,
            row: Vec::new(),
            ready: false,
            path: Vec::new(),
            levels: Vec::new(),
            skipped: None,
            node: Vec::new(),
            names: Reader::default(),
            climber: AncestorWalk::default(),
            resolved: None,
        }
    }

    fn reset(&mut self) {
        self.ready = false;
        self.path.clear();
        self.levels.clear();
        self.node.clear();
    }

    fn offer_root(&mut self) {
        write_row(&mut self.row, b"", self.paths.root.as_bytes());
        self.ready = true;
    }

    /// Reads the row with this packed path.
    pub(crate) fn open_path(&mut self, path: &[u8]) {
        self.reset();
        match text(path) {
            Some(b"/") => self.offer_root(),
            Some(b"") | None => {}
            Some(path) => {
                let slash = path.iter().rposition(|byte| *byte == b'/');
                if let Some((above, name)) = slash.map(|at| path.split_at(at))
                    && let Some(node) = self.resolve_in(above, name.get(1..).unwrap_or_default())
                {
                    write_row(&mut self.row, path, &node);
                    self.ready = true;
                }
            }
        }
    }

    /// The node with a name in the branch at a path. Successive paths are often in one branch.
    fn resolve_in(&mut self, above: &[u8], name: &[u8]) -> Option<Vec<u8>> {
        self.resolved.take_if(|(path, _)| path != above);
        let resolve = || (above.to_vec(), self.paths.resolve(above, self.version));
        let (_, branch) = self.resolved.get_or_insert_with(resolve);
        self.paths.child(branch.clone()?, name, self.version)
    }

    /// Reads the rows of a node.
    pub(crate) fn open_node(&mut self, node: &[u8]) {
        self.reset();
        if node == self.paths.root.as_bytes() {
            return self.offer_root();
        }
        self.node.extend_from_slice(node);
        seek(
            &mut self.names,
            &self.paths,
            self.paths.by_child,
            node,
            self.version,
        );
    }

    /// Reads the rows whose path starts with some text.
    pub(crate) fn open_prefix(&mut self, prefix: &[u8]) {
        self.reset();
        if b"/".starts_with(prefix) {
            self.offer_root();
        }
        let mut parts = prefix.rsplitn(2, |byte| *byte == b'/');
        let stem = parts.next().unwrap_or_default();
        if let Some(above) = parts.next().or(prefix.is_empty().then_some(prefix))
            && let Some(node) = self.paths.resolve(above, self.version)
        {
            self.path.extend_from_slice(above);
            self.descend(node, stem);
        }
    }

    /// Reads the rows whose path goes through an entry.
    fn open_entry(&mut self, entry: &[u8]) {
        self.reset();
        if let [parent, name, child] = *columns_of(entry)
            && self
                .climber
                .path(&self.paths, parent, self.version, &mut self.path)
                .is_some()
        {
            append(&mut self.path, name);
            write_row(&mut self.row, &self.path, child);
            self.ready = true;
            if self.paths.is_branch(child, self.version) {
                self.descend(child.to_vec(), b"");
            }
        }
    }

    /// Continues with the entries of a branch whose names start with `stem`.
    fn descend(&mut self, node: Vec<u8>, stem: &[u8]) {
        let mut reader = Reader::default();
        seek(
            &mut reader,
            &self.paths,
            0,
            &[&node, &[packed::STR][..], stem].concat(),
            self.version,
        );
        let path_length = self.path.len();
        self.levels.push(Level {
            reader,
            node,
            path_length,
        });
    }

    pub(crate) fn advance(&mut self) -> Next {
        self.paths.meter.charge(1 + self.row.len() / 256);
        if std::mem::take(&mut self.ready) {
            Next::Row
        } else if self.node.is_empty() {
            self.walk()
        } else {
            self.next_name()
        }
    }

    fn next_name(&mut self) -> Next {
        let next = self.names.advance();
        if next == Next::Row {
            let (parent, name) = two_values(after(self.names.row(), self.node.len()));
            if self
                .climber
                .path(&self.paths, parent, self.version, &mut self.path)
                .is_none()
            {
                return Next::Skip;
            }
            append(&mut self.path, name);
            write_row(&mut self.row, &self.path, &self.node);
        }
        next
    }

    fn walk(&mut self) -> Next {
        let Some(level) = self.levels.last_mut() else {
            return Next::End;
        };
        match level.reader.advance() {
            Next::Row => {}
            Next::Skip => return Next::Skip,
            Next::End => {
                self.levels.pop();
                return Next::Skip;
            }
        }
        let (name, child) = two_values(after(level.reader.row(), level.node.len()));
        if let Some(skipped) = &self.skipped
            && skipped.contains_key([&level.node, name, child].concat().as_slice())
        {
            return Next::Skip;
        }
        self.path.truncate(level.path_length);
        append(&mut self.path, name);
        write_row(&mut self.row, &self.path, child);
        if self.paths.is_branch(child, self.version) {
            let child = child.to_vec();
            self.descend(child, b"");
        }
        Next::Row
    }
}
