//! `kelda user`: SCRAM users. No option takes a password, so none appears in the process list.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use controller::acl::{AclFilter, AclOperation, Permission, ResourceType};
use kelda_client::admin::Cluster;
use kelda_client::admin::preview::{Preview, password_change};
use kelda_client::client::Client;
use kelda_client::connect::{ConnectArgs, missing};
use kelda_client::error::CliError;
use kelda_client::escape;
use kelda_client::lines::Lines;
use kelda_sasl::Mechanism;
use serde_json::{Value, json};

use crate::consent::{Acts, Consent};
use crate::group::table;
use crate::{acl, counted, say};
use kelda_client::admin::users::{
    self, ITERATIONS_MAX, ITERATIONS_MIN, MECHANISMS, User, alter, describe,
};

const ITERATIONS: RangeInclusive<i64> = ITERATIONS_MIN as i64..=ITERATIONS_MAX as i64;
const PASSWORD_BYTES_MAX: u64 = 4096;

#[derive(Debug, Args)]
pub(super) struct Users {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the users and their mechanisms.
    List {
        /// Print a JSON array.
        #[arg(long)]
        json: bool,
    },
    /// Create a user. The password comes from a prompt or from standard input.
    Create {
        #[command(flatten)]
        credential: Credential,
        /// Create a credential for this mechanism only. Default: SCRAM-SHA-256 and SCRAM-SHA-512.
        #[arg(long, short, value_parser = mechanism)]
        mechanism: Option<Mechanism>,
        /// Succeed without a change if the user already exists.
        #[arg(long)]
        if_not_exists: bool,
    },
    /// Change a user's password, for all of its mechanisms.
    #[command(visible_alias = "passwd")]
    Password(Credential),
    /// Delete users with their delegation tokens, and close their connections. Their ACLs remain.
    Delete {
        /// User names.
        #[arg(required = true)]
        names: Vec<String>,
        /// Succeed if a user does not exist.
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        mode: Acts,
    },
}

#[derive(Debug, Args)]
struct Credential {
    /// User name.
    name: String,
    /// Read the password from the first line of this file.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Generate a password, and print only that to standard output.
    #[arg(long, conflicts_with = "password_file")]
    generate: bool,
    /// Hash iterations. Default: 4096 for a new user, otherwise unchanged.
    #[arg(long, value_parser = clap::value_parser!(i32).range(ITERATIONS))]
    iterations: Option<i32>,
    #[command(flatten)]
    mode: Acts,
}

fn mechanism(name: &str) -> Result<Mechanism, &'static str> {
    users::mechanism(&name.to_uppercase()).ok_or("expected SCRAM-SHA-256 or SCRAM-SHA-512")
}

impl Users {
    pub(super) fn run(self) -> Result<(), CliError> {
        let mut cluster = Cluster::connect(&self.connect.load()?)?;
        let client = cluster.bootstrap()?;
        match self.action {
            Action::List { json } => print(&describe(client, None)?, json),
            Action::Create { credential, mechanism, if_not_exists } => {
                let name = &credential.name;
                if name.starts_with("User:") {
                    return Err(CliError::Usage("give the name without User:".to_owned()));
                }
                match (describe(client, Some(name))?.is_empty(), if_not_exists) {
                    (true, _) => {}
                    (false, true) => return Ok(()),
                    (false, false) => {
                        return Err(CliError::Failed(format!(
                            "user {name} already exists; `kelda user password` changes its password"
                        )));
                    }
                }
                let all = MECHANISMS.iter().map(|(known, _)| (*known, ITERATIONS_MIN));
                let selected = all.filter(|(known, _)| mechanism.is_none_or(|it| it == *known));
                if credential.mode.consent().is_dry_run() {
                    return credential.check("would create user");
                }
                credential.set(client, selected, "created user")?;
                warn_of_node_acls(client, name);
            }
            Action::Password(credential) => {
                let Some(user) = describe(client, Some(&credential.name))?.pop() else {
                    return Err(not_found(client, &credential.name));
                };
                if !credential.mode.consent().obtain(|| Ok(password_change(&user.name)))? {
                    return credential.check("would change the password of user");
                }
                credential.set(client, user.credentials, "changed the password of user")?;
            }
            Action::Delete { names, if_exists, mode } => {
                return delete_all(&mut cluster, &names, if_exists, mode.consent());
            }
        }
        Ok(())
    }
}

fn delete_all(
    cluster: &mut Cluster,
    names: &[String],
    if_exists: bool,
    consent: Consent,
) -> Result<(), CliError> {
    let acts = consent.obtain(|| {
        names.iter().try_fold(Preview::new(""), |all, name| {
            match cluster.preview_user_deletion(name) {
                Err(CliError::NotFound(_)) => Ok(all),
                preview => Ok(all.and(preview?)),
            }
        })
    })?;
    let (client, mut outcome) = (cluster.bootstrap()?, Ok(()));
    for name in names {
        match describe(client, Some(name))?.pop() {
            Some(user) if acts => delete(client, &user)?,
            Some(_) => say!("would delete user {name}"),
            None if if_exists => {}
            None => outcome = Err(not_found(client, name)),
        }
    }
    outcome
}

impl Credential {
    /// A dry run reads a password only from a file.
    fn check(&self, would: &str) -> Result<(), CliError> {
        if self.password_file.is_some() {
            self.password()?;
        }
        say!("{would} {}", self.name);
        Ok(())
    }

    fn set(
        &self,
        client: &mut Client,
        mechanisms: impl IntoIterator<Item = (Mechanism, i32)>,
        done: &str,
    ) -> Result<(), CliError> {
        let password = self.password()?;
        let mut warning = None;
        for (mechanism, iterations) in mechanisms {
            let credential = (mechanism, self.iterations.unwrap_or(iterations), password.as_str());
            warning = alter(client, &self.name, &[credential], &[])?;
        }
        warn(warning);
        if self.generate {
            errln!("{done} {}", escape::line(&self.name));
            say!("{password}");
        } else {
            say!("{done} {}", self.name);
        }
        Ok(())
    }

    fn password(&self) -> Result<String, CliError> {
        let (source, password) = match &self.password_file {
            _ if self.generate => return Ok(uuid::Uuid::new_v4().simple().to_string()),
            Some(path) => (path.display().to_string(), File::open(path).and_then(first_line)),
            None if io::stdin().is_terminal() => ("terminal".to_owned(), prompt()),
            None => ("standard input".to_owned(), first_line(io::stdin())),
        };
        let password = password.map_err(|error| CliError::Failed(format!("{source}: {error}")))?;
        if password.is_empty() {
            return Err(CliError::Usage(format!("{source}: the password is empty")));
        }
        Ok(password)
    }
}

/// Prints a broker's warning about a changed credential to standard error.
pub(crate) fn warn(warning: Option<String>) {
    if let Some(warning) = warning {
        errln!("kelda: {}", escape::line(&warning));
    }
}

fn prompt() -> io::Result<String> {
    let password = rpassword::prompt_password("Password: ")?;
    if rpassword::prompt_password("Repeat the password: ")? != password {
        return Err(io::Error::other("the passwords differ"));
    }
    Ok(password)
}

fn first_line(input: impl Read) -> io::Result<String> {
    // The limit leaves room for a longer line in UTF-16.
    let line = Lines::text(input.take(4 * PASSWORD_BYTES_MAX)).next().transpose()?;
    let line = line.unwrap_or_default();
    if line.len() as u64 > PASSWORD_BYTES_MAX {
        return Err(io::Error::other(format!("the password exceeds {PASSWORD_BYTES_MAX} bytes")));
    }
    String::from_utf8(line).map_err(|_| io::Error::other("the password is not valid UTF-8"))
}

/// A broker that is no super user has ACLs, which a user of the same name shares.
fn warn_of_node_acls(client: &mut Client, name: &str) {
    let principal = format!("User:{name}");
    let filter = AclFilter {
        resource_type: ResourceType::Cluster,
        principal: Some(&principal),
        permission: Permission::Allow,
        ..AclFilter::ANY
    };
    let of_nodes = [AclOperation::All, AclOperation::ClusterAction].map(AclOperation::code);
    let acls = acl::requests::describe(client, &filter).unwrap_or_default();
    if acls.iter().any(|acl| of_nodes.contains(&acl.operation)) {
        let name = escape::line(name);
        errln!(
            "kelda: User:{name} has a broker's permissions, and this password now grants them; see \
             `kelda acl list {name}`"
        );
    }
}

fn delete(client: &mut Client, user: &User) -> Result<(), CliError> {
    // A user that deletes itself loses its connection with the credential of its login.
    let mut mechanisms = Vec::from_iter(user.credentials.iter().map(|(mechanism, _)| *mechanism));
    mechanisms.sort_by_key(|it| Some(*it) == client.mechanism());
    for mechanism in mechanisms {
        alter(client, &user.name, &[], &[mechanism])?;
    }
    say!("deleted user {}", user.name);
    // A new user of the same name would inherit them.
    let principal = format!("User:{}", user.name);
    let filter =
        AclFilter { principal: Some(&principal), permission: Permission::Allow, ..AclFilter::ANY };
    if let Ok(count @ 1..) = acl::requests::describe(client, &filter).map(|acls| acls.len()) {
        let (acls, name) = (counted(count, "ACL"), escape::line(&user.name));
        errln!("kelda: {name} still has {acls}; see `kelda acl remove {name} --all`");
    }
    Ok(())
}

fn not_found(client: &mut Client, name: &str) -> CliError {
    let users = describe(client, None).unwrap_or_default();
    missing("user", name, users.iter().map(|user| user.name.as_str()))
}

fn print(users: &[User], json: bool) {
    if json {
        let objects = users.iter().map(|user| {
            let credentials = user.credentials.iter();
            let credentials: Value = credentials
                .map(|(kind, count)| json!({"mechanism": kind.name(), "iterations": count}))
                .collect();
            json!({"name": user.name, "credentials": credentials})
        });
        say!("{}", objects.collect::<Value>());
        return;
    }
    let rows = users.iter().flat_map(|user| {
        user.credentials.iter().map(|(mechanism, iterations)| {
            vec![user.name.clone(), mechanism.to_string(), iterations.to_string()]
        })
    });
    table(&["USER", "MECHANISM", "ITERATIONS"], &rows.collect::<Vec<_>>());
}
