//! `kapu certs` and `kapu token`: create the secrets of a cluster.

mod authority;
mod files;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{note, print};
use crate::cli::seams::random_bytes;
use crate::security::{ADMIN, FileError, TOKEN_PREFIX, Token, hash_token};
use authority::{Authority, Revoked};

/// The name of the access file that `init` writes.
pub const ACCESS_FILE: &str = "access.toml";
const ACCESS: &str = r#"# For `kapu serve --access`; the same on all nodes. A change needs no restart.
# One table for each identity: the common name of its certificate, or any name for tokens.
# A name with dots needs quotes: ["app.example.com"].
# see, use and force are lists of prefixes of lock names; "" means all locks.

[admin]
use = [""]
force = [""]
admin = true

# [billing]
# use = ["billing/"]
# see = ["orders/"]
# tokens = ["sha256:..."]   # from `kapu token`
"#;

/// The subcommands of `kapu certs`.
#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// Create a CA, the certificates node-1, node-2, .. and admin, and an access file
    Init {
        /// A new folder. An empty one is replaced, and then belongs to you
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// The host name or IP address of each node
        #[arg(long, required = true, value_name = "HOST,..", value_delimiter = ',')]
        nodes: Vec<String>,
        /// How long the certificates are valid
        #[arg(long, default_value = "365d", value_name = "TIME", value_parser = humantime::parse_duration)]
        valid: Duration,
    },
    /// Create or renew the certificate of a node, in DIR/NAME
    Node {
        /// What to create.
        #[command(flatten)]
        subject: Subject,
        /// The host names and IP addresses at which clients reach the node
        #[arg(long, required = true, value_name = "HOST,..", value_delimiter = ',')]
        hosts: Vec<String>,
    },
    /// Create or renew the certificate of the client with the identity NAME, in DIR/NAME
    Client(Subject),
    /// Revoke all certificates that NAME has got so far; this cannot be undone
    Revoke {
        /// The folder of `kapu certs init`
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// The node or the client
        name: String,
    },
}

/// The arguments for one certificate.
#[derive(Debug, clap::Args)]
pub struct Subject {
    /// The folder of `kapu certs init`
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// The common name of the certificate
    name: String,
    /// How long the certificate is valid
    #[arg(long, default_value = "365d", value_name = "TIME", value_parser = humantime::parse_duration)]
    valid: Duration,
}

/// Runs a subcommand. `node_name` is the DNS name that marks the certificates of nodes.
///
/// # Errors
/// [`Failure`] if an argument is invalid, or if a file cannot be read or written.
pub fn run(command: CertsCommand, node_name: &str) -> Result<Exit, Failure> {
    let issue = |subject: &Subject, hosts: &[String]| {
        let authority = Authority::open(&subject.folder)?;
        let folder = authority.issue(&subject.name, hosts, subject.valid)?;
        warn_of_other_cas(&authority);
        Ok::<_, Failure>(folder.display().to_string())
    };
    let advice = match command {
        CertsCommand::Init { folder, nodes, valid } => {
            init(&folder, &nodes, node_name, valid)?;
            // Without a slash at the end.
            let folder = folder.components().as_path().display();
            format!(
                "Copy {folder}/node-N and {folder}/{ACCESS_FILE} to node N, for `kapu serve --tls-dir .. --access ..`.\n\
                 Use the cluster with KAPU_TLS_DIR={folder}/{ADMIN}.\n\
                 Keep {folder} secret, and not on the nodes: its ca.key can create any identity."
            )
        }
        CertsCommand::Node { subject, mut hosts } => {
            hosts.push(node_name.to_owned());
            format!(
                "Copy the files in {} to the --tls-dir of the node. It also needs the --access of the other nodes.",
                issue(&subject, &hosts)?
            )
        }
        CertsCommand::Client(subject) => format!(
            "Give {} to the client as KAPU_TLS_DIR. The access file of each node needs a table [{:?}].",
            issue(&subject, &[])?,
            subject.name
        ),
        CertsCommand::Revoke { folder, name } => revoke(&folder, &name)?,
    };
    print(&format!("{advice}\n"))?;
    Ok(Exit::Yes)
}

/// Returns what the operator must do next.
fn revoke(folder: &Path, name: &str) -> Result<String, Failure> {
    let authority = Authority::open(folder)?;
    let Revoked { is_node, count } = authority.revoke(name)?;
    warn_of_other_cas(&authority);
    let (action, subfolders) = match authority.other_cas().is_empty() {
        true => ("Copy", "are up to date already"),
        false => (
            "ca.crl has one list for each CA, and only the first is new. Replace each other list with the newest one of its CA. Then copy",
            "may have old lists of other CAs, so replace them too",
        ),
    };
    let (folder, clients) = (folder.display(), if is_node { " and of each client" } else { "" });
    Ok(format!(
        "Revoked certificates of {name}: {count}. If this folder is a restored copy, newer ones stay valid.\n\
         {action} {folder}/ca.crl to the --tls-dir of each node{clients}. Until then, they still accept {name}.\n\
         The copies in the subfolders of {folder} {subfolders}."
    ))
}

fn warn_of_other_cas(authority: &Authority) {
    for other in authority.other_cas() {
        note(format_args!(
            "WARNING: ca.crt also trusts {other}. To revoke a certificate of that CA, run `kapu certs revoke` in the folder of that CA. Before you copy \
             a ca.crl from here, put the newest list of that CA into it: an old list makes revoked certificates valid again"
        ));
    }
}

/// Creates `folder` with all files of a cluster, or not at all.
///
/// # Errors
/// As [`run`].
pub fn init(folder: &Path, hosts: &[String], node_name: &str, valid: Duration) -> Result<(), Failure> {
    if Authority::exists_in(folder) {
        let reason = "it has a CA already. To add or renew a certificate, use `kapu certs node` or `kapu certs client`";
        return Err(FileError::new(folder, reason).into());
    }
    files::create_certs_folder(folder, |folder| {
        let authority = Authority::create(folder)?;
        for (number, host) in (1..).zip(hosts) {
            authority.issue(&format!("node-{number}"), &[host.clone(), node_name.to_owned()], valid)?;
        }
        authority.issue(ADMIN, &[], valid)?;
        Ok(files::replace(&folder.join(ACCESS_FILE), ACCESS)?)
    })
}

/// Writes a new token to a new file, and prints its line for the access file.
///
/// # Errors
/// [`Failure`] if the file exists, or cannot be written.
pub fn token(path: &Path) -> Result<Exit, Failure> {
    let token = Token::new(&format!("{TOKEN_PREFIX}{}", hex::encode(random_bytes::<32>()?)));
    if path.exists() {
        return Err(Failure::new(
            Exit::Usage,
            format_args!(
                "{} exists; write the token to a new file, and rename it when all nodes have its hash",
                path.display()
            ),
        ));
    }
    files::create_secret(path, &format!("{}\n", token.secret()))?;
    note(format_args!(
        "give {} to the client as KAPU_TOKEN_FILE, and add the printed line to its table in the access file. \
         If that table has `tokens` already, add only the hash to that list",
        path.display()
    ));
    print(&format!("tokens = [{:?}]\n", hash_token(&token)))?;
    Ok(Exit::Yes)
}
