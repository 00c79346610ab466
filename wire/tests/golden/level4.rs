//! The messages of rule level 4.

use super::*;

pub fn messages(book: &mut Book) {
    let (ino, needed) = (Ino(7), 4096);
    book.op("reserve_space", Op::ReserveSpace { ino, needed });
    book.op("adopt_inode", Op::AdoptInode { ino });
    book.read("effective_quota", ReadOp::EffectiveQuota { ino });
    book.read("next_sequence", ReadOp::NextSequence);
    book.read("last_loss", ReadOp::LastLoss { ino });
    book.answer("reserved", Answer::Reserved(8192));
}
