//! This program as an external helper of mount(8) and umount(8), which find it by its name in /sbin. The arguments are
//! translated to those of `boomfs mount --background` and `boomfs umount`.

use crate::errors::usage;
use crate::host::mountpoint;
use anyhow::Context;
use clap::{ArgAction, Parser};
use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

const MOUNT_USAGE: &str =
    "is called by mount(8); usage: mount -t boomfs HOST:PORT[,HOST:PORT..] DIR [-o OPTIONS]";
const UMOUNT_USAGE: &str = "is called by umount(8); usage: umount [-flr] DIR";

/// On a remount, mount(8) passes the complete new list of flags, starting with `ro` or `rw`, and expresses each of these
/// by omitting its opposite. It omits `dev` and `suid` too, but those are never enabled implicitly.
const OMITTED: &str = "exec,async,symfollow,nolazytime,atime,diratime";

/// mount(8) applies these itself after the helper returns.
const PROPAGATION: [&str; 4] = ["shared", "slave", "private", "unbindable"];

/// The flags of both helpers.
#[derive(Parser)]
#[command(args_override_self = true, disable_help_flag = true)]
struct HelperArgs {
    operands: Vec<OsString>,
    #[arg(short)]
    options: Vec<String>,
    #[arg(short)]
    sloppy: bool,
    #[arg(short)]
    fake_or_force: bool,
    #[arg(short)]
    lazy: bool,
    #[arg(short)]
    read_only: bool,
    #[arg(short, overrides_with = "read_only")]
    writable: bool,
    #[arg(short, action = ArgAction::Count)]
    verbose: u8,
    #[arg(short = 'N')]
    namespace: Option<String>,
    #[arg(short = 'n')]
    _no_mtab: bool,
    #[arg(short = 'c')]
    _no_canonicalize: bool,
    #[arg(short = 't')]
    _type: Option<String>,
}

/// The arguments of this process, as `boomfs` takes them. `None`: there is nothing to do.
pub(crate) fn arguments(args: Vec<OsString>) -> anyhow::Result<Option<Vec<OsString>>> {
    let name = args.first().and_then(|name| Path::new(name).file_name());
    let name = name.and_then(OsStr::to_str).unwrap_or_default();
    let (mounts, how) = match name {
        "mount.boomfs" | "mount.fuse.boomfs" | "mount.fuseblk.boomfs" => (true, MOUNT_USAGE),
        "umount.boomfs" | "umount.fuse.boomfs" | "umount.fuseblk.boomfs" => (false, UMOUNT_USAGE),
        _ if is_remount_by_mount_fuse(&args) => (true, MOUNT_USAGE),
        _ => return Ok(Some(args)),
    };
    let wrong = || usage(format!("{name} {how}"));
    let helper = HelperArgs::try_parse_from(&args).map_err(|_| wrong())?;
    let (mut out, dir) = match (mounts, helper.operands.as_slice()) {
        (true, _) if helper.fake_or_force => return Ok(None),
        (true, [source, dir]) => (helper.mount(source), dir),
        (false, [dir]) => (helper.umount(), dir),
        _ => return Err(wrong()),
    };
    out.extend((0..helper.verbose).map(|_| "-v".into()));
    out.extend(["--".into(), dir.clone()]);
    if let Some(namespace) = &helper.namespace {
        let program = std::env::current_exe().context("cannot locate the boomfs executable")?;
        let enter = match namespace.parse::<u32>() {
            Ok(pid) => format!("--mount=/proc/{pid}/ns/mnt"),
            Err(_) => format!("--mount={namespace}"),
        };
        let why = Command::new("nsenter")
            .arg(enter)
            .arg(program)
            .args(out)
            .exec();
        return Err(why).context(format!(
            "cannot run nsenter to enter mount namespace {namespace}"
        ));
    }
    out.insert(0, "boomfs".into());
    Ok(Some(out))
}

/// Without an fstab entry, mount(8) takes the type `fuse.boomfs` from the kernel and calls mount.fuse, which runs
/// `boomfs SOURCE DIR -o OPTIONS`.
fn is_remount_by_mount_fuse(args: &[OsString]) -> bool {
    let [_, source, _, flag, options] = args else {
        return false;
    };
    let words = mountpoint::split(&[options.to_string_lossy().into_owned()]);
    let is_source = source != "mount" && !source.as_encoded_bytes().starts_with(b"-");
    is_source && flag == "-o" && mountpoint::is_remount(&words)
}

impl HelperArgs {
    fn mount(&self, source: &OsStr) -> Vec<OsString> {
        let mut out: Vec<OsString> = vec!["mount".into(), "--background".into(), "--quiet".into()];
        let named = format!("fsname={}", source.display()).replace(',', "\\,");
        let mut kept = vec![named.as_str()];
        let words = mountpoint::split(&self.options);
        let is_complete = words
            .first()
            .is_some_and(|first| first == "ro" || first == "rw");
        if is_complete && mountpoint::is_remount(&words) {
            kept.push(OMITTED);
        }
        for word in words.iter().map(String::as_str) {
            match word.split_once('=') {
                None if ["insecure", "plaintext-data"].contains(&word) => {
                    out.push(format!("--{word}").into())
                }
                Some(("log" | "timeout" | "token", _)) => out.push(format!("--{word}").into()),
                Some(("http" | "http-cert" | "http-key" | "metrics-token-file", _)) => {
                    out.push(format!("--{word}").into())
                }
                None if PROPAGATION.contains(&word.strip_prefix('r').unwrap_or(word)) => {}
                _ if mountpoint::is_for_others(word) => {}
                _ if self.sloppy && !mountpoint::is_known(word) => {}
                _ => kept.push(word),
            }
        }
        kept.extend(self.read_only.then_some("ro"));
        kept.extend(self.writable.then_some("rw"));
        // The source of an existing mount can be any name.
        if !mountpoint::is_remount(&words) {
            out.extend(["--namenodes".into(), source.into()]);
        }
        out.extend(["-o".into(), kept.join(",").into()]);
        out
    }

    fn umount(&self) -> Vec<OsString> {
        let mut out = vec!["umount"];
        out.extend(self.lazy.then_some("--lazy"));
        out.extend(self.fake_or_force.then_some("--force"));
        out.extend(self.read_only.then_some("--read-only"));
        out.into_iter().map(Into::into).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translate(line: &str) -> anyhow::Result<Option<String>> {
        let args = arguments(line.split(' ').map(Into::into).collect())?;
        let text = |args: Vec<OsString>| args.join(OsStr::new(" ")).into_string().unwrap();
        Ok(args.map(text))
    }

    #[test]
    fn flags_are_parsed_as_getopt_does() {
        let line = r#"mount.boomfs -snr -onofail,what a:1 /mnt -o context="a:c1,c2",X-y="1,sync""#;
        assert_eq!(
            translate(line).unwrap().unwrap(),
            r#"boomfs mount --background --quiet --namenodes a:1 -o fsname=a:1,context="a:c1,c2",ro -- /mnt"#
        );
        assert_eq!(
            translate("umount.fuse.boomfs /mnt -nlf -t fuse.boomfs")
                .unwrap()
                .unwrap(),
            "boomfs umount --lazy --force -- /mnt"
        );
    }

    #[test]
    fn remount_by_mount_fuse_is_distinguished_from_a_subcommand() {
        assert_eq!(
            translate("boomfs backup /mnt -o ro,remount")
                .unwrap()
                .unwrap(),
            format!(
                "boomfs mount --background --quiet -o fsname=backup,{OMITTED},ro,remount -- /mnt"
            )
        );
        for line in ["boomfs mount /mnt -o remount,ro", "boomfs mont /mnt -o ro"] {
            assert_eq!(translate(line).unwrap().unwrap(), line);
        }
    }

    #[test]
    fn mount_helper_arguments_are_translated() {
        let line = "/sbin/mount.boomfs a:1,b:2 /mnt -n -o rw,noauto,x-systemd.automount,log=/l,ro";
        assert_eq!(
            translate(line).unwrap().unwrap(),
            "boomfs mount --background --quiet --log=/l --namenodes a:1,b:2 -o fsname=a:1\\,b:2,rw,ro -- /mnt"
        );
        assert_eq!(translate("mount.boomfs -f a:1 /mnt").unwrap(), None);
        assert_eq!(
            translate("boomfs status").unwrap().unwrap(),
            "boomfs status"
        );
        for wrong in ["mount.boomfs a:1", "mount.boomfs a:1 /mnt -o"] {
            assert!(translate(wrong).is_err());
        }
    }
}
