//! Times the query engine alone on the tree of `benches/queries.py`: `query_scale FILES...`, in ascending order.
//!
//! Rows are restored as from a checkpoint, which is much faster than creating ten million files by commands.

use anyhow::{Context, Error, Result};
use boomfs_benches::measure::{machine, median, timed};
use overlog::api::Options;
use overlog::node::Node;
use overlog::query::{Limits, Selection, Status, Tree};
use overlog::{Row, Value};
use std::time::Duration;

const QUERIES: [&str; 6] = [
    "? largest(S, P) :- file(P, _, S), S > 1000000;",
    "? largest(top<10, [Size, Path]>) :- file(Path, _, Size);",
    "? r(D, count<N>) :- dentry(D, N, _, _);",
    "? r(U, count<I>, sum<S>) :- inode(I, Uid: U, Size: S);",
    r#"? f(I) :- fqpath("/p0/d3/file-00007.dat", I);"#,
    r#"? r(F, B) :- du("/", Files: F, Bytes: B);"#,
];

/// Rows that have yet to be restored.
#[derive(Default)]
struct Tables {
    inode: Vec<Row>,
    dentry: Vec<Row>,
    dirstat: Vec<Row>,
    last: i64,
}

impl Tables {
    /// Adds a file, or without a size a directory. The first one is the root.
    fn add(&mut self, parent: i64, name: &str, size: Option<i64>) -> i64 {
        self.last += 1;
        let (ino, time) = (self.last, 1_700_000_000_000_000_000);
        let mut inode = [
            ino,
            0o644,
            1_000 + ino % 50,
            0,
            size.unwrap_or(0),
            0,
            1,
            0,
            time,
            time,
            time,
            time,
            64 << 20,
            3,
            ino,
        ]
        .map(Value::Int)
        .to_vec();
        inode.insert(1, Value::str(size.map_or("dir", |_| "file")));
        self.inode.push(Row::new(&inode));
        if ino != parent {
            self.dentry.push(Row::new(&[
                Value::Int(parent),
                Value::str(name),
                Value::Int(ino),
                Value::Int(ino),
            ]));
        }
        if size.is_none() {
            self.dirstat
                .push(Row::new(&[ino, parent, 0, 0, time, time].map(Value::Int)));
        }
        ino
    }

    /// Adds 100,000 files.
    fn project(&mut self, number: i64) {
        let project = self.add(1, &format!("p{number}"), None);
        for d in 0..100 {
            let dir = self.add(project, &format!("d{d}"), None);
            for f in 0..1_000 {
                let n = (number * 100 + d) * 1_000 + f;
                let size = if f == 7 {
                    2_000_000 + n
                } else {
                    n * 7_919 % 100_003
                };
                self.add(dir, &format!("file-{f:05}.dat"), Some(size));
            }
        }
    }
}

/// The number of rows, and the longest slice.
fn run(node: &mut Node, text: &str) -> Result<(usize, Duration), String> {
    let query = boomfs_namenode::queries::prepare(node, text, 0, &|_| None)?;
    let limits = Limits {
        steps: u64::MAX,
        bytes: 128 << 20,
    };
    let mut stream = node.select(&query, &Selection::default(), limits)?;
    let (mut rows, mut longest) = (0, Duration::ZERO);
    loop {
        let (time, page) = timed(|| node.advance(&mut stream, 10_000));
        let page = page?;
        (rows, longest) = (rows + page.added.len(), longest.max(time));
        if page.status == Status::Finished {
            return Ok((rows, longest));
        }
    }
}

fn main() -> Result<()> {
    println!("{}", machine());
    let program = boomfs_namenode::rules::program().map_err(|d| Error::msg(d.render()))?;
    let find = |name: &'static str| program.find(name).context(name);
    let (inodes, paths, entries, branches) = (
        find("inode")?,
        find("fqpath")?,
        find("dentry")?,
        find("dirstat")?,
    );
    let mut node = Node::new(program.into(), Options::new(Value::addr("bench")))?;
    let (mut tables, mut projects) = (Tables::default(), 0);
    node.set_tree(Tree {
        paths,
        entries,
        branches,
        root: Value::Int(tables.add(1, "", None)),
    });
    for files in std::env::args().skip(1) {
        while projects * 100_000 < files.parse::<i64>()? {
            tables.project(projects);
            projects += 1;
            node.restore(inodes, std::mem::take(&mut tables.inode))?;
            node.restore(entries, std::mem::take(&mut tables.dentry))?;
            node.restore(branches, std::mem::take(&mut tables.dirstat))?;
        }
        for text in QUERIES {
            let (rows, longest) = run(&mut node, text).map_err(Error::msg)?;
            let time = median((0..3).map(|_| timed(|| run(&mut node, text)).0).collect());
            println!(
                "{files} files: {time:8.1?}, {rows:5} rows, longest slice {longest:.1?}: {text}"
            );
        }
    }
    Ok(())
}
