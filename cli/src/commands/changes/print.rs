//! `boomfs changes` without a subcommand: prints the change log.

use super::consumer::Consumer;
use crate::errors::usage;
use crate::log::note;
use crate::options::{ClusterOptions, RemotePath};
use crate::{connection, output};
use anyhow::{Context, anyhow};
use boomfs_client::{
    ChangeFilter, ChangeReader, ChangeRecord, ChangeStart, Client, Error, Io, errno,
};
use boomfs_query::history::{kind_name, user_names};
use boomfs_wire::change_affects;
use boomfs_wire::text::escape;
use serde::Serialize;
use std::collections::HashMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(clap::Args, Debug)]
#[group(id = "print")]
pub(crate) struct Args {
    /// Start after this cursor, or at `now` [default: at the oldest change]
    #[arg(long, value_name = "CURSOR", value_parser = start)]
    since: Option<ChangeStart>,
    /// Start after the cursor in this file if it exists, and store there the cursor after the changes that the
    /// next program has taken
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
    /// Pass each batch of changes to this shell command on its stdin, and advance the cursor only if that succeeds
    #[arg(long, value_name = "COMMAND")]
    exec: Option<String>,
    /// Wait for further changes
    #[arg(long, short)]
    follow: bool,
    /// Print only the changes of this path in the cluster, of everything below it, and the moves and deletions of the
    /// directories above it
    #[arg(long, value_name = "PATH")]
    path: Option<RemotePath>,
    /// Print one JSON object per change, each with the cursor after it
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
}

fn start(text: &str) -> Result<ChangeStart, &'static str> {
    match boomfs_io::text::trim(text) {
        "now" => Ok(ChangeStart::Now),
        cursor => cursor.parse().map(ChangeStart::After),
    }
}

fn stored_start(file: &Path) -> anyhow::Result<Option<ChangeStart>> {
    let shown = file.display();
    match boomfs_io::text::read(file) {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
        text => {
            let text = text.with_context(|| format!("cannot read the cursor file {shown}"))?;
            let start = start(&text).map_err(|why| usage(format!("the contents of {shown} {why}")));
            start.map(Some)
        }
    }
}

pub(crate) async fn run(args: &Args) -> anyhow::Result<()> {
    let stored = args.cursor_file.as_deref().map(stored_start).transpose()?;
    let start = stored.flatten().or(args.since.clone()).unwrap_or_default();
    let client = connection::observe(&args.cluster, "changes", false).await?;
    let outcome = print(&client, args, &start).await.map_err(|error| {
        match error.downcast_ref().map(Error::errno) {
            Some(errno::ESTALE | errno::ENODATA) => anyhow!(
                "cannot continue without a gap: {error}; take a new cursor from `boomfs changes status`, then scan \
                 the tree"
            ),
            _ => error,
        }
    });
    connection::close(&client, outcome).await
}

#[derive(Serialize)]
struct Json<'a> {
    time_ns: i64,
    action: &'a str,
    path: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    new_path: String,
    kind: String,
    ino: u64,
    uid: u32,
    user: String,
    client: &'a str,
    certificate: String,
    cursor: String,
}

struct Printer<'a> {
    args: &'a Args,
    users: HashMap<u32, String>,
    /// The selected path without a final slash.
    top: Vec<u8>,
    pending: String,
    consumer: Consumer<'a>,
}

impl Printer<'_> {
    fn add(&mut self, record: &ChangeRecord, reader: &ChangeReader) -> anyhow::Result<()> {
        let paths = [record.path.as_slice(), &record.new_path];
        if !self.top.is_empty() && !change_affects(record.action.as_bytes(), paths, &self.top) {
            return Ok(());
        }
        let user = self.users.get(&record.uid).cloned();
        let user = user.unwrap_or_else(|| record.uid.to_string());
        let (path, new_path) = (escape(&record.path), escape(&record.new_path));
        self.pending += &if self.args.json {
            serde_json::to_string(&Json {
                time_ns: record.time_ns,
                action: &record.action,
                path,
                new_path,
                kind: kind_name(record),
                ino: record.ino.0,
                uid: record.uid,
                user,
                client: &record.client,
                certificate: format!("{:016x}", record.certificate),
                cursor: reader.cursor().to_string(),
            })?
        } else {
            let (time, kind) = (output::time(record.time_ns), kind_name(record));
            let (action, client) = (&record.action, &record.client);
            let arrow = if new_path.is_empty() { "" } else { " -> " };
            output::plain(&format!(
                "{time}  {user}@{client}  {action:<8} {kind:<7} {path}{arrow}{new_path}"
            ))
        };
        self.pending.push('\n');
        Ok(())
    }

    /// Delivers the changes that the reader has found. Returns whether stdout still has a reader.
    async fn drain(&mut self, reader: &mut ChangeReader) -> anyhow::Result<bool> {
        for number in reader.take_removed_partitions() {
            note!(
                "boomfs: warning: partition {number} was removed, and its last changes may be missing"
            );
        }
        loop {
            let next = reader.next().await;
            if let Ok(Some(record)) = &next {
                self.add(record, reader)?;
                if self.pending.len() < self.consumer.batch_bytes() {
                    continue;
                }
            }
            let lines = std::mem::take(&mut self.pending);
            let has_reader = self.consumer.deliver(lines, reader.cursor()).await?;
            if next?.is_none() || !has_reader {
                return Ok(has_reader);
            }
        }
    }
}

async fn print(client: &Client, args: &Args, start: &ChangeStart) -> anyhow::Result<()> {
    let top = args.path.as_ref().map(RemotePath::bytes);
    let top = top.filter(|top| top != b"/").unwrap_or_default();
    let filter = ChangeFilter {
        prefix: top.clone(),
        ..ChangeFilter::default()
    };
    let mut reader = client.changes(start, filter).await?;
    let mut printer = Printer {
        args,
        users: user_names(client).await?,
        top,
        pending: String::new(),
        consumer: Consumer::new(args.exec.as_deref(), args.cursor_file.as_deref()),
    };
    if *start != ChangeStart::Oldest {
        // Otherwise `now` would be another time after a consumer has failed on the first batch.
        printer
            .consumer
            .deliver(String::new(), reader.cursor())
            .await?;
    }
    let outcome = match args.follow {
        true => tokio::select! {
            outcome = follow(&mut printer, &mut reader) => outcome,
            () = output::reader_gone() => Ok(()),
        },
        false => printer.drain(&mut reader).await.map(|has_reader| {
            if has_reader && !args.json && args.cursor_file.is_none() {
                note!("cursor: {}", reader.cursor());
            }
        }),
    };
    let finished = printer.consumer.finish().await;
    outcome.and(finished)
}

async fn follow(printer: &mut Printer<'_>, reader: &mut ChangeReader) -> anyhow::Result<()> {
    // EBUSY: the leader is still fetching changes. ENODEV and ENOENT: a partition is being added or removed.
    let is_temporary = |error: &anyhow::Error| {
        let errno = error.downcast_ref().map(Error::errno);
        matches!(
            errno,
            Some(errno::ETIMEDOUT | errno::EBUSY | errno::ENODEV | errno::ENOENT)
        )
    };
    loop {
        let printed = printer.drain(reader).await;
        if let Ok(false) = printed {
            return Ok(());
        }
        let waited = reader.wait().await.map_err(Into::into);
        match printed.and(waited) {
            Err(error) if is_temporary(&error) => {
                note!(
                    "boomfs: warning: {}; still trying",
                    crate::errors::line(&error)
                );
                Io::real().sleep(RETRY_PAUSE).await;
            }
            outcome => outcome?,
        }
    }
}
