//! Cluster administration: status, membership, quotas and certificates.

use crate::blocks::connection::NodeError;
use crate::client::connect::Client;
use crate::describe::variant_name;
use crate::error::{Error, expect_done, unexpected};
use crate::limits;
use boomfs_io::trust::digest;
use boomfs_wire::{
    Answer, BlockId, Caller, Failure, FromDataNode, Identity, Impairment, Ino, Limits, NodeId, Op,
    ReadOp, ReplicaInfo, Status, ToDataNode, errno,
};
use std::time::Duration;

fn unexpected_from_datanode(what: String, answer: &FromDataNode) -> Error {
    Error::Protocol {
        what,
        who: "the DataNode".to_owned(),
        got: variant_name(answer),
    }
}

/// Commands that administer the cluster require UID 0 and otherwise fail with EPERM.
#[doc(hidden)]
impl Client {
    /// Starts a scrub of all replicas on a DataNode. [`Client::status`] shows progress and results.
    ///
    /// # Errors
    /// EIO if the DataNode is unreachable; EINVAL if it has scrubbing disabled.
    pub async fn scrub(&self, addr: &str) -> Result<(), Error> {
        let what = format!("scrub of the DataNode at {addr}");
        let message = ToDataNode::Scrub {
            cluster: self.cluster(),
        };
        match self
            .request_datanode(addr, &what, &message, limits::READ_DEADLINE)
            .await?
        {
            FromDataNode::Scrubs => Ok(()),
            other => Err(unexpected_from_datanode(what, &other)),
        }
    }

    /// Has a DataNode return deleted replicas from its trash to service, if they have at least these generations and
    /// lengths. Returns the recovered blocks, and those whose deleted replicas are of no use.
    ///
    /// # Errors
    /// EIO if the DataNode is unreachable; EACCES without an administrator's certificate.
    pub async fn recover_replicas(
        &self,
        addr: &str,
        replicas: &[ReplicaInfo],
    ) -> Result<(Vec<BlockId>, Vec<(BlockId, Failure)>), Error> {
        let what = format!("recovery of replicas on the DataNode at {addr}");
        let message = ToDataNode::Recover {
            cluster: self.cluster(),
            replicas: replicas.to_vec(),
        };
        match self
            .request_datanode(addr, &what, &message, limits::RECOVERY_DEADLINE)
            .await?
        {
            FromDataNode::Recovered { blocks, failed } => Ok((blocks, failed)),
            other => Err(unexpected_from_datanode(what, &other)),
        }
    }

    async fn request_datanode(
        &self,
        addr: &str,
        what: &str,
        message: &ToDataNode,
        within: Duration,
    ) -> Result<FromDataNode, Error> {
        let pool = &self.own.blocks.pool;
        match pool.call(addr, message, &[], within).await {
            Ok((conn, answer, _)) => {
                pool.put_back(conn);
                Ok(answer)
            }
            Err(NodeError::Failed(failure)) => Err(Error::Refused(failure)),
            Err(error) => Err(Error::data(errno::EIO, what, error)),
        }
    }

    /// The cluster's nodes and health.
    pub async fn status(&self) -> Result<Status, Error> {
        match self.read(&Caller::CHECKED, ReadOp::Status).await? {
            Answer::Status(status) => Ok(status),
            other => Err(unexpected("status", &other)),
        }
    }

    /// The impaired NameNodes and DataNodes. A leader of release 0.2.0 or earlier knows of none.
    pub async fn impairments(&self) -> Result<[Vec<Impairment>; 2], Error> {
        match self.read(&Caller::CHECKED, ReadOp::Impairments).await {
            Ok(Answer::Impairments {
                namenodes,
                datanodes,
            }) => Ok([namenodes, datanodes]),
            Ok(other) => Err(unexpected("status", &other)),
            Err(error) if error.errno() == errno::EOPNOTSUPP => Ok(Default::default()),
            Err(error) => Err(error),
        }
    }

    /// The configured NameNodes of the selected partition, followed by those that this client has learned.
    pub fn namenodes(&self) -> Vec<String> {
        self.own.meta.session.state().addresses.candidates()
    }

    /// A function that returns the current [`Client::namenodes`], without keeping the client alive.
    pub fn namenodes_source(&self) -> impl Fn() -> Vec<String> + Send + use<> {
        let session = std::sync::Arc::downgrade(&self.own.meta.session);
        move || match session.upgrade() {
            Some(session) => session.state().addresses.candidates(),
            None => Vec::new(),
        }
    }

    /// The identity of the connected NameNode.
    pub async fn identify(&self) -> Result<Identity, Error> {
        match self.read(&Caller::CHECKED, ReadOp::Identify).await? {
            Answer::Identity(identity) => Ok(identity),
            other => Err(unexpected("identify", &other)),
        }
    }

    /// Adds the NameNode at `addr` and returns its ID. `nonce` comes from [`Client::identify`] on that NameNode.
    /// `replaces` is the member to replace, or 0.
    ///
    /// # Errors
    /// EINVAL if no live majority would remain; EBUSY during another change.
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

    /// Removes a NameNode from the voting members.
    ///
    /// # Errors
    /// As [`Client::add_namenode`].
    pub async fn remove_namenode(&self, caller: &Caller, node: NodeId) -> Result<(), Error> {
        let op = Op::RemoveNameNode { node };
        expect_done("remove NameNode", &self.command(caller, op).await?)
    }

    /// Removes a dead DataNode permanently. With `force`, does so even if it may hold the last replica of a block.
    ///
    /// # Errors
    /// EBUSY if it is live, EAGAIN until the other DataNodes have reported, ENOTEMPTY if blocks have no live replica.
    pub async fn remove_datanode(
        &self,
        caller: &Caller,
        node: NodeId,
        force: bool,
    ) -> Result<(), Error> {
        let op = Op::RemoveDataNode { node, force };
        expect_done("remove DataNode", &self.command(caller, op).await?)
    }

    /// Starts a leadership transfer to another NameNode, without waiting for it to finish.
    ///
    /// # Errors
    /// EINVAL if it has no vote or does not respond.
    pub async fn transfer(&self, caller: &Caller, node: NodeId) -> Result<(), Error> {
        let op = Op::Transfer { node };
        expect_done("transfer leadership", &self.command(caller, op).await?)
    }

    /// Ends the possibility of a rollback, and has the NameNodes activate their newest rule level. It does not wait for
    /// that; the relation `upgrade_state` shows the progress.
    ///
    /// # Errors
    /// EBUSY if a NameNode is down or lacks the level.
    pub async fn finish_upgrade(&self, caller: &Caller) -> Result<(), Error> {
        let answer = self.command(caller, Op::FinishUpgrade).await?;
        expect_done("finish the upgrade", &answer)
    }

    /// Limits the inodes (including `dir`) and file bytes of a directory tree; 0 means unlimited. Waits until the
    /// NameNode has counted the tree. Fails with EBUSY if that outlasts the deadline; the count then continues, and the
    /// call can be repeated. Fails with ENOTDIR if `dir` is not a directory.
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

    /// Revokes a certificate by its ID.
    pub async fn revoke(&self, caller: &Caller, number: u64) -> Result<(), Error> {
        let op = Op::Revoke { number };
        expect_done("revoke a certificate", &self.command(caller, op).await?)
    }

    /// Registers a single-use join token for the role `role`, which expires after `life`. `limits` restricts the
    /// resulting certificate. Fails with EINVAL for an unknown role.
    pub async fn make_token(
        &self,
        caller: &Caller,
        token: &[u8],
        role: &str,
        life: Duration,
        limits: Option<Limits>,
    ) -> Result<(), Error> {
        let op = Op::MakeToken {
            digest: digest(token),
            role: role.to_owned(),
            life_ns: u64::try_from(life.as_nanos()).unwrap_or(u64::MAX),
            limits,
        };
        expect_done("create join token", &self.command(caller, op).await?)
    }

    /// Removes a data loss record. If file data follows the lost range, the range becomes a hole. Fails with ENOENT for
    /// an unknown record.
    pub async fn forget_loss(&self, caller: &Caller, loss: u64) -> Result<(), Error> {
        let op = Op::ForgetLoss { loss };
        expect_done("forget loss", &self.command(caller, op).await?)
    }

    /// Ends a restore, which deletes the blocks that are newer than the backup. With `force`, it does not wait for all
    /// DataNodes to report.
    pub async fn finish_restore(&self, caller: &Caller, force: bool) -> Result<(), Error> {
        let op = Op::FinishRestore { force };
        expect_done("finish restore", &self.command(caller, op).await?)
    }
}
