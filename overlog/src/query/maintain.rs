//! Keeps the views of a subscription up to date: by counting derivations, and recursive ones by deleting and rederiving.

use super::catalog::relations;
use super::collections::Log;
use super::context::Context;
use super::delta::{Changes, Wanted, opaque};
use super::evaluate::{Frontier, Member, Members, scope_of};
use super::table::Version;
use crate::ir::RelId;
use crate::packed::Row;
use std::collections::BTreeSet;

/// Views that are maintained together.
pub(super) struct Component {
    members: Members,
    reads: BTreeSet<RelId>,
    /// The relations whose changes require a new evaluation.
    opaque: BTreeSet<RelId>,
}

impl Component {
    pub(crate) fn new(members: Members) -> Component {
        let clauses = || members.values().flat_map(|member| &member.view.clauses);
        let reads: BTreeSet<_> = clauses()
            .flat_map(|clause| relations(&clause.body))
            .collect();
        let is_opaque =
            |m: &Member| !m.view.merges.is_empty() || (m.view.recursive && !m.groups.is_empty());
        let opaque = match members.values().any(is_opaque) {
            true => reads.clone(),
            false => clauses().flat_map(|clause| opaque(clause)).collect(),
        };
        Component {
            members,
            reads,
            opaque,
        }
    }

    pub(crate) fn reads(&self, rel: RelId) -> bool {
        self.reads.contains(&rel)
    }

    /// Applies the changes of the relations that the views read, and adds the views' own changes.
    pub(crate) async fn update(
        &mut self,
        context: &Context,
        changes: &mut Changes,
    ) -> Result<(), String> {
        if !changes.keys().any(|rel| self.reads(*rel)) {
            return Ok(());
        }
        self.members
            .values()
            .for_each(|member| member.table.begin_update());
        let done = match self
            .members
            .values_mut()
            .find(|member| !member.view.recursive)
        {
            _ if changes.keys().any(|rel| self.opaque.contains(rel)) => false,
            Some(member) => count(context, member, changes).await?,
            None => self.rederive(context, changes).await.map(|()| true)?,
        };
        if !done {
            self.recompute(context).await?;
        }
        for (rel, member) in &self.members {
            member.table.end_update();
            changes.extend(member.table.changes().map(|log| (*rel, log)));
        }
        Ok(())
    }

    async fn recompute(&mut self, context: &Context) -> Result<(), String> {
        let Some(first) = self.members.keys().next() else {
            return Ok(());
        };
        let mut fresh = context.members(*first)?;
        context.evaluate(&mut fresh, &[], &[]).await?;
        for (member, fresh) in self.members.values_mut().zip(fresh.into_values()) {
            for rows in [&member.table, &fresh.table] {
                rows.for_each(Version::New, &mut |row| {
                    _ = member.table.set(row, fresh.table.count(row))
                })
                .await;
            }
            member.groups = fresh.groups;
        }
        Ok(())
    }

    /// Deletes every row that lost a derivation, restores those that have another, and then adds the new rows.
    async fn rederive(&mut self, context: &Context, changes: &Changes) -> Result<(), String> {
        let mut deleted = Frontier::new();
        self.propagate(
            context,
            changes,
            Wanted::Lost,
            Frontier::new(),
            &mut |rel, member, row| {
                let row = member
                    .table
                    .set(row, 0)
                    .then(|| Row::from_bytes(row.to_vec()))?;
                context.extend(&mut deleted, rel, &row);
                Some(row)
            },
        )
        .await?;
        let mut restored = Frontier::new();
        for (rel, member) in &mut self.members {
            if let Some(rows) = deleted.get(rel) {
                restored.insert(*rel, restore(context, member, rows).await?);
            }
        }
        self.propagate(
            context,
            changes,
            Wanted::Gained,
            restored,
            &mut |_, member, row| member.insert(row),
        )
        .await
    }

    /// Passes the rows of lost or gained bindings to `apply`, and then all rows that follow from those it returns.
    async fn propagate(
        &mut self,
        context: &Context,
        changes: &Changes,
        wanted: Wanted,
        mut frontier: Frontier,
        apply: &mut Apply<'_>,
    ) -> Result<(), String> {
        for (rel, member) in &mut self.members {
            for clause in &member.view.clauses.clone() {
                let mut sink = |row: &[u8], _| {
                    apply(*rel, member, row)
                        .into_iter()
                        .for_each(|row| context.extend(&mut frontier, *rel, &row))
                };
                context.delta(clause, changes, wanted, &mut sink).await?;
            }
        }
        let (scope, split) = (
            scope_of(&self.members),
            if wanted == Wanted::Lost {
                0
            } else {
                usize::MAX
            },
        );
        context
            .close(&scope, frontier, split, &mut |rel, row| {
                apply(rel, self.members.get_mut(&rel)?, row)
            })
            .await
    }
}

type Apply<'a> = dyn FnMut(RelId, &mut Member, &[u8]) -> Option<Row> + 'a;

/// Inserts the deleted rows that still have a derivation, and returns them.
async fn restore(context: &Context, member: &Member, deleted: &Log) -> Result<Log, String> {
    let mut restored = Log::new(&context.meter);
    let mut insert = |row: &[u8]| {
        if member.table.set(row, 1) {
            restored.push(row, 1);
        }
    };
    for fact in &member.view.facts {
        insert(fact.as_bytes());
        context.meter.tick(1).await;
    }
    for clause in &member.view.clauses {
        let (mut runner, cols) = context.head_runner(clause, &Vec::from_iter(0..clause.head.len()));
        for (row, _) in deleted.iter() {
            context.meter.tick(1).await;
            if runner.bind(&cols, row)
                && !context.heads(&mut runner, &mut |head| head != row).await?
            {
                insert(row);
            }
        }
    }
    Ok(restored)
}

/// Updates a view that is not recursive. Returns false if a ranking has run out of runners-up.
async fn count(context: &Context, member: &mut Member, changes: &Changes) -> Result<bool, String> {
    let Member {
        view,
        table,
        groups,
        ..
    } = member;
    let add = |row: &[u8], diff| {
        if view.admits(row, &context.warnings) {
            table.add(row, diff);
        }
    };
    for (at, clause) in view.clauses.iter().enumerate() {
        let net = context.net_delta(clause, changes).await?;
        let mut net = net.iter().peekable();
        while let Some((first, diff)) = net.next() {
            context.meter.tick(4).await;
            let Some(groups) = groups.get_mut(&at) else {
                add(first, *diff);
                continue;
            };
            let key = groups.key_of(first);
            let old = groups
                .row(key, false, view.marks_failure)
                .unwrap_or_default();
            groups.add(first, *diff);
            while let Some((contribution, diff)) = net.next_if(|(next, _)| next.starts_with(key)) {
                groups.add(contribution, *diff);
                context.meter.tick(2).await;
            }
            if !groups.is_known(key) {
                return Ok(false);
            }
            let new = context.tolerate(clause, groups.row(key, false, view.marks_failure))?;
            if old != new {
                old.iter().for_each(|row| add(row, -1));
                new.iter().for_each(|row| add(row, 1));
            }
        }
    }
    Ok(true)
}
