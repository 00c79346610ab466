//! The operations that transfer no file contents.

use super::json;
use super::request::Request;
use crate::accounts::foreign_token;
use crate::exception::{Exception, Result, class};
use crate::namenode::acl::{self, Change};
use crate::namenode::listing::Page;
use crate::namenode::{
    attributes, cluster, concat, delegation, directories, locations, namespace, policies, rename,
    status, usage, writing, xattr,
};
use crate::proto::namenode::{
    ChangeAcl, Concat, CreateSymlink, Flag, GetBlockLocations, GetListing, GetXattrs, Mkdirs,
    OneToken, PathAndFlag, PathAndNumber, PathAndText, Permission, Rename, SetOwner, SetPermission,
    SetQuota, SetTimes, SetXattr, Text,
};
use crate::tokens;
use axum::Json;
use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::stream::{self, StreamExt};
use serde_json::{Value, json};
use std::sync::Arc;

fn unknown(method: &str, op: &str) -> Exception {
    let why = format!(
        "Invalid value for webhdfs parameter \"op\": boomfs has no operation {op} with the method {method}"
    );
    Exception::new(class::NO_SUCH_METHOD, why)
}

async fn snapshot(request: &Request, method: &str, op: &str) -> Result<Response> {
    let response = super::snapshots::run(request, method, op).await?;
    response.ok_or_else(|| unknown(method, op))
}

fn missing(request: &Request) -> Exception {
    Exception::new(
        class::NOT_FOUND,
        format!("File does not exist: {}", request.path),
    )
}

async fn page(request: &Request, after: Vec<u8>) -> Result<Page> {
    let listing = GetListing {
        path: request.path.clone(),
        after,
        with_locations: false,
    };
    Page::fetch(&request.call(), &listing)
        .await?
        .ok_or_else(|| missing(request))
}

/// Streams a directory page by page. A later failure aborts the response.
pub(crate) async fn list(request: &Arc<Request>) -> Result<Response> {
    // The JSON of a page's entries, and the name after which the next page starts.
    let encode = |page: Page, is_first: bool| {
        let (mut text, mut last, has_more) = (String::new(), None, page.has_more);
        page.for_each(|entry| {
            text += if is_first && last.is_none() {
                ""
            } else {
                ",\n"
            };
            text += &json::status(entry).to_string();
            last = Some(entry.name.clone());
        });
        (text, last.filter(|_| has_more))
    };
    let (first, after) = encode(page(request, Vec::new()).await?, true);
    let rest = stream::try_unfold(
        (Arc::clone(request), after),
        move |(request, after)| async move {
            let Some(after) = after else { return Ok(None) };
            let (text, after) = encode(page(&request, after).await?, false);
            Ok::<_, Exception>(Some((text, (request, after))))
        },
    );
    let start = stream::iter([Ok(format!(
        "{{\"FileStatuses\":{{\"FileStatus\":[\n{first}"
    ))]);
    let body = start
        .chain(rest)
        .chain(stream::iter([Ok("\n]}}\n".to_owned())]));
    Ok((
        [(header::CONTENT_TYPE, "application/json")],
        Body::from_stream(body),
    )
        .into_response())
}

pub(crate) async fn get(request: &Request, op: &str) -> Result<Response> {
    let (call, path, parameters) = (
        &request.call(),
        &request.path_message(),
        &request.parameters,
    );
    let home = format!("/user/{}", request.user.account.name);
    let value = match op {
        "GETFILESTATUS" | "GETFILELINKSTATUS" => {
            let found = status::file_info(call, path, op == "GETFILESTATUS")
                .await?
                .status;
            json!({"FileStatus": json::status(&found.ok_or_else(|| missing(request))?)})
        }
        "GETLINKTARGET" => json!({"Path": status::link_target(call, path).await?.text}),
        "LISTSTATUS_BATCH" => {
            let page = page(request, parameters.text("startafter").into()).await?;
            let (remaining, mut entries) = (u8::from(page.has_more), Vec::new());
            page.for_each(|entry| entries.push(json::status(entry)));
            let partial = json!({"FileStatuses": {"FileStatus": entries}});
            json!({"DirectoryListing": {"partialListing": partial, "remainingEntries": remaining}})
        }
        "GETCONTENTSUMMARY" | "GETQUOTAUSAGE" => summary(request, op == "GETQUOTAUSAGE").await?,
        "GETFILEBLOCKLOCATIONS" | "GET_BLOCK_LOCATIONS" => {
            let range = GetBlockLocations {
                path: request.path.clone(),
                offset: parameters.number("offset")?.unwrap_or(0),
                length: parameters.number("length")?.unwrap_or(u64::MAX),
            };
            let located = locations::block_locations(call, &range).await?.locations;
            match op {
                "GET_BLOCK_LOCATIONS" => json!({"LocatedBlocks": json::located_blocks(&located)}),
                _ => {
                    json!({"BlockLocations": {"BlockLocation": Vec::from_iter(located.blocks.iter().map(json::block_location))}})
                }
            }
        }
        "CHECKACCESS" => {
            let access = PathAndNumber {
                path: request.path.clone(),
                number: parameters.access()?.into(),
            };
            return Ok(status::check_access(call, &access).await?.into_response());
        }
        "GETACLSTATUS" => json!({"AclStatus": json::acl(&acl::status(call, path).await?.status)}),
        "GETXATTRS" => {
            let wanted = GetXattrs {
                path: request.path.clone(),
                wanted: parameters.xattrs()?,
            };
            let encoding = parameters.text("encoding").to_ascii_uppercase();
            let found = xattr::get(call, &wanted).await?.xattrs;
            json!({"XAttrs": Vec::from_iter(found.iter().map(|xattr| json::xattr(xattr, &encoding)))})
        }
        "LISTXATTRS" => {
            let names = Value::from_iter(
                xattr::list(call, path)
                    .await?
                    .xattrs
                    .iter()
                    .map(json::xattr_name),
            );
            json!({"XAttrNames": names.to_string()})
        }
        "GETSTORAGEPOLICY" => {
            json!({"BlockStoragePolicy": policies::get(call, path).await?.policies.first().map(json::policy)})
        }
        "GETALLSTORAGEPOLICY" => {
            let all = Value::from_iter(
                policies::all(call, &())
                    .await?
                    .policies
                    .iter()
                    .map(json::policy),
            );
            json!({"BlockStoragePolicies": {"BlockStoragePolicy": all}})
        }
        "GETHOMEDIRECTORY" => json!({"Path": home}),
        "GETTRASHROOT" => json!({"Path": format!("{home}/.Trash")}),
        "GETTRASHROOTS" => json!({"Paths": trash_roots(request).await?}),
        "GETSERVERDEFAULTS" => {
            let defaults = cluster::server_defaults(call, &()).await?.defaults;
            json!({"FsServerDefaults": {
                "blockSize": defaults.block_size,
                "bytesPerChecksum": defaults.chunk,
                "checksumType": defaults.checksum,
                "encryptDataTransfer": false,
                "fileBufferSize": defaults.buffer_size,
                "replication": defaults.replication,
                "trashInterval": 0,
                "writePacketSize": defaults.packet_size,
            }})
        }
        "GETSTATUS" => {
            let stats = cluster::stats(call, &()).await?;
            json!({"FsStatus": {"capacity": stats.capacity, "remaining": stats.remaining, "used": stats.used}})
        }
        "GETDELEGATIONTOKEN" => delegation_token(request).await?,
        _ => return snapshot(request, "GET", op).await,
    };
    Ok(Json(value).into_response())
}

/// The trash directories that exist in the user's home directory, or in all. Those that the user cannot reach are left out.
async fn trash_roots(request: &Request) -> Result<Vec<Value>> {
    let (call, mut users) = (&request.call(), Vec::new());
    let mut homes = GetListing {
        path: "/user".to_owned(),
        ..GetListing::default()
    };
    let mut has_more = request.parameters.flag("allusers", false)?;
    if !has_more {
        users.push(request.user.account.name.clone());
    }
    while has_more && let Some(page) = Page::fetch(call, &homes).await? {
        has_more = page.has_more;
        page.for_each(|home| {
            users.push(String::from_utf8_lossy(&home.name).into_owned());
            homes.after.clone_from(&home.name);
        });
    }
    let mut roots = Vec::new();
    for user in users {
        let path = Text {
            text: format!("/user/{user}/.Trash"),
        };
        match status::file_info(call, &path, true).await {
            Err(error) if error.class == class::ACCESS => {}
            found => roots.extend(
                found?
                    .status
                    .map(|status| json::trash_root(&path.text, &status)),
            ),
        }
    }
    Ok(roots)
}

async fn summary(request: &Request, is_quota_usage: bool) -> Result<Value> {
    let (call, path) = (&request.call(), &request.path_message());
    if is_quota_usage {
        let usage = usage::quota_usage(call, path).await?.usage;
        return Ok(json!({"QuotaUsage": {
            "fileAndDirectoryCount": usage.inodes,
            "quota": usage.quota,
            "spaceConsumed": usage.space,
            "spaceQuota": usage.space_quota,
            "typeQuota": {},
        }}));
    }
    let summary = usage::content_summary(call, path).await?.summary;
    Ok(json!({"ContentSummary": {
        "directoryCount": summary.directories,
        "ecPolicy": "",
        "fileCount": summary.files,
        "length": summary.length,
        "quota": summary.quota,
        "snapshotDirectoryCount": summary.snapshot_directories,
        "snapshotFileCount": summary.snapshot_files,
        "snapshotLength": summary.snapshot_length,
        "snapshotSpaceConsumed": summary.snapshot_space,
        "spaceConsumed": summary.space,
        "spaceQuota": summary.space_quota,
        "typeQuota": {},
    }}))
}

/// Without a renewer, the user that asks may renew the token.
async fn delegation_token(request: &Request) -> Result<Value> {
    let parameters = &request.parameters;
    let renewer = Text {
        text: parameters
            .get("renewer")
            .unwrap_or(&request.user.account.name)
            .to_owned(),
    };
    let Some(mut token) = delegation::issue(&request.call(), &renewer).await?.token else {
        return Ok(json!({"Token": null}));
    };
    let (kind, service) =
        tokens::web_service(request.context.webhdfs_url.get().map_or("", String::as_str));
    token.kind = parameters.get("kind").unwrap_or(kind).to_owned();
    token.service = parameters.get("service").unwrap_or(service).to_owned();
    Ok(json!({"Token": {"urlString": tokens::to_url_string(&token)}}))
}

pub(crate) async fn change(request: &Request, method: &str, op: &str) -> Result<Response> {
    let (call, path, parameters) = (&request.call(), request.path.clone(), &request.parameters);
    let boolean = |Flag { value }| Json(json!({"boolean": value})).into_response();
    let token = || {
        let token =
            tokens::from_url_string(parameters.required("token")?).ok_or_else(foreign_token)?;
        Ok::<_, Exception>(OneToken { token: Some(token) })
    };
    Ok(match (method, op) {
        ("PUT", "MKDIRS") => {
            let (masked, unmasked) = (
                parameters.permission_or(0o755)?,
                parameters.permission("unmaskedpermission")?,
            );
            boolean(
                directories::mkdirs(
                    call,
                    &Mkdirs {
                        path,
                        masked,
                        create_parent: true,
                        unmasked,
                    },
                )
                .await?,
            )
        }
        ("PUT", "CREATESYMLINK") => {
            let link = CreateSymlink {
                target: parameters.required("destination")?.to_owned(),
                path,
                parent_permission: Permission { bits: 0o755 },
                create_parent: parameters.flag("createparent", true)?,
            };
            namespace::symlink(call, &link).await?.into_response()
        }
        ("PUT", "RENAME") => {
            let (to, overwrite) = (
                parameters.required("destination")?.to_owned(),
                parameters.lists("renameoptions", "OVERWRITE"),
            );
            let names = Rename {
                from: path,
                to,
                overwrite,
                to_trash: parameters.lists("renameoptions", "TO_TRASH"),
            };
            match parameters.get("renameoptions") {
                None => boolean(rename::rename(call, &names).await?),
                Some(_) => rename::rename2(call, &names).await?.into_response(),
            }
        }
        ("DELETE", "DELETE") => {
            let flag = parameters.flag("recursive", false)?;
            boolean(namespace::delete(call, &PathAndFlag { path, flag }).await?)
        }
        ("POST", "CONCAT") => {
            let sources = parameters
                .required("sources")?
                .split(',')
                .map(str::to_owned)
                .collect();
            concat::concat(
                call,
                &Concat {
                    target: path,
                    sources,
                },
            )
            .await?
            .into_response()
        }
        ("POST", "TRUNCATE") => {
            parameters.required("newlength")?;
            let number = parameters.number("newlength")?.unwrap_or(u64::MAX);
            boolean(writing::truncate(call, &PathAndNumber { path, number }).await?)
        }
        ("PUT", "SETREPLICATION") => {
            let number = parameters
                .number("replication")?
                .unwrap_or(call.context.client.replication().into());
            boolean(attributes::set_replication(call, &PathAndNumber { path, number }).await?)
        }
        ("PUT", "RENEWDELEGATIONTOKEN") => {
            Json(json!({"long": delegation::renew(call, &token()?).await?.value})).into_response()
        }
        ("PUT", "CANCELDELEGATIONTOKEN") => {
            delegation::cancel(call, &token()?).await?.into_response()
        }
        ("POST", "UNSETSTORAGEPOLICY") => policies::unset(call, &Text { text: path })
            .await?
            .into_response(),
        _ if op.ends_with("SNAPSHOT") => snapshot(request, method, op).await?,
        ("PUT", _) => set_attributes(request, op).await?.into_response(),
        _ => return Err(unknown(method, op)),
    })
}

async fn set_attributes(request: &Request, op: &str) -> Result<()> {
    let (call, path, parameters) = (&request.call(), request.path.clone(), &request.parameters);
    let change_acl = async |change, entries| {
        acl::change(
            call,
            &ChangeAcl {
                path: request.path.clone(),
                entries,
            },
            change,
        )
        .await
    };
    match op {
        "SETOWNER" => {
            let (user, group) = (parameters.text("owner"), parameters.text("group"));
            if user.is_empty() && group.is_empty() {
                return Err(Exception::new(
                    class::ILLEGAL_PARAMETER,
                    "Both owner and group are empty.",
                ));
            }
            attributes::set_owner(call, &SetOwner { path, user, group }).await
        }
        "SETPERMISSION" => {
            let permission = parameters.permission_or(0o755)?;
            attributes::set_permission(call, &SetPermission { path, permission }).await
        }
        "SETTIMES" => {
            let modified_ms = parameters.number("modificationtime")?.unwrap_or(-1);
            let accessed_ms = parameters.number("accesstime")?.unwrap_or(-1);
            attributes::set_times(
                call,
                &SetTimes {
                    path,
                    modified_ms,
                    accessed_ms,
                },
            )
            .await
        }
        "SETACL" => change_acl(Change::Set, parameters.acl(true)?).await,
        "MODIFYACLENTRIES" => change_acl(Change::Modify, parameters.acl(true)?).await,
        "REMOVEACLENTRIES" => change_acl(Change::RemoveEntries, parameters.acl(false)?).await,
        "REMOVEDEFAULTACL" => change_acl(Change::RemoveDefault, Vec::new()).await,
        "REMOVEACL" => change_acl(Change::RemoveAll, Vec::new()).await,
        "SETXATTR" | "REMOVEXATTR" => {
            let (xattr, flags) = parameters.xattr()?;
            match op {
                "SETXATTR" => xattr::set(call, &SetXattr { path, xattr, flags }).await,
                _ => xattr::remove(call, &SetXattr { path, xattr, flags }).await,
            }
        }
        "SETQUOTA" => {
            let files = parameters
                .number("namespacequota")?
                .unwrap_or(usage::UNCHANGED);
            let space = parameters
                .number("storagespacequota")?
                .unwrap_or(usage::UNCHANGED);
            usage::set_quota(
                call,
                &SetQuota {
                    path,
                    files,
                    space,
                    storage_type: None,
                },
            )
            .await
        }
        "SETSTORAGEPOLICY" => {
            let text = parameters.required("storagepolicy")?.to_owned();
            policies::set(call, &PathAndText { path, text }).await
        }
        "SATISFYSTORAGEPOLICY" => policies::satisfy(call, &Text { text: path }).await,
        _ => Err(unknown("PUT", op)),
    }
}
