//! Mounts through `fusermount3`, which opens the FUSE device and passes it back over a socket.

use crate::mounting::flags::Flags;
use crate::mounting::options::Options;
use crate::mounting::preflight;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

pub(crate) fn mount(path: &Path, options: &Options, flags: &Flags) -> io::Result<File> {
    let helper = preflight::helper().ok_or(io::ErrorKind::NotFound)?;
    let (ours, theirs) = UnixStream::pair()?;
    let output = Command::new(helper)
        .args(["-o", &option_list(options, flags), "--"])
        .arg(path)
        .env("_FUSE_COMMFD", "0")
        .stdin(OwnedFd::from(theirs))
        .output()?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let how = RecvFlags::CMSG_CLOEXEC;
    recvmsg(&ours, &mut [IoSliceMut::new(&mut [0])], &mut ancillary, how)?;
    if let Some(RecvAncillaryMessage::ScmRights(mut passed)) = ancillary.drain().next()
        && let Some(device) = passed.next()
    {
        return Ok(device.into());
    }
    let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(match said.as_str() {
        "" => io::Error::other("fusermount3 failed without an error message"),
        _ if said.contains("user_allow_other") => {
            io::Error::new(io::ErrorKind::PermissionDenied, said)
        }
        _ => io::Error::other(said),
    })
}

fn option_list(options: &Options, flags: &Flags) -> String {
    let name = options.fs_name.replace('\\', "\\\\").replace(',', "\\,");
    let mut list = vec![format!("fsname={name},subtype=boomfs,default_permissions")];
    let words = [
        Some(if options.dev { "dev" } else { "nodev" }),
        Some(if options.suid { "suid" } else { "nosuid" }),
        Some(if options.exec { "exec" } else { "noexec" }),
        Some(if options.read_only { "ro" } else { "rw" }),
        options.sync.then_some("sync"),
        options.allow_other.then_some("allow_other"),
    ];
    list.extend(words.into_iter().flatten().map(str::to_owned));
    list.extend(flags.for_fusermount());
    list.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_in_the_source_are_escaped() {
        let options = Options {
            fs_name: "a:1,b:2".into(),
            read_only: true,
            allow_other: false,
            ..Options::default()
        };
        assert_eq!(
            option_list(&options, &Flags::default()),
            r"fsname=a:1\,b:2,subtype=boomfs,default_permissions,nodev,nosuid,exec,ro"
        );
    }
}
