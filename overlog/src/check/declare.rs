//! Declarations: relations, their columns, keys and locations.

use super::{Checker, Dialect, RelationInfo};
use crate::ast::{self, Decl, DeclKind, Ident, Item, Key, Modifier, Term};
use crate::diag::{Diagnostic, code};
use crate::ir::{Column, RelId, RelKind, Relation, Span, TableClass, Type, Watch};
use crate::parser::{STATEMENTS, WORDS};
use std::collections::{BTreeMap, BTreeSet};

/// The built-in relations. The engine depends on this order.
const SYSTEM: &[(&str, &[(&str, Type)])] = &[
    (
        "sys_tick",
        &[
            ("Tick", Type::Int),
            ("Wall", Type::Int),
            ("Mono", Type::Int),
        ],
    ),
    ("sys_start", &[("Now", Type::Int), ("New", Type::Bool)]),
    ("sys_error", &[("Rule", Type::Str), ("Message", Type::Str)]),
    (
        "sys_conflict",
        &[
            ("Table", Type::Str),
            ("Winner", Type::List),
            ("Loser", Type::List),
        ],
    ),
    (
        "sys_violation",
        &[("Invariant", Type::Str), ("Row", Type::List)],
    ),
];

impl Checker<'_> {
    pub(super) fn declare_system(&mut self) {
        for (name, columns) in SYSTEM {
            let column = |(name, ty): &(&str, Type)| Column::new(*name, *ty);
            let columns: Vec<Column> = columns.iter().map(column).collect();
            let kind = if *name == "sys_tick" {
                RelKind::Tick
            } else {
                RelKind::Event { timer_ns: None }
            };
            let relation = Relation::local((*name).to_owned(), kind, columns, Span::default());
            self.add_relation(relation, RelationInfo::read_only());
        }
    }

    pub(super) fn declare_all(&mut self, items: &[Item]) {
        let marks = location_marks(items);
        let views = self.derived_originals(items);
        let mut by = Vec::new();
        for item in items {
            let Item::Relation(decl) = item else { continue };
            let Some(id) = self.declare(decl, &views, &marks) else {
                continue;
            };
            if let Some(event) = &decl.replicated_by {
                by.push((id, event));
            }
        }
        self.spread_addresses(items);
        for item in items {
            if let Item::Invariant {
                name,
                args,
                body,
                span,
            } = item
            {
                self.declare_invariant(name, args, body, span);
            }
        }
        for (id, event) in by {
            self.replicated_by(id, event);
        }
    }

    /// Reports a reserved or duplicate name and returns false.
    pub(super) fn may_declare(&mut self, name: &Ident) -> bool {
        let text = name.text.as_str();
        let reserved = STATEMENTS.contains(&text) || WORDS.contains(&text) || text == "_";
        if reserved || text.starts_with("sys_") && !self.is_host(&name.span) {
            let hint = if reserved {
                "it is a keyword; choose another name"
            } else {
                "the prefix sys_ is reserved for built-in relations"
            };
            self.hinted(
                code::RESERVED,
                &name.span,
                format!("{text} is reserved"),
                hint,
            );
            return false;
        }
        let first = match (self.names.get(text), self.defs.functions.get(text)) {
            (Some(id), _) => &self.relation(*id).span,
            (None, Some(function)) => &function.span,
            (None, None) => return true,
        };
        let first = self.program.location(first).unwrap_or_default();
        let hint = format!("the first declaration is at {first}");
        let message = format!("{text} is declared twice");
        self.hinted(code::DUPLICATE, &name.span, message, hint);
        false
    }

    fn declare(
        &mut self,
        decl: &Decl,
        views: &BTreeSet<String>,
        marks: &Marks<'_>,
    ) -> Option<RelId> {
        if !self.may_declare(&decl.name) {
            return None;
        }
        let name = decl.name.text.clone();
        let mut columns: Vec<Column> = Vec::new();
        let mut named = Vec::new();
        for c in &decl.columns {
            let (ty, declared) = self.type_of_column(c);
            named.push(declared);
            if columns.iter().any(|other| other.name == c.name.text) {
                self.error(
                    code::DUPLICATE_COLUMN,
                    &c.name.span,
                    format!("relation {name} has two columns named {}", c.name.text),
                );
            }
            columns.push(Column {
                name: c.name.text.clone(),
                ty,
                lattice: c.lattice,
            });
        }
        let kind = self.kind(decl, views);
        let location = self.location(decl, &mut columns, marks);
        let keys = self.key_columns(decl, &columns);
        if columns.iter().any(|c| c.lattice.is_some()) {
            self.lattice_rule(decl, &columns, &keys, &kind);
        }
        let flag = |word: &str| decl.flags.iter().any(|f| f.text == word);
        let info = RelationInfo {
            original: decl.original,
            kept: flag("kept"),
            lazy: flag("lazy"),
            keyed: decl.keys.is_some(),
            read_only: matches!(decl.kind, DeclKind::Timer(_)),
            inferred: false,
            named,
        };
        let indexes = self.index_columns(decl, &columns);
        let relation = Relation {
            name,
            kind,
            columns,
            keys,
            location,
            eager: decl.flags.iter().any(|f| f.text == "eager"),
            span: decl.name.span.clone(),
        };
        let id = self.add_relation(relation, info);
        if !indexes.is_empty() {
            self.program.indexes.insert(id, indexes);
        }
        Some(id)
    }

    fn kind(&mut self, decl: &Decl, views: &BTreeSet<String>) -> RelKind {
        let view = RelKind::view(false);
        let event = RelKind::Event { timer_ns: None };
        let mut class = TableClass::Local;
        let allowed: &[&str] = match decl.kind {
            DeclKind::Table => &["volatile"],
            DeclKind::View => &["kept", "lazy"],
            DeclKind::Event => &["eager"],
            DeclKind::Timer(_) | DeclKind::Define => &[],
        };
        for flag in &decl.flags {
            if !allowed.contains(&flag.text.as_str()) {
                let message = format!("`{}` does not apply to this kind of relation", flag.text);
                let hint =
                    "volatile is for tables, kept and lazy are for views, eager is for events";
                self.hinted(code::BAD_MODIFIERS, &flag.span, message, hint);
            }
            if flag.text == "volatile" {
                class = TableClass::Volatile;
            }
        }
        let has = |word: &str| decl.flags.iter().any(|f| f.text == word);
        if has("kept") && has("lazy") {
            self.error(
                code::BAD_MODIFIERS,
                &decl.name.span,
                format!("{} cannot be both kept and lazy", decl.name.text),
            );
        }
        if let Some(by) = &decl.replicated_by {
            if decl.kind != DeclKind::Table {
                self.error(
                    code::BAD_MODIFIERS,
                    &by.span,
                    "only tables can be replicated",
                );
            } else if class == TableClass::Volatile {
                self.error(
                    code::BAD_MODIFIERS,
                    &by.span,
                    format!("{} cannot be both volatile and replicated", decl.name.text),
                );
            }
        }
        if let (DeclKind::Event, Some(_), false) = (&decl.kind, &decl.keys, decl.original) {
            let message = format!("event {} cannot have keys", decl.name.text);
            self.error(code::BAD_MODIFIERS, &decl.name.span, message);
        }
        match decl.kind {
            DeclKind::Table => RelKind::Table(class),
            DeclKind::View => view,
            DeclKind::Event => event,
            DeclKind::Timer(ns) => RelKind::Event { timer_ns: Some(ns) },
            DeclKind::Define if self.options.dialect == Dialect::Jol && decl.keys.is_none() => {
                event
            }
            DeclKind::Define if views.contains(&decl.name.text) => view,
            DeclKind::Define => RelKind::Table(TableClass::Local),
        }
    }

    /// The location column. In legacy syntax, atoms can mark it instead of the declaration.
    fn location(
        &mut self,
        decl: &Decl,
        columns: &mut [Column],
        marks: &Marks<'_>,
    ) -> Option<usize> {
        let declared: Vec<usize> = decl
            .columns
            .iter()
            .enumerate()
            .filter(|(_, c)| c.location)
            .map(|(i, _)| i)
            .collect();
        if let [_, second, ..] = declared.as_slice() {
            let span = column_span(decl, *second);
            self.error(
                code::BAD_LOCATION,
                &span,
                format!("{} has more than one location column", decl.name.text),
            );
        }
        let marked = marks.get(decl.name.text.as_str()).filter(|_| decl.original);
        let at = declared
            .first()
            .copied()
            .or_else(|| marked.and_then(|m| m.first().map(|(at, _)| *at)));
        for (other, span) in marked.into_iter().flatten() {
            if Some(*other) != at {
                let message = format!("`@` marks two different columns of {}", decl.name.text);
                self.error(code::BAD_LOCATION, span, message);
            }
        }
        let at = at.filter(|at| *at < columns.len())?;
        let column = columns.get_mut(at)?;
        match column.ty {
            Type::Addr | Type::Any => {}
            // Legacy programs declare locations as strings.
            Type::Str if decl.original => column.ty = Type::Addr,
            ty => {
                let span = column_span(decl, at);
                let message = format!(
                    "location column {} must have type addr, not {}",
                    column.name,
                    ty.name()
                );
                self.report(
                    Diagnostic::error(code::BAD_LOCATION, &span, message)
                        .hint("declare it as @Name: addr"),
                );
            }
        }
        Some(at)
    }

    fn key_columns(&mut self, decl: &Decl, columns: &[Column]) -> Vec<usize> {
        let Some(keys) = &decl.keys else {
            // The default key is all non-lattice columns.
            return columns
                .iter()
                .enumerate()
                .filter(|(_, c)| c.lattice.is_none())
                .map(|(i, _)| i)
                .collect();
        };
        let mut keys = self.listed_columns(decl, keys, columns);
        keys.sort_unstable();
        keys
    }

    fn index_columns(&mut self, decl: &Decl, columns: &[Column]) -> Vec<Vec<usize>> {
        let (name, span) = (&decl.name.text, &decl.name.span);
        if decl.kind != DeclKind::Table && !decl.indexes.is_empty() {
            let message = format!("{name} is not a table, so it cannot declare an index");
            self.error(code::BAD_MODIFIERS, span, message);
        } else if decl.indexes.iter().any(Vec::is_empty) {
            let message = format!("an index of {name} needs at least one column");
            self.error(code::BAD_KEY, span, message);
        }
        let listed = |index: &Vec<Key>| self.listed_columns(decl, index, columns);
        decl.indexes.iter().map(listed).collect()
    }

    fn listed_columns(&mut self, decl: &Decl, keys: &[Key], columns: &[Column]) -> Vec<usize> {
        let mut out = Vec::new();
        for key in keys {
            let (at, span, shown) = match key {
                Key::Name(name) => (
                    columns.iter().position(|c| c.name == name.text),
                    &name.span,
                    name.text.clone(),
                ),
                Key::Position(at, span) => {
                    let at = usize::try_from(*at).ok();
                    (
                        at.filter(|at| *at < columns.len()),
                        span,
                        at.map_or_else(String::new, |a| a.to_string()),
                    )
                }
            };
            match at {
                None => {
                    let names: Vec<&str> = columns.iter().map(|c| c.name.as_str()).collect();
                    let message = format!("{} has no column {shown}", decl.name.text);
                    let hint = format!("its columns are {}", names.join(", "));
                    self.hinted(code::BAD_KEY, span, message, hint);
                }
                Some(at) if out.contains(&at) => {
                    self.error(
                        code::BAD_KEY,
                        span,
                        format!("key column {shown} is listed twice"),
                    );
                }
                Some(at) => out.push(at),
            }
        }
        out
    }

    fn lattice_rule(&mut self, decl: &Decl, columns: &[Column], keys: &[usize], kind: &RelKind) {
        for (at, column) in columns.iter().enumerate() {
            let span = column_span(decl, at);
            match (column.lattice.is_some(), keys.contains(&at)) {
                (true, _) if matches!(kind, RelKind::Event { .. }) => {
                    self.error(
                        code::BAD_LATTICE,
                        &span,
                        format!("event {} cannot have a lattice column", decl.name.text),
                    );
                }
                (true, true) => {
                    let message =
                        format!("lattice column {} cannot be part of the key", column.name);
                    self.error(code::LATTICE_COLUMNS, &span, message);
                }
                (false, false) => {
                    let message = format!(
                        "column {} must be a key or a lattice column, because the relation has lattice columns",
                        column.name
                    );
                    let hint = "to keep related values together, put them in one max<list> column";
                    self.hinted(code::LATTICE_COLUMNS, &span, message, hint);
                }
                _ => {}
            }
        }
    }

    fn replicated_by(&mut self, table: RelId, event: &Ident) {
        let Some(by) = self.resolve_name(event) else {
            return;
        };
        let relation = self.relation(by);
        if matches!(relation.kind, RelKind::Event { timer_ns: None }) && !self.info(by).read_only {
            if let Some(relation) = self.relation_mut(table) {
                relation.kind = RelKind::Table(TableClass::Replicated { by });
            }
        } else {
            let message = format!(
                "cannot replicate by {}: it is not a user-defined event",
                event.text
            );
            self.hinted(
                code::BAD_REPLICATED_BY,
                &event.span,
                message,
                "name a relation that is declared with `event`",
            );
        }
    }

    fn declare_invariant(&mut self, name: &Ident, args: &[ast::Arg], body: &[Term], span: &Span) {
        if !self.may_declare(name) {
            return;
        }
        let mut columns: Vec<Column> = Vec::new();
        for (at, arg) in args.iter().enumerate() {
            let label = arg.name.as_ref().map(|name| name.text.as_str());
            let named = label.or(arg.variable()).map(str::to_owned);
            let fresh = named.filter(|n| columns.iter().all(|c| c.name != *n));
            let name = fresh.unwrap_or_else(|| format!("c{at}"));
            columns.push(Column::new(name, Type::Any));
        }
        let kind = if self.reads_event(body) {
            RelKind::Event { timer_ns: None }
        } else {
            RelKind::View {
                kept: true,
                invariant: true,
            }
        };
        let span = Span {
            range: name.span.range.clone(),
            ..span.clone()
        };
        let relation = Relation::local(name.text.clone(), kind, columns, span);
        self.add_relation(relation, RelationInfo::read_only().kept());
    }

    fn reads_event(&self, body: &[Term]) -> bool {
        body.iter()
            .any(|term| matches!(term, Term::Atom(atom) if self.is_event(atom)))
    }

    pub(super) fn is_event(&self, atom: &ast::Atom) -> bool {
        let known = self.names.get(&atom.rel.text);
        atom.edge.is_some() || known.is_some_and(|id| self.relation(*id).is_event())
    }

    /// The `define` relations that are views, because a local rule without an event derives them.
    fn derived_originals(&self, items: &[Item]) -> BTreeSet<String> {
        let mut events = BTreeSet::new();
        let mut defined = BTreeSet::new();
        for item in items {
            let Item::Relation(decl) = item else { continue };
            let jol_event = self.options.dialect == Dialect::Jol && decl.keys.is_none();
            match decl.kind {
                DeclKind::Event | DeclKind::Timer(_) => events.insert(decl.name.text.as_str()),
                DeclKind::Define if jol_event => events.insert(decl.name.text.as_str()),
                DeclKind::Define => defined.insert(decl.name.text.as_str()),
                _ => continue,
            };
        }
        events.extend(SYSTEM.iter().map(|(name, _)| *name));
        let is_event = |term: &Term| match term {
            Term::Atom(a) | Term::Not(a) => {
                a.edge.is_some() || events.contains(a.rel.text.as_str())
            }
            _ => false,
        };
        let mut views = BTreeSet::new();
        for item in items {
            let Item::Rule(rule) = item else { continue };
            let name = rule.head.rel.text.as_str();
            let local = rule.modifier == Modifier::None && !leaves_node(rule);
            if defined.contains(name) && local && !rule.body.iter().any(is_event) {
                views.insert(name.to_owned());
            }
        }
        views
    }

    /// Legacy programs store addresses in strings. Changes a string column to `addr` if a rule joins it with an
    /// address.
    fn spread_addresses(&mut self, items: &[Item]) {
        let groups: Vec<Vec<(RelId, usize)>> = items
            .iter()
            .flat_map(|item| self.joined_columns(item))
            .collect();
        loop {
            let mut changed = false;
            for group in &groups {
                let ty =
                    |(rel, at): &(RelId, usize)| self.relation(*rel).columns.get(*at).map(|c| c.ty);
                if !group.iter().any(|place| ty(place) == Some(Type::Addr)) {
                    continue;
                }
                for (rel, at) in group {
                    let original = self.info(*rel).original;
                    let column = self.relation_mut(*rel).and_then(|r| r.columns.get_mut(*at));
                    if let Some(column) = column.filter(|c| original && c.ty == Type::Str) {
                        column.ty = Type::Addr;
                        changed = true;
                    }
                }
            }
            if !changed {
                return;
            }
        }
    }

    /// The groups of columns that a rule's variables join. Only positional arguments count.
    fn joined_columns(&self, item: &Item) -> Vec<Vec<(RelId, usize)>> {
        let Item::Rule(rule) = item else {
            return Vec::new();
        };
        let mut atoms = Vec::from([&rule.head]);
        add_atoms(rule.body.iter().collect(), &mut atoms);
        let mut groups: BTreeMap<&str, Vec<(RelId, usize)>> = BTreeMap::new();
        for atom in atoms {
            let Some(rel) = self.names.get(&atom.rel.text) else {
                continue;
            };
            for (at, arg) in atom
                .args
                .iter()
                .enumerate()
                .filter(|(_, a)| a.name.is_none())
            {
                if let Some(name) = arg.variable() {
                    groups.entry(name).or_default().push((*rel, at));
                }
            }
        }
        groups.into_values().filter(|g| g.len() > 1).collect()
    }

    pub(super) fn watch(&mut self, name: &Ident, flags: Option<&Ident>) {
        let base = name.text.split('#').next().unwrap_or_default().to_owned();
        let Some(mut rel) = self.resolve_name(&Ident::new(base, name.span.clone())) else {
            return;
        };
        if let Some((_, edge)) = name.text.split_once('#') {
            let Some(id) = self.edge(rel, edge == "insert", &name.span) else {
                return;
            };
            rel = id;
        }
        let mut out = String::new();
        for c in flags.map_or("", |f| f.text.as_str()).chars() {
            // JOL wrote e (erase) for a row that another replaced.
            let c = if c == 'e' { 'd' } else { c };
            if !"adisr".contains(c) {
                let span = flags.map_or(&name.span, |f| &f.span);
                let hint = "the flags are a (added), d (deleted), i (input to rules), s (sent) and r (received)";
                self.report(
                    Diagnostic::error(code::BAD_WATCH, span, format!("unknown watch flag `{c}`"))
                        .hint(hint),
                );
            } else if !out.contains(c) {
                out.push(c);
            }
        }
        self.program.watches.push(Watch { rel, flags: out });
    }
}

fn column_span(decl: &Decl, at: usize) -> Span {
    let column = decl.columns.get(at);
    column.map_or_else(Span::default, |c| c.name.span.clone())
}

/// For each relation, the columns that its atoms mark with `@`.
type Marks<'s> = BTreeMap<&'s str, Vec<(usize, Span)>>;

fn location_marks(items: &[Item]) -> Marks<'_> {
    let mut marks = Marks::new();
    let mut todo: Vec<&Term> = Vec::new();
    let mut atoms: Vec<&ast::Atom> = Vec::new();
    for item in items {
        match item {
            Item::Rule(rule) => {
                atoms.push(&rule.head);
                todo.extend(&rule.body);
            }
            Item::Invariant { body, .. } => todo.extend(body),
            Item::Fact(atom) => atoms.push(atom),
            _ => {}
        }
    }
    add_atoms(todo, &mut atoms);
    for atom in atoms {
        for (at, arg) in atom
            .args
            .iter()
            .enumerate()
            .filter(|(_, arg)| arg.at && arg.name.is_none())
        {
            let of: &mut Vec<(usize, Span)> = marks.entry(atom.rel.text.as_str()).or_default();
            if of.iter().all(|(other, _)| *other != at) {
                of.push((at, arg.span.clone()));
            }
        }
    }
    marks
}

/// Adds the atoms of some terms, also negated and nested ones, from the last to the first.
fn add_atoms<'t>(mut todo: Vec<&'t Term>, atoms: &mut Vec<&'t ast::Atom>) {
    while let Some(term) = todo.pop() {
        match term {
            Term::Atom(atom) | Term::Not(atom) => atoms.push(atom),
            Term::Agg { body, .. } => todo.extend(body),
            _ => {}
        }
    }
}

/// Whether the `@` marks give the head a different location than the body.
fn leaves_node(rule: &ast::Rule) -> bool {
    fn location(atom: &ast::Atom) -> Option<&str> {
        let arg = atom.args.iter().find(|a| a.at)?;
        Some(arg.variable().unwrap_or_default())
    }
    let Some(head) = location(&rule.head) else {
        return false;
    };
    let mut body = rule.body.iter().filter_map(|term| match term {
        Term::Atom(atom) | Term::Not(atom) => location(atom),
        _ => None,
    });
    body.next() != Some(head)
}
