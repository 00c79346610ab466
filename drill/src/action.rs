//! What a drill can do to a node.

/// An action on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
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

impl Action {
    /// The key in a cluster file.
    pub fn name(self) -> &'static str {
        match self {
            Action::Kill => "kill",
            Action::Stop => "stop",
            Action::Start => "start",
            Action::Pause => "pause",
            Action::Resume => "resume",
            Action::Cut => "cut",
            Action::Join => "join",
            Action::Fill => "fill",
            Action::Free => "free",
        }
    }

    /// The action that undoes this one, if this one is a fault.
    pub(crate) fn undo(self) -> Option<Action> {
        match self {
            Action::Kill | Action::Stop => Some(Action::Start),
            Action::Pause => Some(Action::Resume),
            Action::Cut => Some(Action::Join),
            Action::Fill => Some(Action::Free),
            Action::Start | Action::Resume | Action::Join | Action::Free => None,
        }
    }
}
