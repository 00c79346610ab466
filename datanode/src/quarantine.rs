//! Expiry of quarantined replicas. They are corrupt, and what has replaced them lacks some of their data.

use boomfs_io::{Io, watch};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

const KEPT_NS: i64 = 7 * 86_400 * 1_000_000_000;
/// The first sweep also waits this long, so that a wrong clock at boot removes nothing.
const INTERVAL: Duration = Duration::from_secs(3_600);

/// Sweeps the quarantine directory until told to stop.
pub(crate) async fn expire(io: Io, directory: PathBuf, mut stop: watch::Receiver<bool>) {
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|s| *s) => return,
            () = io.sleep(INTERVAL) => {}
        }
        if let Err(e) = sweep(&io, &directory).await
            && e.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(
                "{}: cannot remove expired replicas: {e}",
                directory.display()
            );
        }
    }
}

async fn sweep(io: &Io, directory: &Path) -> io::Result<()> {
    let cutoff_ns = io.now_ns().saturating_sub(KEPT_NS);
    let mut outcome = Ok(());
    for item in io.read_dir(directory).await? {
        if quarantined_ns(&item.name).is_some_and(|ns| ns < cutoff_ns) {
            tracing::info!("removing the expired quarantined replica {}", item.name);
            outcome = outcome.and(io.remove_file(&directory.join(&item.name)).await);
        }
    }
    outcome
}

/// The time in a name `<block>.<generation>.<ns>`. Other files are not ours to remove.
fn quarantined_ns(name: &str) -> Option<i64> {
    let [block, generation, ns] = name.split('.').collect::<Vec<_>>().try_into().ok()?;
    u64::from_str_radix(block, 16)
        .ok()
        .filter(|_| block.len() == 16)?;
    generation.parse::<u64>().ok()?;
    ns.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use boomfs_io::sim::World;

    #[test]
    fn replicas_expire_after_a_week_and_other_files_stay() {
        let world = World::new(1);
        world.run(async {
            let (io, directory) = (world.node("dn"), Path::new("/quarantine"));
            io.create_dir_all(directory).await.unwrap();
            let aged = |block: u64, age_ns: i64| format!("{block:016x}.1.{}", io.now_ns() - age_ns);
            let names = [
                aged(1, KEPT_NS / 7 * 8),
                aged(2, KEPT_NS / 7 * 6),
                "notes.1.2".to_owned(),
            ];
            for name in &names {
                io.write_atomic(&directory.join(name), b"x").await.unwrap();
            }
            sweep(&io, directory).await.unwrap();
            let left = io.read_dir(directory).await.unwrap();
            let mut left: Vec<_> = left.into_iter().map(|item| item.name).collect();
            left.sort();
            assert_eq!(left, names[1..]);
        });
    }
}
