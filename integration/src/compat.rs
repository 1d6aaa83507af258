//! What the compatibility suite (`integration/compat`) printed, and the page that is made of it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kafka_protocol::messages::ApiKey;
use protocol_compat::api_table::TABLE;
use protocol_compat::private_tags;

use crate::differences::intended;
use crate::harness::{Kind, repository, run};

/// Installing a client may take minutes on a bare machine.
const LIMIT: Duration = Duration::from_secs(900);

/// A client of `clients.tsv`.
#[derive(Clone, Debug)]
pub struct Client {
    /// Its name.
    pub name: String,
    /// As the page calls it.
    pub title: String,
}

/// A client of `load.tsv`.
#[derive(Clone, Debug)]
pub struct LoadClient {
    pub(crate) name: String,
    folder: String,
    pub(crate) is_idempotent: bool,
    /// The roles of each of its processes.
    pub(crate) processes: Vec<Vec<String>>,
}

impl LoadClient {
    pub(crate) fn roles(&self) -> impl Iterator<Item = &str> {
        self.processes.iter().flatten().map(String::as_str)
    }

    pub(crate) fn input(&self) -> String {
        format!("{}-input", self.name)
    }

    pub(crate) fn output(&self) -> String {
        format!("{}-output", self.name)
    }

    /// Installs the client if necessary, which would look like a stall if it happened at its start.
    pub(crate) fn install(&self) -> Result<()> {
        let mut command = Command::new(folder().join("compat.sh"));
        run(command.args(["--installed", &self.folder]), LIMIT).map(drop)
    }
}

/// What a client said of a feature.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Said {
    /// It was checked.
    Ok,
    /// Why the client itself cannot.
    Unsupported(String),
    /// What was wrong.
    Failed(String),
}

/// What one client printed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Results {
    /// Versions of the client and what is below it.
    pub version: String,
    /// By feature, in the order of `features.tsv`.
    pub features: Vec<(String, Said)>,
}

fn folder() -> PathBuf {
    repository().join("integration/compat")
}

fn rows(file: &str) -> Result<Vec<Vec<String>>> {
    let text = fs::read_to_string(folder().join(file)).with_context(|| file.to_owned())?;
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    Ok(lines.map(|line| line.split('\t').map(str::to_owned).collect()).collect())
}

/// All clients, in the order of `clients.tsv`.
///
/// # Errors
/// The file cannot be read, or has other columns.
pub fn clients() -> Result<Vec<Client>> {
    let client = |row: Vec<String>| {
        let [name, _, title] = <[String; 3]>::try_from(row).ok().context("three columns")?;
        Ok(Client { name, title })
    };
    rows("clients.tsv")?.into_iter().map(client).collect()
}

/// The clients of `load.tsv` with these names, or all if no name is given.
///
/// # Errors
/// The file cannot be read, or lacks a name or a client of `clients.tsv`.
pub fn load_clients(names: &[&str]) -> Result<Vec<LoadClient>> {
    let client = |row: Vec<String>| {
        let [name, folder, delivery, roles] = row.try_into().ok().context("four columns")?;
        let processes = roles.split(' ').map(|it| it.split(',').map(str::to_owned).collect());
        let is_idempotent = delivery == "idempotent";
        Ok(LoadClient { name, folder, is_idempotent, processes: processes.collect() })
    };
    let mut all = rows("load.tsv")?.into_iter().map(client).collect::<Result<Vec<_>>>()?;
    for name in clients()?.iter().map(|it| it.name.as_str()).chain(names.iter().copied()) {
        ensure!(all.iter().any(|it| it.name == name), "load.tsv has no client {name}");
    }
    all.retain(|it| names.is_empty() || names.contains(&it.name.as_str()));
    Ok(all)
}

/// Names and meanings of all features, in their order.
///
/// # Errors
/// The file cannot be read, or has other columns.
pub fn features() -> Result<Vec<(String, String)>> {
    let feature = |row: Vec<String>| {
        let [name, meaning] = <[String; 2]>::try_from(row).ok().context("two columns")?;
        Ok((name, meaning))
    };
    rows("features.tsv")?.into_iter().map(feature).collect()
}

impl Results {
    /// Runs a client against a broker.
    ///
    /// # Errors
    /// It cannot be installed or run, or prints something else than the suite asks for.
    pub fn of_run(client: &str, address: &str) -> Result<Self> {
        let mut command = Command::new(folder().join("compat.sh"));
        command.args([address, client]);
        let printed = run(&command, LIMIT)?;
        Self::parse(&printed).with_context(|| printed)
    }

    /// What is recorded of a client.
    ///
    /// # Errors
    /// Nothing is, or it is not what the suite prints.
    pub fn recorded(client: &str, kind: Kind) -> Result<Self> {
        let path = Self::path(client, kind);
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        Self::parse(&text)
    }

    /// Records what a client printed.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn record(&self, client: &str, kind: Kind) -> Result<()> {
        let path = Self::path(client, kind);
        fs::create_dir_all(path.parent().context("a folder")?)?;
        let mut text = format!("version\t{}\n", self.version);
        for (feature, said) in &self.features {
            match said {
                Said::Ok => writeln!(text, "{feature}\tok")?,
                Said::Unsupported(why) => writeln!(text, "{feature}\tunsupported\t{why}")?,
                Said::Failed(why) => bail!("{client}: {feature} failed: {why}"),
            }
        }
        Ok(fs::write(path, text)?)
    }

    fn path(client: &str, kind: Kind) -> PathBuf {
        let broker = match kind {
            Kind::Kelda => "kelda",
            Kind::Kafka => "kafka",
        };
        folder().join("results").join(broker).join(format!("{client}.tsv"))
    }

    fn parse(text: &str) -> Result<Self> {
        let mut lines = text.lines();
        let version = lines.next().and_then(|line| line.strip_prefix("version\t"));
        let version = version.context("the version comes first")?.to_owned();
        let said = |line: &str| {
            let mut fields = line.split('\t');
            let feature = fields.next().unwrap_or_default().to_owned();
            let said = match (fields.next(), fields.next()) {
                (Some("ok"), None) => Said::Ok,
                (Some("unsupported"), Some(why)) => Said::Unsupported(why.to_owned()),
                (Some("failed"), why) => Said::Failed(why.unwrap_or_default().to_owned()),
                _ => bail!("no result: {line}"),
            };
            Ok((feature, said))
        };
        let found = lines.map(said).collect::<Result<Vec<_>>>()?;
        let due: Vec<_> = features()?.into_iter().map(|(name, _)| name).collect();
        let names: Vec<_> = found.iter().map(|(name, _)| name.clone()).collect();
        ensure!(names == due, "features {names:?} where {due:?} are due");
        Ok(Self { version, features: found })
    }
}

/// A line that Kafka's command line tools print of one broker alone.
#[derive(Clone, Debug)]
pub struct ToolDifference {
    /// Of which.
    pub only: Kind,
    /// The line.
    pub line: String,
    /// Why.
    pub why: String,
}

/// What the tools are known to say of one broker alone.
///
/// # Errors
/// The file cannot be read, or has other columns.
pub fn tool_differences() -> Result<Vec<ToolDifference>> {
    let path = repository().join("integration/tests/data/tools-differences.tsv");
    let text = fs::read_to_string(path)?;
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let difference = |line: &str| {
        let [only, line, why] = <[&str; 3]>::try_from(line.split('\t').collect::<Vec<_>>())
            .ok()
            .context("three columns")?;
        let only = if only == "kafka" { Kind::Kafka } else { Kind::Kelda };
        Ok(ToolDifference { only, line: line.to_owned(), why: why.to_owned() })
    };
    lines.map(difference).collect()
}

/// The part of the page about Kafka's command line tools.
fn tools() -> Result<String> {
    let transcript = fs::read_to_string(repository().join("integration/tests/data/tools.txt"))?;
    let commands: Vec<_> = transcript.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
    let names: BTreeSet<_> = commands.iter().filter_map(|line| line.split(' ').next()).collect();
    let names: Vec<_> = names.into_iter().map(|name| format!("`{name}`")).collect();
    let mut text = format!(
        "\n## Kafka's command-line tools\n\n\
         {} invocations of the Kafka 4.4.0 tools give the same output and exit code on both brokers \
         ([transcript](../integration/tests/data/tools.txt)): {}.\n\nOnly these lines differ:\n\n",
        commands.len(),
        names.join(", ")
    );
    for ToolDifference { only, line, why } in tool_differences()? {
        writeln!(text, "- {only:?} only: `{}`. {why}", line.trim())?;
    }
    Ok(text)
}

/// Why APIs that Apache Kafka advertises are not served, by their keys.
///
/// # Errors
/// The file cannot be read, or has other columns.
pub fn not_served() -> Result<Vec<(Vec<i16>, String)>> {
    let path = repository().join("integration/tests/data/apis-not-served.tsv");
    let text = fs::read_to_string(path)?;
    let reason = |line: &str| {
        let (keys, why) = line.split_once('\t').context("two columns")?;
        let keys = keys.split(' ').map(str::parse).collect::<Result<_, _>>()?;
        Ok((keys, why.to_owned()))
    };
    text.lines().filter(|line| !line.starts_with('#')).map(reason).collect()
}

/// The part of the page about APIs.
fn missing() -> Result<String> {
    let missing = not_served()?;
    let mut text = format!(
        "\n## APIs\n\nKelda supports every version of the {} APIs that a broker of Apache Kafka 4.4.0 can advertise{}\n",
        TABLE.len() + missing.iter().map(|(keys, _)| keys.len()).sum::<usize>(),
        if missing.is_empty() { "." } else { ", except:\n" },
    );
    for (keys, why) in missing {
        let name = |key| ApiKey::try_from(key).ok().context("a key").map(|api| format!("{api:?}"));
        let names = keys.into_iter().map(name).collect::<Result<Vec<_>>>()?;
        writeln!(text, "- {}. {why}", names.join(", "))?;
    }
    Ok(text)
}

/// The part of the page about Kelda's own tagged fields.
fn tagged_fields() -> String {
    format!(
        "\n## Private tagged fields\n\n\
         Kelda adds these tagged fields to Kafka's messages, and Kafka ignores them. If a request \
         and its response hold different payloads, that of the request comes first. Access is what \
         the sender of the request needs.\n\n{}",
        private_tags::markdown()
    )
}

/// The part of the page about the differential test.
fn differences() -> Result<String> {
    let mut text =
        String::from("\n## Intended differences\n\n| Subject | Difference |\n| --- | --- |\n");
    for row in intended()? {
        writeln!(text, "| {} | {} |", row.subject, row.description)?;
    }
    text.push_str(
        "\n## Differential test\n\n\
         The differential test sends the same seeded request sequences to one Kafka 4.4.0 node and \
         to one Kelda node with three cores. Sequences use random API versions and both valid and \
         invalid arguments. They combine transactions, idempotence, compaction, compression, fetch \
         sessions, offset lookups, record deletion, quotas, dynamic configs, topic recreation and \
         groups. They do not cover replication, forwarding, restarts or timeouts.\n\n\
         Whole responses are compared, including the decompressed records. The comparison ignores \
         generated ids, clock readings, the length of a throttle time, the order of sets, and \
         partial batches and aborted transactions after the last complete batch. Any other \
         difference fails the test unless \
         [the list of intended differences](../integration/tests/data/differences.tsv) has a pattern for it. \
         Sequences avoid the listed differences that have no pattern. A share session \
         holds one partition at a time.\n\n\
         ```sh\n\
         make differential                # seeds 0 to 1999; make test-all runs the first 40\n\
         make differential SEQUENCES=17   # one seed, printing every request and response\n\
         ```\n",
    );
    Ok(text)
}

/// Turns a client's reason for skipping a check, such as "it has no zstd", into a sentence.
fn note(reason: &str) -> String {
    match reason.split_once(' ') {
        Some(("it", rest)) => format!("The client {rest}."),
        Some(("its", rest)) => format!("The {rest}."),
        Some(("no", rest)) => format!("No {rest}."),
        _ => format!("{reason}."),
    }
}

/// `docs/compat.md`, of what is recorded.
///
/// # Errors
/// Something is not recorded.
pub fn page() -> Result<String> {
    let clients = clients()?;
    let mut text = String::from(
        "# Compatibility with Apache Kafka\n\n\
         This page lists the tested clients and tools, the supported APIs and the intended \
         differences from Apache Kafka 4.4.0. `make compat-docs` generates it from test data.\n\n\
         ## Clients\n\n\
         The [compatibility suite](../integration/compat/README.md) runs the same checks with each \
         unmodified client against Kelda and Kafka. `make test-all` runs it against Kelda.\n\n\
         | | Client | Tested version |\n| --- | --- | --- |\n",
    );
    let mut both = Vec::new();
    for (client, number) in clients.iter().zip(1..) {
        let kelda = Results::recorded(&client.name, Kind::Kelda)?;
        let kafka = Results::recorded(&client.name, Kind::Kafka)?;
        writeln!(text, "| {number} | {} | {} |", client.title, kelda.version)?;
        both.push((kelda, kafka));
    }
    text.push_str("\n✓ means that the check passes on both brokers. A letter refers to a note below the table.\n\n| |");
    for number in 1..=clients.len() {
        write!(text, " {number} |")?;
    }
    text.push_str("\n| --- |");
    text.push_str(&" :-: |".repeat(clients.len()));
    text.push('\n');
    let mut reasons: BTreeMap<String, char> = BTreeMap::new();
    let mut notes = String::new();
    for (at, (feature, _)) in features()?.iter().enumerate() {
        write!(text, "| {feature} |")?;
        for (kelda, kafka) in &both {
            let mut letter = |why: String| {
                let next = u8::try_from(reasons.len()).ok().and_then(|n| n.checked_add(b'a'));
                let next = char::from(next.context("fewer reasons than letters")?);
                anyhow::Ok(*reasons.entry(why).or_insert_with_key(|why| {
                    let _ = writeln!(notes, "- {next}: {why}");
                    next
                }))
            };
            let cell = match (&kelda.features[at].1, &kafka.features[at].1) {
                (Said::Ok, Said::Ok) => "✓".to_owned(),
                (Said::Ok, Said::Unsupported(why)) => {
                    format!(
                        "✓ {}",
                        letter(format!("{} The check passes only on Kelda.", note(why)))?
                    )
                }
                (Said::Unsupported(why), Said::Unsupported(same)) if why == same => {
                    letter(note(why))?.to_string()
                }
                (kelda, kafka) => format!("{kelda:?}, on Apache Kafka {kafka:?}"),
            };
            write!(text, " {cell} |")?;
        }
        text.push('\n');
    }
    writeln!(text, "\n{notes}\n### Checks\n")?;
    for (feature, meaning) in features()? {
        writeln!(text, "- **{feature}**: {meaning}")?;
    }
    text.push_str(&tools()?);
    text.push_str(&missing()?);
    text.push_str(&tagged_fields());
    text.push_str(&differences()?);
    Ok(text)
}
