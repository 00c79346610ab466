//! `boomfs view`: the definitions of materialized views.

use crate::admin::queries::status_rows;
use crate::connection::{self, with_session};
use crate::errors::{Diagnostics, usage};
use crate::log::note;
use crate::options::{ClusterOptions, parse};
use crate::{host, output};
use anyhow::{Context, bail, ensure};
use boomfs_client::{Client, Op};
use boomfs_observer::Definitions;
use boomfs_observer::shipped::VIEWS;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// The limit of `ops/cluster/create_view.olg`, in bytes.
const MAX_TEXT: usize = 32 << 10;
const POLL: Duration = Duration::from_millis(100);
const STATUS: &str = "? view_status(Name, State, Rows, Bytes, Budget, Message);";

#[derive(clap::Args, Debug)]
#[command(
    after_help = "Observers maintain the views, and `boomfs query` reads them by name. See docs/using/VIEWS.md."
)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Check and store a view, and wait until the observers have loaded it
    Create(Create),
    /// List the views with their state, rows and memory
    List {
        /// Print one JSON object per view
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Print the program of a stored or shipped view
    Show(Named),
    /// Remove a view
    Drop(Named),
}

#[derive(clap::Args, Debug)]
struct Named {
    /// View name, as shown by `boomfs view list`
    name: String,
    #[command(flatten)]
    cluster: ClusterOptions,
}

#[derive(clap::Args, Debug)]
struct Create {
    /// The name by which queries read the view
    name: String,
    /// A query with its helpers, or rules that define the relation NAME; - is stdin. Omit it for a shipped view:
    /// cold_data, files_at_risk, small_files, usage_per_directory or usage_per_user
    file: Option<PathBuf>,
    /// Memory that the view may use on all observers together
    #[arg(long, value_name = "BYTES", default_value = "4GiB", value_parser = parse::bytes)]
    memory: u64,
    /// Replace a view of the same name
    #[arg(long)]
    replace: bool,
    /// Return as soon as the view is stored
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
}

/// A row of `view_status`.
#[derive(Deserialize, Serialize)]
struct Status {
    name: String,
    state: String,
    rows: u64,
    bytes: u64,
    budget: u64,
    message: String,
}

pub(crate) async fn run(Args { command }: Args) -> anyhow::Result<()> {
    match command {
        Command::Create(args) => {
            let text = program(&args)?;
            with_session(&args.cluster, "view", async |client| {
                create(&client.select(0).await?, &args, text).await
            })
            .await
        }
        Command::Drop(args) => {
            with_session(&args.cluster, "view", async |client| {
                remove(&client.select(0).await?, args.name).await
            })
            .await
        }
        Command::List { json, cluster } => list(&root(&cluster).await?, json).await,
        Command::Show(args) => show(&root(&args.cluster).await?, &args.name).await,
    }
}

async fn root(cluster: &ClusterOptions) -> anyhow::Result<Client> {
    Ok(connection::observe(cluster, "view", false)
        .await?
        .select(0)
        .await?)
}

fn shipped(name: &str) -> Option<&'static str> {
    VIEWS
        .iter()
        .find(|(own, _)| *own == name)
        .map(|(_, text)| *text)
}

fn shipped_names() -> String {
    VIEWS.map(|(name, _)| name).join(", ")
}

fn program(args: &Create) -> anyhow::Result<String> {
    let Some(path) = &args.file else {
        let why = || {
            usage(format!(
                "{:?} is not a shipped view, so it needs a FILE; the shipped views are {}",
                args.name,
                shipped_names()
            ))
        };
        return shipped(&args.name).map(str::to_owned).ok_or_else(why);
    };
    let (file, source) = (
        path.display(),
        if path.as_os_str() == "-" {
            "/dev/stdin".as_ref()
        } else {
            path.as_path()
        },
    );
    let text =
        boomfs_io::text::read(source).with_context(|| format!("cannot read the view {file}"))?;
    ensure!(
        !text.trim().is_empty() && text.len() <= MAX_TEXT,
        "{file}: a view must have a program of at most {MAX_TEXT} bytes"
    );
    Ok(text)
}

async fn create(root: &Client, args: &Create, text: String) -> anyhow::Result<()> {
    let (io, name) = (root.io().0, &args.name);
    let file = args
        .file
        .as_ref()
        .map_or(name.into(), |path| path.to_string_lossy());
    let located = |text: String| text.replace("--> query:", &format!("--> {file}:"));
    match Definitions::read(root, &text).await?.check(name, &text) {
        Ok(()) => {}
        Err(why) if why.contains('\n') => return Err(Diagnostics(located(why)).into()),
        Err(why) => bail!("cannot create the view: {why}"),
    }
    let op = Op::CreateView {
        name: name.clone(),
        text,
        budget: args.memory,
        replace: args.replace,
    };
    root.command(&host::caller()?, op).await?;
    let mut said = String::new();
    loop {
        let all: Vec<Status> = status_rows(root, STATUS).await?;
        let view = all
            .into_iter()
            .find(|view| view.name == *name)
            .with_context(|| format!("the view {name} was dropped"))?;
        if view.state == "failed" {
            bail!(
                "the view {name} was stored, but has failed: {}",
                output::plain(&view.message)
            );
        }
        if !view.message.is_empty() && view.message != said {
            note!("boomfs: warning: {}", output::plain(&view.message));
        }
        match view.state.as_str() {
            "loading" if !args.no_wait => io.sleep(POLL).await,
            "loading" | "stopped" => return output::line(&format!("created view {name}")),
            _ => {
                return output::line(&format!(
                    "created view {name}: {} row(s), {}",
                    view.rows,
                    output::size(view.bytes)
                ));
            }
        }
        said = view.message;
    }
}

async fn remove(root: &Client, name: String) -> anyhow::Result<()> {
    let readers = Definitions::read(root, "").await?.readers(&name);
    ensure!(
        readers.is_empty(),
        "cannot drop the view {name}: it is read by {}, which must be dropped first",
        readers.join(", ")
    );
    root.command(&host::caller()?, Op::DropView { name: name.clone() })
        .await?;
    output::line(&format!("dropped view {}", output::plain(&name)))
}

async fn list(root: &Client, json: bool) -> anyhow::Result<()> {
    let views: Vec<Status> = status_rows(root, STATUS).await?;
    if json {
        return views
            .iter()
            .try_for_each(|view| output::line(&serde_json::to_string(view)?));
    }
    if views.is_empty() {
        return output::line(&format!(
            "no views; `boomfs view create NAME` installs a shipped one: {}",
            shipped_names()
        ));
    }
    let mut table = output::table(&["View", "State", "Rows", "Memory", "Budget", "Message"]);
    for view in views {
        let [name, state, message] = [
            &view.name,
            &view.state,
            view.message.lines().next().unwrap_or_default(),
        ]
        .map(output::plain);
        table.add_row([
            name,
            state,
            view.rows.to_string(),
            output::size(view.bytes),
            output::size(view.budget),
            message,
        ]);
    }
    output::line(&table.to_string())
}

async fn show(root: &Client, name: &str) -> anyhow::Result<()> {
    let stored: Vec<(String, String)> = status_rows(
        root,
        "? r(Name, Text) :- materialized_view(Name, Text: Text);",
    )
    .await?;
    let text = stored
        .iter()
        .find(|(own, _)| own == name)
        .map(|(_, text)| text.as_str())
        .or(shipped(name));
    output::raw(
        text.with_context(|| format!("there is no view {name:?}; see `boomfs view list`"))?
            .as_bytes(),
    )
}
