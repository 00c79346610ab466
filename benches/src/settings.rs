//! The settings that benchmarks read from the environment.

use anyhow::{Context, Result, ensure};

/// A positive number.
pub fn count(name: &str, default: usize) -> Result<usize> {
    let Ok(text) = std::env::var(name) else {
        return Ok(default);
    };
    let number = text.parse().ok().filter(|number| *number > 0);
    number.with_context(|| format!("{name} must be a positive number, not {text:?}"))
}

/// Those of `all` that the comma-separated `BOOMFS_BENCH_ENGINES` names; by default, all.
pub fn engines<T>(mut all: Vec<(&'static str, T)>) -> Result<Vec<(&'static str, T)>> {
    if let Ok(list) = std::env::var("BOOMFS_BENCH_ENGINES") {
        let known = Vec::from_iter(all.iter().map(|(name, _)| *name));
        ensure!(
            list.split(',').all(|name| known.contains(&name)),
            "BOOMFS_BENCH_ENGINES must list some of {}, not {list:?}",
            known.join(",")
        );
        all.retain(|(name, _)| list.split(',').any(|wanted| wanted == *name));
    }
    Ok(all)
}
