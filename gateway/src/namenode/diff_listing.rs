//! A snapshot diff as the three lists from which a Java client builds the report.
//!
//! The client shows a created, deleted or renamed entry only below a modified directory with the same ID. The IDs
//! therefore number the paths of this listing.

use super::call::Call;
use super::snapshot_diff;
use crate::exception::Result;
use crate::proto::snapshots::{
    DiffCursor, DiffListing, DiffListingReply, ListedDifference, TwoSnapshots,
};
use std::collections::BTreeMap;

pub(crate) async fn listing(call: &Call<'_>, request: &TwoSnapshots) -> Result<DiffListingReply> {
    let (entries, is_reversed) = snapshot_diff::entries(call, request, false).await?;
    let relative = |path: &str| Vec::from(path.trim_start_matches('/'));
    let mut listing = DiffListing {
        is_from_earlier: !is_reversed,
        // This cursor marks the last page.
        cursor: DiffCursor {
            path: Vec::new(),
            index: -1,
        },
        ..DiffListing::default()
    };
    let mut modified = BTreeMap::<&str, ListedDifference>::new();
    for (id, (label, path, target)) in (1..).step_by(2).zip(&entries) {
        let changed = match *label {
            "M" => path,
            _ => path.rsplit_once('/').map_or("", |(dir, _)| dir),
        };
        let dir = modified.entry(changed).or_insert_with(|| ListedDifference {
            path: relative(changed),
            dir_id: id,
            file_id: id,
            ..ListedDifference::default()
        });
        let list = match *label {
            "M" => continue,
            "+" => &mut listing.created,
            _ => &mut listing.deleted,
        };
        dir.is_reference = true;
        list.push(ListedDifference {
            path: relative(path),
            dir_id: dir.dir_id,
            is_reference: target.is_some(),
            new_path: target.as_deref().map(relative),
            file_id: id + 1,
        });
    }
    listing.modified = modified.into_values().collect();
    Ok(DiffListingReply { listing })
}
