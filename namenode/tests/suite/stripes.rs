//! Clusters with many coded blocks. No tick and no summary may read them all.

use crate::datanodes::{Nodes, pass, with_datanodes};
use crate::driver::*;
use crate::helpers::*;
use overlog::{Row, Value};

pub(crate) const PART_GENERATION: i64 = 1 << 62;
/// The length of a block.
pub(crate) const LENGTH: i64 = 65_536;
/// The length of its parts in the code 2+1: one piece, and the label.
pub(crate) const PART_LENGTH: i64 = 65_536 + 4_096;
const FIRST_BLOCK: i64 = 1_000;
/// The rows that a tick may read.
pub(crate) const BUDGET: u64 = 40_000;

/// A file with many blocks, and DataNodes that have not reported any.
pub(crate) struct Archive {
    pub c: Driver,
    pub nodes: Nodes,
    pub file: i64,
    pub blocks: Vec<i64>,
}

impl Archive {
    /// The blocks are replicated, and their IDs are followed by room for three parts.
    pub(crate) fn new(c: Driver, datanodes: i64, blocks: i64) -> Archive {
        let (mut c, mut a, nodes) = with_datanodes(c, datanodes);
        let file = c.attr(&mut a, create(1, "archive")).ino;
        let blocks = Vec::from_iter((0..blocks).map(|n| FIRST_BLOCK + 4 * n));
        c.restart_with(|table, rows| match table {
            "counter" => {
                let next = i(FIRST_BLOCK + 4 * blocks.len() as i64);
                *rows = vec![Row::new(&[next, rows[0].values()[1].clone()])];
            }
            "block" => rows.extend(blocks.iter().map(|b| row([*b, file, 1, 1, LENGTH, 1]))),
            "fileblock" => rows.extend(blocks.iter().map(|b| row([file, offset_of(*b), *b]))),
            _ => {}
        });
        Archive {
            c,
            nodes,
            file,
            blocks,
        }
    }

    /// Codes all blocks as 2+1, and limits the rows that a tick may read.
    fn encode(&mut self, budget: u64) {
        let (file, blocks) = (self.file, self.blocks.iter().copied());
        self.c.restart_within(budget, |table, rows| {
            let blocks = blocks.clone();
            match table {
                "block" => *rows = Vec::from_iter(blocks.map(|b| row([b, 0, 1, 1, LENGTH, 1]))),
                "block_ref" => rows.extend(blocks.map(|b| row([file, offset_of(b), b, LENGTH, b]))),
                "stripe" => rows.extend(blocks.map(|b| row([b, b + 1, 2, 1, 1, LENGTH, 7]))),
                "stripe_part" => {
                    rows.extend(
                        blocks.flat_map(|b| [1, 2, 3].map(|n| row([b + n, b, PART_LENGTH]))),
                    );
                }
                "erasure_setting" => rows.push(row([1, 2, 1, 0])),
                _ => {}
            }
        });
    }

    /// Registers a DataNode of this release again, with its block report.
    pub(crate) fn rejoin(&mut self, index: usize, replicas: &[ReportedReplica]) {
        let (c, (conn, node)) = (&mut self.c, &self.nodes[index]);
        c.register(conn, *node, index as i64 + 1, &format!("{conn}:1"));
        c.feed("reports_release", vec![Value::addr(conn), s("0.3.0"), i(3)]);
        c.report(conn, *node, (true, false), &[]);
        for some in replicas.chunks(500) {
            c.report(conn, *node, (false, false), some);
        }
        c.report(conn, *node, (false, true), &[]);
    }
}

fn row<const N: usize>(values: [i64; N]) -> Row {
    Row::new(&values.map(i))
}

pub(crate) fn offset_of(block: i64) -> i64 {
    (block - FIRST_BLOCK) / 4 * LENGTH
}

/// So many blocks that reading a few rows for each exceeds [`BUDGET`].
pub(crate) fn many() -> i64 {
    10_000 * i64::from(scale())
}

#[test]
fn many_stripes_are_rebuilt_in_small_steps() {
    // The pages of all scans fall into one tick here.
    let stripes = 3 * many();
    let mut archive = Archive::new(without_invariants(), 5, stripes);
    archive.encode(2 * BUDGET);
    for index in 0..5 {
        let part = |block: &i64| (block + 1 + index as i64, PART_GENERATION, PART_LENGTH);
        let own = archive.blocks.iter().filter(|_| index < 3);
        archive.rejoin(index, &Vec::from_iter(own.map(part)));
    }
    let Archive { c, nodes, .. } = &mut archive;
    let a = &c.client("b");
    pass(c, a, nodes, 3);
    assert_eq!(c.rows("degraded_stripe_count").len(), 0);
    pass(c, a, &nodes[1..], 20 + stripes / 500);
    assert_eq!(c.rows("degraded_stripe_count"), [[i(1), i(stripes)]]);
    assert!(c.column("coding_job", 0).len() > 1);
}

#[test]
fn the_usage_of_a_code_equals_its_definition_and_reads_few_rows() {
    let mut archive = Archive::new(without_invariants(), 1, many());
    let lengths = [
        1,
        65_535,
        65_536,
        65_537,
        131_072,
        131_073,
        393_217,
        1 << 30,
    ];
    let shape = |block: &i64| {
        let n = block / 4;
        let (data, parity) = [(2, 1), (6, 3), (16, 8)][n as usize % 3];
        // A block can be shorter than its stripe after a restore.
        let coded = lengths[n as usize % lengths.len()];
        (
            *block,
            data,
            parity,
            coded,
            coded - n % 5 / 4,
            1 + n % 7 / 5,
        )
    };
    let shapes = Vec::from_iter(archive.blocks.iter().map(shape));
    archive.c.restart_with(|table, rows| {
        let each = shapes.iter().copied();
        match table {
            "block" => {
                *rows = Vec::from_iter(each.map(|(b, .., len, want)| row([b, 0, 1, 1, len, want])))
            }
            "stripe" => {
                rows.extend(each.map(|(b, k, m, coded, ..)| row([b, 0, k, m, 1, coded, 0])))
            }
            _ => {}
        }
    });
    let definition = "? r(code_name(K, M), count<*>, sum<Length>, sum<(K + M) * part_length(Coded, K, M)>,
        sum<Want * Length>) :- stripe(Block, _, K, M, _, Coded), block(Block, Length: Length, Want: Want);";
    let (expected, _) = run_query(&mut archive.c.node, definition);
    let (usage, slices) = run_query(&mut archive.c.node, "? erasure_usage(Code);");
    assert_eq!((usage.len(), usage), (3, expected));
    assert!(slices < 10, "{slices}");
}
