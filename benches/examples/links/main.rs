//! Measures a default cluster on the multi-host testbed. Requires root.
//!
//! `links BOOMFS throughput MBIT RTT_MS` compares it with MooseFS and iperf3 on the same hosts.
//! `links BOOMFS degraded MBIT RTT_MS` measures latency while one of four DataNodes is hung or slow.
//! `links BOOMFS erasure MBIT RTT_MS` compares the code 6+3 with replicas, on three hosts with three disks each.
#![allow(clippy::disallowed_methods, reason = "benches measure a real machine")]

mod degraded;
mod erasure;
mod moosefs;
mod setup;
mod throughput;

use anyhow::{Result, bail};
use boomfs_drill::hosts::Links;
use setup::Setup;
use std::time::Duration;

const USAGE: &str = "usage: links BOOMFS throughput|degraded|erasure MBIT RTT_MS";

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [binary, mode, mbit, rtt] = args.as_slice() else {
        bail!(USAGE);
    };
    let links = Links {
        rate: Some(mbit.parse::<u64>()? * 1_000_000),
        round_trip: Duration::from_millis(rtt.parse()?),
        loss: 0.0,
    };
    let title = format!("{mbit} Mbit/s, {rtt} ms");
    match mode.as_str() {
        "throughput" => throughput::run(&mut Setup::start(binary, 3, links)?, &title),
        "degraded" => degraded::run(|| Setup::start(binary, 4, links)),
        "erasure" => erasure::run(&mut Setup::start(binary, 0, links)?, &title, mbit.parse()?),
        _ => bail!(USAGE),
    }
}
