//! `boomfs fs chown`.

use super::chmod::each;
use super::tree::Tree;
use crate::errors::{Tally, usage};
use crate::host::users;
use crate::options::RemotePath;
use boomfs_client::SetAttr;

#[derive(clap::Args, Debug)]
#[command(disable_help_flag = true)]
pub(crate) struct Args {
    /// OWNER, OWNER:GROUP or :GROUP, as numeric IDs or as names known on this machine
    #[arg(value_name = "OWNER[:GROUP]")]
    owner: String,
    /// Files and directories to change
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<RemotePath>,
    /// Change directories and their contents recursively
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Change symbolic links instead of their targets
    #[arg(long)]
    no_dereference: bool,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
}

/// Changes owner and group.
pub(crate) async fn run(tree: &Tree, args: &Args) -> anyhow::Result<()> {
    let (uid, gid) = parse(&args.owner)?;
    let set = SetAttr {
        uid,
        gid,
        ..SetAttr::default()
    };
    let follow = !args.no_dereference && !args.recursive;
    let mut tally = Tally::default();
    for path in &args.paths {
        tally.take(each(tree, path, args.recursive, follow, |_| Some(set.clone())).await);
    }
    tally.end()
}

fn parse(text: &str) -> anyhow::Result<(Option<u32>, Option<u32>)> {
    let (owner, group) = text
        .split_once(':')
        .map_or((text, ""), |(owner, group)| (owner, group));
    if owner.is_empty() && group.is_empty() {
        return Err(usage(format!(
            "invalid owner {text:?}: must be OWNER, OWNER:GROUP or :GROUP"
        )));
    }
    let uid = (!owner.is_empty()).then(|| users::uid(owner));
    let gid = (!group.is_empty()).then(|| users::gid(group));
    Ok((uid.transpose()?, gid.transpose()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_are_names_or_numbers() {
        assert_eq!(parse("7:8").unwrap(), (Some(7), Some(8)));
        assert_eq!(parse("7").unwrap(), (Some(7), None));
        assert_eq!(parse(":8").unwrap(), (None, Some(8)));
        assert_eq!(parse("root:root").unwrap(), (Some(0), Some(0)));
        assert!(parse(":").is_err());
        assert!(parse("4294967295").is_err());
        assert!(parse("no such user").is_err());
    }
}
