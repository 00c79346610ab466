//! Extended attributes and POSIX ACLs across two mounts.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Mounts, eventually};
use rustix::fs::{XattrFlags, getxattr, listxattr, removexattr, setxattr};
use rustix::io::Errno;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

const ACCESS: &str = "system.posix_acl_access";
/// A user who owns nothing.
const USER: u32 = 4711;
const DEFAULT: &str = "system.posix_acl_default";

/// The Linux encoding of the ACL `u::rwx, u:id:bits, g::r-x, m::rwx, o::---`.
fn list_for(id: u32, bits: u8) -> Vec<u8> {
    let entry = |tag: u8, bits: u8, id: u32| [&[tag, 0, bits, 0][..], &id.to_le_bytes()].concat();
    [
        vec![2, 0, 0, 0],
        entry(1, 7, u32::MAX),
        entry(2, bits, id),
        entry(4, 5, u32::MAX),
        entry(16, 7, u32::MAX),
        entry(32, 0, u32::MAX),
    ]
    .concat()
}

fn get(path: &Path, name: &str) -> Result<Vec<u8>, Errno> {
    let mut value = vec![0; 1 << 16];
    let length = getxattr(path, name, &mut value)?;
    value.truncate(length);
    Ok(value)
}

/// Runs a shell as a user who owns nothing here.
fn runs(uid: u32, script: &str, path: &Path) -> Result<bool> {
    let mut shell = Command::new("sh");
    shell.args(["-c", script, "sh"]).arg(path);
    let ran = shell.uid(uid).gid(uid).stderr(std::process::Stdio::null());
    Ok(ran.status().context("sh")?.success())
}

/// Makes a path's ancestors searchable by other users.
fn let_in(path: &Path) -> Result<()> {
    let above = path.ancestors().skip(1);
    for directory in above.take_while(|directory| directory.parent().is_some()) {
        let mode = fs::metadata(directory)?.mode();
        if mode & 0o011 != 0o011 {
            fs::set_permissions(directory, Permissions::from_mode(mode | 0o011))?;
        }
    }
    Ok(())
}

/// S35.
#[test]
fn attributes_are_the_same_on_all_mounts() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [dir, dir_there] = mounts.files("d");
    fs::create_dir(&dir)?;
    let (here, there) = (dir.join("f"), dir_there.join("f"));
    fs::write(&here, "x")?;
    let large = vec![0xff; 60_000];
    setxattr(&here, "user.large", &large, XattrFlags::CREATE)?;
    setxattr(&here, "trusted.a", b"1", XattrFlags::empty())?;
    ensure!(get(&there, "user.large")? == large);
    ensure!(getxattr(&there, "user.large", &mut [0; 9][..]) == Err(Errno::RANGE));
    let again = setxattr(&there, "user.large", b"", XattrFlags::CREATE);
    ensure!(again == Err(Errno::EXIST), "{again:?}");
    let mut names = vec![0; 1000];
    let length = listxattr(&there, &mut names)?;
    names.truncate(length);
    ensure!(names == b"trusted.a\0user.large\0", "{names:?}");
    removexattr(&there, "user.large")?;
    ensure!(removexattr(&there, "user.large") == Err(Errno::NODATA));
    ensure!(get(&here, "user.none") == Err(Errno::NODATA));
    mounts.stop()
}

/// S21, S34.
#[test]
fn acls_grant_access_to_named_entries() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("d");
    fs::create_dir(&here)?;
    fs::set_permissions(&here, Permissions::from_mode(0o700))?;
    let_in(&here)?;
    let makes = "umask 077; echo x > \"$1\"/f$$ && mkdir \"$1\"/d$$";
    ensure!(!runs(USER, makes, &here)?, "the directory is closed");
    for name in [ACCESS, DEFAULT] {
        setxattr(&here, name, &list_for(USER, 7), XattrFlags::empty())?;
    }
    ensure!(fs::metadata(&here)?.mode() & 0o777 == 0o770);
    ensure!(runs(USER, makes, &here)?, "he is named in the list");
    ensure!(runs(USER, makes, &there)?, "on the other mount, too");
    ensure!(!runs(USER + 1, makes, &there)?, "and nobody else is");
    for entry in fs::read_dir(&there)? {
        // The default ACL replaces the umask.
        let path = entry?.path();
        let mode = fs::metadata(&path)?.mode();
        let (wanted, inherits) = if path.is_dir() {
            (0o770, true)
        } else {
            (0o660, false)
        };
        ensure!(mode & 0o777 == wanted, "{}: {mode:o}", path.display());
        ensure!(get(&path, DEFAULT).is_ok() == inherits);
    }
    removexattr(&here, ACCESS)?;
    // The kernel may cache the old ACL for a second.
    eventually(MINUTE, "the end of the list", || {
        ensure!(get(&there, ACCESS) == Err(Errno::NODATA));
        Ok(())
    })?;
    mounts.stop()
}

/// S21, S35.
#[test]
fn write_clears_setuid_and_file_capabilities() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, _] = mounts.files("f");
    fs::write(&here, "x")?;
    for name in ["security.capability", "user.a"] {
        // `cap_net_raw+ep`, as `setcap` writes it.
        let value = [1, 0, 0, 2, 0, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        setxattr(&here, name, &value, XattrFlags::empty())?;
    }
    let mut file = fs::OpenOptions::new().append(true).open(&here)?;
    std::io::Write::write_all(&mut file, b"y")?;
    ensure!(get(&here, "security.capability") == Err(Errno::NODATA));
    ensure!(get(&here, "user.a").is_ok());
    let_in(&here)?;
    for script in ["echo z >> \"$1\"", ": > \"$1\"", "truncate -s 9 \"$1\""] {
        fs::set_permissions(&here, Permissions::from_mode(0o6777))?;
        std::io::Write::write_all(&mut file, b"y")?;
        ensure!(fs::metadata(&here)?.mode() & 0o7777 == 0o6777, "root may");
        ensure!(runs(USER, script, &here)?, "{script}");
        let mode = fs::metadata(&here)?.mode() & 0o7777;
        ensure!(mode == 0o777, "{script}: {mode:o}");
    }
    mounts.stop()
}
