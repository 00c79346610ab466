//! Rewrites a query into fragments for the partitions, and rules for the client that combine their rows.

use crate::fragment::{Fragment, Fragments};
use crate::placement;
use crate::split::{Case, Part, Splitter};
use crate::terms::{all_vars, atom, column, head_vars, identify_matches, inputs, number, outputs};
use boomfs_namenode::queries::library;
use overlog::ir::{
    Action, AggOp, Aggregate, Arg, Atom, Expr, Head, HeadArg, Program, RelId, RelKind, Relation,
    Rule, TableClass, Term, Type, VarId,
};
use overlog::visit::{Vars, atom_vars, atoms, new_var, vars_of};
use overlog::{Prepared, QUERY_PART, Value};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Every program starts with this many built-in relations.
const BUILT_IN: usize = 5;
const VIEW: RelKind = RelKind::View {
    kept: false,
    invariant: false,
};

pub(crate) struct Plan {
    pub fragments: Fragments,
    /// The client's query, which reads only the fragments' tables.
    pub query: Prepared,
    /// Whether there is one fragment, whose rows are rows of the result.
    pub is_union: bool,
}

impl Plan {
    /// Plans a rule that reads relations of `program`. `boundary` has the partitions' top directories and their ancestors.
    pub(crate) fn new(program: &Program, rule: &Rule, boundary: &[Value]) -> Result<Plan, String> {
        let mut planner = Planner {
            splitter: Splitter::new(program, boundary),
            program: without_rules(program),
            defined: BTreeSet::new(),
            fragments: Fragments::default(),
        };
        let changes = library::changes(program);
        if let Some(table) =
            changes.and_then(|rel| planner.program.relations.get_mut(rel.0 as usize))
        {
            table.kind = RelKind::Table(TableClass::Volatile);
        }
        let mut result = rule.clone();
        let name = format!("{QUERY_PART}_result");
        result.head.rel = planner.program.add_relation(Relation::untyped_view(
            name,
            rule.head.args.len(),
            false,
            &rule.span,
        ));
        let columns = Vec::from_iter(
            rule.head
                .args
                .iter()
                .map(|_| new_var(&mut result.vars, Type::Any)),
        );
        let reader = Rule {
            head: Head::new(
                rule.head.rel,
                Action::Derive,
                columns.iter().copied().map(column).collect(),
            ),
            body: vec![Term::Atom(atom(
                result.head.rel,
                columns.iter().copied().map(Arg::Var),
                &rule.span,
            ))],
            ..result.clone()
        };
        let is_union = planner.rule(result)?;
        planner
            .fragments
            .define(&planner.program, &planner.splitter.shipped, &program.facts);
        let query = Prepared {
            program: Arc::new(planner.program),
            rule: reader,
            columns: (1..=columns.len())
                .map(|at| format!("Column{at}"))
                .collect(),
        };
        Ok(Plan {
            fragments: planner.fragments,
            query,
            is_union,
        })
    }

    /// The program of the node that stores the fragments' rows.
    pub(crate) fn tables(&self) -> Program {
        let mut program = Program::clone(&self.query.program);
        program.rules.clear();
        program.facts.clear();
        program
    }
}

/// The same relations, but none with rows. They get their released names, which every NameNode knows during an upgrade.
/// Helpers get names that cannot hide those.
fn without_rules(checked: &Program) -> Program {
    let mut program = Program {
        relations: checked.relations.clone(),
        functions: checked.functions.clone(),
        sources: checked.sources.clone(),
        ..Program::default()
    };
    for (at, relation) in program.relations.iter_mut().enumerate().skip(BUILT_IN) {
        (relation.kind, relation.location) = (VIEW, None);
        if placement::is_helper(checked, RelId(at as u32)) {
            relation.name = format!("helper{at}_{}", relation.name.replace('$', ""));
            for (at, column) in relation.columns.iter_mut().enumerate() {
                column.name = format!("Column{at}");
            }
        }
    }
    for ((rel, column), alias) in &checked.aliases {
        let relation = program.relations.get_mut(rel.0 as usize);
        let name = relation.and_then(|relation| match column {
            Some(at) => Some(&mut relation.columns.get_mut(*at)?.name),
            None => Some(&mut relation.name),
        });
        name.into_iter().for_each(|name| name.clone_from(alias));
    }
    program
}

/// The aggregate that combines partial results of another.
fn combiner(op: AggOp) -> Option<AggOp> {
    match op {
        AggOp::CountAll | AggOp::Sum => Some(AggOp::Sum),
        AggOp::Min | AggOp::Max | AggOp::Any => Some(op),
        _ => None,
    }
}

fn counts_matches(op: AggOp) -> bool {
    matches!(
        op,
        AggOp::CountAll | AggOp::Sum | AggOp::Avg | AggOp::List | AggOp::Percentile
    )
}

fn of_var(op: AggOp, var: VarId) -> Aggregate {
    Aggregate {
        op,
        args: vec![Expr::Var(var)],
    }
}

struct Planner<'q> {
    splitter: Splitter<'q>,
    /// The client's program.
    program: Program,
    /// The helpers whose rules it has.
    defined: BTreeSet<RelId>,
    fragments: Fragments,
}

impl Planner<'_> {
    /// Adds the client's rules for one rule. Returns whether its rows are those of a single fragment.
    fn rule(&mut self, mut rule: Rule) -> Result<bool, String> {
        if rule.head.is_grouped() {
            return self.grouped_rule(rule).map(|()| false);
        }
        let cases = self.splitter.cases(&rule.body, &mut rule.vars)?;
        let mut is_fragment = cases.len() == 1;
        for case in &cases {
            let mut local = rule.clone();
            if let Some((table, columns)) = self.ship_whole(&mut local, case, &rule.head.args) {
                local.head.args = columns
                    .into_iter()
                    .take(rule.head.args.len())
                    .map(column)
                    .collect();
                local.body = vec![table];
            } else {
                local.body = self.join(&mut local, case, head_vars(&rule.head.args))?;
                is_fragment = false;
            }
            self.program.rules.push(local);
        }
        Ok(is_fragment)
    }

    /// Partitions aggregate their own rows if the results can be combined. Otherwise they send their matches.
    fn grouped_rule(&mut self, mut rule: Rule) -> Result<(), String> {
        let ops = rule.head.args.iter().filter_map(|arg| match arg {
            HeadArg::Agg(agg) => Some(agg.op),
            _ => None,
        });
        let ops = Vec::from_iter(ops);
        let mut needed = head_vars(&rule.head.args);
        if ops.iter().copied().any(counts_matches) {
            needed.extend(identify_matches(
                &self.program,
                &mut rule.body,
                &mut rule.vars,
            ));
        }
        if !ops.iter().all(|op| combiner(*op).is_some()) {
            rule.body = vec![Term::Atom(self.auxiliary(
                &rule,
                rule.body.clone(),
                &needed,
                None,
            )?)];
            self.program.rules.push(rule);
            return Ok(());
        }
        // The columns of the partial results, and the variables through which the final rule reads them.
        let (mut partial, mut reads) = (Vec::new(), Vec::from_iter([Arg::Any, Arg::Any]));
        let mut combined = rule.clone();
        for arg in &mut combined.head.args {
            if let HeadArg::Expr(e) = arg
                && !self.splitter.can_ship(&[HeadArg::Expr(e.clone())])
            {
                partial.extend(vars_of(e).into_iter().map(column));
                reads.extend(vars_of(e).into_iter().map(Arg::Var));
                continue;
            }
            let var = new_var(&mut combined.vars, Type::Any);
            reads.push(Arg::Var(var));
            let combination = match arg {
                HeadArg::Agg(agg) => HeadArg::Agg(of_var(combiner(agg.op).unwrap_or(agg.op), var)),
                _ => column(var),
            };
            partial.push(std::mem::replace(arg, combination));
        }
        rule.head.rel = self.view(&rule, reads.len());
        combined.body = vec![Term::Atom(atom(rule.head.rel, reads, &rule.span))];
        self.program.rules.push(combined);
        for (at, case) in self
            .splitter
            .cases(&rule.body, &mut rule.vars)?
            .iter()
            .enumerate()
        {
            let mut local = rule.clone();
            if let Some((table, mut columns)) = self.ship_whole(&mut local, case, &partial) {
                columns.rotate_right(1);
                local.head.args = [number(at)]
                    .into_iter()
                    .chain(columns.into_iter().map(column))
                    .collect();
                local.body = vec![table];
            } else {
                local.head.args = [&[number(at), number(0)], &partial[..]].concat();
                local.body = self.join(&mut local, case, needed.clone())?;
            }
            self.program.rules.push(local);
        }
        Ok(())
    }

    /// Whether a failed expression in a rule fails the query.
    fn is_strict(&self, rule: &Rule) -> bool {
        self.program
            .relation(rule.head.rel)
            .name
            .starts_with(QUERY_PART)
    }

    fn view(&mut self, rule: &Rule, columns: usize) -> RelId {
        let prefix = if self.is_strict(rule) {
            QUERY_PART
        } else {
            "$part"
        };
        let name = format!("{prefix}_{}", self.program.relations.len());
        self.program
            .add_relation(Relation::untyped_view(name, columns, false, &rule.span))
    }

    /// Defines a view of some variables of a body, and optionally of an aggregate. Returns an atom that binds them.
    fn auxiliary(
        &mut self,
        rule: &Rule,
        body: Vec<Term>,
        vars: &Vars,
        total: Option<(Aggregate, VarId)>,
    ) -> Result<Atom, String> {
        let (agg, result) = total.unzip();
        let args = Vec::from_iter(
            vars.iter()
                .copied()
                .map(column)
                .chain(agg.map(HeadArg::Agg)),
        );
        let rel = self.view(rule, args.len());
        self.rule(Rule {
            head: Head::new(rel, Action::Derive, args),
            body,
            ..rule.clone()
        })?;
        Ok(atom(
            rel,
            vars.iter().copied().chain(result).map(Arg::Var),
            &rule.span,
        ))
    }

    /// Makes a fragment of a whole case. Returns an atom of its table, and the variables of the head and the partition.
    fn ship_whole(
        &mut self,
        rule: &mut Rule,
        case: &Case,
        head: &[HeadArg],
    ) -> Option<(Term, Vec<VarId>)> {
        let part = case.only_part().filter(|_| self.splitter.can_ship(head))?;
        let table = self.table(rule, part, head.to_vec(), self.is_strict(rule));
        let columns = Vec::from_iter((0..=head.len()).map(|_| new_var(&mut rule.vars, Type::Any)));
        Some((
            Term::Atom(atom(
                table,
                columns.iter().copied().map(Arg::Var),
                &rule.span,
            )),
            columns,
        ))
    }

    fn table(
        &mut self,
        rule: &Rule,
        part: &Part,
        head: Vec<HeadArg>,
        is_whole_query: bool,
    ) -> RelId {
        let columns = head.len() + 1;
        let shipped = Rule {
            head: Head::new(rule.head.rel, Action::Derive, head),
            body: part.terms.clone(),
            ..rule.clone()
        };
        let fragment = Fragment::new(&self.program, &shipped, part.at_root, is_whole_query);
        if let Some((_, table)) = self
            .fragments
            .all
            .iter()
            .find(|(other, _)| *other == fragment)
        {
            return *table;
        }
        let name = format!("fragment{}", self.fragments.all.len());
        let table = self.program.add_relation(Relation {
            kind: RelKind::Table(TableClass::Volatile),
            ..Relation::untyped_view(name, columns, false, &rule.span)
        });
        self.fragments.all.push((fragment, table));
        table
    }

    /// The client's body for a case, which binds at least the `needed` variables.
    fn join(
        &mut self,
        rule: &mut Rule,
        case: &Case,
        mut needed: Vars,
    ) -> Result<Vec<Term>, String> {
        needed.extend(case.rest.iter().flat_map(all_vars));
        let mut seen = Vars::new();
        needed.extend(
            case.parts
                .iter()
                .flat_map(|part| &part.bound)
                .filter(|var| !seen.insert(**var)),
        );
        let mut body = Vec::new();
        for part in &case.parts {
            let exported = &part.bound & &needed;
            let table = self.table(
                rule,
                part,
                exported.iter().copied().map(column).collect(),
                false,
            );
            let args = exported.into_iter().map(Arg::Var).chain([Arg::Any]);
            body.push(Term::Atom(atom(table, args, &rule.span)));
        }
        for term in &case.rest {
            body.push(self.local_term(rule, term.clone())?);
        }
        Ok(body)
    }

    /// Makes a term read only the client's relations.
    fn local_term(&mut self, rule: &mut Rule, term: Term) -> Result<Term, String> {
        match term {
            Term::Atom(ref found) | Term::Not(ref found)
                if self.splitter.placement(found.rel).is_none() =>
            {
                self.define(found.rel)?;
                Ok(term)
            }
            Term::Not(found) => {
                let vars = atom_vars(&found).collect();
                let body = [vec![Term::Atom(found)], self.conditions(rule, &vars)].concat();
                Ok(Term::Not(self.auxiliary(rule, body, &vars, None)?))
            }
            Term::Agg {
                var,
                mut agg,
                body,
                outer,
            } => {
                let body =
                    self.local_subquery(rule, &mut agg, body, &outer.iter().copied().collect())?;
                Ok(Term::Agg {
                    var,
                    agg,
                    body,
                    outer,
                })
            }
            other => Ok(other),
        }
    }

    /// Moves the terms of a nested body that need no outer value into a view.
    fn local_subquery(
        &mut self,
        rule: &mut Rule,
        agg: &mut Aggregate,
        mut body: Vec<Term>,
        outer: &Vars,
    ) -> Result<Vec<Term>, String> {
        let mut local = Vec::new();
        if atoms(&body).any(|found| self.splitter.placement(found.rel).is_some()) {
            let mut needed: Vars = agg
                .args
                .iter()
                .flat_map(vars_of)
                .chain(outer.clone())
                .collect();
            if counts_matches(agg.op) {
                needed.extend(identify_matches(&self.program, &mut body, &mut rule.vars));
            }
            let (mut closed, mut bound) = (Vec::new(), Vars::new());
            while let Some(at) = body.iter().position(|term| inputs(term).is_subset(&bound)) {
                closed.push(body.remove(at));
                bound.extend(closed.last().into_iter().flat_map(outputs));
            }
            let keys = outer & &bound;
            closed.extend(self.conditions(rule, &keys));
            let is_closed =
                body.is_empty() && agg.args.iter().all(|e| vars_of(e).is_subset(&bound));
            let reader = match combiner(agg.op).filter(|_| is_closed) {
                Some(op) => {
                    let result = new_var(&mut rule.vars, Type::Any);
                    let total = std::mem::replace(agg, of_var(op, result));
                    self.auxiliary(rule, closed, &keys, Some((total, result)))?
                }
                None => {
                    needed.extend(body.iter().flat_map(all_vars));
                    self.auxiliary(rule, closed, &(&needed & &bound), None)?
                }
            };
            local.push(Term::Atom(reader));
        }
        for term in body {
            local.push(self.local_term(rule, term)?);
        }
        Ok(local)
    }

    /// The terms of a rule that restrict these variables and no others. A subquery needs only the values that pass them.
    fn conditions(&mut self, rule: &Rule, vars: &Vars) -> Vec<Term> {
        let is_condition = |term: &&Term| {
            let is_simple = match term {
                Term::Atom(found) => {
                    found.args.iter().any(|arg| matches!(arg, Arg::Const(_)))
                        && !found.args.iter().any(|arg| matches!(arg, Arg::Any))
                        && self.splitter.placement(found.rel).is_some()
                }
                Term::Test(_) | Term::Assign(..) | Term::Unnest { pos: None, .. } => true,
                _ => false,
            };
            let own = all_vars(term);
            is_simple && !own.is_empty() && own.is_subset(vars)
        };
        rule.body.iter().filter(is_condition).cloned().collect()
    }

    /// Adds a helper that the client evaluates.
    fn define(&mut self, rel: RelId) -> Result<(), String> {
        let checked = self.splitter.program;
        if !placement::is_helper(checked, rel) {
            return Err(format!(
                "{} cannot be read across partitions",
                checked.relation(rel).name
            ));
        }
        if self.defined.insert(rel) {
            self.program
                .facts
                .extend(checked.facts.iter().filter(|fact| fact.rel == rel).cloned());
            for rule in checked.rules.iter().filter(|rule| rule.head.rel == rel) {
                self.rule(rule.clone())?;
            }
        }
        Ok(())
    }
}
