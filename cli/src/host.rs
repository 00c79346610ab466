//! This machine and this process: identity, users, signals, mount points and journals.

pub(crate) mod journals;
pub(crate) mod mountpoint;
mod owner;
mod signals;
pub(crate) mod users;

pub(crate) use owner::Owner;
pub(crate) use signals::Signals;

use anyhow::Context;
use boomfs_client::Caller;
use rustix::process::{Resource, Rlimit, getegid, geteuid, getgroups, getrlimit, setrlimit};

/// The name of this machine.
pub(crate) fn name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().to_owned()
}

/// The user and groups of this process.
pub(crate) fn caller() -> anyhow::Result<Caller> {
    let groups = getgroups().context("cannot read the groups of this process")?;
    Ok(Caller {
        uid: geteuid().as_raw(),
        gid: getegid().as_raw(),
        groups: groups
            .into_iter()
            .map(rustix::process::Gid::as_raw)
            .collect(),
    })
}

/// Raises the soft limit on open files to the hard limit. Servers need more than the usual 1,024 for their connections.
pub(crate) fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    if let Err(why) = setrlimit(Resource::Nofile, raised) {
        tracing::debug!(?limit, "cannot raise the limit on open files: {why}");
    }
}
