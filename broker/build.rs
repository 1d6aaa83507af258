//! Sets the linker's options for an optimised `kelda`: see `docs/development.md`.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Each crate has its own copies of generic functions, and many of them compile to the same code.
const FOLD: &str = "-Wl,--icf=all";
/// The beginnings of the symbols that requests execute, which `make hot-functions` writes.
const HOT_FUNCTIONS: &str = "hot-functions.txt";

/// The option that places the hot functions together, so that a request touches fewer pages.
fn group_hot_functions(directory: &Path) -> Option<String> {
    let sections =
        |symbol| format!("    *(.text.{symbol}* .text.hot.{symbol}* .text.unlikely.{symbol}*)\n");
    let sections: String = fs::read_to_string(HOT_FUNCTIONS).ok()?.lines().map(sections).collect();
    let path = directory.join("hot.ld");
    let script = format!(
        "SECTIONS {{\n  .text.hot : {{\n{sections}    *(.text.hot.*)\n  }}\n}} INSERT BEFORE .text;\n"
    );
    fs::write(&path, script).ok()?;
    Some(format!("-T{}", path.to_str()?))
}

/// Not every linker has these options, so an empty program is linked as `kelda` will be.
fn linker_accepts(option: &str, directory: &Path) -> Option<bool> {
    let (source, flags) = (directory.join("probe.rs"), env::var("CARGO_ENCODED_RUSTFLAGS").ok()?);
    fs::write(&source, "fn main() {}").ok()?;
    let mut rustc = Command::new(env::var_os("RUSTC")?);
    rustc.arg(source).arg("--out-dir").arg(directory).arg("--target").arg(env::var_os("TARGET")?);
    rustc.args(flags.split('\x1f').filter(|flag| !flag.is_empty()));
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    Some(rustc.arg(format!("-Clink-arg={option}")).stderr(Stdio::null()).status().ok()?.success())
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if !env::var("OPT_LEVEL").is_ok_and(|level| level == "3") {
        return;
    }
    println!("cargo::rerun-if-changed={HOT_FUNCTIONS}");
    let directory = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    for option in [Some(FOLD.to_owned()), group_hot_functions(&directory)].into_iter().flatten() {
        if linker_accepts(&option, &directory) == Some(true) {
            println!("cargo::rustc-link-arg-bin=kelda={option}");
        }
    }
}
