//! The session's state machine together with the metadata cache.

use crate::journal::log::{Journal, NewWrite};
use crate::journal::record::{Change, Operation, Precondition};
use crate::limits;
use crate::metadata::cache::{Cache, Tag};
use crate::metadata::local_ops::Local;
use crate::retry::nanos;
use crate::session::hooks::{Command, Hooks, Outcome, Reply};
use crate::session::state::Effect;
use boomfs_wire::frame::read_message;
use boomfs_wire::{
    Answer, At, Attr, BlockId, Caller, DelegatedPage, Entry, FromNameNode, Generation, Ino, Kind,
    LocatedBlock, Op, SessionId, SetTime, ToNameNode, errno,
};
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::oneshot;

type State = crate::session::state::State<Cache>;

fn command(state: &mut State, ino: u64) -> oneshot::Receiver<Outcome> {
    enqueue(state, Op::AcquireLease { ino: Ino(ino) })
}

/// Drains the queue and returns (seq, ack, inode) for each command.
fn sent(state: &mut State) -> Vec<(u64, u64, u64)> {
    let mut bytes = Vec::new();
    state.fill(&mut bytes, usize::MAX, 0);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(async {
        let mut rest = &bytes[..];
        let mut commands = Vec::new();
        while let Some((message, _)) = read_message::<ToNameNode, _>(&mut rest).await.unwrap() {
            if let ToNameNode::Command {
                seq,
                ack,
                op: Op::AcquireLease { ino },
                ..
            } = message
            {
                commands.push((seq, ack, ino.0));
            }
        }
        commands
    })
}

fn done(seq: u64) -> FromNameNode {
    FromNameNode::Answered {
        seq,
        result: Ok(Answer::Done),
    }
}

#[test]
fn ack_is_highest_contiguous_sequence_number() {
    let mut state = State::new(1);
    let _answers: Vec<_> = (1..=3).map(|ino| command(&mut state, ino)).collect();
    assert_eq!(sent(&mut state), [(1, 0, 1), (2, 0, 2), (3, 0, 3)]);
    state.receive(done(1), 0);
    state.receive(done(3), 0);
    assert_eq!(state.take_freed(), 1);
    let _answer = command(&mut state, 4);
    assert_eq!(sent(&mut state), [(4, 1, 4)]);
    state.receive(done(2), 0);
    assert_eq!(state.take_freed(), 2);
    let _answer = command(&mut state, 5);
    assert_eq!(sent(&mut state), [(5, 3, 5)]);
}

#[test]
fn unanswered_commands_are_resent_in_order_with_same_numbers() {
    let mut state = State::new(1);
    state.welcome(SessionId(5));
    let _answers: Vec<_> = (1..=3).map(|ino| command(&mut state, ino)).collect();
    sent(&mut state);
    state.receive(done(2), 0);
    let _late = command(&mut state, 4);
    state.welcome(SessionId(5));
    assert_eq!(sent(&mut state), [(1, 0, 1), (3, 0, 3), (4, 0, 4)]);
    // A reply may arrive twice after a reconnect.
    state.receive(done(1), 0);
    assert_eq!(state.receive(done(1), 0), Effect::None);
    assert_eq!(state.take_freed(), 2);
}

#[test]
fn abandoned_command_is_resent_only_if_already_sent() {
    let mut state = State::new(1);
    state.welcome(SessionId(5));
    let first = command(&mut state, 1);
    sent(&mut state);
    let second = command(&mut state, 2);
    drop((first, second));
    state.welcome(SessionId(5));
    assert_eq!(sent(&mut state), [(1, 0, 1)]);
    assert_eq!(state.take_freed(), 1);
}

#[test]
fn session_loss_fails_sent_commands_and_requeues_unsent_ones() {
    let mut state = State::new(1);
    state.welcome(SessionId(5));
    let mut first = command(&mut state, 1);
    sent(&mut state);
    let _second = command(&mut state, 2);
    let op = Op::AcquireLease { ino: Ino(3) };
    let mut bound = state.submit(Command::new(&Caller::default(), op, Some(1)), false, 0);
    state.lose_session(77);
    state.welcome(SessionId(6));
    assert!(matches!(first.try_recv(), Ok(Outcome::SessionLost)));
    assert_eq!(sent(&mut state), [(1, 0, 2)]);
    assert!(matches!(bound.try_recv(), Ok(Outcome::SessionLost)));
    assert_eq!(
        (state.epoch, state.session, state.nonce),
        (2, SessionId(6), 77)
    );
}

#[test]
fn reply_is_outstanding_until_received() {
    let mut state = State::new(1);
    assert!(!state.awaits_reply());
    let _answer = command(&mut state, 1);
    sent(&mut state);
    assert!(state.awaits_reply());
    state.receive(done(1), 0);
    assert!(!state.awaits_reply());
    state.renewals.in_flight = true;
    state.receive(FromNameNode::Renewed, 0);
    assert!(!state.awaits_reply());
}

/// Queues a command with a waiting caller.
fn enqueue(state: &mut State, op: Op) -> oneshot::Receiver<Outcome> {
    state.submit(Command::new(&Caller::default(), op, None), false, 0)
}

fn named(base: u64, name: &str) -> At {
    At {
        base: Ino(base),
        path: vec![name.as_bytes().to_vec()],
    }
}

pub(crate) fn attr(ino: u64, kind: Kind) -> Attr {
    Attr {
        ino: Ino(ino),
        kind,
        mode: 0o755,
        uid: 0,
        gid: 0,
        size: 0,
        allocated: 0,
        nlink: if kind == Kind::Dir { 2 } else { 1 },
        rdev: 0,
        atime_ns: 1_000,
        mtime_ns: 1_000,
        ctime_ns: 1_000,
        crtime_ns: 1_000,
        block_size: 0,
        replication: 0,
        contents: 1_000,
        extended: false,
    }
}

/// A session that asks for delegations, and a command to create a directory.
fn before_mkdir() -> (State, Op) {
    let mut state = State::new(1);
    state.welcome(SessionId(5));
    state.hooks.delegations.enabled = true;
    let mkdir = Op::Mkdir {
        at: named(1, "d"),
        mode: 0o755.into(),
        ino: Ino(0),
        delegate: false,
    };
    (state, mkdir)
}

/// A session that created directory 70. With `returns`, it returned its delegations before the reply arrived.
fn delegated(returns: bool) -> State {
    let (mut state, mkdir) = before_mkdir();
    let _answer = enqueue(&mut state, mkdir);
    if returns {
        let _answer = enqueue(&mut state, Op::ReturnLoans);
    }
    sent(&mut state);
    let result = Ok(Answer::Attr(attr(70, Kind::Dir)));
    state.receive(FromNameNode::Answered { seq: 1, result }, 0);
    state
}

#[test]
fn a_return_covers_delegations_still_in_flight() {
    assert!(delegated(false).hooks.delegations.is_delegated(Ino(70)));
    assert!(!delegated(true).hooks.delegations.is_delegated(Ino(70)));
}

#[test]
fn delegations_are_tracked_across_session_loss_and_cancellation() {
    let (mut state, mkdir) = before_mkdir();
    // The session expires while the command is queued.
    let _answer = enqueue(&mut state, mkdir);
    let delegates = |next: &Command<Tag>| matches!(next.op, Op::Mkdir { delegate: true, .. });
    assert!(state.queue.iter().all(delegates));
    state.lose_session(77);
    assert!(state.queue.len() == 1 && !state.queue.iter().any(delegates));
    // A return is sent even if its caller was canceled.
    drop(enqueue(&mut state, Op::ReturnLoans));
    sent(&mut state);
    assert_eq!(state.sent.len(), 2);
}

fn new_file(name: &str) -> Op {
    Op::Create {
        at: named(70, name),
        kind: Kind::File,
        mode: 0o755.into(),
        rdev: 0,
        exclusive: true,
        lease: false,
        block_size: 0,
        replication: 0,
        ino: Ino(0),
        block: false,
    }
}

/// A session that can complete operations in directory 70 locally.
fn answering() -> State {
    let mut state = delegated(false);
    state.hooks.journal.enable();
    state.renewals.note_renewal(0);
    state.receive(FromNameNode::Renewed, 0);
    state.hooks.delegations.add_inodes(Ino(90), 10);
    state
}

fn first_block(state: &mut State, ino: u64) -> Option<oneshot::Receiver<LocatedBlock>> {
    state.hooks.delegations.first_blocks.take(Ino(ino), 0)
}

fn apply(state: &mut State, op: &Op, mono_ns: u64) -> (Attr, bool) {
    let caller = Caller::default();
    match state.apply_locally(&caller, op, mono_ns) {
        (Local::Answered(Ok(Answer::Attr(attr))), is_used) => (attr, is_used),
        _ => panic!("it was not answered"),
    }
}

#[test]
fn consecutive_setattrs_merge_into_one_command() {
    let mut state = answering();
    apply(&mut state, &new_file("f"), 0);
    let set = |mode, uid, mtime| Op::SetAttr {
        at: At {
            base: Ino(90),
            path: vec![],
        },
        mode,
        uid,
        gid: None,
        size: None,
        atime: None,
        mtime,
    };
    assert!(apply(&mut state, &set(Some(0o4711), None, Some(SetTime::Now)), 10).1);
    let (_, is_used) = apply(&mut state, &set(None, Some(7), None), 20);
    assert!(!is_used, "it takes no place of its own");
    let (last, _) = apply(&mut state, &set(None, None, None), 30);
    let [_, joined] = state.queue.make_contiguous() else {
        panic!("a create and one more")
    };
    let then = SetTime::At(1_010);
    // The change of owner cleared the setuid bit.
    assert_eq!(joined.op, set(Some(0o711), Some(7), Some(then)));
    assert_eq!(joined.at_ns, Some(last.ctime_ns));
    assert_eq!((last.mode, last.uid, last.mtime_ns), (0o711, 7, 1_010));
    // An intervening command prevents the merge.
    apply(&mut state, &new_file("g"), 40);
    assert!(apply(&mut state, &set(Some(0o600), None, None), 50).1);
}

#[test]
fn unsent_create_also_allocates_first_block() {
    let mut state = answering();
    apply(&mut state, &new_file("f"), 0);
    apply(&mut state, &new_file("g"), 0);
    assert!(state.want_first_block(Ino(90), 0));
    let mut first = first_block(&mut state, 90).unwrap();
    assert!(first_block(&mut state, 91).is_none(), "nothing was written");
    let mut bytes = Vec::new();
    state.fill(&mut bytes, usize::MAX, nanos(limits::BATCH_DELAY));
    assert!(!state.want_first_block(Ino(91), 0));
    assert!(first_block(&mut state, 91).is_none(), "it has left");
    let asks = |seq| matches!(&state.sent[&seq].op, Op::Create { block: true, .. });
    assert!(asks(2) && !asks(3));
    let block = LocatedBlock {
        block: BlockId(5),
        offset: 0,
        generation: Generation(1),
        length: 0,
        nodes: vec![],
        grant: None,
    };
    let result = Ok(Answer::Made(attr(90, Kind::File), block.clone()));
    state.receive(FromNameNode::Answered { seq: 2, result }, 0);
    assert_eq!(first.try_recv(), Ok(block));
    assert!(state.hooks.mispredictions == 0);
}

#[test]
fn delegated_command_is_resent_until_accepted() {
    let mut state = delegated(false);
    let create = new_file("f");
    let caller = Caller::default();
    // A delegation is not used before a renewal is confirmed.
    assert!(matches!(
        state.apply_locally(&caller, &create, 0),
        (Local::Remote, false)
    ));
    state.renewals.note_renewal(0);
    state.receive(FromNameNode::Renewed, 0);
    assert!(matches!(
        state.apply_locally(&caller, &create, 0),
        (Local::NeedsInodes, false)
    ));
    state.hooks.delegations.add_inodes(Ino(90), 10);
    let (local, is_used) = state.apply_locally(&caller, &create, 0);
    assert!(matches!(local, Local::Answered(Ok(Answer::Attr(attr))) if attr.ino == Ino(90)));
    assert!(is_used && !state.hooks.delegations.is_committed(1));
    let later_ns = nanos(limits::BATCH_DELAY);
    let left = |state: &mut State, mono_ns| {
        let mut bytes = Vec::new();
        state.fill(&mut bytes, usize::MAX, mono_ns);
        !bytes.is_empty()
    };
    assert!(!left(&mut state, 0), "it waits for others");
    assert!(left(&mut state, later_ns));
    let full = errno::failure(errno::ENOSPC, "the disk is full".to_owned());
    let refused = FromNameNode::Answered {
        seq: 2,
        result: Err(full),
    };
    std::assert_matches!(state.receive(refused, later_ns), Effect::Resend(_));
    state.welcome(SessionId(5));
    assert!(left(&mut state, later_ns), "again, under its number");
    let result = Ok(Answer::Attr(attr(90, Kind::File)));
    let answered = FromNameNode::Answered { seq: 2, result };
    let committed = Arc::clone(&state.hooks.committed);
    let waiter = pin!(committed.notified());
    assert_eq!(state.receive(answered, later_ns), Effect::None);
    assert!(waiter.enable(), "waiters are woken");
    assert!(state.hooks.delegations.is_committed(1) && state.hooks.mispredictions == 0);
}

#[test]
fn a_command_with_unlisted_effects_evicts_the_cache() {
    let mut state = answering();
    let _lease = command(&mut state, 3);
    assert!(state.hooks.delegations.concerns(&new_file("f")));
    let _unlisted = enqueue(&mut state, Op::ForgetLoss { loss: 1 });
    assert!(!state.hooks.delegations.concerns(&new_file("f")));
    assert!(
        state.hooks.delegations.is_delegated(Ino(70)),
        "it must still be returned"
    );
}

/// A session that holds these directories, and has loaded 70 with the file 71 and the directory 72.
fn loaded(held: &[Ino]) -> State {
    let (mut state, _) = before_mkdir();
    state.renewals.note_renewal(0);
    state.receive(FromNameNode::Renewed, 0);
    let entry = |name: &str, cookie, kind| Entry {
        name: name.into(),
        cookie,
        attr: attr(cookie, kind),
    };
    let page = DelegatedPage {
        dir: attr(70, Kind::Dir),
        place: Some((Ino(1), "d".into())),
        quota_root: None,
        entries: vec![entry("f", 71, Kind::File), entry("sub", 72, Kind::Dir)],
        end: true,
        shared: Vec::new(),
    };
    let (delegations, touched) = (&mut state.hooks.delegations, HashSet::new());
    delegations.granted(held, 1_000, 0, 0);
    assert!(delegations.load(&page, &Vec::new(), 0, &touched));
    delegations.keep_listing(&page, &touched, 0);
    state
}

#[test]
fn directories_delegated_ahead_are_read_once_in_bounded_groups() {
    let ahead = u64::try_from(limits::DIRECTORIES_AHEAD).unwrap();
    let held: Vec<Ino> = (70..75 + ahead).map(Ino).collect();
    let delegations = &mut loaded(&held).hooks.delegations;
    // 70 is cached, and the caller reads 71.
    assert_eq!(delegations.take_unread(Ino(71)), held[2..held.len() - 3]);
    delegations.granted(&held, 1_000, 0, 0);
    assert_eq!(delegations.take_unread(Ino(71)), held[held.len() - 3..]);
    assert_eq!(delegations.take_unread(Ino(71)), []);
}

#[test]
fn a_loaded_directory_is_listed_locally_while_its_entries_are_certain() {
    let modes = |state: &State, mono_ns| match state.hooks.delegations.list(Ino(70), 9, mono_ns)? {
        Answer::Entries { entries, .. } => {
            Some(Vec::from_iter(entries.iter().map(|entry| entry.attr.mode)))
        }
        other => panic!("{other:?}"),
    };
    let chmod = |ino| Op::SetAttr {
        at: crate::describe::at_inode(Ino(ino)),
        mode: Some(0o700),
        uid: None,
        gid: None,
        size: None,
        atime: None,
        mtime: None,
    };
    assert_eq!(modes(&loaded(&[Ino(70)]), 0), None, "72 is not held");
    let both = [Ino(70), Ino(72)];
    let mut state = loaded(&both);
    apply(&mut state, &chmod(71), 0);
    assert_eq!(modes(&state, 0), Some(vec![0o700, 0o755]));
    assert_eq!(modes(&state, nanos(limits::BURST_GAP)), None);
    let _remote = enqueue(&mut state, chmod(72));
    assert_eq!(modes(&state, 0), None);
    let (mut state, at) = (loaded(&both), named(70, "f"));
    apply(&mut state, &Op::Unlink { at }, 0);
    assert_eq!(modes(&state, 0), None);
}

/// The reply can arrive before the file has a writer again.
#[test]
fn an_inherited_commit_releases_the_barrier_that_waits_for_its_file() {
    let (journal, caller, file) = (Journal::default(), Caller::CHECKED, attr(7, Kind::File));
    journal.enable();
    let (write, _) = journal.record_write(&NewWrite {
        caller: &caller,
        attr: &file,
        offset: 0,
        is_append: false,
        data: b"x",
        at_ns: 0,
    });
    let op = Op::Commit {
        ino: file.ino,
        size: 1,
        blocks: Vec::new(),
        mtime: None,
        release: true,
    };
    let (mut commit, answer) = (Command::new(&caller, op, None), Answer::Attr(file));
    commit.mark.stores = Some(write);
    journal.record(Change::Sent(1, commit.to_record()));
    let (ino, at) = (Ino(7), named(2, "link"));
    journal.record(Change::Completed {
        operation: Box::new(Operation {
            caller,
            op: Op::Link { ino, at },
            at_ns: 0,
            answer: answer.clone(),
            changes: Vec::new(),
            precondition: Precondition::default(),
        }),
        replaces: None,
        call: None,
    });

    let (mut cache, mut queue) = (Cache::default(), VecDeque::new());
    cache.started(&journal, &mut BTreeMap::new(), &mut queue);
    assert!(cache.is_held(&queue[0]));
    journal.record(Change::Answered(1, Some(answer.clone())));
    let reply = Reply {
        result: Ok(answer),
        seq: 1,
        acked: 1,
        mono_ns: 0,
    };
    cache.replied(&commit, reply).unwrap();
    assert!(!cache.is_held(&queue[0]));
}
