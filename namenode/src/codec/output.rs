//! Converts the rules' outgoing events to wire messages.

pub use super::error::BadRow;

use super::conn_id::ConnId;
use super::decode::{from_fields, split};
use super::encode::InodeMap;
use super::error::RulesMismatch;
use super::operations::internal;
use super::{errno, event};
use boomfs_wire::{
    AllowedUsers, Answer, Blob, ClusterId, Failure, FromNameNode, Limits, NodeAddr, NodeId,
    NodeStatus, Order, SessionId, Site, Status, Xattr,
};
use overlog::ir::{Program, RelId};
use overlog::{Row, Value, packed};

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
    /// End the pipelines of replicas.
    OrderFence,
    /// The same for replicas with a given checksum.
    OrderConditionalFence,
    OrderHashFence,
    OrderHash,
    /// Sync all replicas.
    Sync,
    /// The partitions that a DataNode is to serve.
    Partitions,
    /// Delete the replicas of a removed partition.
    DiscardPartition,
    /// Raise the format of the data directory.
    UpgradeFormat,
    /// Measure the link.
    MeasureLink,
    /// Truncate replicas.
    OrderShorten,
    /// Write the changed pages of shared mappings.
    WriteBack,
    /// Remember where blocks belong.
    NotePositions,
    /// Report where blocks belong.
    ReportPositions,
    /// Work on a stripe.
    OrderCoding,
    /// The locations of a stripe.
    Stripe,
}

/// The events that are sent to connections.
#[derive(Clone, Debug)]
pub struct Outputs(Vec<(RelId, Sent)>);

impl Outputs {
    /// Finds the messages and checks their numbers of columns.
    ///
    /// # Errors
    /// [`RulesMismatch`] names what is missing.
    pub fn find(program: &Program) -> Result<Outputs, RulesMismatch> {
        let all = [
            ("reply", 4, Sent::Reply),
            ("read_reply", 4, Sent::ReadReply),
            ("restrict_conn", 5, Sent::Bind),
            ("welcome_client", 2, Sent::WelcomeClient),
            ("welcome_datanode", 2, Sent::WelcomeDataNode),
            ("revocation_list", 2, Sent::Revoked),
            ("enrollment_approved", 1, Sent::Admit),
            ("refuse", 3, Sent::Refuse),
            ("renewed", 1, Sent::Renewed),
            ("recall", 3, Sent::Recall),
            ("unlocked", 2, Sent::Unlocked),
            ("request_block_report", 1, Sent::Lead),
            ("order_copy", 6, Sent::OrderCopy),
            ("order_delete", 2, Sent::OrderDelete),
        ];
        let one = |(name, columns, sent)| Ok((event(program, name, columns)?, sent));
        // A server can run other rules than the filesystem's.
        let optional = [
            ("tell_partitions", 3, Sent::Partitions),
            ("order_fence", 2, Sent::OrderFence),
            ("order_conditional_fence", 2, Sent::OrderConditionalFence),
            ("order_hash_fence", 2, Sent::OrderHashFence),
            ("order_hash", 2, Sent::OrderHash),
            ("request_sync", 2, Sent::Sync),
            ("order_discard", 3, Sent::DiscardPartition),
            ("allow_datanode_format", 2, Sent::UpgradeFormat),
            ("order_shorten", 2, Sent::OrderShorten),
            ("request_write_back", 2, Sent::WriteBack),
            ("order_note_positions", 2, Sent::NotePositions),
            ("order_report_positions", 1, Sent::ReportPositions),
            ("order_coding", 4, Sent::OrderCoding),
            ("stripe_reply", 3, Sent::Stripe),
            ("order_link_check", 2, Sent::MeasureLink),
        ];
        all.into_iter()
            .map(one)
            .chain(optional.into_iter().map(one).filter(Result::is_ok))
            .collect::<Result<_, RulesMismatch>>()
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

fn bad(expected: &str, got: &[u8]) -> BadRow {
    BadRow(format!(
        "expected {expected}, got {:?}",
        packed::unpack_all(got)
    ))
}

/// The packed values of a row or list. Large replies are decoded from these without building [`Value`]s.
fn items(values: &[u8]) -> Vec<&[u8]> {
    split(values).collect()
}

/// The payload is the rest of the row, so a large one is not searched for its end.
fn reply_columns(row: &[u8]) -> Vec<&[u8]> {
    let (conn, rest) = packed::split_first(row);
    let (number, rest) = packed::split_first(rest);
    let (errno, payload) = packed::split_first(rest);
    vec![conn, number, errno, payload]
}

fn decode<T: serde::de::DeserializeOwned>(value: &[u8]) -> Result<T, BadRow> {
    from_fields(value, None).map(|(decoded,)| decoded)
}

/// Values that the server adds to the rules' messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cluster {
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
    match items(row.as_bytes()).as_slice() {
        [_, req, errno, payload] => Ok((decode(req)?, result(errno, payload, None))),
        _ => Err(bad("a read_reply", row.as_bytes())),
    }
}

/// A row of `bind(@Conn, Of, Dir, ReadOnly, Queries)`.
///
/// # Errors
/// The row is malformed.
pub fn limits(row: &Row) -> Result<Limits, BadRow> {
    let values = items(row.as_bytes());
    let [_, of, dir, read_only, queries] = values.as_slice() else {
        return Err(bad("a bind of 5 columns", row.as_bytes()));
    };
    let whom = match items(list(of)?).as_slice() {
        [] => AllowedUsers::Everybody,
        [first, last] => AllowedUsers::Among(decode(first)?, decode(last)?),
        _ => AllowedUsers::One(decode(of)?),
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
        |value: &[u8]| decode(value).map(|ino| inodes.map_or(ino, |translate| translate(ino)));
    let values = match sent {
        Sent::Reply | Sent::ReadReply => reply_columns(row.as_bytes()),
        _ => items(row.as_bytes()),
    };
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
        (Sent::ReadReply, [_, req, errno, payload]) => FromNameNode::ReadAnswered {
            req: decode::<i64>(req)?.cast_unsigned(),
            result: result(errno, payload, inodes),
        },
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
        (Sent::OrderFence, [_, blocks]) => order(Order::Fence {
            blocks: decode(blocks)?,
        }),
        (Sent::OrderConditionalFence, [_, blocks]) => order(Order::FenceIfEqual {
            blocks: decode(blocks)?,
        }),
        (Sent::OrderHashFence, [_, blocks]) => order(Order::FenceIfHashEqual {
            blocks: decode(blocks)?,
        }),
        (Sent::OrderHash, [_, replicas]) => order(Order::Hash {
            replicas: decode(replicas)?,
        }),
        (Sent::OrderShorten, [_, replicas]) => order(Order::Shorten {
            replicas: decode(replicas)?,
        }),
        (Sent::WriteBack, [_, number]) => FromNameNode::WriteBack {
            number: decode(number)?,
        },
        (Sent::NotePositions, [_, positions]) => order(Order::NotePositions {
            positions: decode(positions)?,
        }),
        (Sent::ReportPositions, [_]) => order(Order::ReportPositions),
        (Sent::OrderCoding, [_, id, task, located]) => order(Order::Code {
            id: decode(id)?,
            task: decode(task)?,
            located: decode(located)?,
        }),
        (Sent::Stripe, [_, block, located]) => FromNameNode::Stripe {
            block: decode(block)?,
            located: decode(located)?,
        },
        (Sent::Sync, [_, number]) => FromNameNode::Flush {
            number: decode(number)?,
        },
        (Sent::Partitions, [_, version, partitions]) => FromNameNode::Partitions {
            version: decode(version)?,
            partitions: decode(partitions)?,
        },
        (Sent::DiscardPartition, [_, number, group]) => FromNameNode::DiscardPartition {
            ballot: cluster.ballot,
            number: decode(number)?,
            cluster: decode(group)?,
        },
        (Sent::MeasureLink, [_, peers]) => FromNameNode::MeasureLink {
            peers: decode(peers)?,
        },
        (Sent::UpgradeFormat, [_, format]) => FromNameNode::UpgradeFormat {
            format: decode(format)?,
        },
        _ => return Err(bad("the columns of a message", row.as_bytes())),
    })
}

/// The connection in a message's first column.
pub fn connection(to: &Value) -> Option<ConnId> {
    match to {
        Value::Addr(addr) => ConnId::parse(addr),
        _ => None,
    }
}

fn result(errno: &[u8], payload: &[u8], inodes: Option<InodeMap<'_>>) -> Result<Answer, Failure> {
    if packed::unpack_bytes(errno).is_some_and(|name| name.is_empty()) {
        return answer_for(payload, inodes).map_err(internal);
    }
    let message: Option<String> = decode(payload).map_err(internal)?;
    Err(failure(errno, message.unwrap_or_default()))
}

fn failure(name: &[u8], message: String) -> Failure {
    let name = &packed::unpack_bytes(name).unwrap_or_default();
    // The rules have no words EREMOTE and EROFS, which would capture variables of those names in queries.
    let name = if name == b"remote" {
        b"EREMOTE"
    } else if name == b"read_only" {
        b"EROFS".as_slice()
    } else {
        name.as_slice()
    };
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
    answer_for(Row::new(std::slice::from_ref(payload)).as_bytes(), None)
}

/// A payload is the name of a variant of [`Answer`] and its fields. The exceptions here have layouts that tables and
/// views of a release expose.
fn answer_for(payload: &[u8], inodes: Option<InodeMap<'_>>) -> Result<Answer, BadRow> {
    let all = list(payload)?;
    let (tag, fields) = packed::split_first(all);
    let mut answer = match packed::unpack_bytes(tag).as_deref() {
        None if all.is_empty() => Answer::Done,
        Some(b"attr") if let [attr, more] = items(fields).as_slice() => {
            let attr = from_fields(list(attr)?, inodes)?;
            match packed::list_elements(more) {
                Some(_) => Answer::Made(attr, decode(more)?),
                None => Answer::Undelegated(attr),
            }
        }
        Some(b"xattrs") => Answer::Xattrs(each(fields, |xattr| {
            match items(list(xattr)?).as_slice() {
                [name, value] if let Some(bytes) = packed::unpack_bytes(value) => {
                    Ok((decode(name)?, Xattr::Bytes(bytes)))
                }
                _ => decode(xattr).map(|(name, acl)| (name, Xattr::Acl(acl))),
            }
        })?),
        Some(b"shared_state") => Answer::SharedState(Blob(fields.to_vec())),
        Some(b"packed_names") => Answer::PackedNames(Blob(fields.to_vec())),
        Some(b"status") => {
            let (nodes, rest) = packed::split_first(fields);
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
        _ => from_fields(all, inodes)?,
    };
    if let Answer::Blocks { blocks, .. } = &mut answer {
        blocks.sort_unstable_by_key(|block| block.offset);
    }
    Ok(answer)
}

fn node_status(value: &[u8]) -> Result<NodeStatus, BadRow> {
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

fn each<T>(value: &[u8], f: impl Fn(&[u8]) -> Result<T, BadRow>) -> Result<Vec<T>, BadRow> {
    split(list(value)?).map(f).collect()
}

fn list(value: &[u8]) -> Result<&[u8], BadRow> {
    packed::list_elements(value).ok_or_else(|| bad("a list", value))
}
