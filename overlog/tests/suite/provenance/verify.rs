//! Checks an explanation from its text alone, with the naive evaluator.

use super::super::compare::Seen;
use super::Tree;
use overlog::ir::{AggOp, Aggregate, Arg, Expr, HeadArg, RelId, Rule, Term};
use overlog::{Row, Value, compile_query};
use overlog_oracle as oracle;
use std::collections::BTreeSet;

pub(crate) struct Verifier<'a> {
    oracle: &'a oracle::Node,
    seen: &'a mut Seen,
    /// Rows whose proof is complete.
    proved: BTreeSet<String>,
}

impl<'a> Verifier<'a> {
    pub(crate) fn new(oracle: &'a oracle::Node, seen: &'a mut Seen) -> Verifier<'a> {
        Verifier {
            oracle,
            seen,
            proved: BTreeSet::new(),
        }
    }

    pub(crate) fn roots(&mut self, trees: &[Tree]) {
        for tree in trees {
            assert_ne!(tree.kind, "unknown", "{tree:?}");
            tree.children
                .iter()
                .for_each(|child| self.verify(child, tree.kind == "result"));
        }
    }

    fn compile(&self, text: &str) -> overlog::CompiledQuery {
        compile_query(self.oracle.program(), text).unwrap_or_else(|e| panic!("{}", e.render()))
    }

    /// `None` if values in place of variables of type `any` make the term ill-typed.
    fn holds(&self, term: &str) -> Option<bool> {
        let body = if let Some((value, aggregate)) = term
            .split_once(" == ")
            .filter(|(left, _)| term.ends_with('}') && !left.contains('{'))
        {
            format!("Result := {aggregate}, Result == {value}")
        } else if let Some((values, list)) =
            term.split_once(" in ").filter(|_| !term.ends_with('}'))
        {
            format!("Pos, Item in {list}, contains([[Item], [Pos, Item]], [{values}])")
        } else {
            term.to_owned()
        };
        let query = compile_query(self.oracle.program(), &format!("? holds(1) :- {body};"));
        Some(!self.oracle.query(&query.ok()?).unwrap().is_empty())
    }

    fn row(&self, tree: &Tree) -> (RelId, Vec<Value>) {
        let rows = self.oracle.query(&self.compile(&tree.query)).unwrap();
        assert_eq!(rows.len(), 1, "{tree:?}");
        let name = tree.text.split('(').next().unwrap();
        (self.oracle.program().find(name).unwrap(), rows[0].values())
    }

    fn run(&self, rule: &Rule) -> Vec<Row> {
        self.oracle
            .query_rule(rule, &self.oracle.program().functions)
            .unwrap()
    }

    /// Outside a proof, derived rows need not be expanded.
    fn verify(&mut self, tree: &Tree, in_proof: bool) {
        let program = self.oracle.program();
        let in_proof = match tree.kind.as_str() {
            "blocked" => true,
            "note" => false,
            _ => in_proof,
        };
        tree.children
            .iter()
            .for_each(|child| self.verify(child, in_proof));
        let truth = |expected| self.holds(&tree.text).map(|holds| holds == expected);
        let (kind, verdict) = match tree.kind.as_str() {
            "stored" => (
                "stored",
                Some(program.relation(self.row(tree).0).is_table()),
            ),
            "fact" => {
                let (rel, row) = self.row(tree);
                (
                    "fact",
                    Some(
                        program
                            .facts
                            .iter()
                            .any(|fact| fact.rel == rel && fact.row == row),
                    ),
                )
            }
            "derived" if tree.rule.is_empty() => {
                let excused = tree.children.iter().any(|child| {
                    child.kind == "omitted" || program.relation(self.row(tree).0).has_lattice()
                });
                (
                    "unexpanded",
                    Some(truth(true).unwrap() && (excused || !in_proof)),
                )
            }
            "derived" => {
                self.verify_step(tree);
                ("derived", Some(self.proved.insert(tree.text.clone())))
            }
            "repeated" => ("repeated", Some(self.proved.contains(&tree.text))),
            "nearest" => ("nearest", truth(true).or(Some(false))),
            "absent" => ("absent", truth(false).or(Some(false))),
            "missing" => ("missing", truth(false).or(Some(false))),
            "blocked" => (
                "blocked",
                Some(truth(false).unwrap() && tree.children.len() == 1),
            ),
            "condition" => ("condition", truth(true)),
            "aggregate" if tree.text.ends_with('}') => ("aggregate", truth(true)),
            "failed" if !tree.text.starts_with("the head") => ("failed", truth(false)),
            "rule" => {
                let failure = tree.children.last().unwrap().kind.as_str();
                (
                    "rule",
                    Some(["missing", "failed", "blocked"].contains(&failure)),
                )
            }
            _ => return,
        };
        assert_ne!(verdict, Some(false), "{tree:#?}");
        *self
            .seen
            .entry(verdict.map_or("ill-typed", |_| kind))
            .or_default() += 1;
    }

    /// The named rule derives the row from exactly the rows below it.
    fn verify_step(&mut self, tree: &Tree) {
        let (rel, row) = self.row(tree);
        let mut rules = self.oracle.program().rules.iter();
        let mut rule = rules
            .find(|r| r.name == tree.rule && r.head.rel == rel)
            .unwrap()
            .clone();
        let is_aggregate = |arg: &HeadArg| matches!(arg, HeadArg::Agg(_));
        if !rule.head.args.iter().any(is_aggregate) {
            assert!(
                self.run(&self.pin(&rule, tree)).contains(&Row::new(&row)),
                "{tree:#?}"
            );
            return;
        }
        let mut counted = row.clone();
        let parts = &tree.children[0].children;
        let mut total = 0;
        for part in parts {
            if part.kind == "omitted" {
                total += part.text.split(' ').next().unwrap().parse::<i64>().unwrap();
                *self.seen.entry("omitted").or_default() += 1;
                continue;
            }
            total += 1;
            let in_group = |other: &Row| {
                let mut columns = rule.head.args.iter().zip(other.values()).zip(&row);
                columns.all(|((arg, a), b)| is_aggregate(arg) || a == *b)
            };
            assert!(
                self.run(&self.pin(&rule, part)).iter().any(in_group),
                "{tree:#?}"
            );
        }
        counted.push(total.into());
        rule.head.rel = RelId(u32::MAX);
        rule.head.args.push(HeadArg::Agg(Aggregate {
            op: AggOp::CountAll,
            args: Vec::new(),
        }));
        assert!(self.run(&rule).contains(&Row::new(&counted)), "{tree:#?}");
    }

    /// Restricts each positive atom to the corresponding row among the children.
    fn pin(&self, rule: &Rule, tree: &Tree) -> Rule {
        let is_row = |child: &&Tree| {
            ["stored", "fact", "derived", "repeated"].contains(&child.kind.as_str())
        };
        let mut rows = tree.children.iter().filter(is_row);
        let mut pinned = rule.clone();
        for term in &rule.body {
            let Term::Atom(atom) = term else { continue };
            let (rel, row) = self.row(rows.next().unwrap());
            assert_eq!(rel, atom.rel);
            for (arg, value) in atom.args.iter().zip(row) {
                match arg {
                    Arg::Var(var) => pinned
                        .body
                        .push(Term::Assign(*var, Expr::Const(value.into()))),
                    Arg::Const(constant) => assert_eq!(*constant, value),
                    Arg::Any => {}
                }
            }
        }
        assert!(rows.next().is_none(), "{tree:#?}");
        pinned
    }
}
