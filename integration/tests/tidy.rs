//! Rules of the tree that no compiler checks: who may depend on whom, sizes of files, names that must not be there, APIs with tests.

#[path = "tidy/campaigns.rs"]
mod campaigns;
#[path = "tidy/image.rs"]
mod image;
#[path = "tidy/storage_layers.rs"]
mod storage_layers;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use integration::compat::not_served;
use integration::harness::repository;
use protocol_compat::api_table::TABLE;
use protocol_compat::system_topics;

/// The files below a directory, without those of git, cargo and `make run`.
fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("a directory").flatten();
    let is_source =
        |name: &str| !matches!(name, ".git" | "target") && !name.starts_with("kelda-data");
    let entries = entries.filter(|it| is_source(&it.file_name().to_string_lossy()));
    let below = |path: PathBuf| if path.is_dir() { files_below(&path) } else { vec![path] };
    entries.flat_map(|it| below(it.path())).collect()
}

/// Files that are tracked, or would be if added now. A source archive has no git repository.
fn tracked(endings: &[&str]) -> Vec<PathBuf> {
    let root = repository();
    let listed = Command::new("git")
        .current_dir(&root)
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .output();
    let files = match listed.ok().filter(|it| it.status.success() && !it.stdout.is_empty()) {
        Some(it) => {
            String::from_utf8_lossy(&it.stdout).lines().map(|line| root.join(line)).collect()
        }
        None => files_below(&root),
    };
    files
        .into_iter()
        .filter(|path| path.is_file())
        .filter(|path| {
            endings.is_empty()
                || path.extension().is_some_and(|e| endings.iter().any(|end| e == *end))
        })
        .collect()
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).expect("a file")).into_owned()
}

#[test]
fn crates_depend_downwards_only() {
    let layers = [
        "kelda-version",
        "protocol-compat",
        "storage",
        "controller",
        "kelda-balance",
        "kelda-exposition",
        "kelda-pattern",
        "kelda-coordinator",
        "kelda-tiered",
        "kelda-serdes",
        "kelda-schema",
        "kelda-config",
        "kelda-tls",
        "kelda-objects",
        "kelda-sasl",
        "kelda-client",
        "kelda-backup",
        "kelda-console",
        "kelda-tools",
        "broker",
        "integration",
    ];
    for (place, name) in layers.iter().enumerate() {
        let manifest =
            read(&repository().join(name.replace("kelda-", "broker/")).join("Cargo.toml"));
        let named: BTreeSet<&str> = manifest
            .lines()
            .filter_map(|line| line.split(['.', ' ', '=']).next())
            .filter(|word| layers.contains(word))
            .collect();
        let above: Vec<_> =
            layers[place..].iter().filter(|layer| named.contains(**layer)).collect();
        assert!(above.is_empty(), "{name} depends on {above:?}");
    }
}

/// The top-level modules of `broker`. A module may import only those after it, and `core`.
const MODULES: &str = "cli server api metrics cluster mirror schema_registry authorization share produce coordination fetch replication \
    remote_log maintenance partition_client partition replica health log_dirs kraft telemetry net security quota runtime";
/// The composition root and the crate roots may import any module.
const ROOTS: [&str; 4] = ["core", "lib", "main", "memory"];

/// The same order for `storage` and `controller`, and the imports against it that remain.
const STORAGE: [&str; 2] = [
    "copy dirs journal log set_aside checkpointer unsynced_topics durable_offsets ballast small_files syncs unreadable \
        disk failure format mutation prefetch",
    "journal>dirs set_aside>dirs set_aside>log",
];
const CONTROLLER: [&str; 2] = [
    "restore repair requests controller driver core not_controller bootstrap identity observer peers raft mixed \
        decide mirror ranking facts maintenance restarts log_report history dead_letters stated copies config_defs racks image acl records token scram clock error",
    "acl>image bootstrap>controller controller>requests core>controller core>driver decide>mixed \
        identity>bootstrap log_report>decide mixed>MetadataImage mixed>Timeouts peers>bootstrap \
        raft>MetadataImage raft>Timeouts raft>bootstrap raft>controller raft>driver raft>peers",
];

/// The module path and the code of each file in a crate's `src`, without tests and comments.
fn modules_of(name: &str) -> Vec<(Vec<String>, String)> {
    let root = repository().join(name).join("src");
    let modules = tracked(&["rs"]).into_iter().filter_map(|file| {
        let path = file.strip_prefix(&root).ok()?.with_extension("");
        let path: Vec<_> =
            path.to_str()?.split('/').filter(|it| *it != "mod").map(str::to_owned).collect();
        let text = read(&file);
        let lines = text.split("\nmod tests {").next()?.lines();
        let code = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
        (!path
            .iter()
            .any(|part| ["sim", "suite", "testkit"].contains(&&**part) || part.ends_with("tests")))
        .then_some((path, code))
    });
    modules.collect()
}

/// The top-level modules that the code of a module at this depth names.
fn imported(code: &str, depth: usize) -> BTreeSet<String> {
    let first_word = |text: &str| {
        text.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
    };
    let mut found = BTreeSet::new();
    for rest in code.replace(&"super::".repeat(depth), "crate::").split("crate::").skip(1) {
        let mut nesting = 0;
        for part in rest.split_inclusive(['{', ',', '}']) {
            if nesting <= 1 {
                found.insert(first_word(part));
            }
            nesting += i32::from(part.ends_with('{')) - i32::from(part.ends_with('}'));
            if nesting == 0 || !rest.starts_with('{') {
                break;
            }
        }
    }
    found.remove("");
    found
}

#[test]
fn modules_depend_downwards_only() {
    let sample =
        imported("use crate::{a::{x, y}, b}; super::super::c::f(super::z, crate::d::E)", 2);
    assert_eq!(Vec::from_iter(sample), ["a", "b", "c", "d"]);
    // `sim` exists only in test builds.
    let is_wrong = |it: &String| !it.ends_with(">core") && !it.ends_with(">sim");
    let wrong = upward_imports("broker", MODULES, &ROOTS).into_iter().filter(is_wrong);
    assert_eq!(Vec::from_iter(wrong), [""; 0]);
    for (name, [order, exceptions]) in [("storage", STORAGE), ("controller", CONTROLLER)] {
        let found = Vec::from_iter(upward_imports(name, order, &["lib"]));
        assert_eq!(found.join(" "), exceptions, "an exception that is not needed must go");
    }
}

/// The imports of a crate that go against `order`, as `MODULE>IMPORTED`.
fn upward_imports(name: &str, order: &str, roots: &[&str]) -> BTreeSet<String> {
    let mut wrong = BTreeSet::new();
    for (path, code) in modules_of(name).into_iter().filter(|it| !roots.contains(&&*it.0[0])) {
        let allowed: Vec<_> = order.split(' ').skip_while(|name| *name != path[0]).collect();
        assert!(!allowed.is_empty(), "{} is missing from the order of {name}", path[0]);
        let upward = imported(&code, path.len()).into_iter().filter(|it| !allowed.contains(&&**it));
        wrong.extend(upward.map(|imported| format!("{}>{imported}", path[0])));
    }
    wrong
}

/// The fields of `Core` and `Shared`. A new field must be listed.
const FIELDS: [(&str, &str, &str); 2] = [
    (
        "core",
        "Core",
        "id shared partitions coordinators share_coordinators txn_coordinators entrances cuts departed \
         shares sessions remote polls following nodes handover in_sync moves updates producer_ids \
         accepting connections programs closed_lines limit_lines change_lines \
         shortage_lines unpacker in_flight turn counters api_versions listeners journals pushes \
         alarms remote_logs mirrors memory acls image engine connection_numbers clock wall \
         clock_error_ms released completions",
    ),
    (
        "shared",
        "Shared",
        "config cluster_id placement mailboxes pool controller fs directories unsynced_topics \
         cleaner connections sockets quotas throttles telemetry applied listening state contact \
         laggards dead_letters rejoin refused metrics incarnation broker_epoch registered queues tasks \
         deleted authorizer owners assignments \
         security replicas progress history clock memory costs remote_storage schemas sources",
    ),
];
/// The uses of those fields that go against `MODULES`. This list may only shrink.
const UPWARD_FIELDS: [&str; 5] = [
    "health>shared.remote_storage",
    "net>core.handover",
    "net>shared.controller",
    "partition>shared.remote_storage",
    "partition>shared.schemas",
];

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|it| !it.is_empty())
}

/// Each field of a struct, with the top-level modules from which its file imports the field's types.
fn fields_of(file: &str, name: &str) -> Vec<(String, BTreeSet<String>)> {
    let text = read(&repository().join("broker/src/core").join(file));
    let imports =
        text.split("use crate::").skip(1).filter_map(|it| it.split(';').next()?.split_once("::"));
    let imports = Vec::from_iter(imports);
    let body = text.split(&format!("struct {name} {{")).nth(1).expect("the struct");
    let lines = body.lines().take_while(|line| *line != "}").filter_map(|it| it.split("//").next());
    let fields = lines.filter_map(|line| line.split_once(':')).map(|(name, kind)| {
        let is_used = |names: &str| {
            words(kind).any(|it| it.starts_with(char::is_uppercase) && has_word(names, it))
        };
        let mut modules = imported(kind, 9);
        modules.extend(imports.iter().filter(|it| is_used(it.1)).map(|it| it.0.to_owned()));
        (words(name).last().expect("a name").to_owned(), modules)
    });
    fields.collect()
}

#[test]
fn a_field_of_core_or_shared_counts_as_an_import_of_its_type() {
    let (modules, mut upward) = (modules_of("broker"), BTreeSet::new());
    for ((owner, name, listed), file) in FIELDS.into_iter().zip(["mod.rs", "shared.rs"]) {
        let fields = fields_of(file, name);
        let names = Vec::from_iter(fields.iter().map(|it| &*it.0));
        assert_eq!(names, Vec::from_iter(listed.split_whitespace()), "the fields of {name}");
        for (path, code) in modules.iter().filter(|it| !ROOTS.contains(&&*it.0[0])) {
            let above = Vec::from_iter(MODULES.split(' ').take_while(|it| *it != path[0]));
            let (code, start) = (code.replace(' ', ""), format!("{owner}."));
            let uses = code.split(&start).skip(1).filter_map(|rest| words(rest).next());
            let uses = BTreeSet::from_iter(uses);
            for (field, modules) in fields.iter().filter(|it| uses.contains(&*it.0)) {
                let is_upward = modules.iter().any(|it| above.contains(&&**it));
                upward.extend(is_upward.then(|| format!("{}>{owner}.{field}", path[0])));
            }
        }
    }
    assert_eq!(Vec::from_iter(upward), UPWARD_FIELDS);
}

/// The files of `broker` that contain one of the texts.
fn users_of(texts: &[&str]) -> Vec<String> {
    let modules = modules_of("broker").into_iter();
    let users = modules.filter(|(_, code)| texts.iter().any(|it| code.contains(it)));
    Vec::from_iter(BTreeSet::from_iter(users.map(|(path, _)| path.join("::"))))
}

#[test]
fn one_module_builds_the_requests_for_a_leader() {
    let requests = ["Produce", "Fetch", "ListOffsets", "OffsetForLeaderEpoch"];
    // The first character keeps `ShareFetchRequest` out.
    let starts = requests
        .iter()
        .flat_map(|it| [" ", "(", "&", ":"].map(|c| format!("{c}{it}Request::default")));
    let texts = Vec::from_iter(starts.chain(["FollowerFetch {".to_owned()]));
    let texts = Vec::from_iter(texts.iter().map(String::as_str));
    assert_eq!(users_of(&texts), ["api::relay", "net::peer::requests"]);
}

#[test]
fn one_tail_follows_the_system_topics() {
    assert_eq!(users_of(&["Fetched::StartsAt"]), ["partition_client", "partition_client::tail"]);
    assert_eq!(
        users_of(&["TailEvent::Gap"]),
        ["partition_client::tail", "remote_log::metadata", "schema_registry::reader"]
    );
}

#[test]
fn only_a_partition_appends_to_a_leaders_log() {
    let calls = [
        "replica.append(",
        "borrow_mut().append(",
        ".append_own(",
        "partition::append(",
        "crate::partition::append",
    ];
    assert_eq!(users_of(&calls), ["partition::append", "partition::origin"]);
}

#[test]
fn the_writer_and_the_readers_of_a_segment_do_not_know_the_log() {
    let parts = ["write", "pieces", "read_ahead", "segment_reader"];
    let is_part =
        |path: &[String]| path[0] == "log" && path.get(1).is_some_and(|it| parts.contains(&&**it));
    let modules: Vec<_> =
        modules_of("storage").into_iter().filter(|(path, _)| is_part(path)).collect();
    assert!(modules.len() > parts.len());
    for (path, code) in modules {
        assert!(!code.split(|c: char| !c.is_alphanumeric()).any(|word| word == "Log"), "{path:?}");
    }
}

#[test]
fn only_the_transport_opens_and_splits_sockets() {
    let calls = ["TcpStream::connect", ".into_split()", "host::send("];
    assert_eq!(users_of(&calls), ["net::transport"]);
}

fn has_word(code: &str, word: &str) -> bool {
    words(code).any(|it| it == word)
}

#[test]
fn only_their_table_names_the_system_topics() {
    assert!(has_word("f(\"reading _schemas\")", "_schemas"));
    assert!(!has_word("has_schemas()", "_schemas"));
    let (root, mut found) = (repository(), Vec::new());
    for manifest in tracked(&["toml"]).iter().filter(|path| path.ends_with("Cargo.toml")) {
        let name = manifest.parent().and_then(|it| it.strip_prefix(&root).ok()?.to_str());
        let Some(name) = name.filter(|it| !it.starts_with("integration")) else { continue };
        for (path, code) in modules_of(name) {
            if system_topics::TABLE.iter().any(|row| has_word(&code, row.name)) {
                found.push(format!("{name}:{}", path.join("::")));
            }
        }
    }
    found.sort();
    // `kelda-schema` has a released constant, and does not depend on the table's crate.
    assert_eq!(found, ["broker/schema:lib", "protocol-compat:system_topics"]);
}

#[test]
fn source_files_are_small() {
    let long: Vec<String> = tracked(&["rs"])
        .into_iter()
        .filter(|path| !path.components().any(|part| part.as_os_str() == "generated"))
        .filter_map(|path| {
            let lines = read(&path).lines().count();
            (lines > 800).then(|| format!("{}: {lines} lines", path.display()))
        })
        .collect();
    assert!(long.is_empty(), "{long:#?}");
}

#[test]
fn source_files_begin_with_what_they_are() {
    let silent: Vec<PathBuf> = tracked(&["rs"])
        .into_iter()
        .filter(|path| !path.ends_with("tests.rs") && !read(path).starts_with("//!"))
        .collect();
    assert!(silent.is_empty(), "no module comment: {silent:#?}");
}

#[test]
fn nothing_names_a_machine() {
    // In two pieces, so that this file does not name them either.
    let forbidden: Vec<String> = [("/wo", "rk/"), ("/root", "/"), ("/home", "/")]
        .iter()
        .map(|(a, b)| format!("{a}{b}"))
        .collect();
    let mut found = Vec::new();
    for path in tracked(&[
        "rs",
        "toml",
        "sh",
        "py",
        "go",
        "java",
        "yml",
        "yaml",
        "md",
        "properties",
        "tsv",
        "txt",
    ]) {
        for (number, line) in (1..).zip(read(&path).lines()) {
            if forbidden.iter().any(|word| line.contains(word.as_str())) {
                found.push(format!("{}:{number}: {}", path.display(), line.trim()));
            }
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn no_test_is_ignored_or_sleeps() {
    let words = [format!("#[ign{}", "ore"), format!("thread::sl{}(", "eep")];
    let found: Vec<String> = tracked(&["rs"])
        .into_iter()
        .filter(|path| {
            path.strip_prefix(repository()).is_ok_and(|it| it.iter().any(|part| part == "tests"))
        })
        .filter(|path| words.iter().any(|word| read(path).contains(word.as_str())))
        .map(|path| path.display().to_string())
        .collect();
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn fault_campaigns_name_the_length_of_each_pause() {
    let campaigns = repository().join("integration/src/chaos");
    let files = tracked(&["rs"]).into_iter().filter(|path| path.starts_with(&campaigns));
    let literal = |path: &PathBuf| read(path).contains("sleep(Duration::from_secs(");
    assert_eq!(Vec::from_iter(files.filter(literal)), [] as [PathBuf; 0]);
}

/// The loops that retry every error.
const LOOPS: [&str; 3] = ["eventually(", "until(", "retry("];
/// Calls, API names and commands that change state, separated by `|`.
const WRITES: &str = ".create(|.delete(|.commit(|.reassign(|.lead_all(|.register(|.end_at(|produce(\
    |produce_request(|\"Produce\"|\"Alter|\"Init|\"EndTxn\"|\"OffsetCommit\"|\"CreateTopics\"\
    |\"JoinGroup\"|\"PUT\"|\"DELETE\"|topic create|topic alter|-controller\"";
/// The loops that still repeat a write after any error, as `FILE:COUNT`. This list may only shrink.
const WRITES_IN_LOOPS: &str = "campaign/schemabench/produce.rs:1 tests/cluster/pipeline.rs:1 \
    src/chaos/killcluster/operator/episode.rs:1 src/chaos/killcluster/operator/metadata.rs:1 \
    tests/cluster/restore.rs:2 tests/cluster/settings/replication.rs:2 tests/cluster/voters.rs:2 \
    tests/faults/combinations.rs:2 tests/faults/file_systems.rs:1 tests/security/tls/init.rs:3 \
    tests/tools/escaping.rs:1";

/// The arguments of each call of a function, whose name ends with the opening parenthesis.
fn arguments_of<'a>(code: &'a str, function: &'a str) -> impl Iterator<Item = &'a str> {
    let is_part_of_name = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.');
    let calls =
        code.match_indices(function).filter(move |(at, _)| !code[..*at].ends_with(is_part_of_name));
    calls.filter_map(|(at, function)| {
        let (rest, mut depth) = (&code[at + function.len()..], 1);
        let end = rest.find(|c| {
            depth += i32::from(c == '(') - i32::from(c == ')');
            depth == 0
        });
        Some(&rest[..end?])
    })
}

fn writes_in_loops(code: &str) -> usize {
    let has_write = |body: &&str| {
        let checked = arguments_of(body, "retry_write(");
        let rest = checked.fold(body.to_string(), |rest, write| rest.replace(write, ""));
        WRITES.split('|').any(|write| rest.contains(write))
    };
    LOOPS.iter().flat_map(|function| arguments_of(code, function)).filter(has_write).count()
}

#[test]
fn a_write_is_not_retried_after_every_error() {
    assert_eq!(writes_in_loops("eventually(|| f(router.commit(g)))?; router.create(t)"), 1);
    assert_eq!(writes_in_loops("eventually(|| { retry_write(|| router.commit(g))?; f() })"), 0);
    let root = repository().join("integration");
    let found = tracked(&["rs"]).into_iter().filter_map(|path| {
        let name = path.strip_prefix(&root).ok().filter(|name| !name.ends_with("tidy.rs"))?;
        let count = writes_in_loops(&read(&path));
        (count > 0).then(|| format!("{}:{count}", name.display()))
    });
    assert_eq!(
        BTreeSet::from_iter(found),
        BTreeSet::from_iter(WRITES_IN_LOOPS.split_whitespace().map(str::to_owned)),
        "use retry_write, after Cluster::await_metadata if necessary"
    );
}

#[test]
fn every_api_served_is_spoken_to_in_a_test() {
    let spoken: String = tracked(&["rs"])
        .into_iter()
        .filter(|path| path.starts_with(repository().join("integration")))
        .map(|path| read(&path))
        .collect();
    let silent: Vec<&str> = TABLE
        .iter()
        .map(|row| row.name)
        .filter(|name| !spoken.contains(&format!("{name}Request")))
        .collect();
    assert!(silent.is_empty(), "no test speaks to {silent:?}");
}

/// Key to oldest and newest version that a client of Kafka may ask in: also those that Kafka 4.0 removed.
fn versions_of_kafka() -> BTreeMap<i16, (i16, i16)> {
    include_str!("data/kafka-4.4-apis.tsv")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| {
            let fields = line.split('\t').map(|field| field.parse().expect("a number"));
            match fields.collect::<Vec<i16>>()[..] {
                [key, oldest, newest] | [key, _, newest, oldest] => (key, (oldest, newest)),
                _ => panic!("three or four fields: {line}"),
            }
        })
        .collect()
}

#[test]
fn apis_are_served_in_every_version_that_a_client_of_kafka_may_ask_in() {
    let kafka = versions_of_kafka();
    let wrong: Vec<String> = TABLE
        .iter()
        .filter(|row| (row.min, row.max) != kafka[&row.key])
        .map(|row| {
            let due = kafka[&row.key];
            format!("{} {} to {}: {due:?} are due", row.name, row.min, row.max)
        })
        .collect();
    assert!(
        wrong.is_empty(),
        "{wrong:#?} (old ones are rewritten: protocol-compat/src/codec/older.rs)"
    );
}

#[test]
fn every_api_that_kafka_advertises_is_served_or_has_a_reason() {
    let served = TABLE.iter().map(|row| row.key);
    let reasons = not_served().expect("reasons").into_iter().flat_map(|(keys, _)| keys);
    let mut told: Vec<i16> = served.chain(reasons).collect();
    told.sort_unstable();
    let due: Vec<i16> = versions_of_kafka().into_keys().collect();
    assert_eq!(told, due, "each once: data/apis-not-served.tsv");
}
