//! Erasure-coded files in a mount (docs/operating/ERASURE_CODING.md).

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Up, eventually};

const OPTIONS: [&str; 8] = [
    "--datanodes",
    "6",
    "--block-size",
    "8M",
    "--partition",
    "/d/p",
    "-o",
    "allow_other",
];

fn query(up: &Up, text: &str) -> Result<String> {
    Ok(up
        .sh(&format!("boomfs query --format csv '{text}' | tail -n +2"))?
        .trim()
        .to_owned())
}

#[test]
fn coded_files_behave_like_all_others() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &OPTIONS)?;
    up.sh("head -c 13000001 /dev/urandom >../f; cp ../f d/f; cp ../f d/p/g; echo small >d/s; boomfs trash enable")?;
    let refused = up.sh("! boomfs fs setec 6+3 /d 2>&1")?;
    ensure!(refused.contains("code 6+3 needs 9 DataNodes"), "{refused}");
    let report = up.sh("boomfs fs setec --wait 4+2 /d | tail -n 1")?;
    assert_eq!(
        report,
        "4 block(s) coded, 1 replicated, 0 left to convert\n"
    );
    let stored: f64 = query(&up, "? r(sum<Length>) :- replica(_, _, _, Length);")?.parse()?;
    ensure!(stored / 26_000_002.0 < 1.55, "{stored} bytes are stored");
    assert_eq!(
        up.status()?.pointer("/erasure/codes/4+2/bytes"),
        Some(&26_000_002.into())
    );

    up.sh("boomfs fs cat /d/f | cmp - ../f; cmp d/p/g ../f; cp d/f copy; cmp copy ../f; rm copy
        boomfs snapshot create /d/p before; cp ../f ../g
        for file in d/p/g ../g; do
            printf changed | dd of=$file bs=1 seek=8388605 conv=notrunc status=none; echo end >>$file
        done
        boomfs fs cat /d/p/g | cmp - ../g; cmp d/p/.snapshot/before/g ../f
        truncate -s 9000001 d/f ../f; rm d/f; boomfs trash restore /d/f; boomfs fs cat /d/f | cmp - ../f
        boomfs datanode scrub; boomfs fsck")?;
    up.sh("boomfs fs setec --wait none /d; boomfs snapshot delete /d/p before; boomfs fs cat /d/f | cmp - ../f")?;
    eventually(MINUTE, "the deletion of all parts", || {
        ensure!(query(&up, "? r(Id) :- replica(Id), notin block(Id);")?.is_empty());
        Ok(())
    })?;
    up.sh("boomfs fsck")?;
    up.stop()
}

#[test]
fn a_user_certificate_codes_the_files_of_its_user() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &OPTIONS)?;
    let address = up.status()?.pointer("/namenodes/0/addr").cloned();
    let address = address.context("no NameNode")?;
    up.sh("mkdir -p d/p/own d/d/p/own; head -c 5M /dev/urandom >d/p/own/f; chown -R daemon d/p/own d/d")?;
    let setec = |name: &str, limits: &str| {
        up.sh(&format!(
            "token=$(boomfs token user daemon {limits} 2>/dev/null); unset BOOMFS_DATA
            XDG_CONFIG_HOME=$PWD/../{name} $BOOMFS fs --namenodes {address} --token $token \
                setec --wait 4+2 /d/p/own 2>&1 | tail -n 1"
        ))
    };
    // In the second case, queries know another directory by that path.
    for (name, limits) in [("plain", ""), ("confined", "--queries --dir /d")] {
        let refused = setec(name, limits)?;
        ensure!(refused.contains("without --wait"), "{name}: {refused}");
    }
    assert_eq!(query(&up, "? r(Ino) :- erasure_setting(Ino);")?, "");
    assert_eq!(
        setec("querying", "--queries")?,
        "1 block(s) coded, 0 replicated, 0 left to convert\n"
    );
    up.stop()
}

#[test]
fn the_policies_of_the_guides_are_accepted() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    up.sh("mkdir scratch; head -c 5M /dev/urandom >scratch/old")?;
    let guides = [
        (
            include_str!("../../docs/operating/ERASURE_CODING.md"),
            "code 6+3",
        ),
        (include_str!("../../docs/operating/DISKS.md"), "class ssd"),
    ];
    for (guide, choice) in guides {
        let policy = guide
            .split("```overlog\n")
            .nth(1)
            .and_then(|rest| rest.split("```").next());
        // No test can wait for 30 days.
        let policy = policy
            .unwrap_or_default()
            .replace("now() - 30d", "now() + 1d");
        std::fs::write(env.path("policy.olg"), policy)?;
        let effects = up.sh("boomfs policy add --dry-run ../policy.olg")?;
        ensure!(
            effects.starts_with(&format!("/scratch/old: {choice} for 5")),
            "{effects}"
        );
    }
    let refused = up.sh(
        "echo 'erasure(Ino, 1, 9) :- inode(Ino);' >../bad.olg; ! boomfs policy add ../bad.olg 2>&1",
    )?;
    ensure!(refused.contains("invalid code 1+9"), "{refused}");
    up.stop()
}

#[test]
fn a_backup_finds_the_data_of_later_conversions() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    up.sh("head -c 5000001 /dev/urandom >../f
        for name in encoded decoded recoded overwritten; do cp ../f $name; done; sync *
        boomfs fs setec --wait 2+1 /decoded /recoded /overwritten; boomfs backup ../backup
        cp ../f ../g; for file in overwritten ../g; do echo new | dd of=$file conv=notrunc,fsync status=none; done
        boomfs fs setec --wait none /decoded /recoded")?;
    eventually(MINUTE, "the deletion of all replaced data", || {
        up.sh("boomfs fs setec --wait 2+1 /encoded /recoded /overwritten")?;
        let stored = query(
            &up,
            "? r(Stripes, Replicas) :- Stripes := count<*> { stripe(_) }, Replicas := count<*> { replica(_) };",
        )?;
        ensure!(stored == "3,12", "{stored}");
        Ok(())
    })?;
    up.stop()?;
    env.script("$BOOMFS restore backup --data data --replace")?
        .ok()?;
    let up = Up::start(&env, &[])?;
    let compare = "for name in encoded decoded recoded; do boomfs fs cat /$name | cmp - ../f; done
        boomfs fs cat /overwritten | cmp - ../g";
    eventually(MINUTE, "the adoption of the parts", || up.sh("boomfs fsck"))?;
    up.sh(&format!("{compare}; boomfs restore finish --discard"))?;
    eventually(MINUTE, "the deletion of newer blocks", || {
        ensure!(query(&up, "? r(Id) :- replica(Id), notin stored_block(Id);")?.is_empty());
        up.sh("boomfs fsck --strict")
    })?;
    up.sh(compare)?;
    up.stop()
}

#[test]
fn a_restore_that_is_finished_at_once_discards_no_part() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--block-size=128KiB"])?;
    up.sh("head -c 9M /dev/urandom >../f; cp ../f f; sync f
        boomfs backup ../backup; boomfs fs setec --wait 2+1 /f")?;
    eventually(MINUTE, "the deletion of the replicas", || {
        ensure!(query(&up, "? r(Block) :- stripe(Block), replica(Block);")?.is_empty());
        Ok(())
    })?;
    up.stop()?;
    env.script("$BOOMFS restore backup --data data --replace")?
        .ok()?;
    let up = Up::start(&env, &[])?;
    let finished = eventually(MINUTE, "the end of the restore", || {
        up.sh("boomfs restore finish --discard --json")
    })?;
    let totals: serde_json::Value = serde_json::from_str(&finished)?;
    assert_eq!([&totals["newer_blocks"], &totals["missing_blocks"]], [0, 0]);
    up.sh("boomfs fs cat /f | cmp - ../f")?;
    up.stop()
}

#[test]
fn a_restore_keeps_the_rest_of_a_block_that_was_truncated_later() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    up.sh("head -c 6000001 /dev/urandom >../f
        for name in encoded decoded recoded; do cp ../f $name; done; sync *
        boomfs fs setec --wait 2+1 /decoded /recoded; boomfs backup ../backup
        boomfs fs setec --wait none /decoded /recoded; truncate -s 4500001 ../f *")?;
    eventually(MINUTE, "the truncation of the replicas", || {
        let longest = query(&up, "? r(max<Length>) :- replica(_, _, _, Length);")?;
        ensure!(longest == "4500001", "{longest}");
        Ok(())
    })?;
    eventually(MINUTE, "the deletion of all replaced data", || {
        up.sh("boomfs fs setec --wait 2+1 /encoded /recoded")?;
        let stored = query(
            &up,
            "? r(Stripes, Replicas) :- Stripes := count<*> { stripe(_) }, Replicas := count<*> { replica(_) };",
        )?;
        ensure!(stored == "2,9", "{stored}");
        Ok(())
    })?;
    up.stop()?;
    env.script("$BOOMFS restore backup --data data --replace")?
        .ok()?;
    let up = Up::start(&env, &[])?;
    eventually(MINUTE, "the end of the restore", || {
        up.sh("boomfs restore finish --discard")
    })?;
    eventually(3 * MINUTE, "the salvage", || {
        let lost = query(
            &up,
            "? r(Path, From, Bytes) :- lost_bytes(Path, From, Bytes);",
        )?;
        let mut lost = Vec::from_iter(lost.lines());
        lost.sort_unstable();
        let expected =
            ["decoded", "encoded", "recoded"].map(|name| format!("/{name},4500001,1500000"));
        ensure!(lost == expected, "{lost:?}");
        Ok(())
    })?;
    up.sh("for name in encoded decoded recoded; do boomfs fs cat /$name | cmp - ../f; done")?;
    up.stop()
}
