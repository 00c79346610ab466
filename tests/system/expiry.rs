//! Policies that move files to the trash, with the example of docs/using/TRASH.md.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Up, eventually};

const GUIDE: &str = include_str!("../../docs/using/TRASH.md");

#[test]
fn old_files_expire_within_the_limit_of_a_run_and_can_be_restored() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--partition", "/scratch/p"])?;
    let policy = GUIDE
        .split("```overlog\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next());
    up.sh("mkdir -p scratch/d other unpacked/d; echo x >unpacked/d/f
        for f in other/old scratch/p/old scratch/read scratch/open $(seq -f scratch/d/%g 300); do echo x >$f; done; sync -f .")?;
    let expected = up.sh("find scratch -type f ! -name read -printf '/%p\n' | sort")?;
    // No test can wait for 30 days.
    let cutoff = up.sh("sleep 1.1; date +%s; sleep 1.1")?;
    let cutoff = format!("date(\"1970-01-01\") + {}s", cutoff.trim());
    let policy = policy.context("no example")?;
    ensure!(policy.contains("now() - 30d"), "{policy}");
    std::fs::write(
        env.path("scratch.olg"),
        policy.replace("now() - 30d", &cutoff),
    )?;
    up.sh("echo x >scratch/new; touch -d '40 days ago' scratch/new; mv unpacked scratch; boomfs fs cat /scratch/read")?;
    eventually(MINUTE, "the dry run", || {
        let listed =
            up.sh("boomfs policy add ../scratch.olg --dry-run | grep ^/ | cut -d: -f1 | sort")?;
        ensure!(listed == expected, "{listed}");
        Ok(())
    })?;
    let refusal = up.sh("if boomfs policy add ../scratch.olg 2>&1; then exit 1; fi")?;
    ensure!(refusal.contains("boomfs trash enable"), "{refusal}");

    up.sh("boomfs trash enable; boomfs changes enable")?;
    let typo = up.sh(
        "echo 'expire(P) :- entry(P, LastUse: T), T < now() - 6M;' >../typo.olg
        if boomfs policy add ../typo.olg 2>&1; then exit 1; fi",
    )?;
    ensure!(
        typo.contains("`6M` is a size") && typo.contains("was not installed"),
        "{typo}"
    );
    // This handle has no lease, and does not count as a read.
    let open = std::fs::File::open(up.mount.join("scratch/open"))?;
    open.sync_all()?;
    up.sh("boomfs policy add ../scratch.olg --max-files 200")?;
    let await_output = |command: &str, expected: &str| {
        eventually(MINUTE, command, || {
            let output = up.sh(command)?;
            ensure!(output.contains(expected), "{output}");
            Ok(())
        })
    };
    let first_run = "? r(E + S) :- expiry_policy(Expired: E, Skipped: S), E >= 199;";
    await_output(
        &format!("boomfs query --partition / --format csv '{first_run}'"),
        "200",
    )?;
    up.sh("boomfs policy add ../scratch.olg --max-files 60 --interval 1s")?;
    await_output(
        "find . -type f | sort | xargs echo files:",
        "files: ./other/old ./scratch/new ./scratch/open ./scratch/read ./scratch/unpacked/d/f\n",
    )?;
    await_output(
        "boomfs policy list",
        "moved 0 of at most 60 file(s) to the trash, and skipped 1",
    )?;
    drop(open);
    await_output(
        "echo files: $(ls scratch)",
        "files: d new p read unpacked\n",
    )?;
    let deleted = "? r(P) :- change(_, \"delete\", P, Client: \"policy:scratch\");";
    assert_eq!(
        up.sh(&format!(
            "boomfs query --print0 '{deleted}' | tr '\\0' '\\n' | sort"
        ))?,
        expected
    );

    up.sh("boomfs trash disable")?;
    await_output("boomfs policy list", "failed")?;
    assert_eq!(up.sh("{ boomfs policy remove scratch; boomfs trash restore /scratch/d/7; } >/dev/null; cat scratch/d/7")?, "x\n");
    up.stop()
}
