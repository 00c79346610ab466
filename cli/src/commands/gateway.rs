//! `boomfs gateway`: serves HDFS clients.

use crate::host::{self, Signals, users};
use crate::http::{self, metrics};
use crate::options::hdfs::{self, Security, WebHdfs};
use crate::options::{self, ClusterOptions, parse};
use crate::{connection, credentials, discovery, output};
use boomfs_gateway::{Config, Gateway};
use boomfs_io::keyring;
use boomfs_wire::role;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Address for both Hadoop RPC and block data, as host or host:port; port 0 picks a free port
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:9000", value_parser = hdfs::address)]
    listen: String,
    /// Address given to clients, host or host:port [default: the host and port of --listen]
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// Physical host, as named by its DataNodes; their replicas are preferred [default: this machine's host name]
    #[arg(long, value_name = "NAME", value_parser = parse::name)]
    host: Option<String>,
    /// Also accept this machine's users and groups, for names that `boomfs account` has not added
    #[arg(long)]
    local_accounts: bool,
    /// Transfer block data unencrypted to DataNodes that allow it. Use it only on a trusted network
    #[arg(long)]
    plaintext_data: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    security: Security,
    #[command(flatten)]
    web: WebHdfs,
    #[command(flatten)]
    http: http::Endpoint,
}

/// Serves until a signal arrives.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let auth = args
        .security
        .check(&args.listen, discovery::is_insecure(&args.cluster)?)?;
    options::check_advertised(&args.listen, args.advertise.as_deref())?;
    let mut signals = Signals::install()?;
    let io = credentials::client_io_as(&args.cluster, role::GATEWAY).await?;
    let client = boomfs_client::Config {
        clear_data: args.plaintext_data,
        ..connection::config(&args.cluster, "gateway")?
    };
    let files = credentials::user_files(&args.cluster)?;
    let unreachable = connection::explain(&client);
    let config = Config {
        client,
        listen: args.listen,
        advertise: args.advertise,
        host: args.host.unwrap_or_else(host::name),
        auth,
        local_accounts: args.local_accounts.then(users::local_accounts),
    };
    let gateway = tokio::select! {
        biased;
        _ = signals.next() => return Ok(()),
        started = Gateway::start(io.clone(), config) => started.map_err(|error| match error {
            boomfs_gateway::StartError::Cluster(error) => unreachable(error),
            error => error.into(),
        })?,
    };
    credentials::spawn_renewal(&io, files, gateway.namenodes_source());
    let served = async {
        let directory = keyring::default_dir();
        let web = args.web.start(&gateway, &directory).await?;
        let server = args
            .http
            .start(&directory, metrics::gateway(&gateway))
            .await?;
        output::ready(&format!(
            "ready: gateway on hdfs://{}{}{}",
            gateway.addr(),
            hdfs::announcement(web.as_ref()),
            http::announcement(server.as_ref())
        ));
        let signal = signals.next().await;
        tracing::info!(signal, "stopping");
        anyhow::Ok(())
    };
    let served = served.await;
    served.and(gateway.shutdown().await.map_err(Into::into))
}
