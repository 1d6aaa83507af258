//! `kelda security init`: generates a CA, certificates and config files.

mod files;
mod monitoring;
mod plan;
mod writes;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use controller::bootstrap::random_id;
use kelda_client::CliError;
use kelda_tls::ca::{self, Authority};
use protocol_compat::ids::to_base64;

use self::monitoring::Monitoring;
use self::plan::{Node, Plan};
use self::writes::{PUBLIC, SECRET, Writes};
use crate::consent::Acts;
use crate::say;

/// The super user for operators.
const ADMIN: &str = "admin";
/// Records the nodes, so that later runs need not repeat them.
const PLAN_FILE: &str = "nodes.json";

#[derive(Debug, Args)]
pub(super) struct Security {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Generate a CA, certificates, an admin user and config files. Existing files are kept.
    Init(Init),
}

#[derive(Debug, Args)]
struct Init {
    /// The directory to write to.
    #[arg(default_value = "kelda-security")]
    directory: PathBuf,
    /// A node's address; repeat it for a cluster. The node listens on PORT (certificates), PORT+1
    /// (controller), PORT+2 (passwords) and, on a shared host, PORT+3 (admin). Default: localhost:9092.
    #[arg(long = "node", value_name = "HOST[:PORT]", value_delimiter = ',')]
    nodes: Vec<Node>,
    /// Add a broker to the cluster that an earlier run generated in the directory. Repeatable.
    #[arg(long = "add-broker", value_name = "HOST[:PORT]", value_delimiter = ',')]
    brokers: Vec<Node>,
    /// Another host name or IP address for every node's certificate. Repeatable. With --renew, adds
    /// the name to those of earlier runs.
    #[arg(long = "alt-name", value_name = "HOST", value_delimiter = ',')]
    alt_names: Vec<String>,
    /// The absolute path that each node's directory will be copied to, such as /etc/kelda.
    #[arg(long, value_name = "DIRECTORY")]
    install_dir: Option<String>,
    /// Also issue a client certificate for this user. Repeatable.
    #[arg(long = "client", value_name = "NAME", value_delimiter = ',', value_parser = user_name)]
    clients: Vec<String>,
    /// How long new node and client certificates are valid.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
    /// Replace the certificates of the nodes, the admin and each --client.
    #[arg(long)]
    renew: bool,
    #[command(flatten)]
    acts: Acts,
}

impl Security {
    pub(super) fn run(self) -> Result<(), CliError> {
        let Action::Init(init) = self.action;
        init.run()
    }
}

impl Init {
    fn run(self) -> Result<(), CliError> {
        let consent = self.acts.consent();
        let (writes, steps) =
            consent.confirm_plan(self.prepare()?, || self.prepare(), |(it, _)| it.preview())?;
        writes.write(consent)?;
        if !consent.is_dry_run() {
            say!("");
            steps.lines().for_each(|line| say!("{line}"));
        }
        Ok(())
    }

    /// The files to write, and the operator's next steps.
    fn prepare(&self) -> Result<(Writes, String), CliError> {
        let root =
            std::path::absolute(&self.directory).map_err(|it| failed(&self.directory, &it))?;
        let (mut plan, is_new) = (self.plan(&root)?, !root.join(PLAN_FILE).exists());
        let known = plan.nodes.len();
        let added = self.brokers.iter().map(|node| plan.add_broker(node.clone()));
        let added = added.collect::<Result<Vec<_>, _>>().map_err(CliError::Usage)?;
        // Existing files are kept, so a copied directory would give the broker another node's identity.
        let mut directories = (known..plan.nodes.len()).map(|it| root.join(Plan::node_name(it)));
        if let Some(directory) = directories.find(|it| it.exists()) {
            return Err(CliError::Usage(format!(
                "{} exists, but {PLAN_FILE} does not list that node; move it away",
                directory.display()
            )));
        }
        if self.renew && !root.join("ca.key").exists() {
            return Err(CliError::Usage(format!(
                "{} has no ca.key; --renew needs the directory that holds the cluster's CA",
                root.display()
            )));
        }
        let mut writes = Writes::default();
        let authority = authority(&root, &mut writes)?;
        if self.renew {
            self.check_renewable(&root, &plan, &authority)?;
        }
        let write = if plan.nodes.len() > known || self.renew && !self.alt_names.is_empty() {
            Writes::replace
        } else {
            Writes::create
        };
        write(&mut writes, &root.join(PLAN_FILE), &plan.to_json(), PUBLIC);
        let monitoring = Monitoring::of(&root, &plan)?;
        let has_new_nodes = plan.nodes.len() > known;
        monitoring.write(&mut writes, &root, &plan, &authority.certificate_pem(), has_new_nodes);
        for (index, node) in plan.nodes.iter().enumerate() {
            let name = Plan::node_name(index);
            let directory = root.join(&name);
            writes.create(&directory.join("ca.pem"), &authority.certificate_pem(), PUBLIC);
            if self.renew || !directory.join("keystore.pem").exists() {
                let identity = authority
                    .issue_for_days(&format!("CN={name}"), &plan.hosts(node), self.days)
                    .map_err(|error| not_issued(&name, &error))?;
                writes.replace(&directory.join("keystore.pem"), &identity.keystore_pem(), SECRET);
            }
            let properties = files::server(&plan, index, &directory, &monitoring);
            writes.create(&directory.join("server.properties"), &properties, SECRET);
        }
        let others = self.clients.iter().map(String::as_str).filter(|name| *name != ADMIN);
        for name in std::iter::once(ADMIN).chain(others) {
            let directory = root.join("clients").join(name);
            let trusted = authority.certificate_pem();
            writes.create(&directory.join("ca.pem"), &trusted, PUBLIC);
            writes.create(&directory.join("kcat.conf"), &files::kcat(&plan, &directory), PUBLIC);
            if self.renew || !writes.has(&directory.join("client.properties")) {
                let identity = authority
                    .issue_client(&format!("CN={name}"), self.days)
                    .map_err(|error| not_issued(name, &error))?;
                writes.replace(&directory.join("keystore.pem"), &identity.keystore_pem(), SECRET);
                let properties = files::client(&plan, name, &identity, &trusted);
                let path = directory.join("client.properties");
                let old = if path.exists() { read(&path)? } else { String::new() };
                writes.replace(&path, &files::with_additions(properties, &old), SECRET);
            }
        }
        let steps = if !added.is_empty() {
            files::steps_for_brokers(&plan, &root, &added)
        } else if self.renew {
            files::steps_after_renewal(&root)
        } else if is_new || self.clients.is_empty() {
            files::next_steps(&plan, &root, &monitoring)
        } else {
            files::steps_for_clients(&root, &self.clients)
        };
        Ok((writes, steps))
    }

    /// A key store from another CA cannot be generated again.
    fn check_renewable(&self, root: &Path, plan: &Plan, ca: &Authority) -> Result<(), CliError> {
        let clients = self.clients.iter().map(String::as_str).chain([ADMIN]);
        let nodes = (0..plan.nodes.len()).map(|index| root.join(Plan::node_name(index)));
        let directories = nodes.chain(clients.map(|name| root.join("clients").join(name)));
        let mut stores = directories.map(|directory| directory.join("keystore.pem"));
        match stores.find(|path| read(path).is_ok_and(|pem| ca.is_foreign(&pem))) {
            Some(path) => Err(CliError::Usage(format!(
                "{} is from another CA; renew it there, or move it away",
                path.display()
            ))),
            None => Ok(()),
        }
    }

    /// The plan of an earlier run, which the command line must agree with, or else a new one.
    fn plan(&self, root: &Path) -> Result<Plan, CliError> {
        let mut given =
            Plan::new(self.nodes.clone(), self.alt_names.clone(), self.install_dir.clone())
                .map_err(CliError::Usage)?;
        let path = root.join(PLAN_FILE);
        if !path.exists() {
            if !self.brokers.is_empty() {
                return Err(CliError::Usage(format!(
                    "{} does not exist; --add-broker needs the directory that holds the cluster's CA",
                    path.display()
                )));
            }
            // Existing files are kept, and new ones must agree with them.
            let is_new = !root.join(Plan::node_name(0)).join("server.properties").exists();
            given.cluster_id = (is_new && given.voters().len() > 1).then(|| to_base64(random_id()));
            return Ok(given);
        }
        let mut recorded = Plan::from_json(&read(&path)?)
            .ok_or_else(|| CliError::Failed(format!("{} is invalid", path.display())))?;
        if !self.nodes.is_empty() && given.voters() != recorded.voters()
            || given.install_dir.is_some() && given.install_dir != recorded.install_dir
        {
            return Err(CliError::Usage(format!(
                "{} lists other nodes; omit --node and --install-dir, and use --add-broker to \
                 extend that cluster, or another directory for a new one",
                path.display()
            )));
        }
        for name in &self.alt_names {
            if recorded.add_alt_name(name) && !self.renew {
                return Err(CliError::Usage(format!(
                    "{name} is a new alternative name; add --renew to replace the nodes' certificates"
                )));
            }
        }
        Ok(recorded)
    }
}

fn not_issued(name: &str, error: &ca::Error) -> CliError {
    CliError::Failed(format!("cannot issue {name}'s certificate: {error}"))
}

/// Loads the directory's CA, or creates one.
fn authority(root: &Path, writes: &mut Writes) -> Result<Authority, CliError> {
    let (certificate, key) = (root.join("ca.pem"), root.join("ca.key"));
    if [&certificate, &key, &root.join(PLAN_FILE)].iter().any(|path| path.exists()) {
        return Authority::from_pem(&read(&certificate)?, &read(&key)?)
            .map_err(|error| failed(&certificate, &error));
    }
    // A unique name lets peers report a certificate from another cluster's CA as unknown.
    let name = format!("Kelda CA {:08x}", uuid::Uuid::new_v4().as_fields().0);
    let authority = Authority::new(&name).map_err(|error| failed(&certificate, &error))?;
    writes.replace(&key, &authority.key_pem(), SECRET);
    writes.replace(&certificate, &authority.certificate_pem(), PUBLIC);
    Ok(authority)
}

/// A name that is safe as a directory, in a distinguished name and in a list of super users.
fn user_name(name: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
    if name.len() > 64
        || !name.starts_with(|c: char| c.is_ascii_alphanumeric())
        || !name.chars().all(is_allowed)
    {
        return Err(
            "expected up to 64 letters, digits and ._-@, starting with a letter or digit".into()
        );
    }
    if name.strip_prefix("node-").is_some_and(|id| id.parse::<u32>().is_ok()) {
        return Err("this name is reserved for a node, which has every permission".into());
    }
    Ok(name.to_owned())
}

fn failed(path: &Path, error: &dyn std::error::Error) -> CliError {
    CliError::Failed(format!("{}: {error}", path.display()))
}

fn read(path: &Path) -> Result<String, CliError> {
    kelda_client::lines::read_small_file(path).map_err(|error| failed(path, &error))
}
