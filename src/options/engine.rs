//! The values of `--engine`.

use boomfs_namenode::Engine;

/// The engine of one NameNode.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum EngineFlag {
    /// Run event rules as Rust code that was generated from them
    Compiled,
    /// Run event rules as differential dataflows
    Dataflow,
}

impl EngineFlag {
    pub fn engine(self) -> Engine {
        match self {
            EngineFlag::Compiled => Engine::Compiled,
            EngineFlag::Dataflow => Engine::Dataflow,
        }
    }
}

/// The engines of a group of NameNodes.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum EngineMix {
    /// Run event rules as Rust code that was generated from them
    Compiled,
    /// Run event rules as differential dataflows
    Dataflow,
    /// Alternate between the engines, starting with dataflow on the first NameNode
    Mixed,
}

impl EngineMix {
    /// The engines that the NameNodes take in turn.
    pub fn engines(self) -> &'static [Engine] {
        match self {
            EngineMix::Compiled => &[Engine::Compiled],
            EngineMix::Dataflow => &[Engine::Dataflow],
            EngineMix::Mixed => &[Engine::Dataflow, Engine::Compiled],
        }
    }
}

/// The default of every `--engine`.
pub fn default_engine() -> &'static str {
    Engine::default().name()
}
