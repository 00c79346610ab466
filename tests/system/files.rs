//! File operations on a mount, and their persistence across a restart.

use crate::test_env;
use anyhow::{Result, ensure};
use boomfs_tests::Up;
use rustix::io::Errno;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

/// A mix of common operations.
const WORK: &str = "
    mkdir -p a/b
    printf 'hello\\n' > a/b/file
    printf 'more\\n' >> a/b/file
    head -c 300000 /dev/urandom > a/big
    printf 'XYZ' | dd of=a/big bs=1 seek=150000 conv=notrunc status=none
    truncate -s 200000 a/big
    truncate -s 1000000 a/sparse
    printf 'end' >> a/sparse
    mv a/b/file a/b/renamed
    mv a/b a/moved
    ln -s moved/renamed a/link
    ln a/moved/renamed a/hard
    chmod 640 a/hard
    chown 12:34 a/big
    touch -d '2001-02-03 04:05:06.789 UTC' a/sparse
    printf 'gone' > a/gone
    rm a/gone
    mkfifo a/pipe
    mkdir a/empty
    rmdir a/empty
    sync
";

/// Prints the resulting state.
const SHOW: &str = "
    find . -mindepth 1 | sort
    stat -c '%n %F %a %u:%g %s %h' a/moved/renamed a/big a/sparse a/hard a/pipe
    stat -c '%Y' a/sparse
    readlink a/link
    cat a/link
    sha256sum a/big a/sparse
    dd if=a/big bs=1 skip=150000 count=3 status=none
";

#[test]
fn file_operations_survive_a_restart() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    env.sh(&up.mount, WORK)?;
    let before = env.sh(&up.mount, SHOW)?;
    let lines: Vec<&str> = before.lines().collect();
    assert_eq!(
        lines.iter().take(8).copied().collect::<Vec<_>>(),
        [
            "./a",
            "./a/big",
            "./a/hard",
            "./a/link",
            "./a/moved",
            "./a/moved/renamed",
            "./a/pipe",
            "./a/sparse"
        ]
    );
    assert_eq!(
        lines.iter().skip(8).take(9).copied().collect::<Vec<_>>(),
        [
            "a/moved/renamed regular file 640 0:0 11 2",
            "a/big regular file 644 12:34 200000 1",
            "a/sparse regular file 644 0:0 1000003 1",
            "a/hard regular file 640 0:0 11 2",
            "a/pipe fifo 644 0:0 0 1",
            "981173106",
            "moved/renamed",
            "hello",
            "more",
        ]
    );
    assert_eq!(lines.last(), Some(&"XYZ"));
    up.stop()?;
    let up = Up::start(&env, &[])?;
    assert_eq!(env.sh(&up.mount, SHOW)?, before);
    up.stop()
}

/// S17.
#[test]
fn a_file_that_is_deleted_while_open_can_still_be_read_and_written() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let said = env.sh(
        &up.mount,
        "exec 3<>f; printf first >&3; rm f; printf second >&3; cat /proc/self/fd/3; ls",
    )?;
    assert_eq!(said, "firstsecond");
    up.stop()
}

/// S19.
#[test]
fn errnos_match_a_local_filesystem() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let script = "
        long=$(printf 'x%.0s' $(seq 256))
        mkdir -p d/e; : > f; ln -s loop loop
        for command in 'touch '$long 'rmdir d' 'mkdir d' 'cat loop' 'mv d d/e/f' 'cat f/x' 'ln d h' 'rmdir f' 'mv d f' 'mv -T f d'; do
            $command 2>&1 && echo 'no error' || true
        done
    ";
    let said = env.sh(&up.mount, script)?;
    let errors: Vec<&str> = said
        .lines()
        .filter_map(|line| line.rsplit(": ").next())
        .collect();
    assert_eq!(
        errors,
        [
            "File name too long",
            "Directory not empty",
            "File exists",
            "Too many levels of symbolic links",
            "cannot move 'd' to a subdirectory of itself, 'd/e/f'",
            "Not a directory",
            "hard link not allowed for directory",
            "Not a directory",
            "cannot overwrite non-directory 'f' with directory 'd'",
            "cannot overwrite directory 'd' with non-directory",
        ]
    );
    up.stop()
}

/// S38.
#[test]
fn directory_quota_is_enforced() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "--block-size", "1MiB"])?;
    // The mount holds a delegation for the new directory.
    env.sh(&up.mount, "mkdir -p work/old; echo old >work/old/file")?;
    let quota = ["quota", "/work", "--max-files", "8", "--max-bytes", "3M"];
    up.boomfs(&quota)?;
    let script = "cd work; for n in 1 2 3 4 5 6 7 8; do mkdir $n || break; done 2>&1 | grep -o quota; ls | wc -l; \
        rmdir 4 5; echo new >old/file; dd if=/dev/zero of=big bs=1M count=9 2>&1 | grep -o quota | head -n 1; \
        head -c $((3145724 - $(stat -c %s big))) /dev/zero >>big; stat -c %s big; \
        cp old/file more 2>&1 | grep -o quota; rm big; echo more >more && cat more old/file; \
        echo far >../far; mv ../far . && cat far && ls ..";
    let said = env.sh(&up.mount, script)?;
    let right = "quota\n6\nquota\n3145724\nquota\nmore\nnew\nfar\nwork\n";
    ensure!(said == right, "{said}");
    let shown = up.boomfs(&["quota", "--json"])?;
    ensure!(shown.contains(r#""files":8,"#), "{shown}");
    // An omitted limit stays unchanged.
    let now = up.boomfs(&["quota", "/work", "--max-bytes", "4M"])?;
    ensure!(now == "/work: files: 8, bytes: 4.0 MiB\n", "{now}");
    let now = up.boomfs(&["quota", "/work", "--max-files", "0"])?;
    ensure!(now == "/work: files: unlimited, bytes: 4.0 MiB\n", "{now}");
    up.boomfs(&["quota", "/work", "--none"])?;
    env.sh(&up.mount, "mkdir work/9 && mv work/far .")?;
    up.stop()
}

/// S11, S38.
#[test]
fn the_data_of_a_refused_write_is_never_returned() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "--block-size", "1MiB"])?;
    env.sh(&up.mount, "mkdir work")?;
    up.boomfs(&["quota", "/work", "--max-bytes", "1M"])?;
    env.sh(&up.mount, "head -c 1M /dev/zero >work/full")?;
    let path = up.mount.join("work/lost");
    let file = File::create(&path)?;
    // The length must not depend on the failing write.
    file.set_len(2 << 20)?;
    let written = file.write_all_at(&[1; 8_192], 1 << 20);
    let refused = written.map_err(|error| Errno::from_io_error(&error));
    ensure!(refused == Err(Some(Errno::DQUOT)), "{refused:?}");
    file.sync_all()?;
    drop(file);
    let read = fs::read(&path)?;
    ensure!(read.len() == 2 << 20, "{} bytes", read.len());
    ensure!(read.iter().all(|byte| *byte == 0), "the lost bytes");
    up.stop()
}
