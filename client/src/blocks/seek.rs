//! `SEEK_DATA` and `SEEK_HOLE`.

use crate::blocks::fetch::Fetch;
use crate::blocks::layout::Locations;
use crate::error::Error;
use crate::limits;
use boomfs_wire::{FromDataNode, LocatedBlock, Seek, ToDataNode};

/// Bytes located per request to the NameNode.
const WINDOW: u64 = 64 << 30;

struct Extent {
    start: u64,
    end: u64,
    /// `None` for lost data, which a copying program must not skip as a hole.
    block: Option<LocatedBlock>,
}

/// A block access token has expired.
struct Expired;

/// The file's extents, sorted by offset.
fn extents(locations: &Locations) -> Vec<Extent> {
    let blocks = locations.blocks.iter().map(|(start, block)| Extent {
        start: *start,
        end: start.saturating_add(block.length.min(locations.block_size)),
        block: Some(block.clone()),
    });
    let lost = locations.lost.iter().map(|(start, length)| Extent {
        start: *start,
        end: start.saturating_add(*length),
        block: None,
    });
    let mut extents: Vec<Extent> = blocks.chain(lost).collect();
    extents.sort_unstable_by_key(|extent| extent.start);
    extents
}

impl Fetch<'_> {
    pub(crate) async fn seek(&self, what: Seek, offset: u64) -> Result<Option<u64>, Error> {
        let (mut from, mut renewed) = (offset, false);
        loop {
            let range = from..from.saturating_add(WINDOW).min(limits::FILE_SIZE);
            let locations = self.locations(&range).await?;
            if from >= locations.size {
                // The end of the file counts as a hole.
                let at_end = what == Seek::Hole && offset < locations.size;
                return Ok(at_end.then_some(locations.size));
            }
            let until = range.end.min(locations.size);
            let extents = extents(&locations);
            let seek = self.seek_in_extents(what, from, until, &extents, renewed);
            let Ok(found) = seek.await else {
                self.layout.expire();
                self.renew_tokens(&range).await?;
                renewed = true;
                continue;
            };
            if found < until {
                return Ok(Some(found));
            }
            from = until;
        }
    }

    /// Searches `from..until` and returns `until` if nothing is found. With `renewed`, token expiry is not reported
    /// again.
    async fn seek_in_extents(
        &self,
        what: Seek,
        from: u64,
        until: u64,
        extents: &[Extent],
        renewed: bool,
    ) -> Result<u64, Expired> {
        let mut at = from;
        loop {
            let extent = match next(what, at, until, extents) {
                Next::Found(found) => return Ok(found),
                Next::Inside(extent) => extent,
            };
            at = at.max(extent.start);
            let asked = match &extent.block {
                Some(block) => {
                    let offset = at - extent.start;
                    self.seek_in_block(block, what, offset, renewed).await?
                }
                None => None,
            };
            let end = extent.end.min(until);
            let found = match (asked, what) {
                (Some(found), _) => extent.start.saturating_add(found),
                (None, Seek::Data) => at,
                (None, Seek::Hole) => end,
            };
            if found < end {
                return Ok(found.max(at));
            }
            at = end;
        }
    }

    /// Asks the block's DataNodes. `None` if none responds; the block then counts as data.
    async fn seek_in_block(
        &self,
        block: &LocatedBlock,
        what: Seek,
        offset: u64,
        renewed: bool,
    ) -> Result<Option<u64>, Expired> {
        let request = ToDataNode::Seek {
            cluster: self.pool.cluster,
            block: block.block,
            generation: block.generation,
            what,
            offset,
            grant: block.grant.clone(),
        };
        for node in self.nearest_first(&block.nodes) {
            let Some(left) = self.deadline.left(&self.meta.io) else {
                break;
            };
            let within = left.min(limits::READ_DEADLINE);
            let asked = self.pool.call(&node.addr, &request, &[], within);
            match asked.await {
                Ok((conn, FromDataNode::Found { offset }, _)) => {
                    self.pool.put_back(conn);
                    return Ok(Some(offset));
                }
                Ok(_) => {}
                Err(error) if error.is_expiry() && !renewed => return Err(Expired),
                Err(error) => {
                    tracing::debug!(
                        "seek in block {} on DataNode {}: {error}",
                        block.block,
                        node.node
                    );
                }
            }
        }
        Ok(None)
    }
}

enum Next<'a> {
    /// The result, or the end of the range if there is none.
    Found(u64),
    /// The result may be inside this extent.
    Inside(&'a Extent),
}

/// Searches `at..until` using only the extent list.
fn next(what: Seek, at: u64, until: u64, extents: &[Extent]) -> Next<'_> {
    let mut ahead = extents.iter().filter(|extent| {
        let end = extent.end.min(until);
        end > at && extent.start < end
    });
    match (ahead.next(), what) {
        (Some(extent), Seek::Hole) if extent.start > at => Next::Found(at),
        (Some(extent), _) => Next::Inside(extent),
        (None, Seek::Data) => Next::Found(until),
        (None, Seek::Hole) => Next::Found(at),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result, or as an error the start of the extent to search.
    fn look(what: Seek, at: u64, extents: &[(u64, u64)]) -> Result<u64, u64> {
        let extent = |&(start, length)| Extent {
            start,
            end: start + length,
            block: None,
        };
        let extents: Vec<Extent> = extents.iter().map(extent).collect();
        match next(what, at, 1_000, &extents) {
            Next::Found(found) => Ok(found),
            Next::Inside(extent) => Err(extent.start),
        }
    }

    #[test]
    fn extents_are_between_holes() {
        let extents = [(0, 100), (100, 50), (300, 100), (400, 0), (500, 900)];
        for (at, data, hole) in [
            (0, Err(0), Err(0)),
            (100, Err(100), Err(100)),
            (150, Err(300), Ok(150)),
            (399, Err(300), Err(300)),
            (400, Err(500), Ok(400)),
            (999, Err(500), Err(500)),
            (1_000, Ok(1_000), Ok(1_000)),
        ] {
            assert_eq!(look(Seek::Data, at, &extents), data, "data from {at}");
            assert_eq!(look(Seek::Hole, at, &extents), hole, "a hole from {at}");
        }
        assert_eq!(look(Seek::Data, 10, &[]), Ok(1_000));
        assert_eq!(look(Seek::Hole, 10, &[]), Ok(10));
    }
}
