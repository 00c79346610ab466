//! `boomfs umount`: unmounts a live or dead mount.

use crate::host::mountpoint;
use crate::log::note;
use boomfs_fuse_mount::{Error, remount_flags, unmount, unmount_force, unmount_lazy};
use rustix::io::Errno;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Mount point
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Detach the mount immediately, even if it is in use
    #[arg(short, long)]
    lazy: bool,
    /// Abort the requests of a mount that hangs, and do not wait for closed files to be stored
    #[arg(short, long)]
    force: bool,
    /// If the mount is in use, remount it read-only instead
    #[arg(short, long)]
    read_only: bool,
}

/// Unmounts the filesystem.
pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let dir = &args.dir;
    let is_dead = || {
        matches!(
            rustix::fs::statfs(dir),
            Err(Errno::NOTCONN | Errno::CONNABORTED)
        )
    };
    let result = match (args.force, args.lazy) {
        (true, lazy) => unmount_force(dir, lazy),
        (false, true) => unmount_lazy(dir),
        (false, false) => unmount(dir),
    };
    Ok(match result {
        // A mount whose process is gone is of no use to the programs that keep it busy.
        Err(Error::InUse(_)) if is_dead() => unmount_lazy(dir),
        Err(Error::InUse(_)) if args.read_only => {
            note!(
                "boomfs: {} is in use; remounting it read-only",
                dir.display()
            );
            remount_flags(dir, &mountpoint::flags(&["ro".to_owned()]))
        }
        result => result,
    }?)
}
