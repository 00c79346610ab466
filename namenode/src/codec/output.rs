//! Converts the rules' outgoing events to wire messages.

use super::decode::from_fields;
use super::encode::InodeMap;
use super::operations::internal;
use super::{ConnId, Misfit, errno, event};
use boomfs_wire::{
    Answer, ClusterId, Failure, FromNameNode, Limits, NodeAddr, NodeId, NodeStatus, Order,
    SessionId, Site, Status, Whom, Xattr,
};
use overlog::ir::{Program, RelId};
use overlog::{Row, Value};

/// A message that the rules send to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// The limits of the peer's certificate; precedes the welcome.
    Bind,
    /// A client's session is open.
    WelcomeClient,
    /// A DataNode is registered.
    WelcomeDataNode,
    /// Certificates were revoked.
    Revoked,
    /// The peer gets a certificate.
    Admit,
    /// The connection is refused.
    Refuse,
    /// The session was renewed.
    Renewed,
    /// A lease or delegation is recalled.
    Recall,
    /// Another session changed its locks on a file.
    Unlocked,
    /// The reply to a command.
    Reply,
    /// The reply to a read request.
    ReadReply,
    /// This NameNode became the leader and needs a block report.
    Lead,
    /// Copy a replica.
    OrderCopy,
    /// Delete replicas.
    OrderDelete,
}

/// The events that are sent to connections.
#[derive(Clone, Debug)]
pub struct Outputs(Vec<(RelId, Sent)>);

impl Outputs {
    /// Finds the messages and checks their numbers of columns.
    ///
    /// # Errors
    /// [`Misfit`] names what is missing.
    pub fn find(program: &Program) -> Result<Outputs, Misfit> {
        let all = [
            ("reply", 4, Sent::Reply),
            ("read_reply", 4, Sent::ReadReply),
            ("bind", 5, Sent::Bind),
            ("welcome_client", 2, Sent::WelcomeClient),
            ("welcome_datanode", 2, Sent::WelcomeDataNode),
            ("tell_revoked", 2, Sent::Revoked),
            ("admit", 1, Sent::Admit),
            ("refuse", 3, Sent::Refuse),
            ("renewed", 1, Sent::Renewed),
            ("recall", 3, Sent::Recall),
            ("unlocked", 2, Sent::Unlocked),
            ("lead", 1, Sent::Lead),
            ("order_copy", 6, Sent::OrderCopy),
            ("order_delete", 2, Sent::OrderDelete),
        ];
        let one = |(name, columns, sent)| Ok((event(program, name, columns)?, sent));
        all.into_iter()
            .map(one)
            .collect::<Result<_, Misfit>>()
            .map(Outputs)
    }

    /// The kind of message that an event is, if any.
    pub fn get(&self, rel: RelId) -> Option<Sent> {
        self.0
            .iter()
            .find(|(r, _)| *r == rel)
            .map(|(_, sent)| *sent)
    }
}

/// A row from the rules does not have the expected shape.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadRow(String);

impl serde::de::Error for BadRow {
    fn custom<T: std::fmt::Display>(why: T) -> BadRow {
        BadRow(why.to_string())
    }
}

fn bad(expected: &str, got: impl std::fmt::Debug) -> BadRow {
    BadRow(format!("expected {expected}, got {got:?}"))
}

fn decode<T: serde::de::DeserializeOwned>(value: &Value) -> Result<T, BadRow> {
    from_fields(std::slice::from_ref(value), None).map(|(decoded,)| decoded)
}

/// Values that the server adds to the rules' messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cluster {
    /// The cluster.
    pub cluster: ClusterId,
    /// The leader's ballot.
    pub ballot: u64,
    /// Default block size, bytes.
    pub block_size: u64,
    /// Default replication.
    pub replication: u32,
    /// This NameNode's ID, or 0 if it is not a member.
    pub node: u64,
}

/// The number of a read request and its result. The server fills in [`Status::applied_slot`].
pub type Read = (i64, Result<Answer, Failure>);

/// A row of `read_reply(@Conn, Req, Errno, Payload)`.
///
/// # Errors
/// The row is malformed.
pub fn read_reply(row: &Row) -> Result<Read, BadRow> {
    read_reply_for(row, None)
}

/// Like [`read_reply`], and translates inode numbers.
pub(crate) fn read_reply_for(row: &Row, inodes: Option<InodeMap<'_>>) -> Result<Read, BadRow> {
    match row.values().as_slice() {
        [_, Value::Int(req), errno, payload] => Ok((*req, result(errno, payload, inodes))),
        other => Err(bad("a read_reply", other)),
    }
}

/// A row of `bind(@Conn, Of, Dir, ReadOnly, Queries)`.
///
/// # Errors
/// The row is malformed.
pub fn limits(row: &Row) -> Result<Limits, BadRow> {
    let values = row.values();
    let [_, of, dir, read_only, queries] = values.as_slice() else {
        return Err(bad("a bind of 5 columns", &values));
    };
    let whom = match list(of)? {
        [] => Whom::Everybody,
        [first, last] => Whom::Among(decode(first)?, decode(last)?),
        _ => Whom::One(decode(of)?),
    };
    Ok(Limits {
        whom,
        dir: decode(dir)?,
        read_only: decode(read_only)?,
        queries: decode(queries)?,
    })
}

/// The wire message for a row other than `bind`.
///
/// # Errors
/// The row is malformed. A malformed reply payload becomes an EIO reply instead.
pub fn message(sent: Sent, row: &Row, cluster: &Cluster) -> Result<FromNameNode, BadRow> {
    message_for(sent, row, cluster, None)
}

/// Like [`message`], and translates inode numbers.
pub(crate) fn message_for(
    sent: Sent,
    row: &Row,
    cluster: &Cluster,
    inodes: Option<InodeMap<'_>>,
) -> Result<FromNameNode, BadRow> {
    let inode =
        |value: &Value| decode(value).map(|ino| inodes.map_or(ino, |translate| translate(ino)));
    let values = row.values();
    let welcome = |session: u64, node: u64| FromNameNode::Welcome {
        cluster: cluster.cluster,
        session: SessionId(session),
        node: NodeId(node),
        ballot: cluster.ballot,
        block_size: cluster.block_size,
        replication: cluster.replication,
    };
    let order = |order| FromNameNode::Order {
        ballot: cluster.ballot,
        order,
    };
    Ok(match (sent, values.as_slice()) {
        (Sent::WelcomeClient, [_, session]) => welcome(decode(session)?, 0),
        (Sent::WelcomeDataNode, [_, node]) => welcome(0, decode(node)?),
        (Sent::Revoked, [_, numbers]) => FromNameNode::Revoked {
            numbers: decode(numbers)?,
        },
        // The connection's writer signs the certificate.
        (Sent::Admit, [_]) => FromNameNode::Admitted {
            certificate: String::new(),
            authority: None,
        },
        (Sent::Refuse, [_, errno, message]) => FromNameNode::Refused {
            failure: failure(errno, decode(message)?),
        },
        (Sent::Renewed, [_]) => FromNameNode::Renewed,
        (Sent::Unlocked, [_, ino]) => FromNameNode::Unlocked { ino: inode(ino)? },
        (Sent::Recall, [_, ino, locks]) => FromNameNode::Recall {
            ino: inode(ino)?,
            locks: decode(locks)?,
        },
        (Sent::Lead, [_]) => FromNameNode::Leads {
            ballot: cluster.ballot,
        },
        (Sent::Reply, [_, seq, errno, payload]) => FromNameNode::Answered {
            seq: decode(seq)?,
            result: result(errno, payload, inodes),
        },
        (Sent::ReadReply, _) => {
            let (req, result) = read_reply_for(row, inodes)?;
            FromNameNode::ReadAnswered {
                req: req.cast_unsigned(),
                result,
            }
        }
        (Sent::OrderCopy, [_, block, generation, length, target, addr]) => order(Order::Copy {
            block: decode(block)?,
            generation: decode(generation)?,
            length: decode(length)?,
            target: NodeAddr {
                node: decode(target)?,
                addr: decode(addr)?,
            },
            grant: None,
        }),
        (Sent::OrderDelete, [_, blocks]) => order(Order::Delete {
            blocks: decode(blocks)?,
        }),
        (_, other) => return Err(bad("the columns of a message", other)),
    })
}

/// The connection in a message's first column.
pub fn connection(to: &Value) -> Option<ConnId> {
    match to {
        Value::Addr(addr) => ConnId::parse(addr),
        _ => None,
    }
}

fn result(errno: &Value, payload: &Value, inodes: Option<InodeMap<'_>>) -> Result<Answer, Failure> {
    if errno.as_bytes() == Some(b"") {
        return answer_for(payload, inodes).map_err(internal);
    }
    let message: Option<String> = decode(payload).map_err(internal)?;
    Err(failure(errno, message.unwrap_or_default()))
}

fn failure(name: &Value, message: String) -> Failure {
    let name = name.as_bytes().unwrap_or_default();
    let errno = errno::number(name).unwrap_or_else(|| {
        tracing::error!(
            "the rules returned an unknown errno: {:?}",
            String::from_utf8_lossy(name)
        );
        errno::EIO
    });
    Failure { errno, message }
}

/// Decodes the payload of a successful reply.
///
/// # Errors
/// The payload is malformed.
pub fn answer(payload: &Value) -> Result<Answer, BadRow> {
    answer_for(payload, None)
}

/// A payload is the name of a variant of [`Answer`] and its fields. The exceptions here have layouts that tables and
/// views of a release expose.
fn answer_for(payload: &Value, inodes: Option<InodeMap<'_>>) -> Result<Answer, BadRow> {
    let items = list(payload)?;
    let Some((tag, fields)) = items.split_first() else {
        return Ok(Answer::Done);
    };
    let mut answer = match (tag.as_bytes().unwrap_or_default(), fields) {
        (b"attr", [attr, Value::Str(_)]) => Answer::Unlent(from_fields(list(attr)?, inodes)?),
        (b"attr", [attr, block]) => Answer::Made(from_fields(list(attr)?, inodes)?, decode(block)?),
        (b"xattrs", [xattrs]) => Answer::Xattrs(each(xattrs, |xattr| match list(xattr)? {
            [name, Value::Str(bytes)] => Ok((decode(name)?, Xattr::Bytes(bytes.to_vec()))),
            _ => decode(xattr).map(|(name, acl)| (name, Xattr::Acl(acl))),
        })?),
        (b"status", [nodes, rest @ ..]) => {
            let (under_replicated, missing, sessions, starting, namenodes, ballot, lost, space) =
                from_fields(rest, None)?;
            Answer::Status(Status {
                nodes: each(nodes, node_status)?,
                under_replicated,
                missing,
                lost,
                sessions,
                starting,
                namenodes,
                ballot,
                space,
                applied_slot: 0,
            })
        }
        _ => from_fields(items, inodes)?,
    };
    if let Answer::Blocks { blocks, .. } = &mut answer {
        blocks.sort_unstable_by_key(|block| block.offset);
    }
    Ok(answer)
}

fn node_status(value: &Value) -> Result<NodeStatus, BadRow> {
    let (node, addr, live, capacity, free, blocks, scrub, site) = decode(value)?;
    // Both are absent until the DataNode has reported.
    let (scrubbed_ns, scrub_percent, bad) = Option::unwrap_or_default(scrub);
    let site: Site = Option::unwrap_or_default(site);
    Ok(NodeStatus {
        node,
        addr,
        site,
        live,
        capacity,
        free,
        blocks,
        scrubbed_ns,
        scrub_percent,
        bad,
    })
}

fn each<T>(value: &Value, f: impl Fn(&Value) -> Result<T, BadRow>) -> Result<Vec<T>, BadRow> {
    list(value)?.iter().map(f).collect()
}

fn list(value: &Value) -> Result<&[Value], BadRow> {
    value.as_list().ok_or_else(|| bad("a list", value))
}
