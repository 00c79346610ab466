//! Notifies subscriptions of the changes of tables and kept views.

use crate::ir::RelId;
use crate::packed::Row;
use std::rc::{Rc, Weak};

pub(crate) trait Listener {
    /// Whether it still accepts changes.
    fn is_active(&self) -> bool;

    /// Receives changed rows of a relation, each with the change of its multiplicity.
    fn changed(&self, rel: RelId, rows: &mut dyn Iterator<Item = (&Row, i64)>);
}

/// A listener is removed by dropping it.
pub(crate) struct Listeners<L: ?Sized>(Vec<Weak<L>>);

impl<L: ?Sized> Default for Listeners<L> {
    fn default() -> Self {
        Listeners(Vec::new())
    }
}

impl<L: Listener + ?Sized> Listeners<L> {
    pub(crate) fn add(&mut self, listener: Rc<L>) {
        self.0.retain(|listener| listener.strong_count() > 0);
        self.0.push(Rc::downgrade(&listener));
    }

    pub(crate) fn active(&self) -> impl Iterator<Item = Rc<L>> {
        let live = self.0.iter().filter_map(Weak::upgrade);
        live.filter(|listener| listener.is_active())
    }

    pub(crate) fn changed<'r>(
        &self,
        rel: RelId,
        rows: impl Iterator<Item = (&'r Row, i64)> + Clone,
    ) {
        for listener in self.active() {
            listener.changed(rel, &mut rows.clone());
        }
    }
}
