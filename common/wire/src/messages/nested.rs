//! Commands that are nested in others.

use super::command::Op;
use super::inode::At;
use crate::frame::{FrameError, codec};
use crate::ids::Ino;
use bincode::Options;

impl Op {
    /// Wraps this command in [`Op::Once`]. It is nested as bytes, so that decoding a message never recurses.
    ///
    /// # Errors
    /// The command is too large for a message.
    pub fn once(&self, key: Vec<u8>) -> Result<Op, FrameError> {
        let command = self.to_bytes()?;
        Ok(Op::Once { key, command })
    }

    /// Wraps this command in [`Op::IfPaths`].
    ///
    /// # Errors
    /// The command is too large for a message.
    pub fn if_paths(&self, paths: Vec<(At, Ino)>) -> Result<Op, FrameError> {
        let command = self.to_bytes()?;
        Ok(Op::IfPaths { paths, command })
    }

    fn to_bytes(&self) -> Result<Vec<u8>, FrameError> {
        codec().serialize(self).map_err(|e| FrameError::Encode {
            kind: 0,
            why: e.to_string(),
        })
    }

    /// Decodes the command in [`Op::Once`] or [`Op::IfPaths`]; `None` if it is malformed.
    pub fn from_bytes(command: &[u8]) -> Option<Op> {
        codec().deserialize(command).ok()
    }
}
