//! The HTTP server: its configuration, routes and access control.

use crate::listener::{Limits, Listener};
use crate::metrics::{Exporter, SavedQueries, Source};
use crate::tls::Tls;
use crate::token::Token;
use crate::{Certificate, Cluster, Error, assets, queries};
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::serve::ListenerExt;
use boomfs_io::address;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Sent with every response. With Trusted Types and no policy, the browser refuses to parse any string as markup.
const SECURITY_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];

/// What a [`Server`] serves, and where.
#[non_exhaustive]
pub struct Config {
    /// `host:port`. Addresses other than loopback always use TLS.
    pub listen: String,
    /// Use a free port if that of `listen` is taken.
    pub any_port: bool,
    /// The machine's name, used in links when `listen` is a wildcard address.
    pub host_name: String,
    /// Where generated tokens and certificates are stored.
    pub directory: PathBuf,
    /// The TLS certificate. By default a self-signed one is generated when TLS is needed.
    pub certificate: Option<Certificate>,
    /// The file with the token for `/metrics`. The default is `metrics.token` in `directory`.
    pub metrics_token: Option<PathBuf>,
    /// The metrics of this process.
    pub sources: Vec<Source>,
    /// Enables the console and the cluster-wide metrics.
    pub cluster: Option<Cluster>,
    /// A directory of queries to export as metrics, and the pause between evaluations. Needs `cluster`.
    pub saved_queries: Option<(PathBuf, Duration)>,
}

impl Config {
    /// A server without a console or metric sources.
    pub fn new(listen: String, directory: PathBuf) -> Config {
        Config {
            listen,
            any_port: false,
            host_name: "localhost".to_owned(),
            directory,
            certificate: None,
            metrics_token: None,
            sources: Vec::new(),
            cluster: None,
            saved_queries: None,
        }
    }

    async fn bind(
        &self,
        limits: Limits,
        option: &'static str,
    ) -> Result<(Listener, String), Error> {
        let failed = |cause| Error::Listen {
            addr: self.listen.clone(),
            cause,
            option,
        };
        let (mut host, _) = address::split(&self.listen);
        let socket = match TcpListener::bind(&self.listen).await {
            Err(_) if self.any_port => TcpListener::bind((host, 0)).await,
            bound => bound,
        };
        let socket = socket.map_err(failed)?;
        let local = socket.local_addr().map_err(failed)?;
        if local.ip().is_unspecified() {
            host = &self.host_name;
        }
        let mut certificate = self.certificate.clone();
        if certificate.is_none() && !local.ip().is_loopback() {
            let names = [host, &self.host_name, "localhost"].map(str::to_owned);
            let path = self.directory.join("tls.pem");
            certificate = Some(Certificate::self_signed(&path, names.into())?);
        }
        let tls = certificate.map(Tls::new).transpose()?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let authority = address::join(host, &local.port().to_string());
        Ok((
            Listener::new(socket, tls, limits),
            format!("{scheme}://{authority}"),
        ))
    }
}

/// A running server. Dropping it closes the listener.
pub struct Server {
    url: String,
    login_link: Option<String>,
    token_file: PathBuf,
    _tasks: JoinSet<()>,
}

impl Server {
    /// Binds the address, loads or creates the tokens, and serves in the background.
    ///
    /// # Errors
    /// The address or one of the configured files is unusable.
    pub async fn start(config: Config) -> Result<Server, Error> {
        let (listener, url) = config.bind(Limits::CONSOLE, "--http").await?;
        let default_file = config.directory.join("metrics.token");
        let mut token_file = config.metrics_token.unwrap_or(default_file);
        let mut metrics_tokens = vec![Token::load(&token_file)?];
        let mut sources = config.sources;
        let (mut router, mut tasks, mut login_link) = (Router::new(), JoinSet::new(), None);
        if let Some(cluster) = &config.cluster {
            token_file = config.directory.join("console.token");
            let token = Token::load(&token_file)?;
            // Browsers do not send the fragment, so the token stays out of proxy logs.
            login_link = Some(format!("{url}/#token={}", token.as_str()));
            metrics_tokens.push(token.clone());
            router = queries::routes(cluster.clone())
                .route_layer(from_fn_with_state(vec![token], authorize))
                .merge(assets::routes());
            if let Some((directory, interval)) = config.saved_queries {
                let saved = SavedQueries::open(directory)?;
                sources.push(saved.source());
                tasks.spawn(boomfs_io::boxed(saved.run(cluster.clone(), interval)));
            }
        }
        let cluster = config.cluster;
        let metrics = Exporter { sources, cluster }.routes();
        let router = router
            .merge(metrics.route_layer(from_fn_with_state(metrics_tokens, authorize)))
            .layer(map_response(add_security_headers));
        tasks.spawn(boomfs_io::boxed(async move {
            if let Err(error) = axum::serve(listener, router).await {
                tracing::error!("the HTTP server stopped: {error}");
            }
        }));
        Ok(Server {
            url,
            login_link,
            token_file,
            _tasks: tasks,
        })
    }

    /// Scheme, host and port.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// A link that signs in to the console, if there is one. It contains the token.
    pub fn login_link(&self) -> Option<&str> {
        self.login_link.as_deref()
    }

    /// The file with the console token or, without a console, the metrics token.
    pub fn token_file(&self) -> &Path {
        &self.token_file
    }
}

/// A running server for routes that transfer files and authenticate their clients themselves. Dropping it closes the
/// listener.
pub struct FileServer {
    url: String,
    _tasks: JoinSet<()>,
}

impl FileServer {
    /// Uses the address and certificate of `config`. `routes` gets the URL, and each request has its `ConnectInfo`.
    ///
    /// # Errors
    /// The address or the certificate is unusable.
    pub async fn start(
        config: &Config,
        routes: impl FnOnce(&str) -> Router,
    ) -> Result<FileServer, Error> {
        let (listener, url) = config.bind(Limits::FILES, "--webhdfs").await?;
        let service = routes(&url).into_make_service_with_connect_info::<SocketAddr>();
        let mut tasks = JoinSet::new();
        tasks.spawn(boomfs_io::boxed(async move {
            // axum supplies the peer's address only for its own listeners and for this wrapper.
            if let Err(error) = axum::serve(listener.tap_io(|_| {}), service).await {
                tracing::error!("the WebHDFS server stopped: {error}");
            }
        }));
        Ok(FileServer { url, _tasks: tasks })
    }

    /// Scheme, host and port.
    pub fn url(&self) -> &str {
        &self.url
    }
}

async fn authorize(State(tokens): State<Vec<Token>>, request: Request, next: Next) -> Response {
    let headers = request.headers();
    let site = headers.get("sec-fetch-site");
    if site.is_some_and(|site| site != "same-origin" && site != "none") {
        return (StatusCode::FORBIDDEN, "cross-site requests are refused\n").into_response();
    }
    if tokens.iter().any(|token| token.authorizes(headers)) {
        return next.run(request).await;
    }
    let challenge = [(header::WWW_AUTHENTICATE, "Bearer")];
    let message = "missing or wrong token; send the header `Authorization: Bearer TOKEN` (docs/operating/MONITORING.md)\n";
    (StatusCode::UNAUTHORIZED, challenge, message).into_response()
}

async fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in SECURITY_HEADERS {
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name, value);
    }
    response
}
