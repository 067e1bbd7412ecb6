//! The command line of a node of a development cluster: binary, arguments, environment and log.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use tokio::process::Command;

use crate::cli::certs::ACCESS_FILE;
use crate::cli::dev::nodes::Node;
use crate::cli::logging::LogFormat;
use crate::config::LogEngine;
use crate::network::PeerProtocol;

/// The settings of the cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The binary `kapu`.
    pub binary: PathBuf,
    /// The directory of the data and the logs.
    pub data: PathBuf,
    /// The number of nodes.
    pub nodes: u64,
    /// The number of partitions, or `None` for the default.
    pub partitions: Option<u32>,
    /// The log engine, or `None` for the default.
    pub log_engine: Option<LogEngine>,
    /// The format of the logs.
    pub log_format: LogFormat,
    /// The folder of the certificates, if the nodes use TLS.
    pub certs: Option<PathBuf>,
    /// How the nodes send their frames.
    pub peer_protocol: PeerProtocol,
}

impl Plan {
    /// Starts node `id`, which listens at `address`. `peers` has the addresses of all nodes, including this one, in the
    /// order of their ids.
    pub(super) fn start(&self, id: u64, address: String, peers: &[String]) -> io::Result<Node> {
        let log = self.data.join(format!("node-{id}.log"));
        let file = File::create(&log)?;
        let mut command = Command::new(&self.binary);
        command
            .args(self.arguments(id, &address, peers))
            .process_group(0)
            .kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(file.try_clone()?).stderr(file);
        // Variables may be meant for clients or other nodes. Only limits stay, so that users can test a full cluster.
        let is_for_others = |name: &str| name.starts_with("KAPU_") && !name.ends_with("_MAX");
        for (name, _) in std::env::vars_os().filter(|(name, _)| is_for_others(&name.to_string_lossy())) {
            command.env_remove(name);
        }
        let process = command.spawn()?;
        let pid = process.id().expect("a child that was just started has an id");
        Ok(Node {
            id,
            address,
            pid,
            log,
            process,
            ended: false,
        })
    }

    fn arguments(&self, id: u64, address: &str, peers: &[String]) -> Vec<OsString> {
        let list: Vec<_> = (1..)
            .zip(peers)
            .map(|(id, address): (u64, _)| format!("{id}={address}"))
            .collect();
        let mut arguments: Vec<OsString> = ["serve", "--exit-with-parent", "--node-id"]
            .map(OsString::from)
            .to_vec();
        arguments.extend(
            [
                id.to_string(),
                "--listen".into(),
                address.into(),
                "--peers".into(),
                list.join(","),
            ]
            .map(OsString::from),
        );
        arguments.extend([
            "--data-dir".into(),
            self.data.join(format!("node-{id}")).into_os_string(),
        ]);
        if let Some(partitions) = self.partitions {
            arguments.extend(["--partitions".into(), partitions.to_string().into()]);
        }
        if let Some(engine) = self.log_engine {
            arguments.extend(["--log-engine", engine.name()].map(OsString::from));
        }
        if let Some(certs) = &self.certs {
            arguments.extend(["--tls-dir".into(), certs.join(format!("node-{id}")).into()]);
            arguments.extend(["--access".into(), certs.join(ACCESS_FILE).into()]);
        }
        if self.peer_protocol == PeerProtocol::Rest {
            arguments.extend(["--peer-protocol".into(), "rest".into()]);
        }
        if self.log_format == LogFormat::Json {
            arguments.extend(["--log-format".into(), "json".into()]);
        }
        arguments
    }
}
