//! WebHDFS, the REST API of HDFS. An operation runs the same calls as its counterpart in Hadoop RPC.
//!
//! **Invariant:** nothing is done or revealed before the request has authenticated.

mod contents;
mod json;
mod metadata;
mod parameters;
mod request;
mod snapshots;

use crate::accounts::{Identity, Login, User, foreign_token};
use crate::context::Context;
use crate::exception::{Exception, Result, class};
use crate::{tokens, webhdfs::request::Request};
use axum::Router;
use axum::body::Body;
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header, request::Parts};
use axum::response::{IntoResponse, Response};
use parameters::Parameters;
use percent_encoding::percent_decode_str;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const PREFIX: &str = "/webhdfs/v1";

/// A browser must never run a user's file as a page of this origin.
const SECURITY_HEADERS: [(&str, &str); 3] = [
    ("content-security-policy", "sandbox; default-src 'none'"),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
];

pub(crate) fn routes(context: Arc<Context>) -> Router {
    Router::new().fallback(serve).with_state(context)
}

async fn serve(
    State(context): State<Arc<Context>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: axum::extract::Request,
) -> Response {
    let (head, body) = request.into_parts();
    let result = match admit(context, peer, head).await {
        Ok(request) => run(Arc::new(request), body).await,
        Err(error) => Err(error),
    };
    let mut response = result.unwrap_or_else(|error| failure(&error));
    for (name, value) in SECURITY_HEADERS {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn admit(context: Arc<Context>, peer: SocketAddr, head: Parts) -> Result<Request> {
    let path = head
        .uri
        .path()
        .strip_prefix(PREFIX)
        .filter(|path| path.is_empty() || path.starts_with('/'));
    let elsewhere = || {
        Exception::new(
            class::NOT_FOUND,
            format!("the URL must start with {PREFIX}/"),
        )
    };
    let path = percent_decode_str(path.ok_or_else(elsewhere)?).decode_utf8();
    let path =
        path.map_err(|_| Exception::new(class::ILLEGAL_PARAMETER, "the path must be UTF-8"))?;
    let path = if path.is_empty() {
        "/".into()
    } else {
        path.into_owned()
    };
    let parameters = Parameters::parse(&head.uri)?;
    let client = peer.ip().to_string();
    let user = authenticate(&context, &head.headers, &parameters, &client).await;
    let is_refused = user.as_ref().is_err_and(|error| !error.is_standby());
    context
        .metrics
        .refused_logins
        .fetch_add(is_refused.into(), Ordering::Relaxed);
    Ok(Request::new(context, user?, client, head, path, parameters))
}

async fn authenticate(
    context: &Context,
    headers: &HeaderMap,
    parameters: &Parameters,
    client: &str,
) -> Result<User> {
    let refused = |why| Err(Exception::new(class::SECURITY, why));
    // Without tokens, any web page could otherwise use a gateway on its visitor's machine.
    if headers
        .get("sec-fetch-site")
        .is_some_and(|site| site != "none")
    {
        return refused("requests from web pages are refused");
    }
    let authorization = headers
        .get(header::AUTHORIZATION)
        .and_then(|value| value.to_str().ok());
    let bearer = authorization.and_then(|value| value.strip_prefix("Bearer "));
    let identity = match (
        parameters.get("delegation").or(bearer),
        parameters.get("user.name"),
    ) {
        (Some(token), _) => {
            let token = tokens::from_url_string(token).ok_or_else(foreign_token)?;
            Identity::Credential(context.accounts.verify(&token).await?)
        }
        _ if !context.own.simple => {
            return refused(
                "a token is required; pass the file webhdfs.token from `boomfs hdfs config` as the parameter `delegation`",
            );
        }
        (None, Some(name)) => Identity::Claimed(name.to_owned()),
        (None, None) => {
            return refused("the request names no user; pass the parameter `user.name`");
        }
    };
    let acts_for = parameters.get("doas").map(str::to_owned);
    context
        .accounts
        .user(&Login {
            identity,
            acts_for,
            address: client.to_owned(),
        })
        .await
}

async fn run(request: Arc<Request>, body: Body) -> Result<Response> {
    let started_ns = request.context.io.mono_ns();
    let op = request.parameters.required("op")?.to_ascii_uppercase();
    let result = match (request.head.method.as_str(), op.as_str()) {
        ("GET", "OPEN") => contents::open(&request).await,
        ("GET", "GETFILECHECKSUM") => contents::checksum(&request).await,
        ("PUT", "CREATE") => contents::write(&request, body, false).await,
        ("POST", "APPEND") => contents::write(&request, body, true).await,
        ("GET", "LISTSTATUS") => metadata::list(&request).await,
        ("GET", op) => metadata::get(&request, op).await,
        (method, op) => metadata::change(&request, method, op).await,
    };
    request.context.count_call(&op, started_ns, &result);
    result
}

/// The status codes are those of HDFS.
fn failure(error: &Exception) -> Response {
    let (status, class) = match error.class.as_str() {
        class::NOT_FOUND => (StatusCode::NOT_FOUND, class::NOT_FOUND),
        class::SECURITY => (StatusCode::UNAUTHORIZED, class::SECURITY),
        class::NO_SUCH_METHOD => (StatusCode::BAD_REQUEST, class::ILLEGAL_PARAMETER),
        class @ (class::ILLEGAL_PARAMETER
        | class::ILLEGAL_ARGUMENT
        | class::INVALID_PATH
        | class::UNSUPPORTED) => (StatusCode::BAD_REQUEST, class),
        class => (StatusCode::FORBIDDEN, class),
    };
    (status, axum::Json(json::exception(class, &error.message))).into_response()
}
