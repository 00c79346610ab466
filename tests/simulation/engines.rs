//! Chooses the engine of each NameNode.
//!
//! The choice follows from the seed and the host name. It draws no random number, so it changes no other event of a
//! run. The dataflow engine is slower, so only one seed in ten uses it, unless `BOOMFS_SIM_ENGINE` says otherwise.

use anyhow::{Result, bail};
use boomfs_io::sim::World;
use boomfs_io::{Io, address};
use boomfs_namenode::{Config, Engine, Server};
use std::cell::Cell;

thread_local! {
    static SEED_DECIDES: Cell<bool> = const { Cell::new(true) };
}

/// Runs `simulate` with compiled rules for every seed, unless `BOOMFS_SIM_ENGINE` is set.
pub fn on_compiled<T>(simulate: impl FnOnce() -> T) -> T {
    SEED_DECIDES.set(false);
    let outcome = simulate();
    SEED_DECIDES.set(true);
    outcome
}

/// The engine of the NameNode at an address.
pub fn engine(world: &World, addr: &str) -> Result<Engine> {
    let seed = world.seed();
    let forced = std::env::var("BOOMFS_SIM_ENGINE").ok();
    let name = forced.as_deref().unwrap_or(match seed % 20 {
        7 if SEED_DECIDES.get() => "mixed",
        19 if SEED_DECIDES.get() => "dataflow",
        _ => "compiled",
    });
    // The host names of a group end in consecutive digits.
    let last = address::split(addr).0.bytes().last().unwrap_or(0);
    Ok(match name {
        "compiled" => Engine::Compiled,
        "dataflow" => Engine::Dataflow,
        "mixed" if (seed / 20 + u64::from(last)).is_multiple_of(2) => Engine::Dataflow,
        "mixed" => Engine::Compiled,
        _ => bail!("BOOMFS_SIM_ENGINE must be compiled, dataflow or mixed, not {name:?}"),
    })
}

/// Starts a NameNode on its engine.
pub async fn start_namenode(world: &World, io: Io, config: Config) -> Result<Server> {
    let engine = engine(world, &config.listen)?;
    Ok(Server::start_local_on(io, config, engine).await?)
}
