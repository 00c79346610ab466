//! Readers of a change log that expires while they read it.

use crate::group::Group;
use crate::paths::in_root;
use anyhow::Result;
use boomfs_client::{Caller, ChangeFilter, ChangeReader, ChangeStart, Client, Config, Op, errno};
use boomfs_io::Io;
use boomfs_io::sim::World;
use std::ops::Range;
use std::time::Duration;

/// The changes that fill the log more than once.
const BATCH: usize = 400;

/// Makes directories, and waits for the expiry.
async fn change(io: &Io, client: &Client, numbers: Range<usize>) -> Result<()> {
    for number in numbers {
        let place = in_root(format!("{number:0200}"));
        client.mkdir(&Caller::default(), &place, 0o755).await?;
    }
    io.sleep(Duration::from_secs(3)).await;
    Ok(())
}

async fn next_number(reader: &mut ChangeReader) -> Result<Option<usize>> {
    let Some(record) = reader.next().await? else {
        return Ok(None);
    };
    Ok(Some(
        str::from_utf8(&record.path)?
            .trim_start_matches('/')
            .parse()?,
    ))
}

#[test]
fn expiry_fails_a_reader_with_a_cursor_but_not_one_that_starts_at_the_oldest_record() -> Result<()>
{
    let world = World::new(1);
    world.run(async {
        let group = Group::start(&world, 3, 1).await?;
        let io = group.user("user")?;
        let client = Client::connect(io.clone(), Config::new(group.addrs(), "user")).await?;
        let enable = Op::SetChangeLog {
            enabled: true,
            keep_ns: 3_600_000_000_000,
            max_bytes: 64 << 10,
        };
        client.command(&Caller::default(), enable).await?;
        change(&io, &client, 0..BATCH).await?;

        let open = async |start| client.changes(&start, ChangeFilter::default()).await;
        let mut unread = open(ChangeStart::Oldest).await?;
        let mut resumed = open(ChangeStart::After(unread.cursor())).await?;
        let mut begun = open(ChangeStart::Oldest).await?;
        let first = next_number(&mut begun).await?.unwrap_or_default();
        assert!(first > 0, "nothing has expired");
        let end = BATCH + BATCH / 4;
        change(&io, &client, BATCH..end).await?;

        let mut fresh = open(ChangeStart::Oldest).await?;
        let oldest = next_number(&mut fresh).await?.unwrap_or_default();
        assert!((first + BATCH / 8..BATCH).contains(&oldest), "{oldest}");
        for (reader, from) in [(&mut begun, first + 1), (&mut unread, oldest)] {
            for number in from..BATCH {
                assert_eq!(next_number(reader).await?, Some(number));
            }
        }
        let error = loop {
            match resumed.next().await {
                Ok(record) => assert!(record.is_some(), "the expired records were skipped"),
                Err(error) => break error,
            }
        };
        assert_eq!(error.errno(), errno::ESTALE);
        Ok(())
    })
}
