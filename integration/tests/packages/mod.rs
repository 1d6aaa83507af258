//! The packages, the Helm chart and the examples of the manual. The checks are in `integration/packages`.

mod version;

use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use integration::harness::{build_kelda, repository, run};

const LIMIT: Duration = Duration::from_secs(600);
const MANUAL: &str = "integration/packages/manual.sh";
const NO_NAMESPACES: &str = "needs root or user namespaces";

fn script(path: &str) -> Command {
    let mut command = Command::new(repository().join(path));
    command.env("KELDA_BIN", build_kelda());
    command
}

fn can_isolate() -> bool {
    run(script("integration/packages/isolated.sh").arg("true"), LIMIT).is_ok()
}

mod archives {
    use std::collections::BTreeSet;
    use std::fs;

    use integration::harness::skip;

    use super::*;

    /// One test, because packaging takes most of the time.
    #[test]
    fn each_package_runs_a_broker_for_a_stock_client() -> Result<()> {
        if !can_isolate() {
            skip(NO_NAMESPACES);
            return Ok(());
        }
        let dist = tempfile::tempdir()?;
        let mut build = script("broker/dist/build.sh");
        build.arg(build_kelda()).arg(dist.path()).env("DPKG_DEB_COMPRESSOR_TYPE", "none");
        run(&build, LIMIT)?;
        let install =
            |kind| run(script("integration/packages/install.sh").arg(kind).arg(dist.path()), LIMIT);
        install("tarball")?;
        run(script(MANUAL).arg("test-broker").arg(dist.path()), LIMIT)?;
        let has_deb = fs::read_to_string(dist.path().join("SHA256SUMS"))?.contains(".deb");
        if has_deb && rustix::process::geteuid().is_root() {
            install("deb")?;
        } else {
            skip("installing the .deb needs root and dpkg");
        }
        Ok(())
    }

    #[test]
    fn every_built_in_kafka_tool_has_a_link() -> Result<()> {
        let dispatch = fs::read_to_string(repository().join("broker/tools/src/stock/mod.rs"))?;
        let built_in: BTreeSet<_> = dispatch
            .lines()
            .filter_map(|line| line.trim().strip_prefix('"')?.split_once("\" =>"))
            .map(|(name, _)| name)
            .filter(|name| name.starts_with("kafka-"))
            .collect();
        let links = fs::read_to_string(repository().join("broker/dist/kafka-tools.txt"))?;
        assert_eq!(links.lines().collect::<BTreeSet<_>>(), built_in);
        Ok(())
    }
}

mod pgo {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use integration::harness::skip;

    use super::*;

    #[test]
    fn the_training_loads_run() -> Result<()> {
        if !can_isolate() {
            skip(NO_NAMESPACES);
            return Ok(());
        }
        let profiles = tempfile::tempdir()?;
        let mut train = script("integration/packages/isolated.sh");
        train.arg(repository().join("broker/dist/pgo/train.sh")).arg(build_kelda());
        run(train.arg(profiles.path()).args(["19192", "20"]), LIMIT).map(drop)
    }

    #[test]
    fn only_the_named_packages_get_the_flag() -> Result<()> {
        for (package, name, expected) in [
            ("storage", "storage", "rustc -Cflag"),
            ("broker", "kelda", "rustc -Cflag"),
            ("broker", "build_script_build", "rustc"),
            ("stor", "stor", "rustc"),
            ("", "", "rustc"),
        ] {
            let mut wrapper = Command::new(repository().join("broker/dist/pgo/rustc.sh"));
            wrapper.envs([("PGO_PACKAGES", "broker storage"), ("PGO_FLAG", "-Cflag")]);
            wrapper.envs([("CARGO_PKG_NAME", package), ("CARGO_CRATE_NAME", name)]);
            assert_eq!(run(wrapper.args(["echo", "rustc"]), LIMIT)?.trim(), expected, "{name}");
        }
        Ok(())
    }

    #[test]
    fn a_slip_keeps_the_last_binary_and_a_failed_training_leaves_none() -> Result<()> {
        if !can_isolate() {
            skip(NO_NAMESPACES);
            return Ok(());
        }
        let dir = tempfile::tempdir()?;
        let program = |name: &str, text: &str| -> Result<_> {
            let path = dir.path().join(name);
            fs::write(&path, format!("#!/bin/sh\n{text}\n"))?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
            Ok(path)
        };
        fs::create_dir(dir.path().join("release"))?;
        let kelda = program("release/kelda", "echo the broker failed; exit 1")?;
        program("rustc", "echo LLVM version: 22.1")?;
        program("llvm-profdata", "echo LLVM version 22.1")?;
        let path = format!("{}:{}", dir.path().display(), std::env::var("PATH")?);
        for ((name, value), expected, is_kept) in [
            (("PGO_PORT", "65535"), "PGO_PORT must be", true),
            (("CARGO_BUILD_TARGET", "aarch64-unknown-linux-gnu"), "another target", true),
            (("PGO_PORT", "19192"), "the broker failed", false),
        ] {
            let mut build = script("integration/packages/isolated.sh");
            build.arg(repository().join("broker/dist/pgo/build.sh")).arg(dir.path());
            let output =
                build.envs([("CARGO", "true"), ("PATH", &path), (name, value)]).output()?;
            let errors = String::from_utf8(output.stderr)?;
            assert!(!output.status.success() && errors.contains(expected), "{errors}");
            assert_eq!(kelda.exists(), is_kept, "{errors}");
        }
        Ok(())
    }
}

mod manual {
    use integration::harness::skip;

    use super::*;

    fn follow(pages: &str) -> Result<()> {
        if can_isolate() {
            run(script(MANUAL).arg(pages), LIMIT)?;
        } else {
            skip(NO_NAMESPACES);
        }
        Ok(())
    }

    #[test]
    fn the_readme_runs_as_written() -> Result<()> {
        follow("readme")
    }

    #[test]
    fn the_quick_starts_run_as_written() -> Result<()> {
        follow("quick-starts")
    }

    #[test]
    fn the_tutorial_runs_as_written() -> Result<()> {
        follow("tutorial")
    }

    #[test]
    fn the_guides_run_as_written() -> Result<()> {
        follow("guides")
    }
}

mod chart {
    use integration::harness::skip;

    use super::*;

    #[test]
    fn kubernetes_accepts_the_chart_and_its_settings_start_a_cluster() -> Result<()> {
        if !can_isolate() {
            skip(NO_NAMESPACES);
        } else if let Err(error) = run(script("integration/setup.sh").arg("kubernetes"), LIMIT) {
            skip(&format!("needs helm, etcd and the Kubernetes servers: {error}"));
        } else {
            run(&script("integration/packages/chart.sh"), LIMIT)?;
        }
        Ok(())
    }
}
