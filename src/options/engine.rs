//! The values of `--engine`, which has no effect. Scripts and configuration files may still have it.

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum EngineFlag {
    Compiled,
    Dataflow,
    Mixed,
}
