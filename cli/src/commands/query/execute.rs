//! Sends one query and prints its pages as they arrive.

use super::proof;
use crate::errors::Diagnostics;
use crate::log::note;
use crate::output;
use boomfs_cli_support::cell::{cells, sorted};
use boomfs_cli_support::layout::{Format, Layout};
use boomfs_client::{Client, Error, QueryMode, QueryPage, QueryRequest};
use boomfs_namenode::queries::{Check, LOCAL_MOUNT};
use boomfs_observer::shipped::VIEWS;
use boomfs_query::{Pages, Scope};
use boomfs_wire::text::literal;
use std::sync::Arc;

/// A result within both bounds is sorted and aligned as a whole. A larger one is streamed.
const BUFFERED_ROWS: usize = 100_000;
const BUFFERED_BYTES: usize = 256 << 20;
/// Rows per write.
const BATCH: usize = 1000;
/// Results that `--why` proves without `--limit`.
const PROOFS: u64 = 10;

/// Ends the command successfully: the user quit, or stdout has no reader.
#[derive(Debug, thiserror::Error)]
#[error("quit")]
pub(crate) struct Quit;

/// How to run a query and print it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Options {
    pub mode: QueryMode,
    pub format: Format,
    pub human: bool,
    /// Print one raw value per row, whatever the format.
    pub print0: bool,
    pub order: Vec<(String, bool)>,
    pub limit: Option<u64>,
    pub scope: Scope,
    /// The ID of the snapshot to query.
    pub snapshot: Option<u64>,
    pub allowed: Vec<Check>,
}

/// The facts that pass the options to the NameNode.
async fn facts(client: &Client, text: &str, options: &Options) -> String {
    let mut facts = String::from_iter(options.allowed.iter().map(|check| check.fact()));
    facts.extend(options.snapshot.map(|id| format!("at_snapshot({id}); ")));
    for mount in boomfs_fuse_mount::mount_points().unwrap_or_default() {
        let Some(mount) = mount.to_str().filter(|mount| text.contains(mount)) else {
            continue;
        };
        // The filesystem may have a directory with the same path.
        let mount = literal(mount.as_bytes());
        let own = fetch(client, &format!("? r(Ino) :- fqpath({mount}, Ino);")).await;
        if own.is_ok_and(|rows| rows.is_empty()) {
            facts += &format!("{LOCAL_MOUNT}({mount}); ");
        }
    }
    facts
}

/// Runs a query and prints its result. Dropping the future cancels the query.
pub(crate) async fn run(client: &Client, text: &str, options: &Options) -> anyhow::Result<()> {
    let proves = matches!(options.mode, QueryMode::Why | QueryMode::WhyNot);
    let mut request = QueryRequest::new(facts(client, text, options).await + text);
    request.mode = options.mode;
    request.order.clone_from(&options.order);
    request.limit = options.limit.or(proves.then_some(PROOFS));
    let stream =
        boomfs_query::open(client, request, options.scope, Arc::new(print_warning)).await?;
    match (options.mode, options.format) {
        (QueryMode::Watch | QueryMode::Changes, _) => tokio::select! {
            outcome = print_changes(stream, options) => outcome,
            () = output::reader_gone() => Err(Quit.into()),
        },
        (QueryMode::Rows, _) if options.print0 => print_raw(stream).await,
        (QueryMode::Explain, Format::Table) => print_lines(&collect(stream).await?.concat()).await,
        (_, Format::Table) if proves => print_lines(&proof::tree(&collect(stream).await?)?).await,
        _ => print_rows(stream, options).await,
    }
}

/// Runs a query with a small result for the tool's own use. Returns the text of each value, with the rows sorted.
pub(crate) async fn fetch(client: &Client, text: &str) -> anyhow::Result<Vec<Vec<String>>> {
    let mut request = QueryRequest::new(text);
    request.order = vec![("1".to_owned(), false)];
    request.flush = false;
    let client = any_partition(client).await?;
    collect(boomfs_query::open(&client, request, Scope::Tree, Arc::new(print_warning)).await?).await
}

fn print_warning(warning: String) {
    let lines = Vec::from_iter(warning.lines().map(output::plain));
    note!("boomfs: warning: {}", lines.join("\n"));
}

/// A client for the catalog, which is the same in every partition.
pub(crate) async fn any_partition(client: &Client) -> anyhow::Result<Client> {
    let first = client.scope().await?.into_iter().next();
    Ok(first.map_or_else(|| client.clone(), |(_, first)| first))
}

async fn collect(mut stream: Pages) -> anyhow::Result<Vec<Vec<String>>> {
    let mut rows = Vec::new();
    while let Some(page) = next(&mut stream).await? {
        for row in &page.added {
            rows.push(
                cells(row)?
                    .iter()
                    .map(|cell| cell.text().into_owned())
                    .collect(),
            );
        }
    }
    Ok(rows)
}

async fn next(stream: &mut Pages) -> anyhow::Result<Option<QueryPage>> {
    stream.next().await.map_err(|error| {
        let unknown = boomfs_query::unknown_relations(&error);
        let shipped = VIEWS.iter().find(|(name, _)| unknown.contains(name));
        let hint = shipped
            .map(|(name, _)| format!("\nhint: `boomfs view create {name}` installs this view"));
        match error {
            Error::Refused(failure) if failure.message.contains('\n') => {
                Diagnostics(failure.message + &hint.unwrap_or_default()).into()
            }
            other => other.into(),
        }
    })
}

/// Writes to stdout, and then yields so that Ctrl-C is noticed.
pub(crate) async fn print(text: &str) -> anyhow::Result<()> {
    anyhow::ensure!(output::to_reader(text.as_bytes())?, Quit);
    tokio::task::yield_now().await;
    Ok(())
}

/// Prints lines without their control characters.
pub(crate) async fn print_lines(lines: &[String]) -> anyhow::Result<()> {
    print(
        &lines
            .iter()
            .map(|line| output::plain(line) + "\n")
            .collect::<String>(),
    )
    .await
}

async fn print_rows(mut stream: Pages, options: &Options) -> anyhow::Result<()> {
    let (mut columns, mut buffered, mut bytes) = (Vec::new(), Vec::new(), 0);
    let mut complete = false;
    while !complete && buffered.len() <= BUFFERED_ROWS && bytes <= BUFFERED_BYTES {
        match next(&mut stream).await? {
            Some(page) => {
                bytes += page.added.iter().map(String::len).sum::<usize>();
                buffered.extend(page.added);
                columns = page.columns;
            }
            None => complete = true,
        }
    }
    let first = match complete && options.mode == QueryMode::Rows && options.order.is_empty() {
        true => sorted(&buffered)?,
        false => buffered.iter().map(String::as_str).collect(),
    };
    let mut layout = Layout::new(options.format, options.human, &columns);
    print(&layout.header(&first)?).await?;
    for batch in first.chunks(BATCH) {
        print(&layout.rows(batch)?).await?;
    }
    let mut count = first.len() as u64;
    while !complete && let Some(page) = next(&mut stream).await? {
        count += page.added.len() as u64;
        let rows = Vec::from_iter(page.added.iter().map(String::as_str));
        print(&layout.rows(&rows)?).await?;
    }
    print(&layout.footer(count, options.limit)).await
}

async fn print_raw(mut stream: Pages) -> anyhow::Result<()> {
    while let Some(page) = next(&mut stream).await? {
        let path = page.columns.iter().position(|name| name == "Path");
        let Some(at) = path.or((page.columns.len() == 1).then_some(0)) else {
            anyhow::bail!(
                "--print0 needs a result with one column or with a column Path, but its columns are {}",
                output::plain(&page.columns.join(", "))
            );
        };
        let mut out = Vec::new();
        for row in &page.added {
            let text = cells(row)?
                .get(at)
                .filter(|cell| cell.is_string())
                .map(|cell| cell.text());
            match text.map(|text| boomfs_client::unescape(&text)) {
                Some(bytes) if !bytes.contains(&0) => out.extend(bytes.into_iter().chain([0])),
                _ => anyhow::bail!(
                    "--print0 needs strings without NUL, but the result has the row {}",
                    output::plain(row)
                ),
            }
        }
        anyhow::ensure!(output::to_reader(&out)?, Quit);
    }
    Ok(())
}

async fn print_changes(mut stream: Pages, options: &Options) -> anyhow::Result<()> {
    let mut layout = None;
    while let Some(page) = next(&mut stream).await? {
        let first = layout.is_none();
        let layout =
            layout.get_or_insert_with(|| Layout::new(options.format, options.human, &page.columns));
        print(&layout.changes(&page, first)?).await?;
    }
    Ok(())
}
