//! The paths in calls, including those under `/.reserved`.

use crate::exception::{Exception, Result, class};
use crate::names;
use boomfs_client::{At, Caller, Client, Error, Ino, QueryRequest, errno, unescape};

/// How often the path of an inode is looked up while it is being renamed.
const ATTEMPTS: usize = 8;

/// The entry of a directory that leads to its snapshots.
pub(crate) const SNAPSHOTS: &str = ".snapshot";

fn invalid(path: &str, why: &str) -> Exception {
    Exception::new(
        class::INVALID_PATH,
        format!("Invalid path name {path}: {why}"),
    )
}

/// Parses an absolute path. Returns the inode at which it starts if it is under `/.reserved/.inodes`.
pub(crate) fn parse(path: &str) -> Result<(Option<Ino>, At)> {
    let names = path.split('/').filter(|name| !name.is_empty());
    if !path.starts_with('/')
        || path.contains('\0')
        || names.clone().any(|name| name == "." || name == "..")
    {
        return Err(invalid(
            path,
            "it must be absolute, and contain neither `.` nor `..`",
        ));
    }
    let mut first = names.clone();
    let (start, skipped) = match first
        .next()
        .filter(|name| *name == ".reserved")
        .and_then(|_| first.next())
    {
        // No file is encrypted, so its raw form is the same.
        Some("raw") => (None, 2),
        Some(".inodes") => {
            let number = first.next().and_then(|number| number.parse().ok());
            let number = number.filter(|number| i64::try_from(*number).is_ok());
            let malformed =
                || Exception::new(class::NOT_FOUND, format!("Invalid inode path: {path}"));
            (Some(Ino(number.ok_or_else(malformed)?)), 3)
        }
        _ => (None, 0),
    };
    let path = names.skip(skipped).map(names::unescape).collect();
    Ok((
        start,
        At {
            base: Ino::ROOT,
            path,
        },
    ))
}

/// The directory of a path, and its last name.
pub(crate) fn split(path: &str) -> (&str, &str) {
    match path.trim_end_matches('/').rsplit_once('/') {
        Some(("", name)) => ("/", name),
        Some(parts) => parts,
        None => ("/", ""),
    }
}

/// Refuses to create a name that HDFS would refuse.
pub(crate) fn check_new_name(path: &str) -> Result<()> {
    match split(path) {
        (_, name) if name.contains(':') => Err(invalid(path, "a name must not contain a colon")),
        (_, SNAPSHOTS) => Err(Exception::new(
            class::ILLEGAL_ARGUMENT,
            format!("{path}: \"{SNAPSHOTS}\" is a reserved name"),
        )),
        ("/", ".reserved") | ("/.reserved" | "/.reserved/.inodes", _) => {
            Err(invalid(path, "`/.reserved` is reserved"))
        }
        _ => Ok(()),
    }
}

/// The first `limit` rows of a query in the order of their first column, a number. The second is a path.
pub(crate) async fn query_paths(
    partition: &Client,
    text: &str,
    limit: u64,
) -> Result<Vec<(u64, Vec<u8>)>, Error> {
    let request = QueryRequest {
        order: vec![("1".to_owned(), false)],
        limit: Some(limit),
        flush: false,
        ..QueryRequest::new(text)
    };
    let (mut stream, mut rows) = (partition.open_query(request).await?, Vec::new());
    while let Some(page) = stream.next().await? {
        for row in page.added {
            let malformed =
                |why| errno::failure(errno::EPROTO, format!("unexpected row {row}: {why}"));
            let (number, path): (u64, String) = serde_json::from_str(&row).map_err(malformed)?;
            rows.push((number, unescape(&path)));
        }
    }
    Ok(rows)
}

/// A path of an inode that the caller may search, so that its number gives no more access than its name.
pub(crate) async fn of_inode(client: &Client, caller: &Caller, ino: Ino) -> Result<At, Error> {
    let partition = client.select_inode(ino).await?;
    let query = format!("? r(0, Path) :- fqpath(Path, {ino});");
    let mut failure = errno::failure(errno::ENOENT, format!("inode {ino} has no name")).into();
    for _ in 0..ATTEMPTS {
        let mut has_moved = false;
        for (_, path) in query_paths(&partition, &query, 64).await? {
            let names = path
                .split(|byte| *byte == b'/')
                .filter(|name| !name.is_empty());
            let at = At {
                base: Ino::ROOT,
                path: names.map(Vec::from).collect(),
            };
            match client.lookup(caller, &at, false).await {
                Ok(attr) if attr.ino == ino => return Ok(at),
                Err(error) if !matches!(error.errno(), errno::ENOENT | errno::ENOTDIR) => {
                    failure = error
                }
                _ => has_moved = true,
            }
        }
        if !has_moved {
            break;
        }
    }
    Err(failure)
}
