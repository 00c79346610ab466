//! The process that serves a supervisor's mount.

use super::args::Args;
use super::background;
use super::channel::{Channel, Failure, Order, Report};
use crate::errors::{self, Reported};
use crate::host::journals::JournalDir;
use crate::host::{Signals, mountpoint};
use crate::http::{self, metrics};
use crate::options::{ClusterOptions, token};
use crate::{connection, credentials, log};
use anyhow::{Context, bail};
use boomfs_client::{Client, Config};
use boomfs_fuse_mount::{Flags, Inheritance, Mount, Slot};
use boomfs_io::{Io, address, keyring};
use rustix::process::Signal;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The interval at which the supervisor learns of new NameNodes.
const REPORT_NAMENODES: Duration = Duration::from_secs(1);
/// The first and the longest pause before a successor tries its HTTP port again.
const RETRY_HTTP: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(10)];

/// Ties this process to its supervisor, and returns the socket to it. No other thread may be running.
pub(crate) fn adopt() -> anyhow::Result<(Slot, OwnedFd)> {
    // A supervisor that has died already has closed the socket.
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    // The binary was started through its descriptor, whose number became the name.
    rustix::thread::set_name(c"boomfs")?;
    Slot::replace_stdin().context("cannot reserve a descriptor for the FUSE device")
}

/// Serves until the mount ends or is handed over. The supervisor reports errors.
pub(crate) async fn run(args: &Args, slot: Slot, socket: OwnedFd) -> anyhow::Result<()> {
    let channel =
        Arc::new(Channel::new(socket).context("a worker must be started by `boomfs mount`")?);
    exit_on_panic(channel.clone());
    let (report, outcome) = match serve(args, slot, &channel).await {
        Ok(report) => (report, Ok(())),
        Err(error) => (
            Report::Exit(Some(Failure::of(&error))),
            Err(Reported.into()),
        ),
    };
    // The supervisor kills a worker that has said its last word.
    log::flush();
    channel.send(&report, None);
    outcome
}

/// A successor starts from a consistent state, which a panic may have damaged here. Unwinding would also answer the
/// request with EIO, although a second attempt may succeed.
fn exit_on_panic(channel: Arc<Channel>) {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        report(info);
        let request = boomfs_fuse_mount::current_request();
        channel.send(&Report::Panicked { request }, None);
        std::process::exit(101);
    }));
}

async fn receive(channel: &Channel) -> anyhow::Result<(Order, Option<OwnedFd>)> {
    channel.receive().await.context("the supervisor has exited")
}

async fn exchange(channel: &Channel, report: &Report) -> anyhow::Result<(Order, Option<OwnedFd>)> {
    channel.send(report, None);
    receive(channel).await
}

/// Returns the last report.
async fn serve(args: &Args, slot: Slot, channel: &Channel) -> anyhow::Result<Report> {
    // A terminal or a service manager signals the whole group, and the supervisor decides what follows.
    let _ignored = Signals::install()?;
    let (Order::Start { journal, terms }, Some(name_log)) = receive(channel).await? else {
        bail!("the supervisor did not send its terms");
    };
    let journal = JournalDir::join(&journal)
        .with_context(|| format!("cannot open the journal in {}", journal.display()))?;
    let options = mountpoint::options(&args.options)?;
    let flags = mountpoint::flags(&args.options);
    let is_takeover = terms.is_some();
    if let Some(terms) = &terms {
        boomfs_fuse_mount::check_terms(terms, &flags)?;
    }
    let cluster = cluster_options(args, &flags)?;
    let io = credentials::client_io(&cluster).await?;
    let own = std::fs::read_link("/proc/self").ok();
    let proc_pid = own.and_then(|pid| pid.to_str()?.parse().ok());
    exchange(channel, &Report::Checked { proc_pid }).await?;

    let client = connect(&io, args, &cluster, &journal, is_takeover).await?;
    let starting = async {
        credentials::spawn_renewal(
            &io,
            credentials::user_files(&cluster)?,
            client.namenodes_source(),
        );
        let (Order::Device(terms), Some(device)) = exchange(channel, &Report::Connected).await?
        else {
            bail!("the supervisor did not pass the FUSE device");
        };
        let inheritance = Inheritance {
            slot,
            device,
            terms,
            name_log,
        };
        let (prepared, init_reply) =
            Mount::inherit(client.clone(), &args.dir, options, &flags, inheritance).await?;
        let (Order::Serve, _) = exchange(channel, &Report::Prepared { init_reply }).await? else {
            bail!("the supervisor has given up the mount");
        };
        let mount = prepared.serve()?;
        let web = match is_takeover {
            true => None,
            false => check_new_mount(args, &flags, &mount, &client).await?,
        };
        anyhow::Ok((mount, web))
    };
    let (mount, web) = match starting.await {
        Ok(started) => started,
        // The session is still needed.
        Err(error) if is_takeover => return Err(error),
        Err(error) => return connection::close(&client, Err(error)).await,
    };
    let ready = Report::Ready {
        announcement: http::announcement(web.as_ref()),
        http_port: web
            .as_ref()
            .and_then(|web| address::split(web.url()).1)
            .map(str::to_owned),
    };
    channel.send(&ready, None);
    obey(args, channel, mount, &client, is_takeover).await
}

fn cluster_options(args: &Args, flags: &Flags) -> anyhow::Result<ClusterOptions> {
    let mut cluster = args.cluster.clone();
    cluster.timeout = flags.deadline(cluster.timeout);
    // The token's restrictions apply even if the user also has a more privileged certificate.
    cluster.auth.token = token::from_environment()?.filter(|token| !token.is_for_node());
    Ok(cluster)
}

/// Connects the mount's client. No other worker runs, and a successor waits for the NameNodes for as long as it takes.
async fn connect(
    io: &Io,
    args: &Args,
    cluster: &ClusterOptions,
    journal: &JournalDir,
    is_takeover: bool,
) -> anyhow::Result<Client> {
    let config = Config {
        clear_data: args.plaintext_data,
        ..connection::config(cluster, &format!("mount {}", args.dir.display()))?
    };
    let client = loop {
        let connected = journal.connect(io, config.clone()).await;
        match connected.map_err(connection::explain(&config)) {
            Err(error) if is_takeover && errors::is_unreachable(&error) => {
                tracing::warn!("{}; trying again", errors::line(&error));
            }
            connected => break connected?,
        }
    };
    let present = journal.deliver_others(&client, config);
    if !is_takeover {
        present.await;
    }
    connection::select_partition(client, cluster).await
}

/// The steps whose failure fails `boomfs mount`. Returns the HTTP server.
async fn check_new_mount(
    args: &Args,
    flags: &Flags,
    mount: &Mount,
    client: &Client,
) -> anyhow::Result<Option<boomfs_console::Server>> {
    mount.verify(flags).await?;
    mountpoint::probe(mount.path()).await?;
    if args.detached {
        background::leave_terminal()?;
    }
    args.endpoint
        .start(&keyring::default_dir(), metrics::mount(mount, client))
        .await
}

/// Serves metrics once the predecessor's port is free.
async fn resume_http(args: &Args, mount: &Mount, client: &Client) {
    let [mut pause, longest] = RETRY_HTTP;
    loop {
        match args
            .endpoint
            .start(&keyring::default_dir(), metrics::mount(mount, client))
            .await
        {
            Ok(_server) => std::future::pending().await,
            Err(error) if pause == longest => tracing::warn!("{}", errors::line(&error)),
            Err(_) => {}
        }
        sleep(pause).await;
        pause = longest.min(pause * 2);
    }
}

async fn report_namenodes(channel: &Channel, client: &Client) {
    let (current, mut reported) = (client.namenodes_source(), Vec::new());
    loop {
        let all = current();
        if all != reported && !all.is_empty() {
            channel.send(&Report::NameNodes(all.clone()), None);
            reported = all;
        }
        sleep(REPORT_NAMENODES).await;
    }
}

/// Follows the supervisor's orders until the mount ends or is handed over.
async fn obey(
    args: &Args,
    channel: &Channel,
    mount: Mount,
    client: &Client,
    is_takeover: bool,
) -> anyhow::Result<Report> {
    let orders = async {
        loop {
            match receive(channel).await?.0 {
                Order::HandOver => match mount.hand_over().await {
                    Ok(()) => return anyhow::Ok(Order::HandOver),
                    Err(why) => channel.send(&Report::Refused(why.to_string()), None),
                },
                Order::Unmount => return Ok(Order::Unmount),
                other => tracing::debug!(?other, "ignoring an order"),
            }
        }
    };
    let ended = tokio::select! {
        biased;
        order = orders => match order? {
            Order::HandOver => return Ok(Report::HandedOver),
            _ => None,
        },
        closed = mount.wait() => Some(closed),
        // These two never complete.
        () = resume_http(args, &mount, client), if is_takeover => None,
        () = report_namenodes(channel, client) => None,
    };
    let outcome = match ended {
        Some(closed) => closed,
        None => mount.unmount().await,
    };
    let closed = mountpoint::close(client).await;
    outcome?;
    closed.map(|()| Report::Exit(None))
}
