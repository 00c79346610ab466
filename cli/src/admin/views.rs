//! The health of the materialized views.

use super::partitions::Report;
use super::queries::optional_rows;

/// A current view has a message only if an expression has failed in it.
const FAILING: &str = r#"? r(Name) :- view_status(Name, State, Message: Message),
    State == "failed" || State == "current" && Message != "";"#;

/// What `status` says of the views that queries cannot read.
pub(crate) async fn failing(reports: &[Report]) -> anyhow::Result<Option<String>> {
    let is_root = |report: &&Report| report.partition.number == 0 && report.status.is_ok();
    let Some(root) = reports.iter().find(is_root) else {
        return Ok(None);
    };
    let names: Vec<(String,)> = optional_rows(&root.client, FAILING).await?;
    let names = Vec::from_iter(names.into_iter().map(|(name,)| name)).join(", ");
    Ok((!names.is_empty()).then(|| format!("failed view(s) {names}: see `boomfs view list`")))
}
