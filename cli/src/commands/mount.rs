//! `boomfs mount`: mounts a running cluster, in the foreground or in the background.
//!
//! The process that is started is a [`supervisor`], which keeps the FUSE connection. Its child, a [`worker`], serves the
//! requests, and is replaced when it dies or on `--restart`.

mod args;
mod background;
mod channel;
mod child;
mod program;
mod restart;
mod stats;
mod supervisor;
mod worker;

pub(crate) use args::Args;

use crate::host::mountpoint;
use crate::{log, memory};
use anyhow::Context;
use tokio::runtime::Builder;

/// Runs the command. The process must not have any other thread yet.
pub(crate) fn run(args: &Args, verbose: u8) -> anyhow::Result<()> {
    if args.is_remount() {
        mountpoint::options(&args.options)?;
        let flags = mountpoint::flags(&args.options);
        return Ok(boomfs_fuse_mount::remount_flags(&args.dir, &flags)?);
    }
    if args.restart {
        return restart::request(&args.dir, args.cluster.timeout);
    }
    if args.background {
        return background::start(args, verbose);
    }
    if args.stats {
        return block_on(
            Builder::new_current_thread(),
            stats::run(&args.dir, args.json),
        );
    }
    if args.worker {
        let (slot, socket) = worker::adopt()?;
        memory::defer_huge_pages(memory::LARGE_BYTES);
        log::write_in_background();
        crate::host::raise_open_files();
        return block_on(Builder::new_multi_thread(), worker::run(args, slot, socket));
    }
    log::write_in_background();
    // Children get their parent-death signal when the thread that started them exits, so that is the main thread.
    let outcome = block_on(
        Builder::new_current_thread(),
        supervisor::run(args, verbose),
    );
    if let Err(error) = &outcome
        && args.detached
    {
        background::report_failure(error)?;
    }
    outcome
}

fn block_on(
    mut runtime: Builder,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let runtime = runtime
        .enable_all()
        .build()
        .context("cannot start threads")?;
    let outcome = runtime.block_on(work);
    // A thread blocked on a file or terminal must not delay the exit.
    runtime.shutdown_background();
    outcome
}
