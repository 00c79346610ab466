//! Who asks: the identity that goes with a command.

use crate::procfs::groups_of;
use boomfs_client::Caller;
use fuser::Request;

/// The user and group that own nothing.
const NOBODY: u32 = 65534;

/// The process behind a request. FUSE names its user and group; the other groups are read from `/proc`.
/// The superuser passes all checks without them.
pub(crate) fn of(request: &Request) -> Caller {
    // Only an idmapped mount has no caller, and this is none.
    let uid = request.uid().unwrap_or(NOBODY);
    let groups = if uid == 0 {
        Vec::new()
    } else {
        groups_of(request.pid())
    };
    Caller {
        uid,
        gid: request.gid().unwrap_or(NOBODY),
        groups,
    }
}
