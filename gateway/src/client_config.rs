//! The configuration files of Hadoop clients.

use crate::proto::rpc::Token;
use crate::tokens;
use boomfs_wire::Credential;

/// The settings that a client needs.
#[derive(Clone, Debug)]
pub struct ClientConfig<'a> {
    /// The name in `hdfs://NAME/`.
    pub nameservice: &'a str,
    /// The gateways, as `host:port`.
    pub gateways: &'a [String],
    /// The URLs under which clients reach WebHDFS, such as `https://host:9870`.
    pub webhdfs: &'a [String],
    /// The absolute path of the token file, if the client has one.
    pub token_file: Option<&'a str>,
    /// The default replication factor of new files.
    pub replication: u32,
    /// The default block size of new files, in bytes.
    pub block_size: u64,
}

/// A property's name, value and comment.
type Property = (String, String, &'static str);

fn xml(properties: &[Property]) -> String {
    let escape = |text: &str| {
        text.replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
    };
    let mut out = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<configuration>\n");
    for (name, value, comment) in properties {
        if !comment.is_empty() {
            out += &format!("  <!-- {comment} -->\n");
        }
        out += &format!(
            "  <property><name>{}</name><value>{}</value></property>\n",
            escape(name),
            escape(value)
        );
    }
    out + "</configuration>\n"
}

impl ClientConfig<'_> {
    /// The contents of `core-site.xml`.
    #[must_use]
    pub fn core_site(&self) -> String {
        let mut properties = vec![(
            "fs.defaultFS".to_owned(),
            format!("hdfs://{}", self.nameservice),
            "",
        )];
        if let Some(path) = self.token_file {
            let why = "Java ignores the case. hdfs-native uses its token only if this differs from \"simple\".";
            properties.push((
                "hadoop.security.authentication".to_owned(),
                "SIMPLE".to_owned(),
                why,
            ));
            // Java splits this list at commas and expands variables. HADOOP_TOKEN_FILE_LOCATION works for any path.
            if !path.contains([',', '$']) {
                properties.push(("hadoop.token.files".to_owned(), path.to_owned(), ""));
            }
        }
        xml(&properties)
    }

    /// The contents of `hdfs-site.xml`.
    #[must_use]
    pub fn hdfs_site(&self) -> String {
        let service = self.nameservice;
        let ids: Vec<_> = (1..=self.gateways.len())
            .map(|number| format!("g{number}"))
            .collect();
        let provider = "org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider";
        let mut properties = vec![
            (
                "dfs.replication".to_owned(),
                self.replication.to_string(),
                "",
            ),
            ("dfs.blocksize".to_owned(), self.block_size.to_string(), ""),
            ("dfs.nameservices".to_owned(), service.to_owned(), ""),
            (
                format!("dfs.client.failover.proxy.provider.{service}"),
                provider.to_owned(),
                "",
            ),
            (
                format!("dfs.client.failover.random.order.{service}"),
                "true".to_owned(),
                "All gateways are active.",
            ),
            (
                "dfs.client.block.write.replace-datanode-on-failure.best-effort".to_owned(),
                "true".to_owned(),
                "A pipeline consists of gateways. Its length does not affect the number of replicas.",
            ),
            (format!("dfs.ha.namenodes.{service}"), ids.join(","), ""),
        ];
        for (id, addr) in ids.iter().zip(self.gateways) {
            properties.push((
                format!("dfs.namenode.rpc-address.{service}.{id}"),
                addr.clone(),
                "",
            ));
        }
        xml(&properties)
    }

    /// The contents of the token file, with one copy of the token for the nameservice, each gateway and each WebHDFS
    /// address. `None` in a cluster without authentication.
    #[must_use]
    pub fn tokens(&self, credential: &Credential) -> Option<Vec<u8>> {
        let nameservice = format!("ha-hdfs:{}", self.nameservice);
        let rpc = [&nameservice].into_iter().chain(self.gateways);
        let web = self.webhdfs.iter().map(|url| tokens::web_service(url));
        let services = rpc
            .map(|service| (tokens::HDFS, service.as_str()))
            .chain(web);
        let all: Option<Vec<_>> = services.map(|service| token(credential, service)).collect();
        Some(tokens::token_file(&all?))
    }
}

fn token(credential: &Credential, (kind, service): (&str, &str)) -> Option<Token> {
    Some(Token {
        identifier: tokens::identifier(credential),
        password: credential.secrets.as_ref()?.password.to_vec(),
        kind: kind.to_owned(),
        service: service.to_owned(),
    })
}

/// The token as the value of the `delegation` parameter of WebHDFS. `None` in a cluster without authentication.
#[must_use]
pub fn webhdfs_token(credential: &Credential) -> Option<String> {
    Some(tokens::to_url_string(&token(
        credential,
        tokens::web_service(""),
    )?))
}
