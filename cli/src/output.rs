//! Writing to stdout.

pub(crate) use boomfs_cli_support::text::{plain, short_size, size, time};

use crate::log::{self, note};
use anyhow::Context;
use comfy_table::{Table, presets};
use std::io::{ErrorKind, Write};
use std::os::fd::AsFd;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;

/// Prints a line and flushes it. A closed pipe is not an error.
pub(crate) fn line(text: &str) -> anyhow::Result<()> {
    let mut bytes = text.as_bytes().to_vec();
    bytes.push(b'\n');
    raw(&bytes)
}

/// Prints the `ready` line of a server and notifies systemd. The server keeps running if either fails.
pub(crate) fn ready(text: &str) {
    log::flush();
    if let Err(why) = line(text) {
        note!("boomfs: {why:#}; {text}");
    }
    if let Err(why) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!("cannot send the readiness notification to NOTIFY_SOCKET: {why}");
    }
}

/// Prints bytes and flushes them. A closed pipe is not an error.
pub(crate) fn raw(bytes: &[u8]) -> anyhow::Result<()> {
    to_reader(bytes).map(drop)
}

/// Like [`raw`], but returns false if the pipe is closed.
pub(crate) fn to_reader(bytes: &[u8]) -> anyhow::Result<bool> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(why) if why.kind() == ErrorKind::BrokenPipe => Ok(false),
        written => written.context("cannot write to stdout").map(|()| true),
    }
}

/// Prints a value as one line of JSON.
pub(crate) fn json(value: &serde_json::Value) -> anyhow::Result<()> {
    line(&value.to_string())
}

/// Quotes text for a POSIX shell.
pub(crate) fn shell_quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// An empty table with a header.
pub(crate) fn table<S: AsRef<str>>(head: &[S]) -> Table {
    let mut table = Table::new();
    table
        .load_style(presets::UTF8_FULL_CONDENSED)
        .set_header(head.iter().map(|name| plain(name.as_ref())));
    table
}

/// Completes when stdout is a pipe whose reader has exited, which an idle subscription would not notice otherwise.
pub(crate) async fn reader_gone() {
    // The checked constructor would make stdout nonblocking. Nothing is written through this handle.
    let duplicate = std::io::stdout().as_fd().try_clone_to_owned();
    if let Ok(stdout) = duplicate.and_then(Sender::from_owned_fd_unchecked)
        && stdout.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    std::future::pending().await
}
