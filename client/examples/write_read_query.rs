//! Writes `/hello.txt`, reads it back and runs a query.
//!
//! ```text
//! cargo run -p boomfs-client --example write_read_query -- HOST:PORT [CERTIFICATE]
//! ```
//!
//! `boomfs up` writes a certificate to `client.pem` in its data directory. Omit it for an `--insecure` cluster.

use boomfs_client::{At, Bytes, Caller, Client, Config, CreateFile, Credentials, Ino, Io, Keys};
use std::path::Path;
use std::sync::Arc;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let namenode = args
        .next()
        .ok_or("usage: write_read_query HOST:PORT [CERTIFICATE]")?;
    let mut io = Io::real();
    if let Some(certificate) = args.next() {
        let pem = io.read_file(Path::new(&certificate)).await?;
        io = io.with_keys(Arc::new(Keys::new(&[Credentials::from_pem(&pem)?])?));
    }
    let client = Client::connect(io, Config::new(vec![namenode], "example")).await?;

    // UID and GID 0. A certificate that is bound to a user acts as that user instead.
    let caller = Caller::default();
    let at = At {
        base: Ino::ROOT,
        path: vec![b"hello.txt".to_vec()],
    };
    let file = client.create(&caller, &at, CreateFile::file(0o644)).await?;
    let writer = client.open_write(&caller, file.ino).await?;
    writer.write_at(0, Bytes::from("Hello, boomfs!\n")).await?;
    writer.close().await?;

    let reader = client.open_read(file.ino).await?;
    print!(
        "{}",
        String::from_utf8_lossy(&reader.read_at(0, 4096).await?)
    );

    let query = r#"? sizes(Path, Size) :- file(Path, _, Size), starts_with(Path, "/hello");"#;
    for row in client.query(query, 100).await?.rows {
        println!("{row}");
    }
    Ok(client.close().await?)
}
