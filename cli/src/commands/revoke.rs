//! `boomfs revoke`: revokes a certificate.

use crate::admin::partitions;
use crate::options::ClusterOptions;
use crate::{connection, credentials, host, output};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Certificate ID: the name of its file in the holder's ~/.config/boomfs
    #[arg(value_name = "NUMBER", value_parser = certificate_id)]
    number: u64,
    #[command(flatten)]
    cluster: ClusterOptions,
}

fn certificate_id(text: &str) -> Result<u64, std::num::ParseIntError> {
    text.trim_end_matches(".pem").parse()
}

/// Revokes a certificate.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = connection::connect(&args.cluster, "revoke").await?;
    let done = client.revoke(&host::caller()?, args.number).await;
    let message = format!("certificate {} was revoked", args.number);
    // A client that has revoked its own certificate can neither ask for confirmation nor close its session.
    let is_own = credentials::client_io(&args.cluster).await?.number() == Some(args.number);
    let confirmed = match done.is_ok() && !is_own {
        true => partitions::await_copies(&client, args.cluster.timeout, &message).await,
        false => Ok(()),
    };
    let _ = client.close().await;
    done?;
    confirmed?;
    output::line(&message)
}
