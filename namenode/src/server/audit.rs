//! The audit log: one line of JSON for each command, whether it succeeded or failed.

use super::conn::Enrollment;
use crate::codec::json::Unpacked;
use crate::codec::operations::Call;
use crate::codec::{ConnId, errno};
use boomfs_io::trust::Principal;
use boomfs_io::{File, Io, Open};
use boomfs_wire::{Answer, Failure, FromNameNode};
use overlog::{Row, Value};
use serde_json::{Map, Value as Json, json};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::mpsc;

/// Limits on lines waiting to be written. Further lines are dropped with a warning.
const MAX_QUEUED: usize = 65_536;
const MAX_QUEUED_BYTES: usize = 64 << 20;

/// The approximate size of one write, in bytes.
const WRITE_BYTES: usize = 1 << 20;

/// The most unanswered commands tracked per connection.
const MAX_PENDING: usize = 4_096;

/// The approximate memory limit for all unanswered commands, in bytes.
const MAX_BYTES: usize = 64 << 20;

/// The most lines per minute for rejected unauthenticated peers.
const MAX_REJECTIONS: u64 = 60;

/// Longer paths are cut to their last this many bytes.
const MAX_PATH_BYTES: usize = 4_096;

/// The keys of a base inode and of the path relative to it, which is made absolute.
const PATH_KEYS: [(&str, &str); 2] = [("inode", "path"), ("to_inode", "to")];

/// The client-chosen inode number of a new directory. The key is removed when the command runs.
const NEW_DIR_KEY: &str = "made";

/// The approximate number of new directories whose paths are cached.
const MAX_NEW_DIRS: usize = 10_000;

fn text(value: &Value) -> String {
    String::from_utf8_lossy(value.as_bytes().unwrap_or_default()).into_owned()
}

fn join(path: &Value) -> String {
    let names = path.as_list().unwrap_or_default().iter().map(text);
    names.collect::<Vec<_>>().join("/")
}

/// Adds the error message to a line and returns the errno's name.
fn refused(line: &mut Map<String, Json>, failure: &Failure) -> Json {
    line.insert("why".to_owned(), json!(failure.message));
    json!(errno::name(failure.errno))
}

/// Shortens a long path to its end.
fn path_suffix(mut path: String) -> String {
    if path.len() > MAX_PATH_BYTES {
        let from = path.len() - MAX_PATH_BYTES;
        let from = (from..).find(|at| path.is_char_boundary(*at));
        path.replace_range(..from.unwrap_or_default(), "...");
    }
    path
}

/// The incomplete lines of unanswered commands, by connection and sequence number.
#[derive(Debug, Default)]
struct Pending {
    lines: HashMap<ConnId, BTreeMap<u64, Map<String, Json>>>,
    /// Their total [`weight`].
    bytes: usize,
}

/// The approximate memory use of a line, in bytes.
fn weight(line: &Map<String, Json>) -> usize {
    let texts = line.values().filter_map(Json::as_str);
    1_024 + texts.map(str::len).sum::<usize>()
}

impl Pending {
    fn add(&mut self, conn: ConnId, seq: u64, line: Map<String, Json>) {
        self.bytes += weight(&line);
        let before = self.lines.entry(conn).or_default().insert(seq, line);
        self.forget(before.as_ref());
    }

    fn forget(&mut self, line: Option<&Map<String, Json>>) {
        self.bytes = self.bytes.saturating_sub(line.map_or(0, weight));
    }

    fn take(&mut self, conn: ConnId, seq: u64) -> Option<Map<String, Json>> {
        let line = self.lines.get_mut(&conn)?.remove(&seq);
        self.forget(line.as_ref());
        line
    }

    /// If a limit is exceeded, evicts the oldest line of this connection or of the one with the most lines.
    fn evict_oldest(&mut self, conn: ConnId) -> Option<Map<String, Json>> {
        let lines = if self.lines.get(&conn)?.len() > MAX_PENDING {
            self.lines.get_mut(&conn)
        } else if self.bytes > MAX_BYTES {
            self.lines.values_mut().max_by_key(|lines| lines.len())
        } else {
            None
        };
        let (_, line) = lines?.pop_first()?;
        self.forget(Some(&line));
        Some(line)
    }
}

/// The number of rejected unauthenticated peers in the current minute.
#[derive(Debug, Default)]
struct Rejections {
    minute: i64,
    refused: u64,
}

/// Tracks commands until they are answered, then logs them.
#[derive(Debug)]
pub(crate) struct Audit {
    asked: Mutex<Pending>,
    /// The paths of new directories, for delegated commands inside them that arrive before the mkdir is applied.
    made: Mutex<HashMap<i64, String>>,
    rejections: Mutex<Rejections>,
    lines: mpsc::Sender<String>,
    /// The bytes waiting to be written.
    waiting: Arc<AtomicUsize>,
}

impl Audit {
    /// Starts appending to a file. If the file is moved away, a new one is created.
    pub(crate) fn start(io: &Io, path: &Path) -> Audit {
        let (lines, to_write) = mpsc::channel(MAX_QUEUED);
        let audit = Audit::new(lines);
        let waiting = Arc::clone(&audit.waiting);
        boomfs_io::spawn(write(io.clone(), path.to_path_buf(), to_write, waiting));
        audit
    }

    fn new(lines: mpsc::Sender<String>) -> Audit {
        Audit {
            asked: Mutex::default(),
            made: Mutex::default(),
            rejections: Mutex::default(),
            lines,
            waiting: Arc::default(),
        }
    }

    fn asked(&self) -> MutexGuard<'_, Pending> {
        self.asked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the line for a row of `request`. `call` supplies the operation's declared fields.
    pub(crate) fn begin_command(
        &self,
        conn: ConnId,
        from: &str,
        principal: Option<&Principal>,
        row: &Row,
        call: Option<&Call>,
        now_ns: i64,
    ) {
        let values = row.values();
        let [_, _, session, seq, _, uid, gid, _, op, base, path, args] = values.as_slice() else {
            return;
        };
        // These operations wrap the one that is recorded.
        let inner = matches!(op.as_bytes(), Some(b"dated" | b"once")).then(|| args.as_list());
        let op = match inner.flatten() {
            Some([_, op, _]) => op,
            _ => op,
        };
        let seq = seq.as_int().map_or(0, i64::cast_unsigned);
        let mut line = Map::new();
        for (name, value) in [
            ("from", json!(from)),
            ("certificate", json!(principal.map(|peer| peer.number))),
            ("session", json!(session.as_int())),
            ("uid", json!(uid.as_int())),
            ("gid", json!(gid.as_int())),
            ("op", json!(text(op))),
            ("inode", json!(base.as_int())),
            ("path", json!(join(path))),
        ] {
            line.insert(name.to_owned(), value);
        }
        let declared = call.and_then(Call::audit);
        for field in declared.iter().filter_map(Value::as_list).flatten() {
            if let Some([key, value]) = field.as_list() {
                let value = match value {
                    Value::Str(_) => json!(text(value)),
                    _ => json!(Unpacked(value)),
                };
                line.insert(text(key), value);
            }
        }
        let mut asked = self.asked();
        asked.add(conn, seq, line);
        // A repeat of an acknowledged command is never answered, so its line must be evicted.
        let oldest = asked.evict_oldest(conn);
        drop(asked);
        if let Some(line) = oldest {
            self.emit(line, json!("not told"), now_ns);
        }
    }

    /// The base inodes of the commands that are about to run.
    pub(crate) fn base_inodes(&self, commands: &[(ConnId, u64)]) -> BTreeSet<i64> {
        let asked = self.asked();
        let lines = commands
            .iter()
            .filter_map(|(conn, seq)| asked.lines.get(conn)?.get(seq));
        let inodes = lines.flat_map(|line| PATH_KEYS.map(|(inode, _)| line.get(inode)?.as_i64()));
        inodes.flatten().filter(|inode| *inode > 0).collect()
    }

    /// Makes the commands' paths absolute, given the paths of their base inodes.
    pub(crate) fn resolve_paths(&self, commands: &[(ConnId, u64)], paths: HashMap<i64, String>) {
        let mut asked = self.asked();
        let mut made = self.made.lock().unwrap_or_else(PoisonError::into_inner);
        if made.len() > MAX_NEW_DIRS {
            made.clear();
        }
        for (conn, seq) in commands {
            // Removed and added again, because its weight changes.
            let Some(mut line) = asked.take(*conn, *seq) else {
                continue;
            };
            for (inode, path) in PATH_KEYS {
                let above = line.get(inode).and_then(Json::as_i64);
                let known = above.and_then(|inode| paths.get(&inode).or_else(|| made.get(&inode)));
                if let Some(above) = known
                    && let Some(Json::String(names)) = line.get_mut(path)
                {
                    let slash = if names.is_empty() || above.ends_with('/') {
                        ""
                    } else {
                        "/"
                    };
                    *names = path_suffix(format!("{above}{slash}{names}"));
                }
            }
            if let (Some(inode), Some(Json::String(path))) =
                (line.remove(NEW_DIR_KEY), line.get("path"))
            {
                let chosen = inode.as_i64().filter(|inode| *inode > 0);
                made.extend(chosen.map(|inode| (inode, path.clone())));
            }
            asked.add(*conn, *seq, line);
        }
    }

    /// Completes the line of an answered command.
    pub(crate) fn finish_command(
        &self,
        conn: ConnId,
        seq: u64,
        result: &Result<Answer, Failure>,
        now_ns: i64,
    ) {
        let asked = self.asked().take(conn, seq);
        // A repeated reply is already logged.
        let Some(mut line) = asked else { return };
        let result = match result {
            Ok(_) => json!("ok"),
            Err(failure) => refused(&mut line, failure),
        };
        self.emit(line, result, now_ns);
    }

    /// Logs the result of a certificate request. `shown` is the certificate that the peer presented.
    pub(crate) fn log_enrollment(
        &self,
        new: &Enrollment,
        shown: Option<&Principal>,
        told: &FromNameNode,
        now_ns: i64,
    ) {
        let mut line = Map::new();
        for (name, value) in [
            ("from", json!(new.from)),
            ("certificate", json!(shown.map(|peer| peer.number))),
            ("op", json!("admit")),
            ("part", json!(new.badge.role)),
            ("number", json!(new.badge.number)),
        ] {
            line.insert(name.to_owned(), value);
        }
        let result = match told {
            FromNameNode::Admitted { .. } => json!("ok"),
            FromNameNode::Refused { failure } => {
                if shown.is_none() && !self.should_log_rejection(&mut line, now_ns) {
                    return;
                }
                refused(&mut line, failure)
            }
            _ => return,
        };
        self.emit(line, result, now_ns);
    }

    /// Logs a request for a backup. `key`: it includes the CA's private key.
    pub(crate) fn log_backup(
        &self,
        from: &str,
        principal: Option<&Principal>,
        key: bool,
        allowed: &Result<(), Failure>,
        now_ns: i64,
    ) {
        let fields = [
            ("from", json!(from)),
            ("certificate", json!(principal.map(|peer| peer.number))),
            ("op", json!("backup")),
            ("key", json!(key)),
        ];
        let mut line = Map::from_iter(fields.map(|(name, value)| (name.to_owned(), value)));
        let result = match allowed {
            Ok(()) => json!("ok"),
            Err(failure) => refused(&mut line, failure),
        };
        self.emit(line, result, now_ns);
    }

    /// Whether a rejected unauthenticated peer is logged. The rate is limited because anyone can connect. The first
    /// line of a minute has the number of omitted lines.
    fn should_log_rejection(&self, line: &mut Map<String, Json>, now_ns: i64) -> bool {
        let minute = now_ns / 60_000_000_000;
        let mut rejections = self
            .rejections
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if rejections.minute != minute {
            let left_out = rejections.refused.saturating_sub(MAX_REJECTIONS);
            if left_out > 0 {
                line.insert("left_out".to_owned(), json!(left_out));
            }
            *rejections = Rejections { minute, refused: 0 };
        }
        rejections.refused += 1;
        rejections.refused <= MAX_REJECTIONS
    }

    /// Logs the unanswered commands of a closed connection. They may or may not have been applied.
    pub(crate) fn ends(&self, conn: ConnId, now_ns: i64) {
        let mut asked = self.asked();
        let left = asked.lines.remove(&conn).unwrap_or_default();
        left.values().for_each(|line| asked.forget(Some(line)));
        drop(asked);
        for line in left.into_values() {
            self.emit(line, json!("not told"), now_ns);
        }
    }

    fn emit(&self, mut line: Map<String, Json>, result: Json, now_ns: i64) {
        line.insert("result".to_owned(), result);
        line.insert("at_ns".to_owned(), json!(now_ns));
        let line = Json::Object(line).to_string();
        let length = line.len();
        let waiting = self.waiting.fetch_add(length, Ordering::Relaxed);
        if waiting > MAX_QUEUED_BYTES || self.lines.try_send(line).is_err() {
            self.waiting.fetch_sub(length, Ordering::Relaxed);
            tracing::warn!("dropped an audit log line: the write buffer is full");
        }
    }
}

async fn write(
    io: Io,
    path: PathBuf,
    mut lines: mpsc::Receiver<String>,
    waiting: Arc<AtomicUsize>,
) {
    let mut file = None;
    while let Some(first) = lines.recv().await {
        let mut text = first + "\n";
        let mut count = 1;
        while text.len() < WRITE_BYTES
            && let Ok(next) = lines.try_recv()
        {
            text += &next;
            text.push('\n');
            count += 1;
        }
        // Without the newlines.
        let length = text.len() - count;
        let mut reported = false;
        while let Err(why) = append(&io, &path, &mut file, &text).await {
            if lines.is_closed() {
                tracing::error!("dropped lines of the audit log {}: {why}", path.display());
                break;
            }
            if !std::mem::replace(&mut reported, true) {
                tracing::error!(
                    "cannot write the audit log {}: {why}; buffering lines and retrying",
                    path.display()
                );
            }
            io.sleep(super::error::SHORTAGE_PAUSE).await;
        }
        waiting.fetch_sub(length, Ordering::Relaxed);
    }
}

/// Appends whole lines or nothing. After an error the file is closed.
async fn append(io: &Io, path: &Path, open: &mut Option<File>, text: &str) -> io::Result<()> {
    let file = match open.take() {
        Some(file) if io.exists(path).await => file,
        _ => io.open(path, Open::write_create()).await?,
    };
    // Not cached: the file may have been truncated to free space.
    let end = file.len().await?;
    if let Err(why) = file.write_at(end, text.into()).await {
        let _ = file.set_len(end).await;
        return Err(why);
    }
    *open = Some(file);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::input::{self, Numbers};
    use boomfs_wire::{Caller, NodeId, Op, role};

    fn audit() -> (Audit, mpsc::Receiver<String>) {
        let (sender, lines) = mpsc::channel(9);
        (Audit::new(sender), lines)
    }

    #[test]
    fn record_names_its_subject_and_omits_secrets() {
        let (audit, mut lines) = audit();
        let conn = ConnId(1);
        let make_token = Op::MakeToken {
            digest: "secret".to_owned(),
            role: role::MOUNT.to_owned(),
            life_ns: 1,
            limits: None,
        };
        let remove = Op::RemoveNameNode { node: NodeId(3) };
        for (op, name, about) in [
            (Op::Revoke { number: 77 }, "number", json!(77)),
            (make_token, "part", json!("mount")),
            (remove, "node", json!(3)),
        ] {
            let numbers = Numbers {
                arrival: 1,
                conn,
                session: 1,
                seq: 1,
                ack: 0,
            };
            let row = input::request(numbers, &Caller::default(), &op, None).unwrap();
            let call = Call::command(&op, None).unwrap();
            audit.begin_command(conn, "a:1", None, &row, Some(&call), 4);
            audit.finish_command(conn, 1, &Ok(Answer::Done), 5);
            let line = lines.try_recv().unwrap();
            assert!(!line.contains("secret"), "{line}");
            let line: Json = serde_json::from_str(&line).unwrap();
            assert_eq!(line[name], about);
        }
    }

    #[test]
    fn issued_and_refused_certificates_are_logged() {
        let (audit, mut lines) = audit();
        let role = role::MOUNT.to_owned();
        let new = Enrollment {
            badge: Principal { role, number: 77 },
            key: Vec::new(),
            from: "a:1".to_owned(),
        };
        let admitted = FromNameNode::Admitted {
            certificate: String::new(),
            authority: None,
        };
        let failure = errno::failure(errno::EACCES, "no such token");
        let refused = FromNameNode::Refused { failure };
        for (told, result) in [(admitted, "ok"), (refused, "EACCES")] {
            audit.log_enrollment(&new, None, &told, 5);
            let line: Json = serde_json::from_str(&lines.try_recv().unwrap()).unwrap();
            let of = ["op", "from", "part", "result"].map(|name| line[name].as_str().unwrap());
            assert_eq!(of, ["admit", "a:1", "mount", result]);
            assert_eq!(line["number"], json!(77));
        }
    }

    /// A repeat of an acknowledged command is never answered.
    #[test]
    fn unanswered_commands_use_bounded_memory() {
        let (audit, mut lines) = audit();
        let conn = ConnId(1);
        for seq in 1..=MAX_PENDING as u64 + 1 {
            let numbers = Numbers {
                arrival: 1,
                conn,
                session: 1,
                seq,
                ack: 0,
            };
            let op = Op::Revoke { number: seq + 1 };
            let row = input::request(numbers, &Caller::default(), &op, None).unwrap();
            let call = Call::command(&op, None).unwrap();
            audit.begin_command(conn, "a:1", None, &row, Some(&call), 4);
        }
        let line: Json = serde_json::from_str(&lines.try_recv().unwrap()).unwrap();
        assert_eq!(
            (&line["number"], &line["result"]),
            (&json!(2), &json!("not told"))
        );
        assert!(lines.try_recv().is_err());
    }

    #[test]
    fn unauthenticated_rejections_are_rate_limited() {
        let (sender, mut lines) = mpsc::channel(MAX_QUEUED);
        let audit = Audit::new(sender);
        let new = Enrollment {
            badge: Principal {
                role: "x".to_owned(),
                number: 7,
            },
            key: Vec::new(),
            from: "a:1".to_owned(),
        };
        let failure = errno::failure(errno::EACCES, "no such token");
        let refused = FromNameNode::Refused { failure };
        for _ in 0..MAX_REJECTIONS + 5 {
            audit.log_enrollment(&new, None, &refused, 1);
        }
        let mut count = 0;
        while lines.try_recv().is_ok() {
            count += 1;
        }
        assert_eq!(count, MAX_REJECTIONS);
        audit.log_enrollment(&new, None, &refused, 60_000_000_001);
        let line: Json = serde_json::from_str(&lines.try_recv().unwrap()).unwrap();
        assert_eq!(line["left_out"], json!(5));
    }

    #[test]
    fn long_path_is_shortened_to_its_suffix() {
        assert_eq!(path_suffix("/a/b".to_owned()), "/a/b");
        let long = path_suffix(format!("/{}/end", "\u{e9}".repeat(MAX_PATH_BYTES)));
        assert!(
            long.len() < MAX_PATH_BYTES + 4
                && long.starts_with("...\u{e9}")
                && long.ends_with("/end")
        );
    }
}
