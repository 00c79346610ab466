//! The files that Hadoop clients and mounts have open for writing.

use super::call::Call;
use super::cluster::absolute;
use super::diff_report::below;
use super::snapshot_dirs::rows;
use crate::exception::Result;
use crate::names;
use crate::proto::namenode::{ListOpenFiles, OpenFile, OpenFiles};
use boomfs_client::unescape;

const PAGE: usize = 1000;
/// The type that asks only for the files with a replica on a DataNode that is being drained.
const BLOCKING_DECOMMISSION: i32 = 2;

const WRITERS: &str = "writer(Ino, Client) :- stream(Ino, Client: Client);
    writer(Ino, Client) :- lease(Ino, Session), notin stream(Ino), session(Session, Name: Client);";

pub(crate) async fn page(call: &Call<'_>, request: &ListOpenFiles) -> Result<OpenFiles> {
    call.require_superuser()?;
    let top = absolute(call, request.path.as_deref().unwrap_or("/")).await?;
    let top = names::escape_text(top);
    let condition = match request.types.as_slice() {
        [BLOCKING_DECOMMISSION] => {
            ", fileblock(Ino, _, Block), valid(Block, Node), drain_status(Node)"
        }
        _ => "",
    };
    let query = format!(
        "{WRITERS} ? r(Ino, Path, Client) :- writer(Ino, Client), Ino > {}, fqpath(Path, Ino){condition};",
        request.after
    );
    let mut files = Vec::new();
    for (_, partition) in call.context.reader.scope().await? {
        for (id, path, client) in rows(&partition, &query).await? {
            let path = names::escape_text(unescape(&path));
            // A session is named USER@HOST:PID:COMMAND.
            let host = client
                .split_once('@')
                .and_then(|(_, rest)| rest.split(':').next());
            let host = host.unwrap_or_default().to_owned();
            if below(top.trim_end_matches('/'), &path).is_some() {
                files.push(OpenFile {
                    id,
                    path,
                    client,
                    host,
                });
            }
        }
    }
    files.sort_by(|a, b| (a.id, &a.path).cmp(&(b.id, &b.path)));
    files.dedup_by_key(|file| file.id);
    let has_more = files.len() > PAGE;
    files.truncate(PAGE);
    Ok(OpenFiles {
        files,
        has_more,
        types: request.types.clone(),
    })
}
