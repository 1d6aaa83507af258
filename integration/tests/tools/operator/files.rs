//! `format`, `log`, `security init` and `profile`, which change local files.

use std::fs;

use anyhow::{Context, Result};
use integration::harness::damage::{files_in, flip_bit};
use integration::harness::{Broker, Kind};
use integration::wire::batch::Batch;
use integration::wire::create_named;

use super::{Operator, contents};

#[test]
fn a_dry_run_of_format_creates_nothing_and_refuses_what_format_does() -> Result<()> {
    let (root, operator) = (tempfile::tempdir()?, Operator::default());
    let (file, data) = (root.path().join("server.properties"), root.path().join("data"));
    fs::write(&file, format!("log.dirs={}\n", data.display()))?;
    let format = format!("format {}", file.display());
    operator.dry_runs(&[(&format, 0, "Would format")], || contents(&data))?;
    fs::create_dir(&data)?;
    fs::write(data.join("notes"), "")?;
    operator.dry_runs(&[(&format, 1, "is not empty")], || contents(&data))?;
    fs::remove_file(data.join("notes"))?;
    operator.is_not_asked(&format!("{format} --apply"))?;
    let cases = [(&*format, 1, "already formatted"), (&format!("{format} -g"), 0, "already")];
    operator.dry_runs(&cases, || contents(&data))
}

#[test]
fn the_log_commands_change_files_only_after_a_valid_confirmation() -> Result<()> {
    let (mut broker, operator) = (Broker::start_kind(Kind::Kelda, &[]), Operator::default());
    let (mut client, data) = (broker.connect(), broker.data());
    for topic in ["a", "b"] {
        create_named(&mut client, topic, 1, &[]);
        for value in ["first", "second", "third"] {
            assert_eq!(client.produce(topic, 0, Batch::value(value).bytes()).error_code, 0);
        }
    }
    let [repair, mark, purge, vote] =
        ["repair", "mark-restored", "set-aside --purge", "repair --force-vote"]
            .map(|words| format!("log {words} {}", data.display()));
    for line in [&repair, &mark] {
        operator.says(1, &format!("{line} --dry-run"), "stop the broker first")?;
    }
    broker.stop();
    let damage = |topic: &str| {
        let segment = data.join(format!("{topic}-0/00000000000000000000.log"));
        let at = fs::read(&segment)?.windows(6).position(|it| it == b"second");
        flip_bit(&segment, at.context("no record")? as u64, 0)
    };
    let state = || contents(&data);

    damage("a")?;
    let cases = [
        (&*repair, 1, "lost offsets: 1 to 1"),
        (&mark, 0, "fences all transactional producers"),
        (&vote, 0, "votes already"),
        (&format!("{repair} --without-journal"), 0, "no journal is missing"),
    ];
    operator.dry_runs(&cases, state)?;
    let loss = "a-0 keeps 2 intact records, and loses the offsets 1 to 1";
    operator.confirms(&format!("{repair} --execute"), loss, || damage("b"), state)?;

    operator.dry_runs(&[(&purge, 0, "nothing was deleted")], state)?;
    let grow = || {
        let is_aside = |it: &std::path::PathBuf| it.to_string_lossy().contains("-stray/");
        let file = files_in(&data).into_iter().find(is_aside).context("nothing is set aside")?;
        Ok(fs::write(file.with_file_name("more"), "records")?)
    };
    operator.confirms(&format!("{purge} --execute"), "deletes 2 items", grow, state)?;
    operator.says(2, &format!("log set-aside {} --execute", data.display()), "--purge")?;

    operator.confirms(&mark, "raises all leader epochs", || operator.run(&mark), state)?;
    operator.is_not_asked(&format!("{mark} --yes"))
}

#[test]
fn security_init_asks_only_before_it_overwrites_a_key() -> Result<()> {
    let (root, operator) = (tempfile::tempdir()?, Operator::default());
    let directory = root.path().join("security");
    let (init, state) = (format!("security init {}", directory.display()), || contents(&directory));
    let (renew, client) = (format!("{init} --renew"), format!("{init} --client bob"));
    operator.dry_runs(&[(&init, 0, "ca.key"), (&renew, 2, "has no ca.key")], state)?;
    operator.is_not_asked(&init)?;
    let under_a_file = format!("{init}/ca.pem/below");
    let cases = [
        (&*renew, 0, "Would replace"),
        (&client, 0, "bob/client.properties"),
        (&under_a_file, 1, "Not a directory"),
    ];
    operator.dry_runs(&cases, state)?;
    operator.is_not_asked(&client)?;
    operator.confirms(&renew, "node-1/keystore.pem", || operator.run(&renew), state)
}

#[test]
fn a_profile_loses_a_secret_only_after_a_valid_confirmation() -> Result<()> {
    let home = tempfile::tempdir()?;
    let config_home = Some(home.path().display().to_string());
    let (operator, state) =
        (Operator { config_home, ..Operator::default() }, || contents(home.path()));
    let create = "profile set main -b 127.0.0.1:1 -X sasl.password=first";
    let cases = [
        (create, 0, "set sasl.password=(hidden)"),
        ("profile set main", 2, "needs bootstrap servers"),
        ("profile use main", 3, "main"),
        ("profile delete main", 3, "main"),
    ];
    operator.dry_runs(&cases, state)?;
    operator.is_not_asked(create)?;
    let cases = [
        ("profile set main --unset sasl.password", 0, "unset sasl.password"),
        ("profile use main", 0, "would be the default"),
        ("profile delete main", 0, "would delete profile main"),
    ];
    operator.dry_runs(&cases, state)?;
    operator.is_not_asked("profile set main -b 127.0.0.1:2")?;
    let colleague = || operator.run("profile set main -X sasl.password=second");
    let change = "profile set main -X sasl.password=third";
    operator.confirms(change, "loses its value of sasl.password", colleague, state)?;
    operator.confirms(
        "profile delete main",
        "is deleted",
        || operator.run("profile use main"),
        state,
    )
}
