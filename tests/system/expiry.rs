//! Policies that move files to the trash, with the example of docs/TRASH.md.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Up, eventually};

const GUIDE: &str = include_str!("../../docs/TRASH.md");

#[test]
fn old_files_expire_within_the_limit_of_a_run_and_can_be_restored() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--partition", "/scratch/p"])?;
    let policy = GUIDE
        .split("```overlog\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next());
    std::fs::write(env.path("scratch.olg"), policy.context("no example")?)?;
    up.sh("mkdir -p scratch/d other; for f in other/old scratch/p/old scratch/read $(seq -f scratch/d/%g 300); do echo x >$f; done
        find . -type f -exec touch -d '40 days ago' {} +; echo x >scratch/new; boomfs fs cat /scratch/read")?;
    let expected = up.sh("find scratch -type f -mtime +30 ! -name read -printf '/%p\n' | sort")?;
    eventually(MINUTE, "the dry run", || {
        let listed =
            up.sh("boomfs policy add ../scratch.olg --dry-run | grep ^/ | cut -d: -f1 | sort")?;
        ensure!(listed == expected, "{listed}");
        Ok(())
    })?;
    let refusal = up.sh("if boomfs policy add ../scratch.olg 2>&1; then exit 1; fi")?;
    ensure!(refusal.contains("boomfs trash enable"), "{refusal}");

    up.sh("boomfs trash enable; boomfs changes enable; boomfs policy add ../scratch.olg --max-files 200")?;
    let await_output = |command: &str, expected: &str| {
        eventually(MINUTE, command, || {
            let output = up.sh(command)?;
            ensure!(output.contains(expected), "{output}");
            Ok(())
        })
    };
    await_output(
        "boomfs policy list",
        "moved 200 of at most 200 file(s) to the trash, and skipped 0",
    )?;
    await_output("ls scratch/d | wc -l", "100")?;
    up.sh("boomfs policy add ../scratch.olg --max-files 60 --interval 1s")?;
    await_output(
        "find . -type f | sort | xargs echo files:",
        "files: ./other/old ./scratch/new ./scratch/read\n",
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
