//! The `--http` options that `up`, `namenode`, `datanode`, `gateway`, `observer` and `mount` share.

pub(crate) mod metrics;

use crate::options::parse;
use crate::{errors, host, output};
use boomfs_console::metrics::Source;
use boomfs_console::{Certificate, Cluster, Config, Server};
use boomfs_io::address;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The section of `--help` that lists these options.
pub(crate) const HEADING: &str = "Monitoring";

/// Where and how to serve HTTP.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Endpoint {
    /// Serve Prometheus metrics on host:port; `namenode` and `up` also serve the web console. Port 0 picks a free one.
    /// Addresses other than loopback use TLS
    #[arg(long, value_name = "ADDR", value_parser = parse::host_and_port, help_heading = HEADING)]
    http: Option<String>,
    /// PEM certificate chain for HTTPS [default: self-signed; none on loopback]
    #[arg(long, value_name = "FILE", requires = "http", help_heading = HEADING)]
    http_cert: Option<PathBuf>,
    /// PEM private key for HTTPS [default: the file of --http-cert]
    #[arg(long, value_name = "FILE", requires = "http_cert", help_heading = HEADING)]
    http_key: Option<PathBuf>,
    /// File with the bearer token for /metrics; created if missing [default: http/metrics.token in the node's data
    /// directory; for a mount, gateway or observer, in ~/.config/boomfs]
    #[arg(long, value_name = "FILE", requires = "http", help_heading = HEADING)]
    metrics_token_file: Option<PathBuf>,
}

/// The options of a process that also serves the console.
#[derive(clap::Args, Debug)]
pub(crate) struct Console {
    #[command(flatten)]
    endpoint: Endpoint,
    /// Export each query NAME.olg in this directory as the metric boomfs_query_NAME
    #[arg(long, value_name = "DIR", requires = "http", help_heading = HEADING)]
    metrics_queries: Option<PathBuf>,
    /// Pause between evaluations of those queries
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = parse::seconds, requires = "metrics_queries", help_heading = HEADING)]
    metrics_interval: Duration,
}

impl Endpoint {
    /// Whether `--http` was given.
    pub(crate) fn is_on(&self) -> bool {
        self.http.is_some()
    }

    /// The value of `--http`.
    pub(crate) fn address(&self) -> Option<&str> {
        self.http.as_deref()
    }

    /// Replaces the port of `--http`.
    pub(crate) fn set_port(&mut self, port: &str) {
        if let Some(listen) = &mut self.http {
            *listen = address::join(address::split(listen).0, port);
        }
    }

    /// The options that name files, for another process.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let all = [
            ("http-cert", &self.http_cert),
            ("http-key", &self.http_key),
            ("metrics-token-file", &self.metrics_token_file),
        ];
        all.into_iter()
            .filter_map(|(name, path)| Some((name, path.as_deref()?)))
    }

    fn config(&self, listen: &str, data: &Path, sources: Vec<Source>) -> Config {
        let mut config = Config::new(listen.to_owned(), data.join("http"));
        config.host_name = host::name();
        config.certificate = self.http_cert.clone().map(|chain| Certificate {
            key: self.http_key.clone().unwrap_or_else(|| chain.clone()),
            chain,
        });
        config.metrics_token.clone_from(&self.metrics_token_file);
        config.sources = sources;
        config.sources.push(metrics::process());
        config
    }

    /// Serves `/metrics` if `--http` was given. Generated secrets are stored under `data`.
    pub(crate) async fn start(
        &self,
        data: &Path,
        source: Source,
    ) -> anyhow::Result<Option<Server>> {
        let Some(listen) = &self.http else {
            return Ok(None);
        };
        let config = self.config(listen, data, vec![source]);
        Ok(Some(Server::start(config).await?))
    }

    /// Passes the options to a process that runs in another working directory.
    pub(crate) fn forward(&self, command: &mut Command) -> std::io::Result<()> {
        command.args(self.http.iter().flat_map(|listen| ["--http", listen]));
        for (flag, file) in [
            ("--http-cert", &self.http_cert),
            ("--http-key", &self.http_key),
            ("--metrics-token-file", &self.metrics_token_file),
        ] {
            if let Some(file) = file {
                command.arg(flag).arg(std::path::absolute(file)?);
            }
        }
        Ok(())
    }
}

impl Console {
    /// Serves the console and `/metrics` on `--http`, or else on `default`.
    ///
    /// The default never keeps a cluster from starting: a taken port is replaced by a free one, and other failures,
    /// such as a full disk, are only reported.
    pub(crate) async fn start(
        &self,
        default: Option<&str>,
        data: &Path,
        cluster: Cluster,
        sources: Vec<Source>,
    ) -> anyhow::Result<Option<Server>> {
        let asked = self.endpoint.http.as_deref();
        let Some(listen) = asked.or(default) else {
            return Ok(None);
        };
        let mut config = self.endpoint.config(listen, data, sources);
        config.any_port = asked.is_none();
        config.cluster = Some(cluster);
        config.saved_queries = self
            .metrics_queries
            .clone()
            .zip(Some(self.metrics_interval));
        match Server::start(config).await {
            Err(error) if asked.is_none() => {
                errors::warn(&anyhow::Error::new(error).context("the web console is off"));
                Ok(None)
            }
            started => Ok(Some(started?)),
        }
    }
}

/// The line that follows `ready`, with its leading newline. It shows the token only on a terminal, not in a log.
pub(crate) fn announcement(server: Option<&Server>) -> String {
    let Some(server) = server else {
        return String::new();
    };
    let (url, file) = (server.url(), server.token_file().display());
    match server.login_link() {
        Some(link) if std::io::stdout().is_terminal() => format!("\nconsole: {link}"),
        Some(_) => format!("\nconsole: {url}/ (token in {file})"),
        None => format!("\nmetrics: {url}/metrics (token in {file})"),
    }
}

/// A further line that tells how to get the login link, if [`announcement`] does not show it.
pub(crate) fn login_command(server: Option<&Server>) -> String {
    let Some(server) = server.filter(|_| !std::io::stdout().is_terminal()) else {
        return String::new();
    };
    let file = output::shell_quoted(&server.token_file().to_string_lossy());
    format!(
        "\nfor a login link, run: echo \"{}/#token=$(cat {file})\"",
        server.url()
    )
}
