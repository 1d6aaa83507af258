//! The dry runs and confirmations of a mirror's commands, from its creation to its deletion.

use anyhow::Result;
use integration::wire::create_named;
use serde_json::{Value, json};

use super::Site;
use super::life::{pair, write};
use crate::tools::operator::Operator;

/// What the commands change: the settings, the operations in progress and each topic's phase.
fn state(site: &Site) -> Result<Value> {
    let output = super::kelda(&site.address(), "mirror status --json");
    let status = serde_json::from_slice::<Value>(&output.stdout)?[0].clone();
    let topics = status["topics"].as_array().into_iter().flatten();
    let phases = Vec::from_iter(topics.map(|it| [&it["name"], &it["phase"]]));
    let fields = ["settings", "is_promoting", "is_verifying", "has_failed_over"];
    Ok(json!([fields.map(|name| &status[name]), phases]))
}

#[test]
fn no_dry_run_changes_a_mirror() -> Result<()> {
    let (source, mirror) = pair(&["orders"]);
    write(&source, "orders", &["first"]);
    let operator = Operator::of(&mirror.address());
    let dry_runs = |cases: &[_]| operator.dry_runs(cases, || state(&mirror));
    dry_runs(&[
        ("mirror create old", 0, "Would create mirror old"),
        ("mirror create old -c retention.ms=never", 1, "retention.ms"),
        ("mirror pause old", 3, "does not exist"),
    ])?;
    operator.is_not_asked("mirror create old")?;
    mirror.await_copy();
    dry_runs(&[
        ("mirror create old", 1, "already exists"),
        ("mirror alter old -c retention.ms=60000", 0, "retention.ms becomes 60000"),
        ("mirror alter old --acls", 1, "no authorizer"),
        ("mirror pause old", 0, "Would pause mirror old"),
        ("mirror verify old", 0, "Would verify 1 partition"),
        ("mirror promote old", 0, "Would promote 1 topic (orders)"),
        ("mirror failover old", 0, "Nothing has changed"),
        ("mirror resync old --topics orders", 0, "would become read-only"),
        ("mirror return old", 1, "promoted"),
        ("mirror delete old", 1, "still has topic orders"),
    ])?;
    operator.is_not_asked("mirror pause old")?;
    mirror.await_status("(paused)");
    dry_runs(&[("mirror resume old", 0, "Would resume"), ("mirror promote old", 1, "paused")])?;
    operator.is_not_asked("mirror resume old")?;
    operator.is_not_asked("mirror promote old --quiet 100ms --yes")?;
    write(&mirror, "orders", &["second"]);
    dry_runs(&[
        ("mirror return old", 0, "Would return 1 topic"),
        ("mirror return old --prepare", 0, "Would start to write back"),
        ("mirror return old --cancel", 1, "return"),
        ("mirror delete old", 0, "Would delete mirror old"),
    ])?;
    assert_eq!(super::committed(&mut source.client(), "orders", 0).len(), 1);
    operator.run("mirror return old --prepare")?;
    dry_runs(&[("mirror return old --cancel", 0, "Would cancel the return of 1 topic")])
}

#[test]
fn a_confirmation_covers_only_the_topics_and_the_loss_that_it_showed() -> Result<()> {
    let (source, mirror) = pair(&["a"]);
    let (operator, state) = (Operator::of(&mirror.address()), || state(&mirror));
    operator.run("mirror create old --keep")?;
    mirror.await_copy();
    let add_topic = |name: &str| {
        create_named(&mut source.client(), name, 1, &[]);
        mirror.await_copy();
        Ok(())
    };
    let colleague = || {
        operator.run("mirror alter old --rate 1G")?;
        mirror.await_copy();
        Ok(())
    };
    operator.confirms("mirror alter old --keep=false", "deletes the records", colleague, state)?;

    let failover = "mirror failover old --execute";
    operator.confirms(failover, "write to 1 topic (a)", || add_topic("b"), state)?;
    let produce = || {
        write(&mirror, "a", &["written here"]);
        Ok(())
    };
    let resync = "mirror resync old --topics .* --execute";
    operator.confirms(resync, "2 topics (a, b) read-only", produce, state)?;
    mirror.await_copy();

    let promote = "mirror promote old --quiet 100ms";
    operator.confirms(promote, "stops copying 2 topics", || add_topic("c"), state)?;
    let return_one = || operator.run("mirror return old --topics a");
    operator.confirms("mirror return old", "are written to the source", return_one, state)?;

    operator.run(promote)?;
    let fail_over = || operator.run(failover);
    operator.confirms("mirror delete old", "no longer return", fail_over, state)
}
