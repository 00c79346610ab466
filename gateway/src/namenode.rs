//! The calls of `ClientProtocol`, the interface of an HDFS NameNode.

pub(crate) mod acl;
pub(crate) mod attributes;
mod batched_listing;
mod call;
pub(crate) mod cluster;
pub(crate) mod concat;
pub(crate) mod delegation;
mod diff_listing;
mod diff_report;
pub(crate) mod directories;
mod entries;
mod links;
pub(crate) mod listing;
pub(crate) mod locations;
pub(crate) mod namespace;
mod open_files;
mod paths;
pub(crate) mod pipelines;
pub(crate) mod policies;
pub(crate) mod rename;
pub(crate) mod snapshot_diff;
mod snapshot_dirs;
mod snapshot_usage;
pub(crate) mod snapshots;
pub(crate) mod status;
pub(crate) mod usage;
pub(crate) mod writing;
pub(crate) mod xattr;

pub(crate) use call::Call;
pub(crate) use links::Links;
pub(crate) use paths::check_new_name;

use crate::exception::{Exception, Result, class};
use crate::proto::namenode::{LastPage, Number};
use crate::rpc::frame::{self, Fatal};
use boomfs_io::Boxed;
use bytes::Bytes;
use prost::Message;

/// A call in progress. Its result is a delimited message.
type Running<'a> = Boxed<'a, Result<Vec<u8>>>;

/// Whether the failure of a call would end a file that the client has open.
pub(crate) fn continues_open_file(method: &str) -> bool {
    matches!(
        method,
        "addBlock"
            | "abandonBlock"
            | "getAdditionalDatanode"
            | "updateBlockForPipeline"
            | "updatePipeline"
            | "fsync"
            | "complete"
            | "renewLease"
            | "getBlockLocations"
    )
}

/// Decodes a call's arguments and starts it.
pub(crate) fn dispatch<'a>(
    call: &'a Call<'a>,
    method: &str,
    mut arguments: Bytes,
) -> Result<Running<'a>, Fatal> {
    macro_rules! run {
        ($handler:expr $(, $extra:expr)?) => {{
            let request = frame::take(&mut arguments)?;
            Box::pin(async move { Ok($handler(call, &request $(, $extra)?).await?.encode_length_delimited_to_vec()) })
        }};
    }
    let constant = |result| -> Running<'a> { Box::pin(std::future::ready(result)) };
    Ok(match method {
        "getFileInfo" => run!(status::file_info, true),
        "getFileLinkInfo" => run!(status::file_info, false),
        "getLocatedFileInfo" => run!(status::located_file_info),
        "getLinkTarget" => run!(status::link_target),
        "getListing" => {
            let request = frame::take(&mut arguments)?;
            Box::pin(async move { listing::encoded(call, &request).await })
        }
        "getBatchedListing" => run!(batched_listing::page),
        "getPreferredBlockSize" => run!(status::block_size),
        "checkAccess" => run!(status::check_access),
        "getBlockLocations" => run!(locations::block_locations),

        "create" => run!(writing::create),
        "append" => run!(writing::append),
        "addBlock" => run!(pipelines::add_block),
        "getAdditionalDatanode" => run!(pipelines::add_datanode),
        "updateBlockForPipeline" => run!(pipelines::update_block),
        "fsync" => run!(writing::fsync),
        "complete" => run!(writing::complete),
        "renewLease" => run!(writing::renew_lease),
        "recoverLease" => run!(writing::recover_lease),
        "isFileClosed" => run!(writing::is_closed),
        "truncate" => run!(writing::truncate),
        "concat" => run!(concat::concat),

        "mkdirs" => run!(directories::mkdirs),
        "delete" => run!(namespace::delete),
        "rename" => run!(rename::rename),
        "rename2" => run!(rename::rename2),
        "createSymlink" => run!(namespace::symlink),

        "setPermission" => run!(attributes::set_permission),
        "setOwner" => run!(attributes::set_owner),
        "setTimes" => run!(attributes::set_times),
        "setReplication" => run!(attributes::set_replication),
        "getAclStatus" => run!(acl::status),
        "setAcl" => run!(acl::change, acl::Change::Set),
        "modifyAclEntries" => run!(acl::change, acl::Change::Modify),
        "removeAclEntries" => run!(acl::change, acl::Change::RemoveEntries),
        "removeDefaultAcl" => run!(acl::change, acl::Change::RemoveDefault),
        "removeAcl" => run!(acl::change, acl::Change::RemoveAll),
        "setXAttr" => run!(xattr::set),
        "removeXAttr" => run!(xattr::remove),
        "getXAttrs" => run!(xattr::get),
        "listXAttrs" => run!(xattr::list),

        "getContentSummary" => run!(usage::content_summary),
        "getQuotaUsage" => run!(usage::quota_usage),
        "setQuota" => run!(usage::set_quota),
        "getServerDefaults" => run!(cluster::server_defaults),
        "getFsStats" => run!(cluster::stats),
        "getFsReplicatedBlockStats" => run!(cluster::block_stats),
        "getDatanodeReport" => run!(cluster::datanode_report),
        "setSafeMode" => run!(cluster::safe_mode),
        "listCorruptFileBlocks" => run!(cluster::corrupt_files),
        "listOpenFiles" => run!(open_files::page),
        "getEnclosingRoot" => run!(cluster::enclosing_root),

        "allowSnapshot" => run!(snapshots::allow, true),
        "disallowSnapshot" => run!(snapshots::allow, false),
        "createSnapshot" => run!(snapshots::create),
        "deleteSnapshot" => run!(snapshots::delete),
        "renameSnapshot" => run!(snapshots::rename),
        "getSnapshotDiffReport" => run!(snapshot_diff::diff),
        "getSnapshotDiffReportListing" => run!(diff_listing::listing),
        "getSnapshotListing" => run!(snapshots::list),
        "getSnapshottableDirListing" => run!(snapshots::snapshottable),

        "getStoragePolicies" => run!(policies::all),
        "getStoragePolicy" => run!(policies::get),
        "setStoragePolicy" => run!(policies::set),
        "unsetStoragePolicy" => run!(policies::unset),
        "satisfyStoragePolicy" => run!(policies::satisfy),
        "getDelegationToken" => run!(delegation::issue),
        "renewDelegationToken" => run!(delegation::renew),
        "cancelDelegationToken" => run!(delegation::cancel),

        // A virtual block has no state to abandon, update or mark as corrupt, and reads are never stale.
        "abandonBlock" | "updatePipeline" | "reportBadBlocks" | "msync" => {
            constant(Ok(().encode_length_delimited_to_vec()))
        }
        // Clients ask for these in ordinary use. An empty result means that the feature is not in use.
        "getDataEncryptionKey"
        | "getEZForPath"
        | "getErasureCodingPolicy"
        | "getErasureCodingPolicies" => constant(Ok(().encode_length_delimited_to_vec())),
        "listEncryptionZones" => constant(Ok(LastPage::default().encode_length_delimited_to_vec())),
        // Every gateway is active.
        "getHAServiceState" => constant(Ok(Number { value: 1 }.encode_length_delimited_to_vec())),
        _ => {
            let why = format!(
                "Unknown method {method} called on ClientProtocol: boomfs does not support it"
            );
            constant(Err(Exception::new(class::NO_SUCH_METHOD, why)))
        }
    })
}
