//! `up`, `namenode` and `olg run` accept `--engine`, which has no effect.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{TestEnv, Up};
use serde_json::Value;

/// Asks one NameNode for its engine.
fn engine_of(env: &TestEnv, addr: &str, more: &[&str]) -> Result<String> {
    let query = [
        "query",
        "--json",
        "--stale",
        "sys_engine(Name)",
        "--namenodes",
        addr,
    ];
    let row: Value = serde_json::from_str(&env.boomfs(&[&query, more].concat())?.ok()?)?;
    let name = row.get("Name").and_then(Value::as_str);
    Ok(name.unwrap_or_default().to_owned())
}

#[test]
fn up_runs_the_dataflow_with_any_engine_flag() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let engines = |up: &Up| -> Result<Vec<String>> {
        let file: Value = serde_json::from_slice(&std::fs::read(up.data.join("cluster.json"))?)?;
        let ask = |addr: &Value| engine_of(&env, addr.as_str().unwrap(), &["--data", "data"]);
        file["namenodes"]
            .as_array()
            .unwrap()
            .iter()
            .map(ask)
            .collect()
    };
    let up = Up::start(
        &env,
        &["--namenodes", "2", "--datanodes", "1", "--engine", "mixed"],
    )?;
    assert_eq!(engines(&up)?, ["dataflow", "dataflow"]);
    up.boomfs(&["fs", "mkdir", "-p", "/a/b"])?;
    // Without a checkpoint, the next start replays the log and verifies its digests.
    up.kill()?;
    let up = Up::start(&env, &["--engine", "compiled"])?;
    assert_eq!(engines(&up)?, ["dataflow", "dataflow"]);
    assert_eq!(env.sh(&up.mount, "find a")?, "a\na/b\n");
    up.stop()
}

#[test]
fn namenode_accepts_an_engine_in_its_configuration_file() -> Result<()> {
    let env = test_env()?;
    let file = "[namenode]\ndata = 'nn'\nlisten = '127.0.0.1:0'\nengine = 'compiled'\n";
    std::fs::write(env.path("boomfs.toml"), file)?;
    env.boomfs(&["namenode", "format", "--config", "boomfs.toml"])?
        .ok()?;
    let mut namenode = env.start(&["namenode", "-v", "--config", "boomfs.toml"])?;
    let addr = boomfs_tests::address(&namenode.ready(MINUTE)?)?;
    assert_eq!(engine_of(&env, &addr, &[])?, "dataflow");
    let ran = env.boomfs(&["namenode", "--data", "nn", "--engine", "steam"])?;
    ensure!(
        ran.code == Some(2) && ran.stderr.contains("compiled, dataflow"),
        "{ran}"
    );
    namenode.stop(MINUTE)
}

#[test]
fn olg_run_prints_the_same_rows_with_either_engine_flag() -> Result<()> {
    let env = test_env()?;
    let program = "table total(Sum: int);\nevent add(N: int);\ntotal(sum<N>) :- add(N), N > 1;\n> add(1); add(2); add(3)\n";
    std::fs::write(env.path("sum.olg"), program)?;
    for engine in ["compiled", "dataflow"] {
        let rows = env
            .boomfs(&["olg", "run", "sum.olg", "--engine", engine])?
            .ok()?;
        assert_eq!(rows, "total(5);\n", "{engine}");
    }
    Ok(())
}
