//! `boomfs observer`: maintains materialized views, and runs queries off the NameNodes.

use crate::host::Signals;
use crate::http::{self, metrics};
use crate::options::{self, ClusterOptions, parse};
use crate::{connection, credentials, output};
use anyhow::anyhow;
use boomfs_io::keyring;
use boomfs_observer::{Config, Error, Observer};

#[derive(clap::Args, Debug)]
#[command(
    after_help = "All running observers of a cluster share the work and the memory. See docs/using/VIEWS.md."
)]
pub(crate) struct Args {
    /// Address for clients and other observers, as host:port; port 0 picks a free port
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:0", value_parser = parse::host_and_port)]
    listen: String,
    /// Address given to clients and other observers, host or host:port [default: the host and port of --listen]
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// Worker threads. Of several observers, all use the lowest number
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u32).range(1..=256))]
    workers: u32,
    /// Memory that one query may use on all observers together. The oldest observer's value applies
    #[arg(long, value_name = "BYTES", default_value = "4GiB", value_parser = parse::bytes)]
    query_memory: u64,
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    http: http::Endpoint,
}

/// Serves until a signal arrives.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    options::check_advertised(&args.listen, args.advertise.as_deref())?;
    let mut signals = Signals::install()?;
    let io = credentials::observer_io(&args.cluster).await?;
    let client = connection::config(&args.cluster, "observer")?;
    if is_loopback(args.advertise.as_ref().unwrap_or(&args.listen))
        && !client.namenodes.iter().any(|addr| is_loopback(addr))
    {
        tracing::warn!(
            "clients and observers on other machines cannot reach {}; pass --listen with this machine's address",
            args.listen
        );
    }
    let unreachable = connection::explain(&client);
    let config = Config {
        client,
        listen: args.listen,
        advertise: args.advertise,
        workers: args.workers,
        query_budget: args.query_memory,
    };
    let mut observer = tokio::select! {
        biased;
        _ = signals.next() => return Ok(()),
        started = Observer::start(io.clone(), config) => started.map_err(|error| match error {
            Error::Cluster(error) => unreachable(error),
            error => error.into(),
        })?,
    };
    credentials::spawn_renewal(
        &io,
        credentials::user_files(&args.cluster)?,
        observer.namenodes_source(),
    );
    let server = args
        .http
        .start(&keyring::default_dir(), metrics::observer(&observer))
        .await?;
    output::ready(&format!(
        "ready: observer on {}{}",
        observer.addr(),
        http::announcement(server.as_ref())
    ));
    tokio::select! {
        biased;
        signal = signals.next() => {
            tracing::info!(signal, "stopping");
            Ok(())
        }
        error = observer.failed() => Err(error.map_or_else(|| anyhow!("the observer stopped unexpectedly"), Into::into)),
    }
}

fn is_loopback(addr: &str) -> bool {
    let (host, _) = boomfs_io::address::split(addr);
    host == "localhost"
        || host
            .parse::<std::net::IpAddr>()
            .is_ok_and(|ip| ip.is_loopback())
}
