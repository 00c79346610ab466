//! Turns the text of a view or query into the plan of a dataflow on the whole tree. No I/O.

use boomfs_namenode::queries::{self, Accounts};
use boomfs_query::names::rules;
use boomfs_query::placement::{self, Placement};
use boomfs_query::types::column_types;
use overlog::continuous::{MISUSE, NOW, Plan};
use overlog::ir::{Arg, Fact, Program, RelId, Term, Type};
use overlog::visit::{Vars, atoms, visit_atoms};
use overlog::{EvalError, Function, Prepared, Row};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

const RELATIONS: (&str, &str) = ("relations.olg", include_str!("relations.olg"));
/// Starts the names of the views in `relations.olg` that replace others.
const REPLACEMENT: &str = "observed_";
/// The views that are computed here by the NameNode's own rules. The NameNodes send the rows of all others.
const DERIVED: [&str; 4] = ["replicas", "spread", "subdirectory", "lost_bytes"];

/// The name and the type of a column.
pub(crate) type Column = (String, String);

/// Everything that a plan depends on. Every observer process derives the same plan from it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Source {
    pub text: String,
    /// The materialized views that the text may read, with their columns.
    pub views: BTreeMap<String, Vec<Column>>,
    /// The rows of `sys_user` and `sys_group`.
    pub accounts: [Vec<Row>; 2],
    /// The value of `now()`, unless it advances.
    pub now_ns: Option<i64>,
}

/// A relation that the NameNodes send.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    pub name: String,
    pub columns: usize,
    /// Otherwise the root partition has all rows.
    pub is_spread: bool,
    /// It is a view that each NameNode maintains for the feed, within its budget for queries.
    pub is_computed: bool,
    /// The column by which a row can belong to a placeholder for another partition's directory.
    pub placeholder: Option<usize>,
}

pub(crate) struct Compiled {
    /// Has only the views that are read.
    pub source: Source,
    pub plan: Arc<Plan>,
    pub columns: Vec<String>,
    types: Vec<Type>,
    pub tables: Vec<Table>,
}

impl Compiled {
    pub(crate) fn typed_columns(&self) -> Vec<Column> {
        let types = self.types.iter().map(|ty| ty.name().to_owned());
        self.columns.iter().cloned().zip(types).collect()
    }
}

/// The rules with a `now()` of their own. The checker would replace a function of the host by its value.
fn rules_with_clock() -> Result<&'static Program, String> {
    static PROGRAM: LazyLock<Result<Program, String>> = LazyLock::new(|| {
        let mut program = rules()?.clone();
        program
            .functions
            .push(Function::new(NOW, &[], Type::Int, |_| {
                Err(EvalError(MISUSE.to_owned()))
            }));
        Ok(program)
    });
    PROGRAM.as_ref().map_err(Clone::clone)
}

/// Whether a query cannot see another relation of this name.
pub(crate) fn is_free(name: &str) -> bool {
    Source {
        text: "? Free := true;".to_owned(),
        ..Source::default()
    }
    .check(Some(0))
    .is_ok_and(|query| query.program.find(name).is_none())
}

impl Source {
    fn functions(&self, now_ns: Option<i64>) -> Vec<Function> {
        let [users, groups] = self
            .accounts
            .each_ref()
            .map(|rows| rows.iter().map(Row::values).collect());
        let mut functions = queries::functions(now_ns.unwrap_or(0), &Accounts { users, groups });
        functions.retain(|function| now_ns.is_some() || function.name != NOW);
        functions
    }

    fn check(&self, now_ns: Option<i64>) -> Result<Prepared, String> {
        let declare = |(name, columns): (&String, &Vec<Column>)| {
            let columns =
                Vec::from_iter(columns.iter().map(|(column, ty)| format!("{column}: {ty}")));
            format!("view {name}({});\n", columns.join(", "))
        };
        let views = String::from_iter(self.views.iter().map(declare));
        let running = if now_ns.is_some() {
            rules()?
        } else {
            rules_with_clock()?
        };
        // `placement::is_helper` takes the last two sources for the query's own.
        queries::check(
            running,
            &self.text,
            &self.functions(now_ns),
            &[("views", &views), RELATIONS],
        )
    }

    /// Like [`Source::compile`], for a text that no observer has accepted yet. It refuses mistakes such as a size that
    /// is compared with a time.
    pub(crate) fn compile_new(self) -> Result<Compiled, String> {
        let query = self.check(self.now_ns)?;
        queries::refuse_mistakes(&query, &self.functions(self.now_ns))?;
        self.plan(query)
    }

    pub(crate) fn compile(self) -> Result<Compiled, String> {
        let query = self.check(self.now_ns)?;
        self.plan(query)
    }

    fn plan(mut self, mut query: Prepared) -> Result<Compiled, String> {
        let types = column_types(&query.program, &query.rule);
        if !Accounts::are_read_by(&query) {
            self.accounts = Default::default();
        }
        for rel in placement::inputs(&query.program, &query.rule.body) {
            let name = &query.program.relation(rel).name;
            let is_catalog = name.starts_with("sys_") && !ACCOUNTS.contains(&name.as_str());
            if !self.views.contains_key(name) && (is_catalog || placement::of(name).is_none()) {
                return Err(format!(
                    "an observer does not have {name}, which is an event or the state of one NameNode; query it without views and without --observer"
                ));
            }
        }
        queries::read_current_attributes(&mut query);
        let sets = replace_relations(&mut query);
        let program = Arc::make_mut(&mut query.program);
        for (name, rows) in ACCOUNTS.into_iter().zip(&self.accounts) {
            let facts = program.find(name).map(|rel| {
                rows.iter().map(move |row| Fact {
                    rel,
                    row: row.values(),
                })
            });
            program.facts.extend(facts.into_iter().flatten());
        }
        let is_stored = |rel: &RelId| {
            let name = program.relation(*rel).name.as_str();
            let is_sent = placement::of(name).is_some()
                && !DERIVED.contains(&name)
                && !ACCOUNTS.contains(&name);
            !placement::is_helper(program, *rel) && (is_sent || self.views.contains_key(name))
        };
        let stored = (0..)
            .map(RelId)
            .take(program.relations.len())
            .filter(is_stored)
            .collect();
        let plan = Plan::new(&query, &stored, sets)?;
        self.views
            .retain(|name, _| plan.inputs().values().any(|input| input == name));
        let tables = plan
            .inputs()
            .iter()
            .filter(|(_, name)| !self.views.contains_key(*name));
        Ok(Compiled {
            tables: tables.map(|(rel, _)| table(&query.program, *rel)).collect(),
            source: self,
            plan: Arc::new(plan),
            columns: query.columns,
            types,
        })
    }
}

const ACCOUNTS: [&str; 2] = ["sys_user", "sys_group"];

fn table(program: &Program, rel: RelId) -> Table {
    let relation = program.relation(rel);
    let spread = match placement::of(&relation.name) {
        Some(Placement::Spread(spread)) => Some(spread),
        _ => None,
    };
    Table {
        name: relation.name.clone(),
        columns: relation.columns.len(),
        is_spread: spread.is_some(),
        is_computed: relation.is_view() && !relation.is_kept(),
        placeholder: spread
            .filter(|spread| spread.has_placeholders)
            .and_then(|spread| spread.anchors.first().copied()),
    }
}

/// Makes all rules read the views of `relations.olg`. Returns those.
fn replace_relations(query: &mut Prepared) -> BTreeSet<RelId> {
    let own = query.rule.span.source;
    let program = Arc::make_mut(&mut query.program);
    let mut rules = std::mem::take(&mut program.rules);
    let relations = || {
        (0..)
            .map(RelId)
            .zip(&program.relations)
            .filter(|(_, relation)| relation.span.source != own)
    };
    let named = relations()
        .filter_map(|(rel, relation)| Some((relation.name.strip_prefix(REPLACEMENT)?, rel)));
    let named = BTreeMap::from_iter(named);
    // The table `inode` stays. `read_current_attributes` has added views of that name.
    let replaced =
        relations().filter(|(_, relation)| relation.is_view() || relation.name != "inode");
    let replaced = BTreeMap::from_iter(
        replaced.filter_map(|(rel, relation)| Some((rel, *named.get(relation.name.as_str())?))),
    );
    let (paths, directory_paths) = (program.find("fqpath"), named.get("directory_path"));
    for rule in rules.iter_mut().chain([&mut query.rule]) {
        let directories = directories(program, &rule.body);
        visit_atoms(&mut rule.body, &mut |atom| {
            let is_directory =
                matches!(atom.args.get(1), Some(Arg::Var(var)) if directories.contains(var));
            let narrower = directory_paths.filter(|_| is_directory && Some(atom.rel) == paths);
            atom.rel = narrower
                .or(replaced.get(&atom.rel))
                .copied()
                .unwrap_or(atom.rel);
        });
    }
    let sets = named.into_values().collect();
    program.rules = rules;
    sets
}

/// The variables of a body that can only be directories.
fn directories(program: &Program, body: &[Term]) -> Vars {
    let keyed = ["dirstat", "dentry", "dir_usage", "quota"].map(|name| program.find(name));
    let firsts = atoms(body).filter(|atom| keyed.contains(&Some(atom.rel)));
    let var = |arg: &Arg| match arg {
        Arg::Var(var) => Some(*var),
        _ => None,
    };
    firsts.filter_map(|atom| var(atom.args.first()?)).collect()
}
