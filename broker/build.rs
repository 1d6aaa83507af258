//! Lets the linker fold identical functions in an optimised `kelda`. Each crate has its own copies of
//! generic functions, and many of them compile to the same code.

use std::env;
use std::path::Path;
use std::process::{Command, Stdio};

const FOLD: &str = "-Wl,--icf=all";

/// GNU ld lacks the option, so an empty program is linked as `kelda` will be.
fn linker_can_fold() -> Option<bool> {
    let (directory, flags) = (env::var_os("OUT_DIR")?, env::var("CARGO_ENCODED_RUSTFLAGS").ok()?);
    let source = Path::new(&directory).join("probe.rs");
    std::fs::write(&source, "fn main() {}").ok()?;
    let mut rustc = Command::new(env::var_os("RUSTC")?);
    rustc.arg(source).arg("--out-dir").arg(directory).arg("--target").arg(env::var_os("TARGET")?);
    rustc.args(flags.split('\x1f').filter(|flag| !flag.is_empty()));
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    Some(rustc.arg(format!("-Clink-arg={FOLD}")).stderr(Stdio::null()).status().ok()?.success())
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var("OPT_LEVEL").is_ok_and(|level| level == "3") && linker_can_fold() == Some(true) {
        println!("cargo::rustc-link-arg-bin=kelda={FOLD}");
    }
}
