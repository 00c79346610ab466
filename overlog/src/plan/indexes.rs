//! Index selection. A column order serves lookups on any of its prefixes, so all access patterns are collected first
//! and then covered with few orders.
//!
//! A secondary index omits the columns that no rule reads from it, if these are at least half of its width, in which a
//! list counts as eight columns; an atom that needs them uses another index.

use crate::ir::{Arg, Atom, Program, RelId, Relation, Type};
use std::collections::{BTreeMap, BTreeSet};

/// A list or record is assumed to take the space of this many other columns.
const LIST_WIDTH: usize = 8;

/// Index of an arrangement in [`Indexes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IndexId(pub usize);

/// An arrangement of a table or kept view.
#[derive(Clone, Debug)]
pub struct IndexDef {
    pub rel: RelId,
    /// The stored columns, in the arrangement's order. Only a secondary index of a table can omit columns.
    pub order: Vec<usize>,
    /// How many leading columns are the arrangement's key; the rest is its value.
    pub key_columns: usize,
    /// The number of leading columns that identify a row.
    pub unique_width: usize,
}

impl IndexDef {
    /// Whether the arrangement stores every column that an atom uses.
    pub(crate) fn covers(&self, atom: &Atom) -> bool {
        used_columns(atom).all(|c| self.order.contains(&c))
    }
}

pub(crate) fn used_columns(atom: &Atom) -> impl Iterator<Item = usize> {
    (0..atom.args.len()).filter(|c| !matches!(atom.args.get(*c), Some(Arg::Any)))
}

/// An access pattern that a rule requires.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    /// The columns with equality constraints.
    pub known: BTreeSet<usize>,
    /// The column with a range.
    pub ranged: Option<usize>,
    /// A join in a view: the known columns must be exactly the key.
    pub join: bool,
}

/// All arrangements. The first of a relation is its primary one, ordered by its key.
#[derive(Clone, Debug, Default)]
pub struct Indexes {
    defs: Vec<IndexDef>,
    of: BTreeMap<RelId, Vec<IndexId>>,
}

/// A partial column order: a sequence of unordered sets of columns.
#[derive(Clone)]
struct Blocks {
    blocks: Vec<BTreeSet<usize>>,
    key_columns: Option<usize>,
}

impl Blocks {
    /// Refines the order to serve an access pattern. Returns false if that is impossible.
    fn fit(&mut self, need: &Need) -> bool {
        let mut left = need.known.clone();
        let mut at = 0;
        while !left.is_empty() {
            let Some(block) = self.blocks.get(at) else {
                return false;
            };
            if block.is_subset(&left) {
                left = &left - block;
                at += 1;
            } else if left.is_subset(block) {
                break;
            } else {
                return false;
            }
        }
        let next: BTreeSet<usize> = match self.blocks.get(at) {
            Some(block) => block - &left,
            None => BTreeSet::new(),
        };
        if let Some(r) = need.ranged
            && !next.contains(&r)
        {
            return false;
        }
        if need.join && self.key_columns.is_some_and(|k| k != need.known.len()) {
            return false;
        }
        self.split(at, &left);
        if !left.is_empty() {
            at += 1;
        }
        if let Some(r) = need.ranged {
            self.split(at, &BTreeSet::from([r]));
        }
        if need.join {
            self.key_columns = Some(need.known.len());
        }
        true
    }

    /// Refines the order to start with these columns, and makes them its key. Returns false if that is impossible.
    fn fit_declared(&mut self, columns: &[usize]) -> bool {
        let mut refined = self.clone();
        let fits = (1..=columns.len()).all(|width| {
            refined.fit(&Need {
                known: columns.iter().take(width).copied().collect(),
                ranged: None,
                join: width == columns.len(),
            })
        });
        if fits {
            *self = refined;
        }
        fits
    }

    /// Puts a part of a block first.
    fn split(&mut self, at: usize, part: &BTreeSet<usize>) {
        let Some(block) = self.blocks.get_mut(at) else {
            return;
        };
        let rest = &*block - part;
        if part.is_empty() || rest.is_empty() {
            return;
        }
        *block = part.clone();
        self.blocks.insert(at + 1, rest);
    }
}

impl Indexes {
    /// Chooses arrangements that meet all needs.
    pub fn choose(program: &Program, needs: &BTreeMap<RelId, BTreeSet<Need>>) -> Indexes {
        let mut indexes = Indexes::default();
        for (rel, relation) in program.all_relations() {
            if relation.is_arranged() {
                let declared = program.indexes.get(&rel).map_or(&[][..], Vec::as_slice);
                indexes.choose_for(rel, relation, declared, needs.get(&rel));
            }
        }
        indexes
    }

    fn choose_for(
        &mut self,
        rel: RelId,
        relation: &Relation,
        declared: &[Vec<usize>],
        needs: Option<&BTreeSet<Need>>,
    ) {
        let all: BTreeSet<usize> = (0..relation.columns.len()).collect();
        let keys: BTreeSet<usize> = relation.keys.iter().copied().collect();
        let mut orders = vec![Blocks {
            blocks: split_off(&keys, &all),
            key_columns: None,
        }];
        for columns in declared {
            if !orders.iter_mut().any(|order| order.fit_declared(columns)) {
                let mut order = Blocks {
                    blocks: vec![all.clone()],
                    key_columns: None,
                };
                order.fit_declared(columns);
                orders.push(order);
            }
        }
        let mut wanted: Vec<&Need> = needs.into_iter().flatten().collect();
        // Longer patterns go first, so that shorter ones can use their prefixes.
        wanted.sort_by_key(|n| {
            (
                std::cmp::Reverse(n.known.len()),
                n.ranged.is_none(),
                !n.join,
            )
        });
        for need in wanted {
            let unique = !keys.is_empty() && keys.is_subset(&need.known) && !need.join;
            if unique || orders.iter_mut().any(|o| o.fit(need)) {
                continue;
            }
            let mut order = Blocks {
                blocks: split_off(&need.known, &all),
                key_columns: None,
            };
            order.fit(need);
            orders.push(order);
        }
        for (i, order) in orders.into_iter().enumerate() {
            let columns: Vec<usize> = order.blocks.into_iter().flatten().collect();
            let unique_width = unique_width(&columns, &keys);
            // Rows without a value need no offsets for it.
            let default = if i == 0 { keys.len() } else { columns.len() };
            let id = IndexId(self.defs.len());
            let key_columns = order.key_columns.unwrap_or(default);
            self.defs.push(IndexDef {
                rel,
                order: columns,
                key_columns,
                unique_width,
            });
            self.of.entry(rel).or_default().push(id);
        }
    }

    /// Drops the columns that no rule reads from the secondary indexes of a table, if that halves them. `uses` has the
    /// columns that each access pattern reads.
    pub(crate) fn narrow(
        &mut self,
        (rel, relation): (RelId, &Relation),
        uses: &BTreeMap<Need, BTreeSet<usize>>,
    ) {
        let width = |order: &[usize]| -> usize {
            let columns = order.iter().filter_map(|c| relation.columns.get(*c));
            let widths = columns.map(|c| if c.ty == Type::List { LIST_WIDTH } else { 1 });
            widths.sum()
        };
        let mut read: BTreeMap<IndexId, BTreeSet<usize>> = BTreeMap::new();
        for (need, columns) in uses {
            let (id, _) = self.best(rel, &need.known, need.ranged);
            read.entry(id).or_default().extend(columns);
        }
        for id in self.of.get(&rel).into_iter().flatten().skip(1) {
            let (Some(def), Some(read)) = (self.defs.get_mut(id.0), read.get(id)) else {
                continue;
            };
            let mut order = def.order.clone();
            let rest = order.split_off(def.unique_width);
            order.extend(rest.into_iter().filter(|c| read.contains(c)));
            // A join or a declaration sets a shorter key, and keeps whole rows.
            if def.key_columns == def.order.len() && 2 * width(&order) <= width(&def.order) {
                (def.key_columns, def.order) = (order.len(), order);
            }
        }
    }

    /// The best arrangement for the bound and ranged columns, and the length of its usable prefix.
    pub fn best(
        &self,
        rel: RelId,
        known: &BTreeSet<usize>,
        ranged: Option<usize>,
    ) -> (IndexId, usize) {
        self.best_of(self.of(rel).iter(), known, ranged)
    }

    /// As [`Indexes::best`], among the arrangements that have the columns of an atom.
    pub(crate) fn best_for(
        &self,
        atom: &Atom,
        known: &BTreeSet<usize>,
        ranged: Option<usize>,
    ) -> (IndexId, usize) {
        let all = self.of(atom.rel).iter();
        self.best_of(all.filter(|id| self.get(**id).covers(atom)), known, ranged)
    }

    fn best_of<'a>(
        &self,
        ids: impl Iterator<Item = &'a IndexId>,
        known: &BTreeSet<usize>,
        ranged: Option<usize>,
    ) -> (IndexId, usize) {
        let mut best = (IndexId(usize::MAX), 0);
        let mut score = None;
        for (at, id) in ids.enumerate() {
            let def = self.get(*id);
            let width = def.order.iter().take_while(|c| known.contains(c)).count();
            let unique = width >= def.unique_width;
            let ranged_next = ranged.is_some() && def.order.get(width).copied() == ranged;
            // Only the primary arrangement has a hash index.
            let this = (unique, unique && at == 0, width, ranged_next);
            if score.is_none_or(|s| this > s) {
                score = Some(this);
                best = (*id, width);
            }
        }
        best
    }

    /// The complete arrangement of a relation whose key is exactly these columns, if there is one.
    pub fn keyed(&self, rel: RelId, columns: &BTreeSet<usize>) -> Option<IndexId> {
        let all = self.of(rel).first().map(|id| self.get(*id).order.len());
        self.of(rel).iter().copied().find(|id| {
            let def = self.get(*id);
            let key: BTreeSet<usize> = def.order.iter().take(def.key_columns).copied().collect();
            def.key_columns == columns.len() && &key == columns && Some(def.order.len()) == all
        })
    }

    /// All arrangements of a relation, the primary one first.
    pub fn of(&self, rel: RelId) -> &[IndexId] {
        self.of.get(&rel).map_or(&[], Vec::as_slice)
    }

    /// The arrangement with this id.
    pub fn get(&self, id: IndexId) -> &IndexDef {
        #[allow(clippy::indexing_slicing)] // ids come from this table
        &self.defs[id.0]
    }

    /// All arrangements with their ids.
    pub fn iter(&self) -> impl Iterator<Item = (IndexId, &IndexDef)> {
        self.defs.iter().enumerate().map(|(i, d)| (IndexId(i), d))
    }

    /// The number of arrangements.
    pub fn len(&self) -> usize {
        self.defs.len()
    }

    pub fn is_empty(&self) -> bool {
        self.defs.is_empty()
    }
}

fn split_off(first: &BTreeSet<usize>, all: &BTreeSet<usize>) -> Vec<BTreeSet<usize>> {
    [first.clone(), all - first]
        .into_iter()
        .filter(|b| !b.is_empty())
        .collect()
}

/// How many leading columns contain the key.
fn unique_width(order: &[usize], keys: &BTreeSet<usize>) -> usize {
    order
        .iter()
        .rposition(|c| keys.contains(c))
        .map_or(0, |p| p + 1)
}
