//! The released choice of engines, which has no effect.

/// Values of `boomfs namenode --engine`, which are ignored.
#[derive(Clone, Debug, Default)]
pub struct Engines(());

impl Engines {
    /// The same as the default.
    pub fn new(_: impl IntoIterator<Item = &'static str>) -> Engines {
        Engines(())
    }
}
