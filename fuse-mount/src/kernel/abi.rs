//! The few FUSE messages that are handled without fuser, as laid out in `include/uapi/linux/fuse.h`.

use fuser::InitFlags;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Read, Write};

/// The bit that marks the ID of a request that the kernel has sent before.
pub(crate) const RESENT: u64 = 1 << 63;
/// What a request needs besides the data of a write. The kernel refuses a smaller buffer.
pub(crate) const MIN_BUFFER: usize = 8192;

const FORGET: u32 = 2;
const WRITE: u32 = 16;
const RELEASE: u32 = 18;
const INIT: u32 = 26;
const RELEASEDIR: u32 = 29;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;
const NOTIFY_RESEND: i32 = 7;
/// The flag of a write that stores a page of a mapping.
const WRITE_CACHE: u32 = 1;

/// The offsets of the lower and the upper half of the flags, in an INIT request and in its reply.
const OFFERED: [usize; 2] = [52, 56];
const ACCEPTED: [usize; 2] = [28, 48];

/// A field that an older protocol version lacks is 0.
fn field<const N: usize>(message: &[u8], offset: usize) -> [u8; N] {
    let bytes = message.get(offset..).and_then(<[u8]>::first_chunk);
    bytes.copied().unwrap_or([0; N])
}

fn word(message: &[u8], offset: usize) -> u32 {
    u32::from_ne_bytes(field(message, offset))
}

fn flags(message: &[u8], [low, high]: [usize; 2]) -> InitFlags {
    InitFlags::from_bits_retain(
        u64::from(word(message, high)) << 32 | u64::from(word(message, low)),
    )
}

/// A `fuse_in_header`.
pub(crate) struct Header {
    opcode: u32,
    pub id: u64,
    pub thread: u32,
    /// The request matters even if its thread dies.
    pub outlives_caller: bool,
}

impl Header {
    pub(crate) fn parse(request: &[u8]) -> Header {
        let opcode = word(request, 4);
        let is_writeback = opcode == WRITE && word(request, 60) & WRITE_CACHE != 0;
        Header {
            opcode,
            outlives_caller: is_writeback || [RELEASE, RELEASEDIR].contains(&opcode),
            id: u64::from_ne_bytes(field(request, 8)),
            thread: word(request, 32),
        }
    }

    pub(crate) fn takes_reply(&self) -> bool {
        ![FORGET, BATCH_FORGET, INTERRUPT].contains(&self.opcode)
    }
}

/// The kernel's first request, which offers its capabilities.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Init(pub Vec<u8>);

impl Init {
    pub(crate) fn read(mut device: &File) -> io::Result<Init> {
        let mut request = vec![0; 4 * MIN_BUFFER];
        let length = device.read(&mut request)?;
        request.truncate(length);
        match Header::parse(&request).opcode {
            INIT => Ok(Init(request)),
            other => Err(io::Error::other(format!(
                "the first FUSE request has opcode {other}, not INIT"
            ))),
        }
    }

    pub(crate) fn minor(&self) -> u32 {
        word(&self.0, 44)
    }

    pub(crate) fn offers(&self, flag: InitFlags) -> bool {
        flags(&self.0, OFFERED).contains(flag)
    }

    /// The request of a kernel that lacks these capabilities.
    pub(crate) fn without(mut self, unwanted: InitFlags) -> Init {
        let kept = (flags(&self.0, OFFERED) - unwanted).bits();
        for (offset, half) in OFFERED.into_iter().zip([kept as u32, (kept >> 32) as u32]) {
            if let Some(bytes) = self.0.get_mut(offset..offset + 4) {
                bytes.copy_from_slice(&half.to_ne_bytes());
            }
        }
        self
    }
}

/// The reply to [`Init`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct InitReply(pub Vec<u8>);

impl InitReply {
    pub(crate) fn major(&self) -> u32 {
        word(&self.0, 16)
    }

    pub(crate) fn flags(&self) -> InitFlags {
        flags(&self.0, ACCEPTED)
    }

    pub(crate) fn max_write(&self) -> u32 {
        word(&self.0, 36)
    }
}

/// Answers a request with an error. ENOENT if the kernel does not wait for it.
pub(crate) fn fail(device: &File, id: u64, errno: i32) -> io::Result<()> {
    send_header(device, -errno, id)
}

/// Moves the requests that were read and not answered back to the front of the kernel's queue.
pub(crate) fn resend(device: &File) -> io::Result<()> {
    send_header(device, NOTIFY_RESEND, 0)
}

/// Sends a `fuse_out_header` without a body.
fn send_header(mut device: &File, code: i32, id: u64) -> io::Result<()> {
    let parts: [&[u8]; 3] = [
        &16_u32.to_ne_bytes(),
        &code.to_ne_bytes(),
        &id.to_ne_bytes(),
    ];
    device.write_all(&parts.concat())
}
