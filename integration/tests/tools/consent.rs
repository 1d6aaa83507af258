//! Every changing command has a dry run, and a terminal confirms a dangerous change.

use std::io::{Seek, Write};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use integration::harness::{
    Broker, Cluster, Kind, Terminal, build_kelda, eventually, free_port_pair, http,
};
use integration::scrape::Scrape;

use super::released::command_tree;

/// Commands that change nothing, or whose purpose is to carry records.
const EXEMPT: &str = "serve|produce|consume|doctor|health|completions|man|version|cluster status\
    |cluster new-id|group lag|group timeline|txn hanging|acl explain|log dump\
    |log verify|migrate check|schema check|mirror check|mirror status|pod zone\
    |pod address|pod node-port|pod check-removal";
const STALE: &str = "the effect is no longer the one that you saw";

#[test]
fn every_changing_command_has_the_same_flags() -> Result<()> {
    let tree = command_tree(&["kelda"])?;
    let commands = Vec::from_iter(tree.iter().filter_map(|it| it.strip_suffix(" --help")));
    let is_leaf = |command: &str| commands.iter().all(|it| !it.starts_with(&format!("{command} ")));
    let changes = |name: &str| {
        !EXEMPT.split('|').any(|it| it == name)
            && !name.starts_with("bench ")
            && ![" list", " describe", " show"].iter().any(|it| name.ends_with(it))
    };
    let changing = commands.iter().filter(|it| is_leaf(it) && changes(&it["kelda ".len()..]));
    let flags = ["--dry-run", "--execute", "--apply", "--yes"];
    let wanted = Vec::from_iter(changing.flat_map(|it| flags.map(|flag| format!("{it} {flag}"))));
    let missing = Vec::from_iter(wanted.iter().filter(|it| !tree.contains(it)));
    assert!(wanted.len() > 4 * 40 && missing.is_empty(), "{missing:#?}");
    Ok(())
}

struct Rig(Broker);

/// Waits until a condition holds.
fn until(what: &str, holds: impl Fn() -> Result<bool>) -> Result<()> {
    eventually(|| holds()?.then_some(()).with_context(|| what.to_owned()))
}

impl Rig {
    /// Everyone is allowed where no ACL exists, and the commands run as a super user.
    fn start() -> Self {
        let registry = format!("127.0.0.1:{}", free_port_pair());
        Self(Broker::start_kind(
            Kind::Kelda,
            &[
                (
                    "authorizer.class.name",
                    "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
                ),
                ("allow.everyone.if.no.acl.found", "true"),
                ("super.users", "User:ANONYMOUS"),
                ("kelda.schema.registry.listener", &registry),
            ],
        ))
    }

    /// Runs a command as a script does. The text after ` < ` is its input. Returns the exit code,
    /// standard output and standard error.
    fn script(&self, line: &str) -> Result<(i32, String, String)> {
        let (line, input) = line.split_once(" < ").unwrap_or((line, ""));
        let mut stdin = tempfile::tempfile()?;
        stdin.write_all(input.as_bytes())?;
        stdin.rewind()?;
        let mut command = Command::new(build_kelda());
        let output =
            command.args(line.split(' ')).args(["-b", &self.0.address()]).stdin(stdin).output()?;
        let [out, errors] = [output.stdout, output.stderr].map(String::from_utf8);
        Ok((output.status.code().context("a signal")?, out?, errors?))
    }

    /// Runs commands that are separated by `; `. Returns the last one's standard output.
    fn run(&self, lines: &str) -> Result<String> {
        lines.split("; ").try_fold(String::new(), |_, line| {
            let (code, out, errors) = self.script(line)?;
            ensure!(code == 0, "{line}: {errors}");
            Ok(out)
        })
    }

    fn terminal(&self, line: &str) -> Result<Terminal> {
        let address = self.0.address();
        Terminal::start(&Vec::from_iter(line.split(' ').chain(["-b", &address])))
    }

    /// The warnings of a dry run.
    fn warnings(&self, line: &str) -> Result<String> {
        let (code, _, errors) = self.script(&format!("{line} --dry-run"))?;
        ensure!(code == 0, "{line}: {errors}");
        Ok(errors)
    }

    /// Tries a dangerous change in each way. `state` prints what it changes, and a colleague's
    /// `meanwhile` voids its preview.
    fn guards(&self, change: &str, preview: &str, meanwhile: &str, state: &str) -> Result<()> {
        let state = || self.script(state).map(|(_, out, _)| out);
        let (before, real) = (state()?, format!("{change} --apply"));
        let warnings = self.warnings(change)?;
        ensure!(warnings.contains(preview), "{change}: {warnings}");
        let ask = || {
            let mut terminal = self.terminal(&real)?;
            let screen = terminal.question()?.with_context(|| format!("{change} did not ask"))?;
            anyhow::Ok((terminal, screen))
        };
        let (terminal, screen) = ask()?;
        ensure!(screen.contains(preview), "{change}: {screen}");
        assert_eq!((terminal.answer("")?.0, state()?), (1, before), "{change}");

        let (terminal, _) = ask()?;
        self.run(meanwhile)?;
        let (before, (code, screen)) = (state()?, terminal.answer("y")?);
        ensure!(code == 1 && screen.contains(STALE), "{change} after {meanwhile}: {screen}");
        assert_eq!(state()?, before, "{change}");

        let (code, screen) = ask()?.0.answer("y")?;
        ensure!(code == 0, "{change}: {screen}");
        until(change, || Ok(state()? != before))
    }
}

/// Records of 2020, as the input of `produce --json`.
fn old_records(count: usize) -> String {
    "{\"ts\": 1600000000000, \"key\": \"k\", \"payload\": \"x\"}\n".repeat(count)
}

#[test]
fn a_change_to_a_topic_is_confirmed_for_the_state_that_it_showed() -> Result<()> {
    let rig = Rig::start();
    let create = |topic| {
        format!("topic create {topic} -p 1 -c retention.ms=forever; produce {topic} < a\nb\n")
    };
    for (topic, change, preview, meanwhile) in [
        ("a", "topic delete a", "loses 2 records in 1 partition", "topic alter a -p 2".to_owned()),
        ("b", "topic delete b", "loses 2 records", format!("topic delete b; {}", create("b"))),
        (
            "c",
            "topic trim c --all",
            "deletes 2 records",
            format!("topic delete c; {}", create("c")),
        ),
        ("d", "topic alter d -p 3", "cannot be removed", "topic alter d -p 2".to_owned()),
        (
            "e",
            "topic alter e -c retention.ms=2h",
            "None of 2 records",
            "topic alter e -c retention.ms=3h".to_owned(),
        ),
        (
            "f",
            "config set -t f retention.ms=0",
            "keeps nothing",
            "topic alter f -c retention.ms=1d".to_owned(),
        ),
        (
            "g",
            "config unset -t g retention.ms",
            "None of 2 records",
            "topic alter g -c retention.ms=30d".to_owned(),
        ),
        (
            "h",
            "config set -t h max.message.bytes=10",
            "reject a batch",
            "topic alter h -c max.message.bytes=2M".to_owned(),
        ),
        (
            "i",
            "config set -t i cleanup.policy=compact",
            "starts on 2 records",
            format!("topic delete i; {}", create("i")),
        ),
    ] {
        rig.run(&create(topic))?;
        rig.guards(change, preview, &meanwhile, &format!("topic describe {topic} --long"))?;
    }
    Ok(())
}

#[test]
fn a_change_to_a_group_or_to_access_is_confirmed_for_the_state_that_it_showed() -> Result<()> {
    let rig = Rig::start();
    let at = |offset| format!("group reset g -t t --to-offset {offset} --execute");
    let allow = |who, topic| format!("acl allow {who} -o read -t {topic}");
    rig.run(&format!("topic create t -p 1; produce t < a\nb\nc\n; {}", at(1)))?;
    rig.run("user create u < secret; quota set -u u producer_byte_rate=1MiB")?;
    eventually(|| rig.run("schema register s - < \"string\""))?;
    let lag = "group lag g --no-seconds";
    for (change, preview, meanwhile, state) in [
        ("group reset g -t t --to-latest", "skip 2 records, and read 0", at(2), lag),
        ("group delete g", "deletes 1 offset", at(1), lag),
        (
            "acl allow x -o read -t new -t newer",
            "locks out all other",
            allow("y", "new"),
            "acl list",
        ),
        ("acl remove x --all", "to everyone", allow("x", "other"), "acl list"),
        ("user delete u", "can no longer log in", allow("u", "t"), "user list"),
        (
            "quota unset -u u producer_byte_rate",
            "is 1 MiB/s",
            "quota set -u u producer_byte_rate=2MiB".to_owned(),
            "quota list",
        ),
        (
            "schema compatibility s --set NONE",
            "cannot read",
            "schema compatibility s --set FULL".to_owned(),
            "schema compatibility s",
        ),
        (
            "schema delete s",
            "version 1 of `s` softly",
            "schema register s - < \"long\"".to_owned(),
            "schema list",
        ),
    ] {
        rig.guards(change, preview, &meanwhile, state)?;
    }
    Ok(())
}

#[test]
fn a_harmless_change_and_yes_ask_nothing_and_a_dry_run_changes_nothing() -> Result<()> {
    let rig = Rig::start();
    rig.run(
        "topic create t -p 1; produce t < a; user create u < secret; acl allow x -o read -t t",
    )?;
    let state = || {
        let lists = ["topic describe", "user list", "quota list", "acl list"];
        lists.iter().map(|it| rig.run(it)).collect::<Result<String>>()
    };
    for change in [
        "topic create new -c retention.ms=1d",
        "topic alter t -c compression.type=zstd",
        "user create v --generate",
        "quota set -u u consumer_byte_rate=1MiB",
        "acl allow y -o read -t t",
        "acl deny y -o write -t t --yes",
        "topic delete t -y",
    ] {
        let before = state()?;
        let plan = rig.run(&format!("{change} --dry-run"))?;
        ensure!(plan.starts_with("would ") && state()? == before, "{change}: {plan}");
        let mut terminal = rig.terminal(change)?;
        assert_eq!((terminal.question()?, terminal.answer("")?.0), (None, 0), "{change}");
        until(change, || Ok(state()? != before))?;
    }
    for (code, line) in [
        (1, "topic create new"),
        (3, "topic delete missing"),
        (3, "user delete missing"),
        (3, "group delete missing"),
        (1, "topic alter new -c retention.ms=-5"),
        (2, "topic delete new --execute"),
    ] {
        assert_eq!(rig.script(&format!("{line} --dry-run"))?.0, code, "{line}");
    }
    Ok(())
}

/// Also passes on Apache Kafka, whose unset `log.retention.ms` has no synonyms either.
#[test]
fn the_first_default_in_milliseconds_is_compared_with_that_in_hours() -> Result<()> {
    let rig = Rig(Broker::start(&[("log.retention.hours", "48")]));
    for owner in ["--cluster", "--broker 1"] {
        for (value, is_longer) in [("3d", true), ("1d", false)] {
            let warnings = rig.warnings(&format!("config set {owner} log.retention.ms={value}"))?;
            assert_eq!(warnings.contains("stay longer"), is_longer, "{warnings}");
        }
    }
    Ok(())
}

#[test]
fn a_shorter_retention_counts_the_records_that_it_then_deletes() -> Result<()> {
    let rig = Rig::start();
    rig.run("config set --cluster log.retention.ms=forever")?;
    rig.run("topic create own -p 1 -c retention.ms=forever; topic create plain -p 1")?;
    rig.run("topic create compacted -p 1 -c cleanup.policy=compact -c retention.ms=1d")?;
    for (topic, count) in [("own", 20), ("plain", 7), ("compacted", 1)] {
        rig.run(&format!("produce {topic} --json < {}", old_records(count)))?;
    }
    rig.run("produce own < new; group reset slow -t own --to-offset 15 --execute")?;
    for (change, expected) in [
        ("topic alter own -c retention.ms=1d", "check deletes 20 of 21 records"),
        ("config set -t own retention.bytes=1B", "keep about 1 record beyond the new limit"),
        ("topic alter own -c retention.ms=1d", "group slow has not consumed 5 records"),
        ("topic create new -c retention.ms=0", "keeps nothing"),
        ("config set -t own retention.ms=0", "check deletes 21 of 21 records"),
        ("config set -t own retention.bytes=0", "check deletes 21 of 21 records"),
        ("config set -t compacted cleanup.policy=compact,delete", "check deletes 1 of 1 record."),
        ("config set --cluster log.retention.ms=1d", "check deletes 7 of 7 records"),
        ("config set --broker 1 log.retention.ms=1d", "check deletes 7 of 7 records"),
        ("config unset --cluster log.retention.ms", "check deletes 7 of 7 records"),
    ] {
        let warnings = rig.warnings(change)?;
        ensure!(warnings.contains(expected), "{change}: {warnings}");
    }
    let longer = rig.warnings("topic alter compacted -c retention.ms=2d")?;
    ensure!(!longer.contains("delete"), "{longer}");

    let count = |topic| rig.run(&format!("consume {topic} -e")).map(|it| it.lines().count());
    assert_eq!([count("own")?, count("plain")?], [21, 7]);
    rig.run("config unset --cluster log.retention.ms")?;
    until("the records expire", || Ok(count("plain")? == 0))?;
    assert_eq!([count("own")?, count("compacted")?], [21, 1]);
    Ok(())
}

#[test]
fn a_script_learns_what_the_command_understood() -> Result<()> {
    let rig = Rig::start();
    rig.run("topic create t -p 1")?;
    let (_, out, errors) = rig.script("topic alter t -c retention.ms=8760h")?;
    assert_eq!(out, "altered 1 config of topic t\n");
    ensure!(errors.contains("retention.ms=31536000000 (365 d)"), "{errors}");

    let first = rig.warnings("config set --cluster log.retention.ms=1h")?;
    ensure!(first.contains("every topic") && !first.contains("stay longer"), "{first}");
    assert_eq!(rig.warnings("config unset --cluster log.retention.ms")?, "");

    rig.run("group reset billing -t t --to-earliest --execute")?;
    let (code, _, errors) = rig.script("group reset biling -t t --to-earliest --execute")?;
    ensure!(
        code == 0 && errors.contains("so this creates it. Did you mean `billing`?"),
        "{errors}"
    );

    let clamped = rig.warnings("group reset billing -t t --to-offset 99")?;
    ensure!(clamped.contains("t-0 has the offsets 0 to 0"), "{clamped}");

    let (code, _, errors) = rig.script("config set --cluster log.retention.hours=48")?;
    ensure!(code == 1 && errors.contains("log.retention.ms=172800000"), "{errors}");
    Ok(())
}

#[test]
fn removing_the_last_acl_of_a_resource_warns_that_it_opens() -> Result<()> {
    let rig = Rig::start();
    rig.run("acl allow a -o read -t salaries; acl allow b -o read -t salaries")?;
    assert!(!rig.warnings("acl remove a --all")?.contains("to everyone"));
    assert!(rig.warnings("acl allow * -o read -t new")?.contains("denies all other operations"));
    rig.run("acl remove b --all")?;
    assert!(rig.warnings("acl remove a --all")?.contains("`salaries` to everyone"));
    Ok(())
}

#[test]
fn an_acl_for_a_name_that_resembles_an_existing_one_warns() -> Result<()> {
    let rig = Rig::start();
    rig.run("topic create salaries -p 1; topic create zone-1 -p 1; user create alice < secret")?;
    eventually(|| rig.run("topic describe salaries; topic describe zone-1"))?;
    until("the user exists", || Ok(rig.run("user list")?.contains("alice")))?;
    let warnings = rig.warnings("acl deny alic -o read -t salarie")?;
    for doubt in [
        "topic `salarie` does not exist. Did you mean `salaries`?",
        "user `alic` does not exist. Did you mean `alice`?",
    ] {
        ensure!(warnings.contains(doubt), "{warnings}");
    }
    for meant in [
        "alice -t salaries",
        "bob -t orders",
        "bob -t zone-2",
        "* -t salarie --prefixed",
        "bob -g salarie",
    ] {
        let warnings = rig.warnings(&format!("acl allow {meant} -o read"))?;
        ensure!(!warnings.contains("Did you mean"), "{meant}: {warnings}");
    }
    Ok(())
}

#[test]
fn the_preview_of_many_groups_takes_fewer_requests_than_groups() -> Result<()> {
    let admin = format!("127.0.0.1:{}", free_port_pair());
    let rig = Rig(Broker::start_kind(Kind::Kelda, &[("kelda.admin.listener", &admin)]));
    rig.run("topic create t -p 1; topic create u -p 1; produce t < a")?;
    let groups = Vec::from_iter((0..20).map(|it| format!("g{it}")));
    for group in &groups {
        rig.run(&format!("group reset {group} -t t -t u --to-latest --execute"))?;
    }
    let requests = || {
        let page = http::get(&admin, "/metrics").expect("metrics");
        let scrape = Scrape::parse(&page.body).expect("a valid page");
        scrape.of("kafka_network_requestmetrics_requests_total").map(|it| it.1).sum::<f64>()
    };
    for (options, offsets) in [("", "2 offsets"), (" -t u", "1 offset")] {
        let delete = |groups: &str| rig.warnings(&format!("group delete {groups}{options}"));
        let singly = groups.iter().map(|it| delete(it)).collect::<Result<String>>()?;
        let before = requests();
        assert_eq!(delete(&groups.join(" "))?, singly);
        assert!((1.0..20.0).contains(&(requests() - before)), "{}", requests() - before);
        assert_eq!(singly.matches(&format!("deletes {offsets} of")).count(), 20, "{singly}");
    }
    let (code, _, errors) =
        rig.script(&format!("group delete {} gone --dry-run", groups.join(" ")))?;
    ensure!(code == 3 && errors.contains("group gone not found"), "{errors}");

    rig.run("group reset live -t t -t u --to-latest --execute")?;
    let _member = rig.terminal("consume t -g live")?;
    until("the group is stable", || Ok(rig.run("group describe live")?.contains("Stable")))?;
    let (code, _, errors) =
        rig.script(&format!("group delete {} live --dry-run", groups.join(" ")))?;
    ensure!(code == 1 && errors.contains("group live"), "{errors}");
    for mode in ["--dry-run", "--execute"] {
        let (code, _, errors) = rig.script(&format!("group delete live -t t {mode}"))?;
        ensure!(code == 1 && errors.contains("is subscribed to topic t"), "{mode}: {errors}");
    }
    rig.warnings("group delete live -t u")?;

    assert_eq!(rig.run("group delete g0 g0 g1")?, "deleted group g0\ndeleted group g1\n");
    Ok(())
}

#[test]
fn the_preview_of_many_groups_asks_only_their_coordinators() -> Result<()> {
    let mut cluster = Cluster::unstarted(3, &[("offsets.topic.num.partitions", "1")]);
    let admins = [(); 3].map(|()| format!("127.0.0.1:{}", free_port_pair()));
    for (node, admin) in cluster.nodes.iter().zip(&admins) {
        node.set("kelda.admin.listener", admin);
    }
    cluster.start_all();
    let rig = Rig(cluster.nodes.remove(0));
    rig.run("topic create t -p 1; produce t < a")?;
    let groups = Vec::from_iter((0..10).map(|it| format!("g{it}")));
    for group in &groups {
        rig.run(&format!("group reset {group} -t t --to-latest --execute"))?;
    }
    let listings = || {
        admins.each_ref().map(|admin| {
            let page = http::get(admin, "/metrics").expect("metrics").body;
            let counts = page.lines().filter(|it| it.contains("_requests_total{"));
            counts.filter(|it| it.contains("\"ListGroups\"")).collect::<String>()
        })
    };
    let before = listings();
    let warnings = rig.warnings(&format!("group delete {}", groups.join(" ")))?;
    assert_eq!(warnings.matches("deletes 1 offset of").count(), 10, "{warnings}");
    assert_eq!(before.iter().zip(listings()).filter(|(old, new)| *old != new).count(), 1);
    Ok(())
}

#[test]
fn a_growing_loss_is_shown_again_and_can_then_be_confirmed() -> Result<()> {
    let rig = Rig::start();
    rig.run("topic create t -p 1; produce t < a")?;
    let mut terminal = rig.terminal("topic delete t")?;
    terminal.question()?.context("no question")?;
    rig.run("produce t < b")?;
    terminal.type_line("y")?;
    let screen = terminal.question()?.context("no second question")?;
    ensure!(screen.contains("has grown from 1 to 2"), "{screen}");
    rig.run("produce t < c")?;
    assert_eq!(terminal.answer("y")?.0, 0);
    until("the topic is deleted", || Ok(rig.run("topic list --exclude-internal")?.is_empty()))
}

#[test]
fn a_group_has_not_consumed_the_partitions_without_its_offsets() -> Result<()> {
    let rig = Rig::start();
    rig.run("topic create t -p 2; topic create u -p 1; produce u < a")?;
    rig.run("produce t -p 0 < a; produce t -p 1 < b\nc")?;
    rig.run("group reset g -t t:0 --to-earliest --execute")?;
    for (change, unread) in [("topic delete t u", 3), ("topic trim t -p 1 --all", 2)] {
        let warnings = rig.warnings(change)?;
        ensure!(warnings.contains(&format!("g has not consumed {unread} records")), "{warnings}");
    }
    Ok(())
}

#[test]
fn a_confirmation_outlasts_its_connection() -> Result<()> {
    let mut rig = Rig::start();
    rig.run("topic create t -p 1; produce t < a")?;
    let mut terminal = rig.terminal("topic delete t")?;
    terminal.question()?.context("no question")?;
    rig.0.stop();
    rig.0.start_again();
    until("the record is served", || Ok(rig.warnings("topic delete t")?.contains("1 record")))?;
    let (code, screen) = terminal.answer("y")?;
    ensure!(code == 0, "{screen}");
    until("the topic is deleted", || Ok(rig.run("topic list --exclude-internal")?.is_empty()))
}

#[test]
fn a_dry_run_without_a_quorum_says_what_it_could_not_do() -> Result<()> {
    let mut cluster = Cluster::start(&[]);
    let rig = Rig(cluster.nodes.remove(0));
    rig.run("topic create t -p 3; produce t < a")?;
    cluster.nodes.iter_mut().for_each(Broker::kill);
    // A broker that loses the quorum closes its connections, also during a request.
    eventually(|| {
        let warnings = rig.warnings("topic delete t --timeout 1")?;
        ensure!(warnings.contains("groups that consume there were not checked"), "{warnings}");
        Ok(())
    })?;
    // A dry run writes nothing, so it may be repeated after any error.
    let dry_run = "topic create u --dry-run --timeout 1";
    eventually(|| {
        let (code, _, errors) = rig.script(dry_run)?;
        ensure!(code == 5 && errors.contains("the controller quorum behind it"), "{errors}");
        Ok(())
    })
}

#[test]
fn a_user_who_may_only_make_the_change_is_asked_too() -> Result<()> {
    let mut rig = Rig::start();
    for topic in ["secret", "secrets", "configs", "partitions"] {
        rig.run(&format!("topic create {topic} -p 1; produce {topic} < a"))?;
    }
    rig.run("group reset g -t secret --to-latest --execute; acl allow other -o read -t secret")?;
    for grant in ["all --cluster", "alter-configs -t configs", "alter -t partitions", "delete -g g"]
    {
        rig.run(&format!("acl allow ANONYMOUS -o {grant}"))?;
    }
    rig.0.stop();
    rig.0.unset("super.users");
    rig.0.start_again();
    let warnings = rig.warnings("acl deny other -o read -t secret")?;
    ensure!(!warnings.contains("does not exist"), "{warnings}");
    for (change, preview) in [
        ("config set -t configs retention.ms=1h", "could not be counted"),
        ("topic alter partitions -p 2", "cannot be removed"),
        ("group delete g", "that you may describe"),
        ("config set --cluster log.retention.ms=1h", "that you may describe"),
        ("topic delete secret", "all its records are lost"),
    ] {
        let mut terminal = rig.terminal(change)?;
        let question = terminal.question()?;
        let (code, screen) = terminal.answer("y")?;
        ensure!(question.is_some_and(|it| it.contains(preview)) && code == 0, "{change}: {screen}");
    }
    Ok(())
}

#[test]
fn the_longest_default_of_any_broker_is_the_old_retention() -> Result<()> {
    let mut cluster = Cluster::unstarted(3, &[]);
    for (node, hours) in cluster.nodes.iter().zip(["24", "720", "720"]) {
        node.set("log.retention.hours", hours);
    }
    cluster.start_all();
    let rig = Rig(cluster.nodes.remove(0));
    until("three brokers", || Ok(rig.0.connect().try_metadata(12, &[])?.brokers.len() == 3))?;
    rig.run("topic create t -p 1; produce t < a")?;
    for change in ["topic alter t -c retention.ms=7d", "config set --cluster log.retention.ms=7d"] {
        let warnings = rig.warnings(change)?;
        ensure!(
            warnings.contains("None of 1 record") && !warnings.contains("stay longer"),
            "{warnings}"
        );
    }
    Ok(())
}
