//! The dry runs and the confirmation of `kelda restore`.

use std::fs;

use anyhow::Result;

use super::{COMPACTED, Single, await_backup, put, values};
use crate::tools::operator::{Operator, contents};

fn with_table() -> Result<(Single, String)> {
    // The lease lasts for three intervals, which must outlast a stall of a busy machine.
    let mut it = Single::start(&[("kelda.backup.interval.ms", "2000")]);
    put(&mut it.create("table", &COMPACTED)?, "table", "k", Some("v"))?;
    await_backup(&it.cluster)?;
    let (file, data) = (it.node().settings(), it.node().data());
    Ok((it, format!("restore {} --override log.dirs={}", file.display(), data.display())))
}

#[test]
fn a_dry_run_fails_where_the_restore_would_and_the_default_plan_does_not() -> Result<()> {
    let (mut it, restore) = with_table()?;
    let (operator, data) = (Operator::of(&it.node().address()), it.node().data());
    let cases = [
        (&*restore, 1, "is not empty"),
        (&format!("{restore} --topic table"), 1, "topic table exists"),
        (&format!("{restore} --topic table --as copy"), 0, "Nothing was changed"),
        (&format!("{restore} --take-over"), 1, "a live cluster owns"),
        (&format!("{restore} --reclaim"), 1, "holds a lease"),
    ];
    operator.dry_runs(&cases, || Ok(it.router.metadata()?.topics.len()))?;
    operator.says(0, &restore, "Nothing was changed")?;

    it.back_up_and_destroy()?;
    let state = || Ok((contents(&it.bucket.root())?, contents(&data)?));
    let cases =
        [(&*restore, 0, "Nothing was changed"), (&format!("{restore} --brokers 2"), 1, "roles")];
    operator.dry_runs(&cases, state)?;
    fs::remove_file(&it.copies(".chunk")[0])?;
    operator.dry_runs(&[(&restore, 1, "pass --accept-damage")], state)?;
    operator.says(0, &restore, "Missing or damaged objects")
}

#[test]
fn a_terminal_confirms_the_plan_that_it_has_seen() -> Result<()> {
    let (mut it, restore) = with_table()?;
    it.back_up_and_destroy()?;
    let (data, chunk) = (it.node().data(), it.copies(".chunk").remove(0));
    let state = || Ok((contents(&it.bucket.root())?, contents(&data)?));
    let (line, aside) =
        (format!("{restore} --accept-damage --execute"), data.with_file_name("chunk"));
    fs::copy(&chunk, &aside)?;
    fs::remove_file(&chunk)?;
    let put_back = || Ok(fs::copy(&aside, &chunk).map(drop)?);
    Operator::default().confirms(&line, "Missing or damaged objects", put_back, state)?;
    it.cluster.start_all();
    assert_eq!(values(&it.router, "table")?, ["v"]);
    Ok(())
}
