//! Listings of several paths in one call. The cursor is the index of a path, followed by the last name of its listing.

use super::call::Call;
use super::listing::Page;
use crate::exception::{Exception, Result, class};
use crate::proto::namenode::{
    BatchedListing, GetBatchedListing, GetListing, PartialListing, RemoteException,
};

/// A response ends with the page that reaches this many entries and paths.
const ENTRIES: usize = 1000;

pub(crate) async fn page(call: &Call<'_>, request: &GetBatchedListing) -> Result<BatchedListing> {
    let (first, after) = request.cursor.split_first_chunk().unwrap_or((&[0; 4], &[]));
    let (mut index, mut after) = (u32::from_be_bytes(*first), after.to_vec());
    let (mut listings, mut count) = (Vec::new(), 0);
    while count < ENTRIES
        && let Some(path) = request.paths.get(index as usize)
    {
        let one = GetListing {
            path: path.clone(),
            after: std::mem::take(&mut after),
            with_locations: request.with_locations,
        };
        let missing = || Exception::new(class::NOT_FOUND, format!("Path {path} does not exist"));
        let mut listing = PartialListing {
            path_index: index,
            ..PartialListing::default()
        };
        match Box::pin(Page::fetch(call, &one))
            .await
            .and_then(|page| page.ok_or_else(missing))
        {
            Ok(page) => {
                let has_more = page.has_more;
                page.for_each(|status| listing.entries.push(status.clone()));
                after.extend(
                    listing
                        .entries
                        .last()
                        .filter(|_| has_more)
                        .into_iter()
                        .flat_map(|last| &last.name),
                );
            }
            Err(error) if error.is_standby() => return Err(error),
            Err(Exception { class, message, .. }) => {
                listing.exception = Some(RemoteException { class, message })
            }
        }
        index += u32::from(after.is_empty());
        count += 1 + listing.entries.len();
        listings.push(listing);
    }
    Ok(BatchedListing {
        listings,
        has_more: (index as usize) < request.paths.len(),
        cursor: [&index.to_be_bytes(), after.as_slice()].concat(),
    })
}
