//! Applies the operation declarations of the rule files (`rules/operation.olg`) to wire requests.

use super::encode::{Encoder, InodeMap, variant_name, word};
use super::errno;
use super::error::RulesMismatch;
use super::hello::nonce_digest;
use super::packer::{Packer, out_of_range};
use boomfs_wire::{Failure, Op, ReadOp};
use overlog::ast::Item;
use overlog::expr::{Env, NoVars, eval, stored};
use overlog::functions::Function;
use overlog::ir::{Expr, HeadArg, Rule, Type, VarId};
use overlog::{CompileOptions, Value, compile};
use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::LazyLock;

/// A run takes no more requests once their total cost reaches this. It equals `whole_run()` in the rules.
pub(crate) const MAX_RUN_STEPS: usize = 1_024;

/// The longest path in bytes, as on Linux.
const MAX_PATH: usize = 4096;

/// The parameters that a `declare_` function may take.
const PARAMETERS: [&str; 3] = ["At", "Args", "Restricted"];

/// A compiled `declare_` function. The expressions are the fields of the record `declaration`.
struct Declaration {
    /// The names and types of the `_args` record.
    fields: Vec<(String, Type)>,
    /// For each variable of the expressions, its position in [`PARAMETERS`].
    variables: Vec<Option<usize>>,
    op: Expr,
    args: Expr,
    reply: Expr,
    privilege: Expr,
    cost: Expr,
    audit: Expr,
    invalid: Expr,
}

impl Declaration {
    fn new(rule: &Rule, fields: Vec<(String, Type)>) -> Option<Declaration> {
        let [HeadArg::Expr(Expr::List(parts))] = rule.head.args.as_slice() else {
            return None;
        };
        let [op, args, reply, privilege, cost, audit, invalid] = parts.clone().try_into().ok()?;
        let position = |name: &str| PARAMETERS.iter().position(|known| *known == name);
        let variables = rule.vars.iter().map(|var| position(&var.name)).collect();
        Some(Declaration {
            fields,
            variables,
            op,
            args,
            reply,
            privilege,
            cost,
            audit,
            invalid,
        })
    }
}

/// The declarations of the built-in rules.
pub struct Operations {
    /// By the name of the wire variant.
    declarations: HashMap<String, Declaration>,
    functions: Vec<Function>,
}

impl Operations {
    /// Compiles the declarations on first use.
    ///
    /// # Errors
    /// A declaration is malformed.
    pub fn get() -> Result<&'static Operations, RulesMismatch> {
        static ALL: LazyLock<Result<Operations, RulesMismatch>> = LazyLock::new(Operations::load);
        ALL.as_ref().map_err(RulesMismatch::clone)
    }

    /// Functions exist only inlined into rules, so this compiles one rule that calls each `declare_` function.
    fn load() -> Result<Operations, RulesMismatch> {
        let (mut records, mut functions) = (HashMap::new(), Vec::new());
        let (mut sources, items) = crate::rules::definitions();
        for item in items {
            match item {
                Item::Record { name, fields } => drop(records.insert(name.text, fields)),
                Item::Function(function) => functions.push(function),
                _ => {}
            }
        }
        let mut text = String::from("include \"main.olg\"; event declared(As: declaration);\n");
        for function in &functions {
            let Some(name) = function.name.text.strip_prefix("declare_") else {
                continue;
            };
            let record = records.get_key_value(&format!("{name}_args"));
            let args = record.map_or("list", |(name, _)| name);
            let used: Vec<_> = function.params.iter().map(|p| p.text.as_str()).collect();
            let (used, all) = (used.join(", "), PARAMETERS.join(", "));
            text += &format!(
                "event wire_{name}(At: path_at, Args: {args}, Restricted: bool);\n\
                 declare_{name}: declared(declare_{name}({used})) :- wire_{name}({all});\n"
            );
        }
        sources.add("declared.olg", text);
        let (program, _) = compile("declared.olg", &sources, &[], CompileOptions::default())
            .map_err(|errors| RulesMismatch(errors.to_string()))?;
        let mut declarations = HashMap::new();
        for rule in &program.rules {
            let Some(name) = rule.name.strip_prefix("declare_") else {
                continue;
            };
            let fields = records.get(&format!("{name}_args")).into_iter().flatten();
            let fields = fields.map(|f| (word(&f.name.text), f.ty)).collect();
            let malformed =
                || RulesMismatch(format!("{} must be operation(..) with {{ .. }}", rule.name));
            let declaration = Declaration::new(rule, fields).ok_or_else(malformed)?;
            declarations.insert(variant_name(name), declaration);
        }
        let functions = program.functions;
        Ok(Operations {
            declarations,
            functions,
        })
    }

    /// Whether the operation that the rules call `op` declares this variant of `Answer` as a reply.
    pub fn may_reply(&self, op: &str, variant: &str) -> bool {
        let constant = |expr| eval(expr, &NoVars, &self.functions).ok();
        let all = self.declarations.values();
        all.filter(|declared| constant(&declared.op) == Some(op.into()))
            .filter_map(|declared| constant(&declared.reply))
            .any(|reply| reply.as_list().is_some_and(|r| r.contains(&variant.into())))
    }
}

/// A request bound to its declaration.
pub(crate) struct Call {
    declaration: &'static Declaration,
    functions: &'static [Function],
    /// The values of [`PARAMETERS`].
    parameters: [Value; 3],
    pub paths: Vec<Value>,
    out_of_range: bool,
    /// The command that an [`Op::Once`] wraps.
    pub inner: Option<Box<Call>>,
}

impl Env for Call {
    fn get(&self, var: VarId) -> Option<Value> {
        self.stored(var).cloned()
    }

    fn stored(&self, var: VarId) -> Option<&Value> {
        let position = self.declaration.variables.as_slice().get(var.0 as usize)?;
        self.parameters.get((*position)?)
    }
}

/// A bug in the rules, as an error for the client.
pub(crate) fn internal(why: impl std::fmt::Display) -> Failure {
    let message = format!("internal error in the NameNode's rules: {why}");
    tracing::error!("{message}");
    errno::failure(errno::EIO, message)
}

fn without_secrets(op: &Op) -> Cow<'_, Op> {
    match *op {
        Op::ReclaimSession {
            session,
            nonce,
            answered,
            sent,
        } => Cow::Owned(Op::ReclaimSession {
            session,
            nonce: nonce_digest(nonce),
            answered,
            sent,
        }),
        _ => Cow::Borrowed(op),
    }
}

impl Call {
    /// Binds a command. `inodes` is present if the client has a restricted certificate.
    pub(crate) fn command(op: &Op, inodes: Option<InodeMap<'_>>) -> Result<Call, Failure> {
        let bind = |op: &Op| {
            Call::bind(
                Encoder::run(&*without_secrets(op), inodes)?,
                inodes.is_some(),
            )
        };
        let mut call = bind(op)?;
        if let Op::Once { command, .. } = op {
            let malformed = || errno::failure(errno::EINVAL, "the wrapped command is malformed");
            let inner = Op::from_bytes(command).ok_or_else(malformed)?;
            call.inner = Some(Box::new(bind(&inner)?));
        }
        Ok(call)
    }

    /// Binds a read request. Its numbers are clamped instead of rejected, because `u64::MAX` asks for everything.
    pub(crate) fn read(op: &ReadOp, inodes: Option<InodeMap<'_>>) -> Result<Call, Failure> {
        let mut wire = Encoder::run(op, inodes)?;
        wire.clamped = false;
        Call::bind(wire, inodes.is_some())
    }

    fn bind(mut wire: Encoder<'_>, restricted: bool) -> Result<Call, Failure> {
        let (all, variant) = (Operations::get().map_err(internal)?, wire.variant);
        let Some(declaration) = all.declarations.get(variant) else {
            return Err(errno::failure(
                errno::EOPNOTSUPP,
                format!("operation {} is not supported", word(variant)),
            ));
        };
        let target = wire.first_at.or(wire.first_ino);
        let target = target.filter(|at| *at < wire.fields.len()).map(|at| {
            wire.fields.remove(at);
            wire.values.remove(at)
        });
        let at = match target.unwrap_or(Value::Int(0)) {
            at @ Value::List(_) => at,
            ino => Value::List([ino, Value::list([])].into()),
        };
        let declared = declaration.fields.iter();
        if wire.values.len() != declared.len()
            || !declared.clone().map(|(name, _)| name).eq(&wire.fields)
            || !declared.zip(&wire.values).all(|((_, ty), v)| ty.admits(v))
        {
            return Err(internal(format!(
                "record {}_args must match the fields {:?} in name, order and type",
                word(variant),
                wire.fields
            )));
        }
        Ok(Call {
            declaration,
            functions: &all.functions,
            parameters: [at, Value::list(wire.values), restricted.into()],
            paths: wire.paths,
            out_of_range: wire.clamped,
            inner: None,
        })
    }

    fn eval(&self, expr: &Expr) -> Result<Value, Failure> {
        eval(expr, self, self.functions).map_err(|error| internal(error.0))
    }

    /// Appends the value of an expression without building its lists.
    fn append(&self, expr: &Expr, row: &mut Packer) -> Result<(), Failure> {
        match (expr, stored(expr, self)) {
            (_, Some(value)) => row.values(std::slice::from_ref(value)),
            (Expr::List(items), None) => {
                row.open();
                items.iter().try_for_each(|item| self.append(item, row))?;
                row.close()
            }
            _ => row.values(&[self.eval(expr)?]),
        };
        Ok(())
    }

    /// The privilege that `rules/access.olg` checks.
    pub(crate) fn privilege(&self) -> Result<Value, Failure> {
        self.eval(&self.declaration.privilege)
    }

    /// The estimated cost; see [`super::steps`].
    pub(crate) fn cost(&self) -> usize {
        let call = self.inner.as_deref().unwrap_or(self);
        let cost = call.eval(&call.declaration.cost).ok();
        let cost = cost.and_then(|cost| usize::try_from(cost.as_int()?).ok());
        cost.unwrap_or(MAX_RUN_STEPS)
    }

    /// The operation's own fields in the audit log, as `[key, value]` pairs.
    pub(crate) fn audit(&self) -> Option<Value> {
        let call = self.inner.as_deref().unwrap_or(self);
        call.eval(&call.declaration.audit).ok()
    }

    fn validate(&self) -> Result<(), Failure> {
        self.paths.iter().try_for_each(check_path)?;
        if let Some(why @ [_, ..]) = self.eval(&self.declaration.invalid)?.as_bytes() {
            return Err(errno::failure(errno::EINVAL, String::from_utf8_lossy(why)));
        }
        match self.out_of_range {
            true => Err(out_of_range()),
            false => Ok(()),
        }
    }

    /// The columns `Base` and `Path`.
    fn target(&self) -> &[Value] {
        let [at, ..] = &self.parameters;
        at.as_list().unwrap_or_default()
    }

    /// Appends the operation and its arguments to the open argument list of a wrapper, and closes the list.
    fn wrap(&self, row: &mut Packer) -> Result<(), Failure> {
        self.append(&self.declaration.op, row)?;
        self.append(&self.declaration.args, row)?;
        row.close();
        Ok(())
    }

    /// Validates the request and appends the columns `Op`, `Base`, `Path` and `Args`. A command that completed under a
    /// delegation has a time and is wrapped in `dated`.
    pub(super) fn pack(&self, row: &mut Packer, at_ns: Option<i64>) -> Result<(), Failure> {
        self.validate()?;
        let Declaration { op, args, .. } = self.declaration;
        match (&self.inner, at_ns) {
            (Some(inner), _) => {
                inner.validate()?;
                self.append(op, row)?;
                self.append(args, row.values(inner.target()).open())?;
                inner.wrap(row)
            }
            (None, Some(at_ns)) => {
                self.wrap(row.text(b"dated").values(self.target()).open().int(at_ns))
            }
            (None, None) => {
                self.append(op, row)?;
                self.append(args, row.values(self.target()))
            }
        }
    }
}

/// The length of a single name is left to the rules, because the order of errors depends on the tree.
fn check_path(path: &Value) -> Result<(), Failure> {
    let mut length = 0;
    for name in path.as_list().unwrap_or_default() {
        let name = name.as_bytes().unwrap_or_default();
        if name.is_empty() || name == b"." || name.contains(&b'/') || name.contains(&0) {
            let why = "a path component must not be empty or `.`, or contain `/` or a NUL byte";
            return Err(errno::failure(errno::EINVAL, why));
        }
        length += name.len() + 1;
    }
    if length > MAX_PATH {
        let why = format!("the path is {length} bytes long; the limit is {MAX_PATH}");
        return Err(errno::failure(errno::ENAMETOOLONG, why));
    }
    Ok(())
}
