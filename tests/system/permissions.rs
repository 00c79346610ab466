//! Permission checks and set-id handling, compared with the kernel's behaviour on a local directory.

use crate::kernel::{mount_guest, mount_unseen};
use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{Mounts, Up};
use rustix::fs::{XattrFlags, getxattr, setxattr};
use std::fs;

/// S21, S34, S35.
#[test]
fn permissions_match_a_local_directory() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let top = env.path(".");
    fs::write(env.path("permissions.c"), include_str!("permissions.c"))?;
    env.sh(&top, "cc -o permissions permissions.c")?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let _unseen = mount_unseen(&env)?;
    // A synchronous mount takes no directory delegations.
    env.mountpoint("sync")?;
    let mut sync = env.start(&["mount", "sync", "--data", "data", "-o", "sync"])?;
    sync.ready(MINUTE)?;
    for (seed, mount, more) in [(1, "mnt", "2"), (2, "sync", "1"), (3, "unseen", "1 unseen")] {
        let run = |dir| env.sh(&top, &format!("./permissions {dir}/{seed} {seed} {more}"));
        let (local, mounted) = (run(".")?, run(mount)?);
        for errno in [0, 1, 13] {
            ensure!(
                local.contains(&format!("errno {errno} ")),
                "no case ends with errno {errno}"
            );
        }
        let differences: Vec<_> = local
            .lines()
            .zip(mounted.lines())
            .filter(|(a, b)| a != b)
            .collect();
        ensure!(
            local == mounted,
            "seed {seed}, local and {mount}: {differences:#?}"
        );
    }
    sync.stop(MINUTE)?;
    up.stop()
}

/// S21.
#[test]
fn namenode_checks_permissions_despite_stale_attributes() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 1, 1)?;
    let cached = mounts.add(&["-o", "attr_timeout=600"])?;
    let script = "user() { setpriv --reuid 4001 --regid 4001 --clear-groups \"$@\"; }
        mkdir -m 777 ../mount-0/d; stat -c %a d; chmod 755 ../mount-0/d; stat -c %a d
        user mkdir d/new 2>&1 | grep -o denied";
    assert_eq!(env.sh(mounts.place(cached)?, script)?, "777\n777\ndenied\n");
    mounts.stop()
}

/// S21, T7.
#[test]
fn capabilities_do_not_extend_a_restricted_certificate() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let script = "mkdir -m 755 d; touch d/f d/program; chmod 644 d/f; chmod 6777 d/program
        mkdir -m 770 team; chgrp 4002 team";
    env.sh(&up.mount, script)?;
    let mut guest = mount_guest(&env, &up, &up.boomfs(&["token", "guest"])?)?;
    let script = "c=+chown,+fowner,+dac_override,+fsetid
        user() { setpriv --reuid 4001 --regid 4001 --groups 4002 --inh-caps $c --ambient-caps $c \"$@\"; }
        for call in 'touch d/new' 'chown 4001 d/f' 'chmod 666 d/f' 'rm -f d/f'; do user $call || echo refused; done
        user touch team/new; echo x | user tee -a d/program >/dev/null";
    assert_eq!(env.sh(&env.path("guest"), script)?, "refused\n".repeat(4));
    let left = env.sh(
        &up.mount,
        "stat --cached=never -c '%n %a %u' d/*; stat -c %u team/new",
    )?;
    assert_eq!(left, "d/f 644 0\nd/program 777 0\n4001\n");
    guest.stop(MINUTE)?;
    up.stop()
}

/// S16, S42. overlayfs acts with the capabilities of its mounter, partly under the caller's ids.
#[test]
fn an_overlay_upper_layer_matches_a_local_one() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let top = env.path(".");
    let up = Up::start(&env, &["--datanodes", "1"])?;
    env.mountpoint("merged")?;
    env.disk("local", 8)?;
    let script = "mkdir -p lower/u/dir; cd lower/u; for f in a b c d e dir/f; do echo $f >$f; done; chown -R 4001:4001 .";
    env.sh(&top, script)?;
    env.sh(&top, "echo x >lower/u/program; chmod 6755 lower/u/program")?;
    // Revision 2, with CAP_NET_RAW permitted.
    let capability = [0x0200_0000_u32, 1 << 13, 0, 0, 0]
        .map(u32::to_le_bytes)
        .concat();
    let name = "security.capability";
    setxattr(
        env.path("lower/u/program"),
        name,
        &capability,
        XattrFlags::empty(),
    )?;
    let run = |layer: &str| {
        let script = format!("mkdir {layer}/upper {layer}/work
            mount -t overlay -o lowerdir=lower,upperdir={layer}/upper,workdir={layer}/work overlay merged
            cd merged/u; touch program written cut; chmod 6777 written cut
            setpriv --reuid 4001 --regid 4001 --clear-groups sh -ec '
                echo more >>a; mv a moved; rm b c d; echo new >b; ln -s b c; ln b d; chmod 600 e
                rm -r dir; mkdir dir; touch dir/g; echo x >>written; truncate -s 1 cut'
            cat moved c; ls -R; cd ../..; umount merged
            find {layer}/upper -printf '%P %y %m %U:%G\\n' | sort");
        env.sh(&top, &script)
    };
    assert_eq!(run("mnt")?, run("local")?);
    let mut copied = [0; 20];
    getxattr(up.mount.join("upper/u/program"), name, &mut copied)?;
    assert_eq!(copied.as_slice(), capability);
    up.stop()
}
