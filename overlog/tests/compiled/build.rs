//! Generates random programs, and compiles their event rules and those of the files here to Rust.
#![allow(
    dead_code,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "test code"
)]

#[path = "suite"]
mod suite {
    pub(crate) mod generator;
}

use overlog::check::{CompileOptions, Sources, compile};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::fmt::Write;

/// Random programs at `BOOMFS_TEST_SCALE=10`. Each compiles to about 1,000 lines of Rust.
const PROGRAMS: u64 = 48;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=suite/generator.rs");
    println!("cargo::rerun-if-changed=suite/generator");
    println!("cargo::rerun-if-env-changed=BOOMFS_TEST_SCALE");
    let scale: u64 = std::env::var("BOOMFS_TEST_SCALE").map_or(1, |n| {
        n.parse().expect("BOOMFS_TEST_SCALE must be an integer")
    });
    let random = (0..(PROGRAMS * scale).div_ceil(10)).map(|number| {
        let mut dice = StdRng::seed_from_u64(number);
        let mut bytes = |count| (&mut dice).random_iter().take(count).collect::<Vec<u8>>();
        let keys = bytes(40);
        let rules: Vec<Vec<u8>> = (0..4 + number % 12).map(|_| bytes(100)).collect();
        suite::generator::program(&keys, &rules).join("\n")
    });
    let fixed = [
        include_str!("failing.olg"),
        include_str!("log.olg"),
        include_str!("views.olg"),
    ];
    let (mut modules, mut list) = (String::new(), String::new());
    for (number, text) in random.chain(fixed.map(str::to_owned)).enumerate() {
        let mut sources = Sources::new();
        sources.add("test.olg", text.as_str());
        let (program, _) =
            compile("test.olg", &sources, &[], CompileOptions::default()).expect("a program");
        let rust = overlog::generate::rust(&program).expect("plans");
        writeln!(modules, "mod program_{number} {{\n{rust}\n}}").expect("text");
        writeln!(list, "    ({text:?}, &program_{number}::RULES),").expect("text");
    }
    let out = std::path::PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    let list = format!(
        "/// Programs and their compiled rules.\npub static PROGRAMS: &[(&str, &dyn overlog::compiled::Rules)] = &[\n{list}];\n"
    );
    std::fs::write(out.join("programs.rs"), modules + &list).expect("written");
}
