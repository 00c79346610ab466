//! An authenticated request.

use super::parameters::Parameters;
use crate::accounts::User;
use crate::context::Context;
use crate::namenode::{Call, Links};
use crate::proto::namenode::Text;
use axum::http::request::Parts;
use std::sync::Arc;

pub(crate) struct Request {
    pub context: Arc<Context>,
    pub user: User,
    pub head: Parts,
    pub path: String,
    pub parameters: Parameters,
    /// The client's IP address.
    client: String,
    /// Empty, because HTTP has no session. A change of attributes therefore refuses a symbolic link.
    links: Links,
    /// Random, because a client cannot mark a request as a retry.
    pub id: [u8; 16],
}

impl Request {
    pub(crate) fn new(
        context: Arc<Context>,
        user: User,
        client: String,
        head: Parts,
        path: String,
        parameters: Parameters,
    ) -> Request {
        let id = u128::from(context.io.random_u64()) << 64 | u128::from(context.io.random_u64());
        Request {
            context,
            user,
            head,
            path,
            parameters,
            client,
            links: Links::default(),
            id: id.to_be_bytes(),
        }
    }

    /// The call for one step of the request. Each step that uses the retry cache needs a name of its own.
    pub(crate) fn step(&self, name: &'static str) -> Call<'_> {
        Call {
            context: &self.context,
            user: &self.user,
            client: &self.client,
            links: &self.links,
            identity: [&self.id, name.as_bytes(), &[]],
            is_retry: false,
        }
    }

    pub(crate) fn call(&self) -> Call<'_> {
        self.step("")
    }

    pub(crate) fn path_message(&self) -> Text {
        Text {
            text: self.path.clone(),
        }
    }

    /// Whether the client uses TLS, to the gateway or to a proxy. Of several proxies, the first is listed first.
    pub(crate) fn is_https(&self) -> bool {
        let first_hop = |name| {
            let value = self
                .head
                .headers
                .get(name)
                .and_then(|value| value.to_str().ok());
            let hop = value.and_then(|value| value.split(',').next());
            hop.unwrap_or_default()
                .replace([' ', '"'], "")
                .to_ascii_lowercase()
        };
        first_hop("x-forwarded-proto") == "https"
            || first_hop("forwarded")
                .split(';')
                .any(|pair| pair == "proto=https")
            || self
                .context
                .webhdfs_url
                .get()
                .is_some_and(|url| url.starts_with("https:"))
    }
}
