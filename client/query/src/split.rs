//! Divides the body of a rule into parts that a partition can evaluate from its own rows.
//!
//! Atoms that share an anchor variable are in one part. A directory entry usually has its parent and its child in one
//! partition, but not at the boundary between two. A body with such an atom therefore has two *cases*, whose matches are
//! disjoint: the usual one, and one for the few directories at a boundary.

use crate::placement::{self, Placement, Spread};
use crate::terms::{atom, inputs, outputs};
use boomfs_namenode::queries::{Accounts, library};
use overlog::Value;
use overlog::ir::{Arg, Atom, Expr, HeadArg, Program, RelId, Rule, Term, Type, Var, VarId};
use overlog::visit::{Vars, atom_vars, new_var, operands, visit_atoms};
use std::collections::{BTreeMap, BTreeSet};

/// Further edges of a rule are joined by the client, because each one doubles the number of cases.
const MAX_EDGES: usize = 3;
const MAX_CASES: usize = 64;

/// Terms that are evaluated together in each partition, or only in the root partition.
#[derive(Clone, Default)]
pub(crate) struct Part {
    pub terms: Vec<Term>,
    pub bound: Vars,
    pub at_root: bool,
    anchors: Vars,
    /// Directories for which the partition has a placeholder.
    placeholders: Vars,
}

/// One case of a body.
#[derive(Clone, Default)]
pub(crate) struct Case {
    pub parts: Vec<Part>,
    /// The terms that the client evaluates.
    pub rest: Vec<Term>,
}

impl Case {
    /// The part that is the whole body.
    pub(crate) fn only_part(&self) -> Option<&Part> {
        self.parts
            .first()
            .filter(|_| self.parts.len() == 1 && self.rest.is_empty())
    }
}

impl Part {
    fn of(terms: Vec<Term>, anchors: Vars) -> Part {
        Part {
            bound: terms.iter().flat_map(outputs).collect(),
            terms,
            anchors,
            ..Part::default()
        }
    }

    fn add(&mut self, term: Term) {
        self.bound.extend(outputs(&term));
        self.terms.push(term);
    }
}

fn vars_in(atom: &Atom, columns: &[usize]) -> Vars {
    let var = |at: &usize| match atom.args.get(*at)? {
        Arg::Var(var) => Some(*var),
        _ => None,
    };
    columns.iter().filter_map(var).collect()
}

pub(crate) struct Splitter<'q> {
    pub program: &'q Program,
    /// The inode numbers of the partitions' top directories and their ancestors.
    boundary: Value,
    /// `None`: the client evaluates the helper.
    helpers: BTreeMap<RelId, Option<Placement>>,
    /// The rules of the helpers that the partitions evaluate.
    pub shipped: BTreeMap<RelId, Vec<Rule>>,
}

impl<'q> Splitter<'q> {
    pub(crate) fn new(program: &'q Program, boundary: &[Value]) -> Self {
        Splitter {
            program,
            boundary: Value::list(boundary),
            helpers: BTreeMap::new(),
            shipped: BTreeMap::new(),
        }
    }

    /// One of the NameNode's relations or of `tree.olg`, which precede a helper with the same name.
    fn named(&self, name: &str) -> Result<RelId, String> {
        self.program
            .find(name)
            .ok_or_else(|| format!("the rules have no relation {name}"))
    }

    /// `None` for a helper that the client evaluates.
    pub(crate) fn placement(&mut self, rel: RelId) -> Option<Placement> {
        if !placement::is_helper(self.program, rel) {
            return placement::of(&self.program.relation(rel).name);
        }
        if let Some(known) = self.helpers.get(&rel) {
            return known.clone();
        }
        // A recursive helper finds this entry, and stays with the client.
        self.helpers.insert(rel, None);
        let (found, rules) = self.place_helper(rel)?;
        self.helpers.insert(rel, Some(found.clone()));
        self.shipped.insert(rel, rules);
        Some(found)
    }

    fn place_helper(&mut self, rel: RelId) -> Option<(Placement, Vec<Rule>)> {
        let program = self.program;
        if library::changes(program) == Some(rel) {
            return None;
        }
        let mut rules = Vec::from_iter(
            program
                .rules
                .iter()
                .filter(|rule| rule.head.rel == rel)
                .cloned(),
        );
        if ["at_boundary", "boundary_share", "own_share"]
            .iter()
            .any(|name| program.find(name) == Some(rel))
        {
            // These are written for a single partition, and so are the helpers that they read.
            for rule in &mut rules {
                visit_atoms(&mut rule.body, &mut |found| _ = self.placement(found.rel));
            }
            return Some((Placement::Spread(Spread::default()), rules));
        }
        if program.relation(rel).has_lattice()
            || !rules.iter().all(|rule| self.can_ship(&rule.head.args))
        {
            return None;
        }
        if rules
            .iter()
            .all(|rule| self.is_colocated(&rule.body, Vars::new(), false))
        {
            return Some((Placement::Everywhere, rules));
        }
        let mut anchors = Vec::from_iter(0..program.relation(rel).columns.len());
        for rule in &mut rules {
            let [case] =
                <[Case; 1]>::try_from(self.cases(&rule.body, &mut rule.vars).ok()?).ok()?;
            let part = case.only_part().filter(|part| !part.at_root)?;
            let is_anchor = |arg: &HeadArg| matches!(arg, HeadArg::Expr(Expr::Var(var)) if part.anchors.contains(var));
            anchors.retain(|at| rule.head.args.get(*at).is_some_and(is_anchor));
            rule.body = part.terms.clone();
        }
        let is_spread = !anchors.is_empty() && program.facts.iter().all(|fact| fact.rel != rel);
        is_spread.then(|| {
            (
                Placement::Spread(Spread {
                    anchors,
                    ..Spread::default()
                }),
                rules,
            )
        })
    }

    /// Whether every partition would compute the same values. Only the root partition has the accounts.
    pub(crate) fn can_ship(&self, head: &[HeadArg]) -> bool {
        head.iter().all(|arg| match arg {
            HeadArg::Expr(e) | HeadArg::Add(e) => self.is_portable(e),
            HeadArg::Agg(agg) => agg.args.iter().all(|e| self.is_portable(e)),
            HeadArg::Any => true,
        })
    }

    fn is_portable(&self, e: &Expr) -> bool {
        let name = |id: &overlog::ir::FnId| {
            self.program
                .functions
                .get(id.0 as usize)
                .map_or("", |f| &f.name)
        };
        !matches!(e, Expr::Call(id, _) if Accounts::FUNCTIONS.contains(&name(id)))
            && operands(&mut e.clone())
                .into_iter()
                .all(|e| self.is_portable(e))
    }

    /// Whether the partition of the `anchors` has every row that the terms can match.
    fn is_colocated(&mut self, terms: &[Term], mut anchors: Vars, at_root: bool) -> bool {
        // Each round can add the anchors of another atom.
        for _ in terms {
            for found in overlog::visit::atoms(terms) {
                if let Some(Placement::Spread(spread)) = self.placement(found.rel) {
                    let own = vars_in(found, &spread.anchors);
                    if !own.is_disjoint(&anchors) {
                        anchors.extend(own);
                    }
                }
            }
        }
        terms.iter().all(|term| match term {
            Term::Atom(found) | Term::Not(found) => match self.placement(found.rel) {
                Some(Placement::Everywhere) => true,
                Some(Placement::Root) => at_root,
                Some(Placement::Spread(spread)) => {
                    !at_root && !vars_in(found, &spread.anchors).is_disjoint(&anchors)
                }
                _ => false,
            },
            Term::Test(e) | Term::Assign(_, e) | Term::Unnest { list: e, .. } => {
                self.is_portable(e)
            }
            Term::Agg { agg, body, .. } => {
                agg.args.iter().all(|e| self.is_portable(e))
                    && self.is_colocated(body, anchors.clone(), at_root)
            }
        })
    }

    /// The cases of a body. Each match of the body is a match of exactly one.
    pub(crate) fn cases(
        &mut self,
        body: &[Term],
        vars: &mut Vec<Var>,
    ) -> Result<Vec<Case>, String> {
        let body = self.unfold(body, vars)?;
        let mut uses = BTreeMap::<VarId, usize>::new();
        visit_atoms(&mut body.clone(), &mut |found| {
            if self.placement(found.rel).is_some() {
                atom_vars(found).for_each(|var| *uses.entry(var).or_default() += 1);
            }
        });
        let mut joined: Vars = uses
            .into_iter()
            .filter(|(_, n)| *n > 1)
            .map(|(var, _)| var)
            .collect();
        let mut cases = vec![Case::default()];
        for term in body {
            if cases.len() >= 1 << MAX_EDGES {
                joined.clear();
            }
            let choices = self.choices(term, &joined, vars)?;
            let extend = |case: &Case, choice: &Case| Case {
                parts: [&case.parts[..], &choice.parts].concat(),
                rest: [&case.rest[..], &choice.rest].concat(),
            };
            cases = cases
                .iter()
                .flat_map(|case| choices.iter().map(|choice| extend(case, choice)))
                .collect();
            if cases.len() > MAX_CASES {
                return Err("a rule reads du or dir_usage too often to run across partitions; split it into helper rules".to_owned());
            }
        }
        Ok(cases.into_iter().map(|case| self.group(case)).collect())
    }

    /// Replaces `du` by its definition, so that its conditions reach the partitions.
    fn unfold(&mut self, body: &[Term], vars: &mut Vec<Var>) -> Result<Vec<Term>, String> {
        let mut unfolded = Vec::new();
        for term in body {
            match term {
                Term::Atom(Atom { rel, args, span })
                    if self.placement(*rel) == Some(Placement::PathTotals) =>
                {
                    let (dir, mut args) =
                        (Arg::Var(new_var(vars, Type::Int)), args.iter().cloned());
                    let path = atom(
                        self.named("fqpath")?,
                        args.next().into_iter().chain([dir.clone()]),
                        span,
                    );
                    let totals = atom(
                        self.named("dir_usage")?,
                        [dir].into_iter().chain(args),
                        span,
                    );
                    unfolded.extend([path, totals].map(Term::Atom));
                }
                _ => unfolded.push(term.clone()),
            }
        }
        Ok(unfolded)
    }

    /// The cases of one term.
    fn choices(
        &mut self,
        term: Term,
        joined: &Vars,
        vars: &mut Vec<Var>,
    ) -> Result<Vec<Case>, String> {
        let case = |part: Option<Part>, rest| Case {
            parts: Vec::from_iter(part),
            rest,
        };
        let Term::Atom(mut found) = term else {
            return Ok(vec![case(None, vec![term])]);
        };
        let (mount_point, span) = (self.named("mount_point")?, found.span.clone());
        let placeholder = |dir: Arg| atom(mount_point, [dir, Arg::Any], &span);
        let list = Expr::Const(self.boundary.clone().into());
        let at_boundary = |item| Term::Unnest {
            pos: None,
            item,
            list,
        };
        let mut name = |found: &mut Atom, at: usize| match found.args.get_mut(at) {
            Some(arg @ Arg::Any) => {
                *arg = Arg::Var(new_var(vars, Type::Int));
                arg.clone()
            }
            arg => arg.map_or(Arg::Any, |arg| arg.clone()),
        };
        Ok(match self.placement(found.rel) {
            Some(Placement::Spread(spread)) => {
                let home = spread.anchors.first().filter(|_| spread.has_placeholders);
                let mask = home.map(|at| Term::Not(placeholder(name(&mut found, *at))));
                let (anchors, edge) = (
                    vars_in(&found, &spread.anchors),
                    vars_in(&found, spread.edge.as_slice()),
                );
                let mut inner = Part::of(
                    [Term::Atom(found)].into_iter().chain(mask).collect(),
                    anchors,
                );
                let Some(edge) = edge.intersection(joined).next().copied() else {
                    return Ok(vec![case(Some(inner), Vec::new())]);
                };
                let mut crossing = inner.clone();
                crossing.add(Term::Atom(placeholder(Arg::Var(edge))));
                crossing.placeholders.insert(edge);
                inner.add(Term::Not(placeholder(Arg::Var(edge))));
                inner.anchors.insert(edge);
                vec![
                    case(Some(inner), Vec::new()),
                    case(Some(crossing), vec![at_boundary(edge)]),
                ]
            }
            Some(Placement::DirectoryTotals) => {
                let dir = name(&mut found, 0);
                let (anchors, rel) = (vars_in(&found, &[0]), self.named("boundary_usage")?);
                let mut summed = vec![Term::Atom(Atom {
                    rel,
                    ..found.clone()
                })];
                summed.extend(anchors.first().copied().map(at_boundary));
                let boundary = self.named("at_boundary")?;
                self.placement(boundary);
                let mask = Term::Not(atom(boundary, [dir], &span));
                let inner = Part::of(vec![Term::Atom(found), mask], anchors);
                vec![case(Some(inner), Vec::new()), case(None, summed)]
            }
            Some(Placement::FilesystemTotals) => {
                let rel = self.named("total_usage")?;
                vec![case(None, vec![Term::Atom(Atom { rel, ..found })])]
            }
            Some(Placement::Root) => {
                let all = atom_vars(&found).collect();
                let part = Part {
                    at_root: true,
                    ..Part::of(vec![Term::Atom(found)], all)
                };
                vec![case(Some(part), Vec::new())]
            }
            _ => vec![case(None, vec![Term::Atom(found)])],
        })
    }

    /// Merges the parts of single atoms, and moves other terms into the parts that can evaluate them.
    fn group(
        &mut self,
        Case {
            parts: mut atoms,
            rest,
        }: Case,
    ) -> Case {
        // A placeholder has the right path, and looking it up there may spare the partition a large join.
        let paths = self.program.find("fqpath");
        for at in (0..atoms.len()).rev() {
            let path = atoms.get(at).and_then(|part| match part.terms.first()? {
                Term::Atom(found) if Some(found.rel) == paths => Some(found.clone()),
                _ => None,
            });
            let Some(path) = path else { continue };
            let dir = vars_in(&path, &[1]);
            if let Some(crossing) = atoms
                .iter_mut()
                .find(|part| !part.placeholders.is_disjoint(&dir))
            {
                crossing.add(Term::Atom(path));
                atoms.remove(at);
            }
        }
        let mut parts: Vec<Part> = Vec::new();
        for mut part in atoms {
            let (at_root, anchors) = (part.at_root, part.anchors.clone());
            for other in parts.extract_if(.., |other| {
                other.at_root == at_root && !other.anchors.is_disjoint(&anchors)
            }) {
                part.terms.splice(..0, other.terms);
                part.bound.extend(other.bound);
                part.anchors.extend(other.anchors);
            }
            parts.push(part);
        }
        let has_local_atom =
            overlog::visit::atoms(&rest).any(|found| self.placement(found.rel).is_none());
        let mut moved = BTreeSet::new();
        loop {
            let (before, is_only) = (moved.len(), parts.len() == 1 && !has_local_atom);
            for (number, part) in parts.iter_mut().enumerate() {
                for (at, term) in rest.iter().enumerate() {
                    if !moved.contains(&(at, number)) && self.fits(term, part, is_only) {
                        moved.insert((at, number));
                        part.add(term.clone());
                    }
                }
            }
            if moved.len() > before {
                continue;
            }
            let left = rest
                .iter()
                .enumerate()
                .filter(|(at, _)| moved.iter().all(|(other, _)| other != at));
            let left = Vec::from_iter(left);
            let is_remote = |(_, term): &(usize, &Term)| matches!(term, Term::Atom(found) if self.placement(found.rel).is_some());
            let Some((at, term)) = left.iter().copied().find(is_remote) else {
                let rest = left.into_iter().map(|(_, term)| term.clone()).collect();
                return Case { parts, rest };
            };
            moved.insert((at, parts.len()));
            parts.push(Part {
                at_root: true,
                ..Part::of(vec![term.clone()], Vars::new())
            });
        }
    }

    /// Whether a part can evaluate a term without multiplying its rows for nothing.
    fn fits(&mut self, term: &Term, part: &Part, is_only: bool) -> bool {
        let needs = inputs(term);
        let is_related = match term {
            Term::Atom(_) | Term::Unnest { .. } => {
                !needs.is_empty() || !outputs(term).is_disjoint(&part.bound)
            }
            _ => true,
        };
        (is_only || is_related)
            && needs.is_subset(&part.bound)
            && self.is_colocated(
                std::slice::from_ref(term),
                part.anchors.clone(),
                part.at_root,
            )
    }
}
