//! `boomfs olg coordinate`: prints a program with sealing and ordering.

use crate::errors::from_analysis;
use crate::log::note;
use crate::output;
use overlog_analysis::files;
use overlog_analysis::order::{Roles, coordinate};
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// The Overlog program
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The nodes that send sealed messages, or the key's column if it holds the sender [default: all nodes]
    #[arg(long, value_name = "[MESSAGE=]NODE,..", value_parser = producers)]
    producers: Vec<(Option<String>, Vec<String>)>,
    /// The event by which a producer closes a key [default: a new input, close_MESSAGE]
    #[arg(long, value_name = "[MESSAGE=]EVENT.COLUMN", value_parser = close)]
    close: Vec<(Option<String>, (String, String))>,
    /// The node that orders messages [default: the first by name]
    #[arg(long, value_name = "NODE")]
    sequencer: Option<String>,
    /// Order messages even where sealing suffices
    #[arg(long)]
    order: bool,
}

fn for_message(text: &str) -> (Option<String>, &str) {
    match text.split_once('=') {
        Some((message, rest)) => (Some(message.trim().to_owned()), rest),
        None => (None, text),
    }
}

fn producers(text: &str) -> Result<(Option<String>, Vec<String>), &'static str> {
    let (message, nodes) = for_message(text);
    let nodes = Vec::from_iter(nodes.split(',').map(|node| node.trim().to_owned()));
    match nodes.iter().any(String::is_empty) {
        true => Err("expected node names, such as a,b"),
        false => Ok((message, nodes)),
    }
}

fn close(text: &str) -> Result<(Option<String>, (String, String)), &'static str> {
    let (message, rest) = for_message(text);
    let (event, column) = rest
        .trim()
        .split_once('.')
        .ok_or("expected EVENT.COLUMN, such as end.Batch")?;
    Ok((message, (event.to_owned(), column.to_owned())))
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let mut roles = Roles::default();
    (roles.producers, roles.closes) = (args.producers.clone(), args.close.clone());
    (roles.sequencer, roles.always_order) = (args.sequencer.clone(), args.order);
    let file = files::read(&args.file)?;
    let coordinated = coordinate(std::slice::from_ref(&file), &roles).map_err(from_analysis)?;
    for reason in &coordinated.reasons {
        note!("{}", output::plain(reason));
    }
    if coordinated.text.is_none() {
        note!("the program is unchanged");
    }
    output::to_reader(coordinated.text.unwrap_or(file.text).as_bytes())?;
    Ok(())
}
