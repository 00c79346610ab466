//! The trash and snapshots bring a directory back with all its settings.

use crate::datanodes::{cluster, pass};
use crate::driver::*;
use crate::snapshots::{delete_snapshot, take};
use overlog::Value;
use std::collections::BTreeSet;

/// The tables that `rules/common/settings.olg` reads.
const SETTINGS: [&str; 4] = [
    "quota",
    "erasure_setting",
    "snapshottable",
    "snapshot_schedule",
];

/// The other replicated tables that begin with an inode. They are its attributes or contents, follow from those, or last
/// only as long as some activity.
const OTHERS: &str = "block_copy block_fence block_ref changed_since_backup delegation demand detached directory_arrival
    dirstat expired_claim fence_checksum fence_progress file_rewrites fileblock inode last_read lease locks mount_point
    orphan past_block past_inode pending_snapshot pinned_directory placeholder quota_recount quota_root
    recount_directory recount_entry removed_setting snapshot_dir snapshot_order space_reservation stream symlink trashed
    trashed_directory unfenced_file unnamed_directory unnamed_tmpfile xattr";

#[test]
fn every_table_about_an_inode_is_known_to_be_a_setting_or_not() {
    let program = program();
    let is_about_inode = |name: &String| {
        let columns = &program.relation(program.find(name).unwrap()).columns;
        columns
            .first()
            .is_some_and(|first| ["Ino", "Dir", "File"].contains(&first.name.as_str()))
    };
    let tables = BTreeSet::from_iter(
        Driver::new(1)
            .replicated()
            .into_keys()
            .filter(is_about_inode),
    );
    let known = BTreeSet::from_iter(OTHERS.split_whitespace().chain(SETTINGS).map(str::to_owned));
    assert_eq!(
        tables, known,
        "add a new setting to rules/common/settings.olg"
    );
}

/// The directory `p/d`, with a row in each table of settings.
fn with_settings(c: &mut Driver, a: &mut Client) -> (i64, i64) {
    let parent = c.attr(a, mkdir(1, "p")).ino;
    let dir = c.attr(a, mkdir(parent, "d")).ino;
    c.ok(a, cmd("set_quota", dir, "", [i(10), i(1 << 30)]));
    c.ok(
        a,
        cmd("set_erasure_code", dir, "", [list([list([i(0), i(0)])])]),
    );
    c.ok(a, cmd("allow_snapshots", dir, "", [b(true)]));
    (parent, dir)
}

fn schedule_and_remove(c: &mut Driver, a: &mut Client, parent: i64, dir: i64) -> Vec<Vec<Value>> {
    c.ok(
        a,
        cmd(
            "schedule_snapshots",
            dir,
            "",
            [s("daily"), i(86_400 * SECOND), i(7)],
        ),
    );
    assert!(SETTINGS.iter().all(|table| c.column(table, 0) == [dir]));
    let settings = settings_of(c, dir);
    assert_eq!(settings.len(), SETTINGS.len());
    c.ok(a, rmdir(parent, "d"));
    settings
}

fn settings_of(c: &mut Driver, dir: i64) -> Vec<Vec<Value>> {
    let rows = c.rows("stored_setting").into_iter();
    let own = rows.filter(|row| row[0] == i(dir));
    own.map(|row| row[1..].to_vec()).collect()
}

#[test]
fn the_trash_restores_all_settings_and_forgets_them_with_the_entry() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (c, a) = (&mut c, &mut a);
    c.ok(a, cmd("set_trash", 0, "", [b(true), i(5 * SECOND), i(5)]));
    let (parent, dir) = with_settings(c, a);
    let settings = schedule_and_remove(c, a, parent, dir);
    let entry = c.column("trashed", 1)[0];
    let restored = c
        .attr(a, cmd("undelete", parent, "d", [i(dir), i(entry)]))
        .ino;
    assert_eq!(settings_of(c, restored), settings);
    pass(c, a, &nodes, 15);
    assert_eq!(c.column("removed_setting", 0), [0; 0]);
}

#[test]
fn a_snapshot_restores_all_settings_for_root_and_forgets_them_when_it_is_deleted() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (c, a) = (&mut c, &mut a);
    let (parent, dir) = with_settings(c, a);
    c.ok(a, chmod(parent, 0o777));
    let top = take(c, a, &nodes, parent, "s");
    let settings = schedule_and_remove(c, a, parent, dir);
    let source = c.lookup(top, "d", false).unwrap().ino;
    let clone = |name| cmd("clone_inode", parent, name, [i(source), b(false), b(false)]);
    let restored = c.attr(a, clone("d")).ino;
    assert_eq!(settings_of(c, restored), settings);
    assert_eq!(c.column("quota", 3), [1], "it counts the directory");
    let of_user = c.attr(a, clone("e").by(1000, 1000, &[])).ino;
    assert_eq!(
        settings_of(c, of_user),
        [[s("erasure"), list([i(0), i(0)])]]
    );
    c.ok(a, delete_snapshot(parent, "s"));
    pass(c, a, &nodes, 3);
    assert_eq!(c.column("removed_setting", 0), [0; 0]);
}
