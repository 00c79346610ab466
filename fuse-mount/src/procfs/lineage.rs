//! The process of a caller, and the processes that have started it.

use super::reader::{isolated, parse_number, read};

/// Bounds the walk, because process IDs can be reused during it.
const MAX_DEPTH: usize = 64;

/// The IDs of a thread, its process and that process's ancestors, as far as they are visible.
pub(crate) async fn lineage(thread: u32) -> Vec<u32> {
    let walk = move || {
        let (mut found, mut next) = (vec![thread], thread);
        while found.len() < MAX_DEPTH
            && let Some(status) = read(next, "status")
        {
            let id = |name| u32::try_from(parse_number(&status, name, 10)?).ok();
            found.extend(id(b"Tgid:"));
            next = id(b"PPid:").unwrap_or(0);
        }
        Some(found)
    };
    isolated(walk).await.unwrap_or_else(|| vec![thread])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_child_descends_from_this_process_and_not_the_reverse() {
        let mut child = std::process::Command::new("sleep")
            .arg("30")
            .spawn()
            .unwrap();
        let (own, of_child) = (std::process::id(), lineage(child.id()).await);
        assert!(of_child.contains(&child.id()) && of_child.contains(&own));
        assert!(!lineage(own).await.contains(&child.id()));
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
