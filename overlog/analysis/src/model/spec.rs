//! Specifications: views over the trace of an execution.

use crate::deployment::{Deployment, Route};
use crate::error::{Result, invalid};
use crate::eval::{Batch, Bit, Found, Logic, Mode, Row, Rules, World};
use crate::files;
use crate::script::{Input, fact};
use overlog::Value;
use overlog::ast::{DeclKind, Item};
use overlog::ir::{Program, RelId, RelKind, Relation, Source};
use std::collections::{BTreeMap, BTreeSet};

/// A relation of the program as the specification sees it.
pub(super) struct Import {
    pub(super) from: RelId,
    pub(super) to: RelId,
    /// Whether rows start with their round.
    pub(super) timed: bool,
    /// Whether rows have no location, so that the node is added.
    adds_node: bool,
}

impl Import {
    pub(super) fn row(&self, round: u32, node: &Value, row: &[Value]) -> Row {
        let round = self.timed.then_some(Value::Int(round.into()));
        let node = self.adds_node.then(|| node.clone());
        round
            .into_iter()
            .chain(node)
            .chain(row.iter().cloned())
            .collect()
    }
}

pub(super) struct Spec {
    pub(super) rules: Rules,
    pub(super) imports: Vec<Import>,
    /// The views of candidate inputs.
    generators: Vec<Import>,
}

#[derive(Default)]
struct Names {
    mentioned: BTreeSet<String>,
    declared: BTreeMap<String, DeclKind>,
    /// The heads of rules and facts, with their numbers of arguments.
    defined: BTreeMap<String, usize>,
}

impl Names {
    fn of(files: &[Source]) -> Result<Names> {
        let mut names = Names::default();
        for text in files::gather(files)?.1 {
            let tokens = overlog::lexer::lex(0, &text).0.into_iter();
            names
                .mentioned
                .extend(tokens.filter_map(|token| text.get(token.range).map(str::to_owned)));
            let parsed = overlog::parser::parse(0, &text);
            for item in parsed.items {
                match item {
                    Item::Relation(decl) => drop(names.declared.insert(decl.name.text, decl.kind)),
                    Item::Rule(overlog::ast::Rule { head, .. }) | Item::Fact(head) => {
                        names
                            .defined
                            .entry(head.rel.text)
                            .or_insert(head.args.len());
                    }
                    _ => {}
                }
            }
        }
        Ok(names)
    }
}

/// Whether a file is a specification: it defines one of the views that a search reads.
pub(super) fn is_spec(file: &Source) -> Result<bool> {
    let names = Names::of(std::slice::from_ref(file))?;
    let has_events = names
        .declared
        .values()
        .any(|kind| matches!(kind, DeclKind::Event | DeclKind::Timer(_)));
    let is_property = |name: &str| matches!(name, "pre" | "post" | "fail");
    let is_generator = |name: &str| name == "discard" || name.ends_with("_input");
    let mut views = names
        .defined
        .keys()
        .filter(|name| matches!(names.declared.get(*name), None | Some(DeclKind::View)));
    match views.find(|name| is_property(name) || is_generator(name) && !has_events) {
        Some(name) if has_events => invalid(format!(
            "{} defines {name} and also declares or includes events; put the specification in a file of its own, and pass both files",
            file.name
        )),
        found => Ok(found.is_some()),
    }
}

fn declare(kind: &str, name: &str, relation: &Relation, timed: bool) -> String {
    let unique = |name: &str| {
        let mut name = name.to_owned();
        while relation.columns.iter().any(|column| column.name == name) {
            name.push('_');
        }
        name
    };
    let mut columns = Vec::from_iter(timed.then(|| unique("Round") + ": int"));
    columns.extend(
        relation
            .location
            .is_none()
            .then(|| unique("Node") + ": addr"),
    );
    let column = |column: &overlog::ir::Column| format!("{}: {}", column.name, column.ty.name());
    columns.extend(relation.columns.iter().map(column));
    format!("{kind} {name}({});\n", columns.join(", "))
}

impl Spec {
    pub(super) fn new(files: &[Source], program: &Program) -> Result<Spec> {
        let mut names = Names::of(files)?;
        let mut text = String::from(
            "table sim_node(Node: addr);\ntable sim_round(Round: int);\ntable sim_crash(Node: addr, Round: int);\n",
        );
        let mut links = Vec::new();
        for (id, relation) in (0..).map(RelId).zip(&program.relations) {
            let name = &relation.name;
            if name.starts_with("sys_") || name.starts_with("sim_") {
                continue;
            }
            for (suffix, timed) in [("", false), ("_log", true), ("_input", true)] {
                let (name, generates) = (format!("{name}{suffix}"), suffix == "_input");
                let is_meant = match generates {
                    true => {
                        matches!(relation.kind, RelKind::Event { .. })
                            && names.defined.contains_key(&name)
                    }
                    false => names.mentioned.contains(&name) && !names.defined.contains_key(&name),
                };
                let is_shadowed = !suffix.is_empty() && program.find(&name).is_some();
                if is_meant && !is_shadowed && !names.declared.contains_key(&name) {
                    text += &declare(
                        if generates { "view" } else { "table" },
                        &name,
                        relation,
                        timed,
                    );
                    names.declared.insert(name.clone(), DeclKind::View);
                    links.push((id, name, timed, generates));
                }
            }
        }
        for (name, arity) in names
            .defined
            .iter()
            .filter(|(name, _)| !names.declared.contains_key(*name))
        {
            if let Some(event) = name.strip_suffix("_input") {
                return invalid(format!(
                    "{name} generates nothing, because the program has no event {event}; correct its name"
                ));
            }
            let columns: Vec<String> = (1..=*arity).map(|at| format!("C{at}: any")).collect();
            text += &format!("view {name}({});\n", columns.join(", "));
        }
        let name = "(trace)".to_owned();
        let compiled = files::compile(&[&[Source { name, text }], files].concat())?;
        let arity = |name| {
            compiled
                .find(name)
                .map(|id| compiled.relation(id).columns.len())
        };
        if arity("pre") != arity("post") {
            return invalid(
                "a specification must define both pre and post, with the same number of columns, or neither",
            );
        }
        let (mut imports, mut generators) = (Vec::new(), Vec::new());
        for (from, name, timed, generates) in links {
            let adds_node = program.relation(from).location.is_none();
            let import = compiled.find(&name).map(|to| Import {
                from,
                to,
                timed,
                adds_node,
            });
            if generates {
                &mut generators
            } else {
                &mut imports
            }
            .extend(import);
        }
        let views = ["pre", "post", "fail", "discard"]
            .into_iter()
            .filter_map(|name| compiled.find(name));
        let wanted = views
            .chain(generators.iter().map(|generator| generator.to))
            .collect();
        Ok(Spec {
            rules: Rules::new(compiled, &wanted)?,
            imports,
            generators,
        })
    }

    /// The relations of the program that the specification reads.
    pub(super) fn wanted(&self) -> BTreeSet<RelId> {
        self.imports.iter().map(|import| import.from).collect()
    }

    /// The specification's own facts, and the rows of `sim_node`, `sim_round` and `sim_crash`.
    pub(super) fn facts(&self, nodes: &[Value], eot: u32, crashes: &[(usize, u32, Bit)]) -> Found {
        let program = &self.rules.program;
        let mut found: Found = program
            .facts
            .iter()
            .map(|fact| (fact.rel, Row::from(&*fact.row), Bit::TRUE))
            .collect();
        let mut add =
            |name, row: Row, bit| found.extend(program.find(name).map(|id| (id, row, bit)));
        nodes
            .iter()
            .for_each(|node| add("sim_node", Row::from([node.clone()]), Bit::TRUE));
        (1..=eot).for_each(|round| {
            add(
                "sim_round",
                Row::from([Value::Int(round.into())]),
                Bit::TRUE,
            )
        });
        for (node, round, bit) in crashes {
            let row = nodes
                .get(*node)
                .cloned()
                .into_iter()
                .chain([Value::Int((*round).into())]);
            add("sim_crash", row.collect(), *bit);
        }
        found
    }

    /// Computes the views.
    pub(super) fn evaluate(&self, trace: Found, logic: &mut Logic) -> Result<World> {
        let facts = Batch::new(trace, logic);
        self.rules.boot(None, &facts, logic)
    }

    /// The rows of the `_input` views.
    pub(super) fn candidates(&self, deployment: &Deployment, eot: u32) -> Result<Vec<Input>> {
        let facts = self.facts(&deployment.addresses, eot, &[]);
        let world = self.evaluate(facts, &mut Logic::new(Mode::Plain))?;
        let mut inputs = Vec::new();
        for generator in &self.generators {
            let event = deployment.program.relation(generator.from);
            for (row, _) in world.rows(generator.to) {
                let round = row
                    .first()
                    .and_then(Value::as_int)
                    .and_then(|round| u32::try_from(round).ok());
                let route = row
                    .get(1 + event.location.unwrap_or(0))
                    .map(|node| deployment.route(node));
                let (Some(round), Some(Route::Node(node))) =
                    (round.filter(|round| (1..=eot).contains(round)), route)
                else {
                    return invalid(format!(
                        "invalid input {}: its round must be from 1 to {eot} (--eot), and its node one of {} (--nodes)",
                        fact(&self.rules.program.relation(generator.to).name, row),
                        deployment.nodes.join(", ")
                    ));
                };
                let row = row
                    .iter()
                    .skip(1 + usize::from(generator.adds_node))
                    .cloned()
                    .collect();
                inputs.push(Input {
                    round,
                    node,
                    event: event.name.clone(),
                    row,
                });
            }
        }
        inputs.sort();
        Ok(inputs)
    }
}
