//! Runs the access policy (`rules/access.olg`) and translates inode numbers for restricted certificates.
//!
//! A restricted client sees encrypted inode numbers. It cannot guess them, so it can only name inodes that it reached
//! through directories it may search.

use crate::codec::decode::from_fields;
use crate::codec::operations::{Call, internal};
use crate::codec::{encode, errno, event};
use boomfs_io::mac::MacKey;
use boomfs_wire::{Answer, Caller, Failure, FromNameNode, Ino, Limits, Op, ReadOp, role};
use overlog::api::{Options, Time};
use overlog::ir::RelId;
use overlog::node::Node;
use overlog::{CompileOptions, Row, Value, compile};
use std::cell::RefCell;

/// The limits of a user or guest certificate, and the key of its inode numbers.
#[derive(Clone, Debug)]
pub(crate) struct Restriction {
    limits: Limits,
    key: MacKey,
}

impl Restriction {
    pub(crate) fn new(limits: Limits, key: MacKey) -> Restriction {
        Restriction { limits, key }
    }

    fn root(&self) -> Ino {
        self.limits.dir.max(Ino::ROOT)
    }

    /// The number that the client sees for an inode.
    pub(crate) fn shown(&self, ino: Ino) -> Ino {
        match ino {
            ino if ino == self.root() => Ino::ROOT,
            Ino(0) => ino,
            Ino(number) => Ino(self.key.scramble(number)),
        }
    }

    /// The inverse of [`Restriction::shown`]. A guessed number maps to an inode that does not exist.
    pub(crate) fn real(&self, ino: Ino) -> Ino {
        match ino {
            Ino::ROOT => self.root(),
            Ino(0) => ino,
            Ino(number) => Ino(self.key.unscramble(number).min(i64::MAX.cast_unsigned())),
        }
    }

    /// The parent of a listed directory may be outside the exported subtree, where no inode must get a number.
    pub(crate) fn hide_parent(&self, message: &mut FromNameNode) {
        if let FromNameNode::ReadAnswered { result, .. } = message
            && let Ok(Answer::Entries { parent, .. }) = result
            && self.limits.dir != Ino(0)
        {
            *parent = Ino::ROOT;
        }
    }
}

/// The authenticated peer of a connection.
#[derive(Clone, Copy)]
pub(crate) struct Requester<'a> {
    /// The role in its certificate; empty in an insecure cluster.
    pub role: &'a str,
    pub restriction: Option<&'a Restriction>,
}

impl Requester<'_> {
    /// Binds a command to its declaration, with real inode numbers.
    pub(crate) fn command(self, op: &Op) -> Result<Call, Failure> {
        match self.restriction {
            Some(restriction) => Call::command(op, Some(&|ino| restriction.real(ino))),
            None => Call::command(op, None),
        }
    }

    /// Binds a read request to its declaration, with real inode numbers.
    pub(crate) fn read(self, op: &ReadOp) -> Result<Call, Failure> {
        match self.restriction {
            Some(restriction) => Call::read(op, Some(&|ino| restriction.real(ino))),
            None => Call::read(op, None),
        }
    }

    /// Checks a request. `caller` becomes the effective identity even if the request is denied.
    pub(crate) fn authorize(self, call: &Call, caller: &mut Caller) -> Result<(), Failure> {
        self.check(call.privilege()?, &call.paths, caller)?;
        match &call.inner {
            Some(inner) => self.authorize(inner, caller),
            None => Ok(()),
        }
    }

    pub(crate) fn authorize_query(self) -> Result<(), Failure> {
        self.check("query".into(), &[], &mut Caller::default())
    }

    /// Checks that the certificate is an administrator's, whatever the user.
    pub(crate) fn authorize_admin(self) -> Result<(), Failure> {
        self.check("admin".into(), &[], &mut Caller::default())
    }

    fn check(self, privilege: Value, paths: &[Value], caller: &mut Caller) -> Result<(), Failure> {
        // The common case skips the policy, which would only apply `trusts_caller`.
        let needs_policy = match privilege.as_bytes() {
            Some(b"admin" | b"quota" | b"peer" | b"observer") => true,
            Some(b"gateway") => ![role::GATEWAY, role::ADMIN].contains(&self.role),
            _ => self.role == role::OBSERVER,
        };
        if self.restriction.is_none() && !needs_policy {
            if *caller == Caller::CHECKED {
                *caller = Caller::default();
            }
            return Ok(());
        }
        let limits = self.restriction.map(|restriction| &restriction.limits);
        let mut row = encode::fields(&(self.role, limits, &*caller))?;
        row.extend([privilege, Value::list(paths)]);
        POLICY.with_borrow_mut(|policy| {
            let policy = policy.as_mut().map_err(|failure| failure.clone())?;
            policy.decide(Row::new(&row), caller)
        })
    }
}

thread_local! {
    /// The policy has no tables, so each NameNode's thread can run its own copy.
    static POLICY: RefCell<Result<Policy, Failure>> = RefCell::new(Policy::new().map_err(internal));
}

struct Policy {
    node: Node,
    attempt: RelId,
}

impl Policy {
    fn new() -> Result<Policy, Box<dyn std::error::Error>> {
        let sources = crate::rules::sources();
        let (program, _) = compile("access.olg", &sources, &[], CompileOptions::default())?;
        let attempt = event(&program, "access_request", 5)?;
        let mut options = Options::new(Value::addr("policy"));
        options.observe = vec![event(&program, "verdict", 2)?];
        let mut node = Node::new(program.into(), options)?;
        node.start(true, Time::default())?;
        Ok(Policy { node, attempt })
    }

    /// Denies the request unless the rules reach exactly one verdict without errors.
    fn decide(&mut self, attempt: Row, caller: &mut Caller) -> Result<(), Failure> {
        let inputs = vec![(self.attempt, attempt)];
        let output = self.node.run(inputs, Time::default()).map_err(internal)?;
        let ([(_, verdict)], []) = (output.observed.as_slice(), output.errors.as_slice()) else {
            return Err(internal(format!("no access verdict: {:?}", output.errors)));
        };
        let denial: Option<(Vec<u8>, String)>;
        (*caller, denial) = from_fields(verdict.as_bytes(), None).map_err(internal)?;
        denial.map_or(Ok(()), |(name, why)| {
            let errno = errno::number(&name).unwrap_or(errno::EIO);
            Err(errno::failure(errno, why))
        })
    }
}

#[cfg(test)]
mod tests;
