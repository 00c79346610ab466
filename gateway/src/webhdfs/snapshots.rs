//! The operations on snapshots.

use super::json;
use super::request::Request;
use crate::exception::{Exception, Result, class};
use crate::namenode::{snapshot_diff, snapshots};
use crate::proto::snapshots::{Difference, OneSnapshot, Snapshot, Snapshottable, TwoSnapshots};
use axum::Json;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

fn difference(entry: &Difference) -> Value {
    let kind = match entry.label.as_str() {
        "+" => "CREATE",
        "-" => "DELETE",
        "R" => "RENAME",
        _ => "MODIFY",
    };
    let path = String::from_utf8_lossy(&entry.path);
    match &entry.new_path {
        Some(new) => {
            json!({"type": kind, "sourcePath": path, "targetPath": String::from_utf8_lossy(new)})
        }
        None => json!({"type": kind, "sourcePath": path}),
    }
}

fn directory(dir: &Snapshottable) -> Value {
    json!({
        "dirStatus": json::status(&dir.status),
        "parentFullPath": String::from_utf8_lossy(&dir.parent),
        "snapshotNumber": dir.count,
        "snapshotQuota": dir.quota,
    })
}

fn snapshot(snapshot: &Snapshot) -> Value {
    let [dir, name] =
        [&snapshot.parent, &snapshot.status.name].map(|text| String::from_utf8_lossy(text));
    json!({
        "deletionStatus": "ACTIVE",
        "dirStatus": json::status(&snapshot.status),
        "fullPath": format!("{}/.snapshot/{name}", dir.trim_end_matches('/')),
        "snapshotID": snapshot.id,
    })
}

/// `None` if there is no such operation.
pub(crate) async fn run(request: &Request, method: &str, op: &str) -> Result<Option<Response>> {
    let (call, path, parameters) = (&request.call(), request.path.clone(), &request.parameters);
    let (from, name) = (
        parameters.text("oldsnapshotname"),
        parameters.text("snapshotname"),
    );
    Ok(Some(match (method, op) {
        ("PUT", "ALLOWSNAPSHOT" | "DISALLOWSNAPSHOT") => {
            snapshots::allow(call, &request.path_message(), op == "ALLOWSNAPSHOT")
                .await?
                .into_response()
        }
        ("PUT", "CREATESNAPSHOT") => {
            let made = snapshots::create(call, &OneSnapshot { path, name }).await?;
            Json(json!({"Path": made.text})).into_response()
        }
        ("DELETE", "DELETESNAPSHOT") => snapshots::delete(call, &OneSnapshot { path, name })
            .await?
            .into_response(),
        ("PUT", "RENAMESNAPSHOT") => snapshots::rename(
            call,
            &TwoSnapshots {
                path,
                from,
                to: name,
            },
        )
        .await?
        .into_response(),
        ("GET", "GETSNAPSHOTDIFF") => {
            let report = snapshot_diff::diff(
                call,
                &TwoSnapshots {
                    path,
                    from,
                    to: name,
                },
            )
            .await?
            .report;
            Json(json!({"SnapshotDiffReport": {
                "snapshotRoot": report.path,
                "fromSnapshot": report.from,
                "toSnapshot": report.to,
                "diffList": Value::from_iter(report.entries.iter().map(difference)),
            }}))
            .into_response()
        }
        ("GET", "GETSNAPSHOTLIST") => {
            let reply = snapshots::list(call, &request.path_message()).await?;
            let list = Value::from_iter(
                reply
                    .list
                    .unwrap_or_default()
                    .snapshots
                    .iter()
                    .map(snapshot),
            );
            Json(json!({"SnapshotList": list})).into_response()
        }
        ("GET", "GETSNAPSHOTTABLEDIRECTORYLIST") => {
            let list = snapshots::snapshottable(call, &())
                .await?
                .list
                .unwrap_or_default();
            let list = Value::from_iter(list.dirs.iter().map(directory));
            Json(json!({"SnapshottableDirectoryList": list})).into_response()
        }
        // Java falls back to the whole report only after this exception.
        ("GET", "GETSNAPSHOTDIFFLISTING") => {
            return Err(Exception::new(class::UNSUPPORTED, "use GETSNAPSHOTDIFF"));
        }
        _ => return Ok(None),
    }))
}
