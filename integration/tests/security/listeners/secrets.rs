//! Secrets in core dumps and in the metadata directory.

use std::fs;
use std::process::Command;

use anyhow::Result;
use integration::harness::run;

use super::node::{LIMIT, Node, Pki};

/// Whether a core dump of the node would have no memory, and its size limit is 0.
fn has_no_core_dumps(node: &Node) -> Result<bool> {
    let limits = node.proc("limits")?;
    let limit = limits.lines().find_map(|line| line.strip_prefix("Max core file size"));
    let is_zero = limit.is_some_and(|it| it.trim_start().starts_with("0 "));
    Ok(is_zero && node.proc("coredump_filter")?.trim() == "00000000")
}

#[test]
fn only_a_node_with_secrets_disables_core_dumps() -> Result<()> {
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["PLAINTEXT", "CONTROLLER"])?;
    for listener in ["sasl_plaintext", "sasl_ssl", "secure"] {
        node.set(&[(&format!("listener.name.{listener}.plain.sasl.jaas.config"), "")]);
    }
    node.start()?;
    assert_eq!(node.proc("coredump_filter")?, fs::read_to_string("/proc/self/coredump_filter")?);
    node.stop()?;
    node.listen(&["PLAINTEXT", "SSL", "CONTROLLER"]);
    node.start()?;
    assert!(has_no_core_dumps(&node)?);
    node.stop()?;
    node.listen(&["PLAINTEXT", "CONTROLLER"]);
    node.set(&[("delegation.token.secret.key", "key")]);
    node.start()?;
    assert!(has_no_core_dumps(&node)?);
    Ok(())
}

#[test]
fn stored_credentials_that_anyone_can_read_cause_a_warning() -> Result<()> {
    // Other users may be unable to enter TMPDIR.
    let (pki, dir) = (Pki::new()?, tempfile::tempdir_in("/tmp")?);
    let data = dir.path().join("data").display().to_string();
    let mut node = Node::new(1, &pki, &["PLAINTEXT", "CONTROLLER"])?;
    node.set(&[("log.dirs", &data)]);
    node.format(&["--add-scram", "SCRAM-SHA-512=[name=carol,password=test]"])?;
    let parent = dir.path().display().to_string();
    // Kelda's own modes, Kafka's modes, and the fix that the warning names.
    for (words, warns) in [
        (&["o+rx", &*parent][..], false),
        (&["-R", "o+rX", &*data], true),
        (&["o-rwx", &*data], false),
    ] {
        run(Command::new("chmod").args(words), LIMIT)?;
        node.start()?;
        node.stop()?;
        assert_eq!(node.log().contains(&format!("chmod o-rwx {data}")), warns, "{words:?}");
    }
    Ok(())
}

#[test]
fn a_secret_that_java_reads_differently_causes_a_warning() -> Result<()> {
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "CONTROLLER"])?;
    node.set(&[
        ("delegation.token.secret.key", "geheim-ä"),
        ("kelda.admin.username", "jörg"),
        ("kelda.admin.password", "geheim-\\u00e4"),
    ]);
    node.start()?;
    let log = node.log();
    assert!(log.contains("delegation.token.secret.key has non-ASCII"), "{log}");
    assert!(log.matches("non-ASCII").count() == 1 && !log.contains("geheim"), "{log}");
    Ok(())
}
