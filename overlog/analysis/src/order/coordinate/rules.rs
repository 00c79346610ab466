//! The text of the rules for sealing and ordering.

use super::flat::Flat;
use super::plan::{Plan, Wait};
use crate::error::{Result, invalid};
use overlog::Value;
use overlog::ast::Item;
use overlog::ir::{RelId, RelKind};

const SEALING: &str = include_str!("sealing.txt");
const RESENDING: &str = include_str!("resending.txt");
const ORDERING: &str = include_str!("ordering.txt");
/// The variables and columns that the generated rules use beside those of a relation.
const RESERVED: [&str; 7] = [
    "Consumer", "From", "Key", "Messages", "Received", "Rows", "To",
];
const COMMENT_WIDTH: usize = 120;
/// The period of the timer for resending, unless the program has a timer of its own.
const RESEND_NS: i64 = 100_000_000;
/// Other traffic to a receiver delays the repetition of a lost message by at most this many periods.
const SLOW_RESEND_PERIODS: i64 = 64;

/// What only the program's author knows. A setting with a message applies to that one, and others to all.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Roles {
    /// The nodes that send a sealed message, or the name of its key if that is the sender's address. By default, all.
    pub producers: Vec<(Option<String>, Vec<String>)>,
    /// The event and column by which a producer closes a key. By default, a new input event.
    pub closes: Vec<(Option<String>, (String, String))>,
    /// By default, the node with the first name.
    pub sequencer: Option<String>,
    /// Uses ordering even where sealing suffices.
    pub always_order: bool,
}

/// Comment lines with this text.
fn comment(text: &str) -> String {
    let (mut lines, mut line) = (String::new(), "//".to_owned());
    for word in text.split_whitespace() {
        if line.len() + 1 + word.len() > COMMENT_WIDTH {
            lines += &format!("{line}\n");
            line = if text.starts_with('-') { "//  " } else { "//" }.to_owned();
        }
        line += &format!(" {word}");
    }
    format!("{lines}{line}\n")
}

/// The columns of a relation, as generated rules name them.
struct Columns {
    names: Vec<String>,
    types: Vec<String>,
    location: Option<usize>,
}

impl Columns {
    /// The location is named `To`, and the key `Key`.
    fn of(flat: &Flat, id: RelId, key: Option<usize>) -> Columns {
        let relation = match flat.program.relation(id).kind {
            RelKind::Edge { of, .. } => flat.program.relation(of),
            _ => flat.program.relation(id),
        };
        let declared = flat.items.iter().find_map(|item| match item {
            Item::Relation(decl) if decl.name.text == relation.name => Some(&decl.columns),
            _ => None,
        });
        let (mut names, mut types) = (Vec::<String>::new(), Vec::new());
        for (at, column) in relation.columns.iter().enumerate() {
            let mut name = column.name.clone();
            while RESERVED.contains(&&*name) || names.contains(&name) {
                name.push('_');
            }
            names.push(match Some(at) {
                own if own == relation.location => "To".to_owned(),
                own if own == key => "Key".to_owned(),
                _ => name,
            });
            let named = declared.and_then(|columns| columns.get(at)?.named.as_ref());
            types.push(
                named
                    .map_or(column.ty.name(), |named| &named.text)
                    .to_owned(),
            );
        }
        Columns {
            names,
            types,
            location: relation.location,
        }
    }

    /// Joins a text for each column, given its name and type. With `is_located`, the location has its `@`.
    fn list(&self, is_located: bool, text: impl Fn(&str, &str) -> String) -> String {
        let columns = self.names.iter().zip(&self.types).enumerate();
        let items = columns.map(
            |(at, (name, ty))| match is_located && Some(at) == self.location {
                true => format!("@{}", text(name, ty)),
                false => text(name, ty),
            },
        );
        Vec::from_iter(items).join(", ")
    }

    fn declaration(&self, is_located: bool) -> String {
        self.list(is_located, |name, ty| format!("{name}: {ty}"))
    }

    fn row(&self, is_located: bool) -> String {
        self.list(is_located, |name, _| name.to_owned())
    }

    /// A row with wildcards for all other columns.
    fn pattern(&self, kept: &[&str]) -> String {
        self.list(false, |name, _| {
            if kept.contains(&name) { name } else { "_" }.to_owned()
        })
    }
}

/// The setting for a message, or else the general one.
fn setting<'a, T>(all: &'a [(Option<String>, T)], message: &str) -> Option<&'a T> {
    let find = |wanted| all.iter().rfind(|(own, _)| own.as_deref() == wanted);
    find(Some(message))
        .or_else(|| find(None))
        .map(|(_, value)| value)
}

/// Refuses settings that would have no effect.
pub(super) fn check_roles(flat: &Flat, plan: &Plan<'_>, roles: &Roles) -> Result<()> {
    let is_sealed = |message: &Option<String>| {
        let mut names = plan
            .sealed
            .keys()
            .map(|id| &flat.program.relation(*id).name);
        names.any(|name| message.as_ref().is_none_or(|message| message == name))
    };
    let producers = roles.producers.iter().map(|(message, _)| message);
    let mut messages = producers.chain(roles.closes.iter().map(|(message, _)| message));
    let problem = match messages.find(|message| !is_sealed(message)) {
        Some(Some(message)) => {
            format!("{message} is not sealed, so --producers and --close cannot name it")
        }
        Some(None) => "no message is sealed, so omit --producers and --close".to_owned(),
        None if roles.sequencer.is_some() && plan.ordered.is_empty() => {
            "no message is ordered, so omit --sequencer".to_owned()
        }
        None => return Ok(()),
    };
    invalid(format!("{problem}. {}", plan.reasons.join(" ")))
}

fn sealing(flat: &Flat, id: RelId, key: usize, roles: &Roles) -> Result<String> {
    let (program, columns) = (&flat.program, Columns::of(flat, id, Some(key)));
    let m = &program.relation(id).name;
    let key_name = program
        .relation(id)
        .columns
        .get(key)
        .map_or("", |column| &column.name);
    let key_type = columns.types.get(key).map_or("any", String::as_str);
    let mut declarations = String::new();

    let (closer, close) = match setting(&roles.closes, m) {
        None => {
            declarations += &format!("event close_{m}(@Producer: addr, {key_name}: {key_type});\n");
            (
                format!("the new input close_{m}"),
                format!("close_{m}(_, Key)"),
            )
        }
        Some((event, column)) => {
            let found = program
                .find(event)
                .filter(|id| program.relation(*id).is_event());
            if found
                .and_then(|id| program.find_column(id, column))
                .is_none()
            {
                return invalid(format!(
                    "the program has no event {event} with a column {column}; --close must name the event by which a producer ends a value of {m}.{key_name}"
                ));
            }
            (event.clone(), format!("{event}({column}: Key)"))
        }
    };
    let all_in = |table: &str| {
        let open = format!("count<*> {{ {table}(From), notin {m}_finished(From, Key) }}");
        (
            format!("notin {table}(From)"),
            format!("{m}_finished(_, Key), Open := {open}, Open == 0"),
        )
    };
    let (producers, (is_other_node, all_finished)) =
        match setting(&roles.producers, m).map(Vec::as_slice) {
            None => ("Every node".to_owned(), all_in("sim_node")),
            Some([name]) if name == key_name && key_type == "addr" => (
                format!("The node in {key_name}"),
                ("From != Key".to_owned(), format!("{m}_finished(Key, Key)")),
            ),
            Some(nodes) => {
                declarations += &format!("table {m}_producer(Node: addr);\n");
                for node in nodes {
                    declarations += &format!("{m}_producer({});\n", Value::addr(node));
                }
                ("Each producer".to_owned(), all_in(&format!("{m}_producer")))
            }
        };
    let mut text = SEALING.to_owned();
    for (name, value) in [
        ("{resending}", RESENDING),
        ("{s}", m),
        ("{m}", m),
        ("{columns}", &columns.declaration(false)),
        ("{row}", &columns.row(false)),
        ("{located_row}", &columns.row(true)),
        ("{pattern}", &columns.pattern(&["To", "Key"])),
        ("{key_pattern}", &columns.pattern(&["Key"])),
        ("{key_type}", key_type),
        ("{close}", &close),
        ("{is_other_node}", &is_other_node),
        ("{all_finished}", &all_finished),
    ] {
        text = text.replace(name, value);
    }
    let title = comment(&format!(
        "Sealing of {m} on {key_name}. {producers} must close each key with {closer}, even if it has sent no rows. It resends the rows, and then their count, until they are acknowledged."
    ));
    Ok(format!("\n{title}{declarations}{text}"))
}

fn holding(flat: &Flat, wait: &Wait<'_>, request: RelId) -> String {
    let (name, event) = (&wait.name, &flat.program.relation(request).name);
    let columns = Columns::of(flat, request, None);
    let guards = wait.keys.iter().filter_map(|(message, key)| {
        let message = &flat.program.relation(*message).name;
        Some(format!(
            ", {message}_complete({})",
            columns.names.get(key.column?)?
        ))
    });
    let (guards, row, located_row) = (
        String::from_iter(guards),
        columns.row(false),
        columns.row(true),
    );
    format!(
        "\n// The rule {name} gets each {event} when its key is complete.\n\
         table {name}_held({});\n\
         event {name}_released({});\n\n\
         hold_for_{name}: {name}_held({row}) :- {event}({row}), notin {name}_released({row});\n\
         release_for_{name}: {name}_released({located_row}) :- {name}_held({row}){guards};\n\
         forget_for_{name}: delete {name}_held({row}) :- {name}_released({row});\n",
        columns.declaration(false),
        columns.declaration(true),
    )
}

fn ordering(flat: &Flat, id: RelId) -> String {
    let (m, columns) = (&flat.program.relation(id).name, Columns::of(flat, id, None));
    let (row, located_row) = (columns.row(false), columns.row(true));
    format!(
        "event {m}_queued({});\n\
         queue_{m}: order_queued(To, [\"{m}\", {row}]) :- {m}_queued({row});\n\
         deliver_{m}: {m}({located_row}) :- order_applies(_, Messages), [\"{m}\", {row}] in Messages;\n",
        columns.declaration(false)
    )
}

/// The reasons, and the declarations that sealing and ordering share.
fn preamble(flat: &Flat, plan: &Plan<'_>) -> String {
    let mut text = "\n// Coordination:\n".to_owned();
    for reason in &plan.reasons {
        text += &comment(&format!("- {reason}"));
    }
    for table in ["sim_self", "sim_node"] {
        if flat.program.find(table).is_none() {
            text += &format!("table {table}(Node: addr);\n");
        }
    }
    // A shorter period would change the length of a simulated round.
    let periods = flat
        .program
        .relations
        .iter()
        .filter_map(|relation| match relation.kind {
            RelKind::Event { timer_ns } => timer_ns,
            _ => None,
        });
    let period = periods.min().unwrap_or(RESEND_NS);
    text += &comment(&format!(
        "Unacknowledged messages are resent after 1, 2, 4, .. periods in which their receiver has acknowledged nothing new, and every {SLOW_RESEND_PERIODS} periods."
    ));
    for (name, ns) in [
        ("resend_timer", period),
        (
            "slow_resend_timer",
            period.saturating_mul(SLOW_RESEND_PERIODS),
        ),
    ] {
        text += &match ns % 1_000_000 {
            0 => format!("timer {name}({}ms);\n", ns / 1_000_000),
            _ => format!("timer {name}({ns}ns);\n"),
        };
    }
    text
}

/// The declarations and rules that a plan adds.
pub(super) fn generate(flat: &Flat, plan: &Plan<'_>, roles: &Roles) -> Result<String> {
    let mut text = preamble(flat, plan);
    for (id, key) in &plan.sealed {
        text += &sealing(flat, *id, *key, roles)?;
    }
    for wait in plan.waits.values() {
        text.extend(
            wait.request
                .map(|(request, _)| holding(flat, wait, request)),
        );
    }
    if !plan.ordered.is_empty() {
        let sequencer = match &roles.sequencer {
            Some(node) => format!("sequencer({})", Value::addr(node)),
            None => "choose_sequencer: sequencer(min<Node>) :- sim_node(Node)".to_owned(),
        };
        text += "\n// Ordering. These messages pass through a sequencer, and wait while it is down. All receivers get them in the\n// same order, and each sender's in the order sent. The order among senders can differ between runs.\n";
        text.extend(plan.ordered.iter().map(|id| ordering(flat, *id)));
        let rules = (ORDERING.replace("{sequencer}", &sequencer))
            .replace(
                "{resending_submits}",
                &RESENDING.replace("{s}", "order_submit"),
            )
            .replace(
                "{resending_entries}",
                &RESENDING.replace("{s}", "order_entry"),
            );
        text += &format!("\n{rules}");
    }
    Ok(text)
}
