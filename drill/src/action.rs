//! What a drill can do to a node.

/// An action on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deed {
    /// SIGKILL.
    Kill,
    /// Send SIGTERM and wait for the exit.
    Stop,
    /// Restart with the same data directory and address.
    Start,
    /// SIGSTOP.
    Pause,
    /// SIGCONT.
    Resume,
    /// Partition the node from the network.
    Cut,
    /// End the partition.
    Join,
    /// Fill the node's disk.
    Fill,
    /// Release the space that `Fill` consumed.
    Free,
}

impl Deed {
    /// The key in a cluster file.
    pub fn name(self) -> &'static str {
        match self {
            Deed::Kill => "kill",
            Deed::Stop => "stop",
            Deed::Start => "start",
            Deed::Pause => "pause",
            Deed::Resume => "resume",
            Deed::Cut => "cut",
            Deed::Join => "join",
            Deed::Fill => "fill",
            Deed::Free => "free",
        }
    }

    /// The action that undoes this one, if this one is a fault.
    pub fn undo(self) -> Option<Deed> {
        match self {
            Deed::Kill | Deed::Stop => Some(Deed::Start),
            Deed::Pause => Some(Deed::Resume),
            Deed::Cut => Some(Deed::Join),
            Deed::Fill => Some(Deed::Free),
            Deed::Start | Deed::Resume | Deed::Join | Deed::Free => None,
        }
    }
}
