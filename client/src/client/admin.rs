//! Cluster administration: status, membership, quotas and certificates.

use crate::blocks::connection::NodeError;
use crate::client::layer::Client;
use crate::describe::variant_name;
use crate::error::{Error, expect_done, unexpected};
use crate::limits;
use boomfs_io::trust::digest;
use boomfs_wire::{
    Answer, Caller, FromDataNode, Identity, Ino, Limits, NodeId, Op, ReadOp, Status, ToDataNode,
    errno,
};
use std::time::Duration;

impl Client {
    /// Has the DataNode at an address read all its replicas now; [`Client::status`] says how far it is and what it found.
    ///
    /// # Errors
    /// EIO when it cannot be reached, EINVAL when it was started so that it reads nothing by itself.
    pub async fn scrub(&self, addr: &str) -> Result<(), Error> {
        let what = format!("scrub of the DataNode at {addr}");
        let message = ToDataNode::Scrub {
            cluster: self.cluster(),
        };
        let pool = &self.blocks.pool;
        match pool.call(addr, &message, &[], limits::READ_DEADLINE).await {
            Ok((conn, FromDataNode::Scrubs, _)) => {
                pool.put_back(conn);
                Ok(())
            }
            Ok((_, other, _)) => Err(Error::Protocol {
                what,
                who: "the DataNode".to_owned(),
                got: variant_name(&other),
            }),
            Err(NodeError::Failed(failure)) => Err(Error::Refused(failure)),
            Err(error) => Err(Error::data(errno::EIO, what, error)),
        }
    }

    /// DataNodes and health.
    ///
    /// # Errors
    /// As [`Client::read`].
    pub async fn status(&self) -> Result<Status, Error> {
        match self.read(&Caller::CHECKED, ReadOp::Status).await? {
            Answer::Status(status) => Ok(status),
            other => Err(unexpected("status", &other)),
        }
    }

    /// Who the NameNode is that this client is connected to.
    ///
    /// # Errors
    /// As [`Client::read`].
    pub async fn identify(&self) -> Result<Identity, Error> {
        match self.read(&Caller::CHECKED, ReadOp::Identify).await? {
            Answer::Identity(identity) => Ok(identity),
            other => Err(unexpected("identify", &other)),
        }
    }

    /// Admits the NameNode that listens at an address and has this nonce ([`Client::identify`] of it tells); gives its
    /// id. `replaces`: the one whose place it takes, or 0.
    ///
    /// # Errors
    /// EPERM for anyone but uid 0; as [`Client::command`].
    pub async fn add_namenode(
        &self,
        caller: &Caller,
        addr: &str,
        nonce: u64,
        replaces: NodeId,
    ) -> Result<NodeId, Error> {
        let op = Op::AddNameNode {
            addr: addr.to_owned(),
            nonce,
            replaces,
        };
        match self.command(caller, op).await? {
            Answer::NameNode(node) => Ok(node),
            other => Err(unexpected("add NameNode", &other)),
        }
    }

    /// Takes a NameNode's vote away.
    ///
    /// # Errors
    /// EPERM for anyone but uid 0; as [`Client::command`].
    pub async fn remove_namenode(&self, caller: &Caller, node: NodeId) -> Result<(), Error> {
        let op = Op::RemoveNameNode { node };
        expect_done("remove NameNode", &self.command(caller, op).await?)
    }

    /// Takes a DataNode that will not come back out of the cluster; `force`: also if it may have the last replica of a
    /// block.
    ///
    /// # Errors
    /// EPERM for anyone but uid 0, EBUSY while it is live, EAGAIN while others have not reported, ENOTEMPTY if blocks
    /// have no live replica; as [`Client::command`].
    pub async fn remove_datanode(
        &self,
        caller: &Caller,
        node: NodeId,
        force: bool,
    ) -> Result<(), Error> {
        let op = Op::RemoveDataNode { node, force };
        expect_done("remove DataNode", &self.command(caller, op).await?)
    }

    /// Asks the leader to hand over to another NameNode; returns when it begins to.
    ///
    /// # Errors
    /// EPERM for anyone but uid 0; as [`Client::command`].
    pub async fn transfer(&self, caller: &Caller, node: NodeId) -> Result<(), Error> {
        let op = Op::Transfer { node };
        expect_done("transfer leadership", &self.command(caller, op).await?)
    }

    /// Says how much a directory may hold with all that is below it: inodes, itself included, and bytes of files. 0: any
    /// number. Counting a million files that are there takes the NameNodes 4 s, in which they do nothing else.
    ///
    /// # Errors
    /// EPERM for anyone but uid 0, ENOTDIR; as [`Client::command`].
    pub async fn set_quota(
        &self,
        caller: &Caller,
        dir: Ino,
        files: u64,
        bytes: u64,
    ) -> Result<(), Error> {
        let op = Op::SetQuota { dir, files, bytes };
        expect_done("set quota", &self.command(caller, op).await?)
    }

    /// Makes a certificate worth nothing, by its number.
    ///
    /// # Errors
    /// EPERM for anyone but uid 0; as [`Client::command`].
    pub async fn revoke(&self, caller: &Caller, number: u64) -> Result<(), Error> {
        let op = Op::Revoke { number };
        expect_done("revoke a certificate", &self.command(caller, op).await?)
    }

    /// Lets somebody into the cluster who will come with this token, once and before it is too old. `limits`: what its
    /// certificate will be good for, where that is less than everything.
    ///
    /// # Errors
    /// EPERM for anyone but uid 0, EINVAL for a part that there is not; as [`Client::command`].
    pub async fn make_token(
        &self,
        caller: &Caller,
        token: &[u8],
        part: &str,
        life: Duration,
        limits: Option<Limits>,
    ) -> Result<(), Error> {
        let op = Op::MakeToken {
            digest: digest(token),
            part: part.to_owned(),
            life_ns: u64::try_from(life.as_nanos()).unwrap_or(u64::MAX),
            limits,
        };
        expect_done("make a token", &self.command(caller, op).await?)
    }

    /// Takes a loss of bytes off the list. Where other bytes of the file follow them, the lost ones are a hole from then on.
    ///
    /// # Errors
    /// EPERM for anyone but uid 0, ENOENT for a number that is not on the list; as [`Client::command`].
    pub async fn forget_loss(&self, caller: &Caller, loss: u64) -> Result<(), Error> {
        let op = Op::ForgetLoss { loss };
        expect_done("forget loss", &self.command(caller, op).await?)
    }
}
