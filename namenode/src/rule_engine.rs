//! The choice of how a NameNode evaluates its event rules.

use overlog::node::Planned;

/// How a NameNode evaluates its event rules. The engines give identical results, so a cluster may mix them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Engine {
    /// As Rust code that was generated from the built-in rules. Any other program runs as dataflows.
    #[default]
    Compiled,
    /// As differential dataflows.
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

    /// Makes a program run on this engine.
    pub fn attach(self, planned: Planned) -> Planned {
        // Both engines need the compiled rules to agree on which runs exceed a limit.
        let planned = planned.compiled(&boomfs_rules::COMPILED);
        match self {
            Engine::Compiled => planned,
            Engine::Dataflow => planned.dataflow(),
        }
    }

    /// The engine that runs a program.
    pub(crate) fn of(planned: &Planned) -> Engine {
        match planned.is_dataflow() {
            true => Engine::Dataflow,
            false => Engine::Compiled,
        }
    }
}
