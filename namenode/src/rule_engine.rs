//! The released choice between two engines, which has no effect.

use overlog::node::Planned;

/// Both values mean the same: a dataflow whose operators run generated code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Engine {
    /// `--engine compiled`.
    Compiled,
    /// `--engine dataflow`.
    #[default]
    Dataflow,
}

impl Engine {
    /// The value of `--engine`.
    pub fn name(self) -> &'static str {
        match self {
            Engine::Compiled => "compiled",
            Engine::Dataflow => "dataflow",
        }
    }

    /// Attaches the generated code if the program is the NameNode's.
    pub fn attach(self, planned: Planned) -> Planned {
        planned.compiled(&boomfs_rules::COMPILED)
    }
}
