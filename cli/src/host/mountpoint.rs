//! Mount points and mount options, for `up` and `mount`.

use crate::errors::usage;
use crate::log::note;
use anyhow::Context;
use boomfs_client::Client;
use boomfs_fuse_mount::{Flags, Options};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The options of `-o`, for error messages.
const KNOWN: &str = "ro, rw, sync, async, dev, nodev, suid, nosuid, exec, noexec and the other generic options of mount(8), remount, hard, soft, syncfs, nosyncfs, delegate=new, delegate=all, allow_other, noallow_other, attr_timeout=SECONDS, readahead_kb=N, threads=N, fsname=NAME, journal=DIR";

/// Options that mount(8) interprets itself. It passes the flags that they imply separately.
const FOR_OTHERS: [&str; 16] = [
    "defaults", "auto", "noauto", "user", "nouser", "users", "nousers", "owner", "noowner",
    "group", "nogroup", "nofail", "_netdev", "comment", "helper", "uhelper",
];

/// Options that always hold, or that mean nothing for a FUSE filesystem.
const WITHOUT_EFFECT: [&str; 11] = [
    "default_permissions",
    "acl",
    "user_xattr",
    "nonempty",
    "seclabel",
    "iversion",
    "noiversion",
    "mand",
    "nomand",
    "silent",
    "loud",
];

/// The option that changes an existing mount.
const REMOUNT: &str = "remount";

/// Timeout of the first access to a new mount.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a hard mount waits for the cluster after it was unmounted. Others wait that much longer than their timeout.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks the mount point, which may hold a dead mount, and creates it if only its last component is missing.
pub(crate) fn prepare(path: &Path) -> anyhow::Result<PathBuf> {
    let missing =
        std::fs::symlink_metadata(path).is_err_and(|why| why.kind() == ErrorKind::NotFound);
    let has_parent = path
        .parent()
        .is_some_and(|parent| parent.as_os_str().is_empty() || parent.is_dir());
    if missing && has_parent {
        std::fs::create_dir(path)
            .with_context(|| format!("cannot create mount point {}", path.display()))?;
        note!("boomfs: created mount point {}", path.display());
    }
    Ok(boomfs_fuse_mount::check_mountpoint(path)?)
}

/// Whether the arguments of `-o` include `remount`.
pub(crate) fn is_remount(words: &[String]) -> bool {
    split(words).iter().any(|word| word == REMOUNT)
}

/// Checks that the root of a new mount can be opened through the kernel.
pub(crate) async fn probe(path: &Path) -> anyhow::Result<()> {
    let place = path.to_owned();
    // On a separate thread, which is abandoned if the call hangs.
    let looking = tokio::task::spawn_blocking(move || std::fs::read_dir(place).map(|_| ()));
    match tokio::time::timeout(PROBE_TIMEOUT, looking).await {
        Ok(Ok(result)) => result.with_context(|| {
            format!(
                "mounted {}, but cannot open its root directory",
                path.display()
            )
        }),
        Ok(Err(why)) => Err(why).context("cannot check the new mount"),
        Err(_) => anyhow::bail!(
            "mounted {}, but it did not respond within {} s",
            path.display(),
            PROBE_TIMEOUT.as_secs()
        ),
    }
}

/// Closes the client of a mount that has ended. It always gives up eventually, so that the process exits.
pub(crate) async fn close(client: &Client) -> anyhow::Result<()> {
    let limit = match client.io().1 {
        Duration::MAX => CLOSE_TIMEOUT,
        soft => soft.saturating_add(CLOSE_TIMEOUT),
    };
    let closed = tokio::time::timeout(limit, client.close()).await;
    Ok(closed.ok().context(
        "cannot close the session: the cluster does not respond; the next mount stores what the journal holds",
    )??)
}

/// The directory that `-o journal=DIR` names.
pub(crate) fn journal_root(lists: &[String]) -> Option<PathBuf> {
    let words = split(lists);
    let named = words
        .iter()
        .rev()
        .find_map(|word| word.strip_prefix("journal="));
    named.map(|dir| dir.replace("\\,", ",").into())
}

/// Splits the arguments of `-o` at commas, except after a backslash or between double quotes.
pub(crate) fn split(lists: &[String]) -> Vec<String> {
    let mut words = Vec::new();
    for list in lists {
        let paired = list.matches('"').count().is_multiple_of(2);
        let (mut quoted, mut previous) = (false, ',');
        let parts = list.split(|c| {
            quoted ^= paired && c == '"';
            std::mem::replace(&mut previous, c) != '\\' && c == ',' && !quoted
        });
        words.extend(parts.filter(|word| !word.is_empty()).map(str::to_owned));
    }
    words
}

/// Whether an option is addressed to mount(8) or to another program that reads /etc/fstab.
pub(crate) fn is_for_others(word: &str) -> bool {
    let name = word.split('=').next().unwrap_or(word);
    FOR_OTHERS.contains(&name) || name.starts_with("x-") || name.starts_with("X-")
}

/// Whether [`options`] accepts a word.
pub(crate) fn is_known(word: &str) -> bool {
    set(&mut Options::default(), word).is_some()
}

/// The generic options among the arguments of `-o`.
pub(crate) fn flags(lists: &[String]) -> Flags {
    let mut flags = Flags::default();
    for word in split(lists) {
        flags.add(&word);
    }
    flags
}

/// Parses the arguments of `-o`.
pub(crate) fn options(lists: &[String]) -> anyhow::Result<Options> {
    let mut options = Options::default();
    for word in split(lists) {
        let wrong = || {
            usage(format!(
                "mount option {word} is unknown or has an invalid value; supported options: {KNOWN}"
            ))
        };
        set(&mut options, &word).ok_or_else(wrong)?;
    }
    options.apply(&flags(lists));
    Ok(options)
}

/// Applies one option; `None` if it is invalid.
fn set(options: &mut Options, word: &str) -> Option<()> {
    match word.split_once('=') {
        None if word == "allow_other" => options.allow_other = true,
        None if word == "noallow_other" => options.allow_other = false,
        Some(("attr_timeout", value)) => {
            options.attr_timeout = Duration::try_from_secs_f64(value.parse().ok()?).ok()?
        }
        Some(("readahead_kb", value)) => options.readahead_kb = value.parse().ok()?,
        Some(("threads", value)) => {
            options.n_threads = value.parse().ok().filter(|n| (1..=64).contains(n))?
        }
        Some(("fsname", value)) if !value.is_empty() => options.fs_name = value.replace("\\,", ","),
        Some(("journal", value)) if !value.is_empty() => {}
        // The kernel lists these, and mount(8) passes them back on a remount.
        Some(("user_id" | "group_id" | "blksize", _)) => {}
        None if word == REMOUNT || WITHOUT_EFFECT.contains(&word) => {}
        _ if is_for_others(word) || Flags::default().add(word) => {}
        _ => return None,
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_options_are_split_at_commas() {
        let words = ["ro,sync,allow_other", "attr_timeout=0.5,threads=3"];
        let options = options(&words.map(str::to_owned)).unwrap();
        assert!(options.read_only && options.sync && options.allow_other);
        assert_eq!(options.attr_timeout, Duration::from_millis(500));
        assert_eq!(options.n_threads, 3);
        let options = super::options(&["fsname=a\\,b,ro".into()]).unwrap();
        assert!(options.read_only && options.fs_name == "a,b");
    }

    #[test]
    fn unknown_options_are_named() {
        for wrong in [
            "fast",
            "ro=1",
            "threads=0",
            "threads=x",
            "attr_timeout=-1",
            "fsname=",
            "delegate=some",
        ] {
            let error = options(&[wrong.into()]).unwrap_err().to_string();
            assert!(
                error.starts_with(&format!("mount option {wrong} is unknown")),
                "{error}"
            );
        }
    }
}
