//! A set of relations as a bitmap.

use crate::ir::RelId;

#[derive(Default)]
pub(crate) struct RelationSet(Vec<u64>);

impl RelationSet {
    /// The bits of the 64 relations from `64 * at` on.
    #[inline]
    pub(crate) fn word(&self, at: usize) -> u64 {
        self.0.get(at).copied().unwrap_or_default()
    }

    #[inline]
    pub(crate) fn contains(&self, rel: &RelId) -> bool {
        self.word(rel.0 as usize / 64) >> (rel.0 % 64) & 1 == 1
    }

    #[inline]
    pub(crate) fn set(&mut self, rel: RelId, is_member: bool) {
        let (at, bit) = (rel.0 as usize / 64, rel.0 % 64);
        if at >= self.0.len() {
            self.0.resize(at + 1, 0);
        }
        if let Some(word) = self.0.get_mut(at) {
            *word = *word & !(1 << bit) | u64::from(is_member) << bit;
        }
    }

    pub(crate) fn extend(&mut self, all: impl IntoIterator<Item = RelId>) {
        all.into_iter().for_each(|rel| self.set(rel, true));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = RelId> {
        (0..64 * self.0.len() as u32)
            .map(RelId)
            .filter(|rel| self.contains(rel))
    }
}

impl FromIterator<RelId> for RelationSet {
    fn from_iter<I: IntoIterator<Item = RelId>>(all: I) -> Self {
        let mut set = RelationSet::default();
        set.extend(all);
        set
    }
}
