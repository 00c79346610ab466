//! Generic mount options, compared with what the kernel shows for a tmpfs that is given the same ones.

use crate::kernel::mount_unseen_with;
use crate::test_env;
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Mounts, TestEnv, Up};
use std::collections::BTreeSet;
use std::fs;

fn flags(env: &TestEnv, dir: &str) -> Result<BTreeSet<String>> {
    let shown = env
        .script(&format!("findmnt -no OPTIONS $PWD/{dir}"))?
        .ok()?;
    let specific = ["default_permissions", "allow_other", "inode64", "seclabel"];
    let generic = shown
        .trim()
        .split(',')
        .filter(|word| !word.contains('=') && !specific.contains(word));
    Ok(generic.map(str::to_owned).collect())
}

#[test]
fn a_remount_changes_only_the_flags_it_names() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let first = "ro,noexec,nosuid,nodev,dirsync,nosymfollow,lazytime,noatime";
    let up = Up::start(&env, &["--datanodes", "1", "-o", first])?;
    env.mountpoint("local")?;
    env.script(&format!("mount -t tmpfs -o {first} local local"))?
        .ok()?;
    for change in [
        "defaults",
        "sync",
        "rw,suid",
        "nodiratime",
        "exec,dev",
        "async,nolazytime",
        "symfollow,ro",
    ] {
        let both =
            format!("mount -o remount,{change} $PWD/local; $BOOMFS mount -o remount,{change} mnt");
        env.script(&both)?.ok()?;
        assert_eq!(flags(&env, "mnt")?, flags(&env, "local")?, "{change}");
    }
    up.stop()
}

#[test]
fn mount_8_passes_generic_options_to_the_helper() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "--insecure"])?;
    let status = up.status()?;
    let addr = status["namenodes"][0]["addr"]
        .as_str()
        .context("no address")?;
    env.mountpoint("other")?;
    let options = "insecure,noexec,lazytime,dirsync,nosymfollow,iversion,mand,silent,default_permissions,timeout=50";
    env.script(&format!("mkdir sbin; ln -s $BOOMFS sbin/mount.boomfs; echo {addr} $PWD/other boomfs {options} >fstab"))?.ok()?;
    let shown = |words: &str| words.split(',').map(str::to_owned).collect::<BTreeSet<_>>();
    let always = "nosuid,nodev,relatime,lazytime,dirsync,nosymfollow";

    // The helper is installed in a private mount namespace.
    let inside = "mount -n --bind sbin /sbin; trap \"umount -nl other\" EXIT
        if mount -nT fstab -o unknown $PWD/other; then exit 1; fi
        mount -snT fstab -o unknown,timeout=60 $PWD/other; findmnt -no OPTIONS $PWD/other
        mount -anT fstab
        mount -nT fstab -o remount,exec,ro $PWD/other; findmnt -no OPTIONS $PWD/other";
    let said = env
        .script(&format!("unshare -m sh -euc '{inside}'"))?
        .ok()?;
    let (mounted, remounted) = said.trim().split_once('\n').context("no remount")?;
    ensure!(
        shown(mounted).is_superset(&shown(&format!("rw,noexec,{always}"))),
        "{said}"
    );
    ensure!(
        shown(remounted).is_superset(&shown(&format!("ro,{always}"))),
        "{said}"
    );
    ensure!(!remounted.contains("noexec"), "{said}");

    // With -N the mount appears in this namespace, not in the helper's.
    let helper = format!("sbin/mount.boomfs {addr} $PWD/other");
    let here = format!("/proc/{}/ns/mnt", std::process::id());
    let script =
        format!("unshare -m {helper} -N {here} -o {options},user=alice; {helper} -o remount,ro");
    env.script(&script)?.ok()?;
    assert_eq!(flags(&env, "other")?, shown(&format!("ro,noexec,{always}")));

    // Without an fstab entry, mount.fuse runs the program under its own name, with the flags that the kernel shows.
    let direct = format!("$BOOMFS boomfs $PWD/other -o rw,remount,{always},user_id=0,allow_other");
    env.script(&direct)?.ok()?;
    assert_eq!(flags(&env, "other")?, shown(&format!("rw,{always}")));
    env.boomfs(&["umount", "other"])?.ok()?;
    up.stop()
}

/// S28.
#[test]
fn a_hard_mount_waits_beyond_its_timeout_and_its_callers_can_be_killed() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 1, 1)?;
    mounts.add(&["--timeout", "2", "-o", "hard"])?;
    let servers = Vec::from_iter(mounts.cluster.pids().iter().map(u32::to_string)).join(" ");
    let script = format!(
        "echo old >mount-0/read; exec 7>mount-2/log 8<mount-2/read; kill -STOP {servers}; sleep 1
        (echo new >&7; sync mount-2/log; cat <&8) & waiting=$!
        timeout 6 mkdir mount-2/d || echo $?
        kill -CONT {servers}; wait $waiting; cat mount-0/log"
    );
    assert_eq!(env.sh(&env.path("."), &script)?, "124\nold\nnew\n");
    mounts.stop()
}

/// S28. The mount cannot see that the signal is fatal.
#[test]
#[ignore = "runs in `.ci/long system`"]
fn a_caller_outside_the_pid_namespace_of_a_hard_mount_can_be_killed() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let _unseen = mount_unseen_with(&env, &["-o", "hard,attr_timeout=600"])?;
    let script = format!(
        "touch mnt/f; stat unseen/f >/dev/null; kill -STOP {0}; sleep 1
        for call in 'stat unseen/g' 'chmod 600 unseen/f'; do timeout 2 $call || echo $?; done
        kill -CONT {0}; ls unseen",
        up.process.pid()
    );
    assert_eq!(env.sh(&env.path("."), &script)?, "124\n124\nf\n");
    up.stop()
}

/// S26. A kernel that does not forward the call must make a mount with the option `syncfs` fail.
#[test]
fn after_syncfs_open_and_closed_files_survive_a_crash() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    match Up::start(&env, &["--datanodes", "1", "-o", "syncfs"]) {
        Err(error) if fs::read_to_string("/proc/sys/kernel/osrelease")?.as_str() < "7" => {
            ensure!(format!("{error:#}").contains("does not forward"), error);
            return Ok(());
        }
        up => up?.stop()?,
    }
    let up = Up::start(&env, &[])?;
    let script = format!(
        "python3 -c 'import ctypes, os
log = os.open(\"log\", os.O_CREAT | os.O_WRONLY); os.mkdir(\"d\")
for n in range(50): open(f\"d/{{n}}\", \"w\").write(\"x\")
os.write(log, b\"open\"); assert ctypes.CDLL(None).syncfs(log) == 0; os.kill({}, 9)'",
        up.process.pid()
    );
    env.sh(&up.mount, &script)?;
    up.kill()?;
    let up = Up::start(&env, &[])?;
    assert_eq!(
        env.sh(&up.mount, "cat log d/*")?,
        format!("open{}", "x".repeat(50))
    );
    up.stop()
}

#[test]
fn syncfs_is_refused_if_it_cannot_be_guaranteed() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    env.mountpoint("other")?;
    let no_losetup = "mount --bind /bin/false /sbin/losetup";
    for (setup, option, reason) in [
        ("true", "ro", "read-only"),
        (no_losetup, "rw", "losetup failed"),
    ] {
        let script = format!(
            "unshare --mount sh -euc '{setup}
            $BOOMFS mount other --data data -o syncfs,{option} 2>&1 || ! mountpoint -q other'"
        );
        let said = env.script(&script)?.ok()?;
        ensure!(
            said.contains(reason) && said.contains("omit the option"),
            said
        );
    }
    for (setup, option) in [(no_losetup, "rw"), ("true", "nosyncfs")] {
        let script = format!(
            "unshare --mount sh -euc '{setup}
            $BOOMFS mount other --data data --background --quiet -o {option} 2>&1
            findmnt -no FSTYPE $PWD/other; $BOOMFS umount other'"
        );
        assert_eq!(env.script(&script)?.ok()?, "fuse.boomfs\n");
    }
    up.stop()
}
