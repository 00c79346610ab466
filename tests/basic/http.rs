//! The HTTP server of each role: tokens, TLS, queries and metrics. The pages are tested in `cli/console/tests`.
#![allow(clippy::disallowed_types, reason = "a client of real processes")]

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Process, TestEnv, Up, address, eventually};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;

const PANELS: &str = include_str!("../../cli/console/assets/panels.json");

/// An HTTP/1.0 client, so that responses are not chunked.
struct Http {
    port: u16,
    token: String,
}

impl Http {
    /// The server that a process announced.
    fn of(process: &mut Process) -> Result<Http> {
        Http::announced(&process.line(MINUTE, |line| line.contains("://"))?)
    }

    fn announced(text: &str) -> Result<Http> {
        let (_, url) = text.trim().split_once("://").context("no URL")?;
        let port = url.split([':', '/']).nth(1).context("no port")?.parse()?;
        let token = match url.split_once("token in ") {
            Some((_, file)) => fs::read_to_string(file.trim_end_matches(')'))?,
            None => url.split_once("#token=").context("no token")?.1.to_owned(),
        };
        Ok(Http { port, token })
    }

    fn with(&self, token: &str) -> Http {
        let token = token.to_owned();
        Http { token, ..*self }
    }

    fn connect(&self) -> Result<TcpStream> {
        let stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(MINUTE))?;
        Ok(stream)
    }

    fn request(&self, target: &str, headers: &str, body: &str) -> String {
        let (token, length) = (self.token.trim(), body.len());
        format!(
            "{target} HTTP/1.0\r\nAuthorization: Bearer {token}\r\nContent-Type: application/json\r\n\
             Content-Length: {length}\r\n{headers}\r\n{body}"
        )
    }

    fn send(&self, target: &str, headers: &str, body: &str) -> Result<BufReader<TcpStream>> {
        let mut stream = self.connect()?;
        stream.write_all(self.request(target, headers, body).as_bytes())?;
        Ok(BufReader::new(stream))
    }

    fn status(&self, target: &str, headers: &str, body: &str) -> Result<u16> {
        let mut line = String::new();
        self.send(target, headers, body)?.read_line(&mut line)?;
        Ok(line.split(' ').nth(1).context("no status")?.parse()?)
    }

    fn get(&self, path: &str) -> Result<String> {
        Ok(std::io::read_to_string(self.send(
            &format!("GET {path}"),
            "",
            "",
        )?)?)
    }

    /// The sum of the series that start with `prefix`; an error if there is none.
    fn metric(&self, prefix: &str) -> Result<f64> {
        let text = self.get("/metrics")?;
        let series = text.lines().filter(|line| line.starts_with(prefix));
        let values = series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        values
            .reduce(|a, b| a + b)
            .with_context(|| format!("no {prefix} in {text}"))
    }

    fn await_metric(&self, prefix: &str, expected: f64) -> Result<()> {
        eventually(MINUTE, prefix, || {
            let value = self.metric(prefix)?;
            ensure!(value == expected, "it is {value}");
            Ok(())
        })
    }

    /// The messages of a response, for at most a minute.
    fn query(&self, queries: &Value) -> Result<impl Iterator<Item = Value> + use<>> {
        let body = json!({ "queries": queries }).to_string();
        let lines = self.send("POST /api/query", "", &body)?.lines();
        let started = Instant::now();
        Ok(lines
            .map_while(Result::ok)
            .take_while(move |_| started.elapsed() < MINUTE)
            .filter_map(|line| serde_json::from_str(&line).ok()))
    }

    fn scrape_with_tls(&self, trusted: &Path, name: &'static str) -> Result<String> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(trusted)?)?;
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let config = rustls::ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let connection = rustls::ClientConnection::new(config.into(), name.try_into()?)?;
        let mut stream = rustls::StreamOwned::new(connection, self.connect()?);
        stream.write_all(self.request("GET /metrics", "", "").as_bytes())?;
        Ok(std::io::read_to_string(stream)?)
    }
}

fn words(command: &str) -> Vec<&str> {
    command.split_whitespace().collect()
}

fn start_namenode(env: &TestEnv, name: &str, options: &str) -> Result<Process> {
    let data = env.path(name).display().to_string();
    let command = ["namenode", "--listen", "127.0.0.1:0", "--data", &data];
    env.start(&[&command[..], &words(options)].concat())
}

fn first_namenode(env: &TestEnv, options: &str) -> Result<Process> {
    env.boomfs(&words("namenode format --data nn --replication 1"))?
        .ok()?;
    start_namenode(env, "nn", options)
}

/// T12.
#[test]
fn tokens_are_required_private_and_stable() -> Result<()> {
    let env = test_env()?;
    let mut namenode = first_namenode(&env, "--http 127.0.0.1:0")?;
    let http = Http::of(&mut namenode)?;
    let scrape = fs::read_to_string(env.path("nn/http/metrics.token"))?;
    let body = r#"{"queries": []}"#;
    for (token, metrics, queries) in [
        ("", 401, 401),
        (&http.token[..32], 401, 401),
        (&"0".repeat(64), 401, 401),
        (&scrape, 200, 401),
        (&http.token, 200, 200),
    ] {
        let http = http.with(token);
        assert_eq!(http.status("GET /metrics", "", "")?, metrics);
        assert_eq!(http.status("POST /api/query", "", body)?, queries);
    }
    let other_port = "Sec-Fetch-Site: same-site\r\n";
    assert_eq!(http.status("POST /api/query", other_port, body)?, 403);
    assert!(!namenode.stdout().concat().contains(http.token.trim()));
    for file in ["nn/http/console.token", "nn/http/metrics.token"] {
        assert_eq!(env.path(file).metadata()?.mode() & 0o777, 0o600);
    }

    namenode.stop(MINUTE)?;
    namenode = start_namenode(&env, "nn", "--http 127.0.0.1:0")?;
    assert_eq!(Http::of(&mut namenode)?.token, http.token);

    namenode.stop(MINUTE)?;
    fs::write(env.path("nn/http/console.token"), "\n")?;
    namenode = start_namenode(&env, "nn", "--http 127.0.0.1:0")?;
    assert_eq!(namenode.wait(MINUTE)?.code(), Some(1));
    assert!(
        namenode
            .stderr()
            .concat()
            .contains("console.token as a token")
    );
    Ok(())
}

#[test]
fn assets_are_embedded_and_requests_are_bounded() -> Result<()> {
    let env = test_env()?;
    let mut namenode = first_namenode(&env, "--http 127.0.0.1:0")?;
    let http = Http::of(&mut namenode)?;
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/cli/console/assets"))? {
        let entry = entry?;
        let path = format!("/{}", entry.file_name().display()).replace("index.html", "");
        let response = http.with("").get(&path)?;
        assert!(
            response.ends_with(&fs::read_to_string(entry.path())?),
            "{path}"
        );
        assert!(response.contains("content-security-policy: default-src 'none'"));
    }
    let too_many = json!({"queries": vec![json!({"text": "usage(I, B)"}); 33]});
    for (body, status) in [
        ("{".to_owned(), 400),
        (too_many.to_string(), 422),
        (" ".repeat((256 << 10) + 1), 413),
    ] {
        assert_eq!(http.status("POST /api/query", "", &body)?, status);
    }
    let idle: Vec<_> = (0..140).map(|_| http.connect()).collect::<Result<_>>()?;
    assert!(http.status("GET /", "", "").is_err());
    drop(idle);
    http.await_metric("boomfs_cluster_available", 1.0)
}

/// T12.
#[test]
fn tls_is_used_beyond_loopback_and_with_a_given_certificate() -> Result<()> {
    let env = test_env()?;
    let mut namenode = first_namenode(&env, "--http 0.0.0.0:0")?;
    let http = Http::of(&mut namenode)?;
    let mut plain = Vec::new();
    let _ = http.send("GET /", "", "")?.read_to_end(&mut plain);
    assert!(!plain.starts_with(b"HTTP"));
    let metrics = http.scrape_with_tls(&env.path("nn/http/tls.pem"), "localhost")?;
    assert!(metrics.contains("boomfs_namenode_runs_total"), "{metrics}");

    let cluster = address(&namenode.ready(MINUTE)?)?;
    let data = env.path("dn").display().to_string();
    let mut command = words("datanode --http 127.0.0.1:0 --http-cert dn/certificate.pem");
    command.extend(["--namenodes", &cluster, "--data", &data]);
    let mut datanode = env.start(&command)?;
    let http = Http::of(&mut datanode)?;
    let metrics = http.scrape_with_tls(&env.path("nn/authority.pem"), "datanode.boomfs")?;
    assert!(metrics.contains("boomfs_datanode_reads_total"), "{metrics}");
    Ok(())
}

#[test]
fn a_follower_streams_through_a_failover_and_is_scraped_without_a_leader() -> Result<()> {
    let env = test_env()?;
    let mut leader = first_namenode(&env, "")?;
    let mut cluster = address(&leader.ready(MINUTE)?)?;
    let mut followers = Vec::new();
    for name in ["nn2", "nn3"] {
        let options = format!("--join {cluster} --http 127.0.0.1:0");
        let mut follower = start_namenode(&env, name, &options)?;
        let addr = address(&follower.ready(MINUTE)?)?;
        env.boomfs(&["namenode", "add", &addr, "--namenodes", &cluster])?
            .ok()?;
        cluster = format!("{cluster},{addr}");
        followers.push(follower);
    }
    let http = Http::of(&mut followers[0])?;
    let text = "? name(N) :- dentry(1, N);";
    let mut streams = Vec::new();
    for mode in ["watch", "poll"] {
        let mut stream = http.query(&json!([{"text": text, "mode": mode}]))?;
        assert!(stream.any(|message| message["up_to_date"] == true));
        streams.push(stream);
    }
    leader.kill()?;
    env.boomfs(&["fs", "--namenodes", &cluster, "mkdir", "/after"])?
        .ok()?;
    for mut stream in streams {
        assert!(stream.any(|message| message["added"] == json!([["after"]])));
    }
    http.await_metric("boomfs_cluster_namenode_up", 2.0)?;

    followers[1].kill()?;
    eventually(MINUTE, "a scrape without a leader", || {
        let text = http.get("/metrics")?;
        ensure!(text.contains("\nboomfs_cluster_available 0"), "{text}");
        assert!(text.contains("boomfs_namenode_applied_slot{"), "{text}");
        Ok(())
    })
}

#[test]
fn saved_queries_become_metrics_and_fail_one_by_one() -> Result<()> {
    let env = test_env()?;
    fs::create_dir(env.path("saved"))?;
    let queries = [
        (
            "per-kind",
            "? n(FileKind, count<I>) :- inode(I, FileKind);",
            1.0,
        ),
        ("text", r#"? t(Name) :- usage(_), Name := "a\"\n\\";"#, 1.0),
        ("invalid", "? no_such_relation(X);", 0.0),
        ("large", "? r(N, V) :- usage(V), N in range(0, 1001);", 0.0),
        ("ambiguous", "? r(N) :- usage(_), N in [1, 2];", 0.0),
    ];
    let options = "--http 127.0.0.1:0 --metrics-queries saved --metrics-interval 0.3";
    let mut namenode = first_namenode(&env, options)?;
    let http = Http::of(&mut namenode)?;
    for (name, text, _) in queries {
        fs::write(env.path(&format!("saved/{name}.olg")), text)?;
    }
    for (name, _, success) in queries {
        http.await_metric(
            &format!("boomfs_saved_query_success{{query=\"{name}\"}}"),
            success,
        )?;
    }
    assert_eq!(http.metric(r#"boomfs_query_text{name="a\"\n\\"}"#)?, 1.0);
    let cluster = address(&namenode.ready(MINUTE)?)?;
    env.boomfs(&["fs", "--namenodes", &cluster, "mkdir", "/d"])?
        .ok()?;
    http.await_metric(r#"boomfs_query_per_kind{file_kind="dir"}"#, 2.0)?;
    assert_eq!(
        http.metric("boomfs_query_")?,
        3.0,
        "failed queries have no series"
    );
    let mut observer =
        env.start(&["observer", "--namenodes", &cluster, "--http", "127.0.0.1:0"])?;
    let of_observer = Http::of(&mut observer)?;
    env.boomfs(&[
        "view",
        "create",
        "usage_per_directory",
        "--namenodes",
        &cluster,
    ])?
    .ok()?;
    fs::write(
        env.path("saved/dirs.olg"),
        "? r(Path, Dirs) :- usage_per_directory(Path, _, Dirs);",
    )?;
    http.await_metric(r#"boomfs_query_dirs{path="/"}"#, 2.0)?;
    of_observer.await_metric(r#"boomfs_view_rows{view="usage_per_directory"}"#, 2.0)?;
    Ok(())
}

#[test]
fn up_serves_all_panels_and_roles_without_revoking_delegations() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut up = Up::start(&env, &["--datanodes", "1"])?;
    let http = Http::of(&mut up.process)?;
    assert!(up.process.stdout()[0].starts_with("ready"));
    up.boomfs(&["snapshot", "create", "/", "s"])?;
    let id = up.boomfs(&["query", "--format", "csv", "? r(Id) :- snapshot(Id);"])?;
    let id = id.lines().last().context("no snapshot")?;
    env.sh(
        &up.mount,
        "mkdir d && head -c 5000 /dev/zero >d/f && sync d/f",
    )?;

    up.boomfs(&["changes", "enable"])?;
    let panels = [
        ("$older", id),
        ("$newer", id),
        ("$path", r#"\"/d\""#),
        ("$prefix", r#"\"\""#),
        ("$from", r#"\"\""#),
        ("$offset", "0"),
        ("$count", "9"),
        ("$node", "1"),
        ("$ino", "1"),
    ]
    .iter()
    .fold(PANELS.to_owned(), |text, (name, value)| {
        text.replace(name, value)
    });
    let mut results = BTreeMap::new();
    for queries in serde_json::from_str::<BTreeMap<String, Vec<Value>>>(&panels)?.values() {
        let mut messages = http.query(&json!(queries))?;
        let expected = results.len() + queries.len();
        while results.len() < expected {
            let message = messages.next().context("a panel has no result")?;
            assert_eq!(message["error"], Value::Null, "{}", message["id"]);
            if message["up_to_date"] == true {
                results.insert(
                    message["id"].as_str().unwrap().to_owned(),
                    message["added"].clone(),
                );
            }
        }
    }
    assert_eq!(results["largest"], json!([["f", 5000]]));
    assert_eq!(results["releases"][0][2], "current");
    http.await_metric("boomfs_cluster_inodes", 3.0)?;
    http.await_metric("boomfs_mount_written_bytes_total", 5000.0)?;
    http.await_metric("boomfs_datanode_written_bytes_total", 5000.0)?;
    let mut delegations =
        http.query(&json!([{"text": "? l(P) :- delegation(D), fqpath(P, D);"}]))?;
    assert!(delegations.any(|message| message["added"] == json!([["/d"]])));

    let second = env.mountpoint("second")?;
    let command = "mount second --background --data data --http 127.0.0.1:0 --metrics-token-file t";
    let mount = Http::announced(&env.boomfs(&words(command))?.ok()?)?;
    assert_eq!(mount.token, fs::read_to_string(env.path("t"))?);
    assert_eq!(mount.status("POST /api/query", "", "")?, 404);
    fs::create_dir(second.join("e"))?;
    mount.await_metric(
        r#"boomfs_mount_request_duration_seconds_count{operation="mkdir"}"#,
        1.0,
    )?;
    env.boomfs(&["umount", "second"])?.ok()?;

    let other_lab = crate::test_env()?;
    let mut other = Up::start(&other_lab, &["--datanodes", "1"])?;
    Http::of(&mut other.process)?.await_metric("boomfs_cluster_inodes", 1.0)?;
    other.stop()?;
    let mut other = Up::start(&other_lab, &["--no-http"])?;
    other.process.stop(MINUTE)?;
    assert_eq!(other.process.stdout().len(), 1);
    up.stop()
}
