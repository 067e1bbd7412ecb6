//! The metadata of a file: the node that it belongs to, written at its creation and checked at each start.
//!
//! All values are text in one table, so they can be read with the tools of redb. A mismatch is never repaired: a node
//! on the disk of another node, or on an old copy of its own, could vote twice or acknowledge entries that it has lost.
//! The log's file also contains the last known disk and incarnation of each peer, so that the same is detected for
//! peers.

mod refusals;

use std::collections::BTreeMap;
use std::fmt::Display;

use redb::{ReadableTable as _, Table, TableDefinition, WriteTransaction};

use super::database::NamedDatabase;
use crate::config::{ConfigError, LogEngine};
use crate::limits;
use crate::raft::Membership;
use crate::storage::{Founded, Home, Identity, Origin, PeerLife, StorageError};
use crate::types::{ClusterId, FeatureLevel, Incarnation, NodeId, PastLife, StorageId};

const META: TableDefinition<&str, &str> = TableDefinition::new("meta");
/// The format of both files. A version of kapu with another format increments it.
const FORMAT: u64 = 7;
/// In the log's file: the state's file was created, so it must exist.
const STATE_CREATED: &str = "state_created";
/// In the log's file: the members of the cluster at its founding, in hexadecimal.
const INITIAL_MEMBERSHIP: &str = "initial_membership";

/// In the log's file: the engine of the recent group commits.
const LOG_ENGINE: &str = "log_engine";
/// The last incarnations of the node on this disk, in order, each with its last group commit.
const LIVES: &str = "lives";
/// In the log's file: the id of the cluster that is being recovered from this directory.
const RECOVERING: &str = "recovering";
/// In the log's file: the state of the node in its cluster, one of the next three values.
const ORIGIN: &str = "origin";
const NEW: &str = "new";
const PLEDGED: &str = "pledged";
const MEMBER: &str = "member";
/// In the log's file: the cluster that the node belongs to or is pledged to.
const CLUSTER_ID: &str = "cluster_id";
/// In the log's file: the founders of that cluster, each with its disk.
const FOUNDERS: &str = "founders";
/// The newest feature level that the cluster has used since this disk belongs to it. The files may contain its commands
/// and formats.
const FEATURE_LEVEL: &str = "feature_level";

/// The `meta` table of a file, in a transaction.
pub struct Meta<'t> {
    table: Table<'t, &'static str, &'static str>,
    pub(in crate::storage) database: &'t NamedDatabase,
}

impl<'t> Meta<'t> {
    /// Opens or creates the table.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn open(database: &'t NamedDatabase, transaction: &'t WriteTransaction) -> Result<Self, StorageError> {
        let table = transaction.open_table(META).map_err(|error| database.error(error))?;
        Ok(Self { table, database })
    }

    /// Whether the file is new.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn is_new(&self) -> Result<bool, StorageError> {
        Ok(self.get("format")?.is_none())
    }

    /// Initialises an empty file, which belongs to no node yet.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn begin(&mut self, storage_id: StorageId) -> Result<(), StorageError> {
        self.set("format", &FORMAT.to_string())?;
        self.set_level(FeatureLevel::LOWEST)?;
        self.set("storage_id", &storage_id.to_string())
    }

    /// Assigns the file to a node.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn bind(&mut self, identity: &Identity) -> Result<(), StorageError> {
        for (name, value, _) in describe(identity) {
            self.set(name, &value)?;
        }
        Ok(())
    }

    /// Checks that this version of kapu supports the file, and returns its storage id.
    ///
    /// # Errors
    /// [`StorageError::Mismatch`] with both formats and what to do, or [`StorageError::Newer`].
    pub fn check_format(&self) -> Result<StorageId, StorageError> {
        let format: u64 = self.number("format")?;
        if format < FORMAT {
            return Err(self.database.mismatch(format!(
                "is of format {format}, of an older kapu, and this one reads and writes format {FORMAT} alone; start the kapu that wrote it, \
                 or create the whole cluster anew: with empty data directories, and with --first-token N, where N is more than any fencing token that \
                 the old one gave"
            )));
        }
        if format > FORMAT {
            return Err(self.database.mismatch(format!(
                "is of format {format}, and this kapu reads and writes format {FORMAT}; start the kapu that wrote it"
            )));
        }
        let level = self.number(FEATURE_LEVEL)?;
        if level > u64::from(FeatureLevel::CURRENT.0) {
            return Err(self.database.newer(level));
        }
        Ok(StorageId(self.number("storage_id")?))
    }

    /// Stores the feature level of the cluster. Versions of kapu that do not support it cannot read the files any more.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn set_level(&mut self, level: FeatureLevel) -> Result<(), StorageError> {
        self.set(FEATURE_LEVEL, &text(level))
    }

    /// Checks that the file belongs to this node.
    ///
    /// # Errors
    /// [`StorageError::Mismatch`] with the first difference, both values, and what to do.
    pub fn check(&self, identity: &Identity) -> Result<(), StorageError> {
        for (name, ours, advice) in describe(identity) {
            let theirs = self.text(name)?;
            if theirs != ours {
                let what = name.replace('_', " ");
                return Err(self.database.mismatch(format!(
                    "was created for {what} {theirs}, and this node was started for {what} {ours}; {advice}"
                )));
            }
        }
        Ok(())
    }

    /// The node that the file belongs to; `None` if it is not a member of a cluster yet.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails, or if the rows are damaged.
    pub fn home(&self) -> Result<Option<Home>, StorageError> {
        let Some(cluster_id) = self.origin()?.cluster() else {
            return Ok(None);
        };
        let partitions = u32::try_from(self.number("partitions")?);
        Ok(Some(Home {
            cluster_id,
            cluster: self.text("cluster")?,
            node_id: NodeId(self.number("node_id")?),
            partitions: partitions.map_err(|_| self.database.corrupt("it has too many partitions"))?,
        }))
    }

    /// The state of the node in its cluster.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails, or if the rows are damaged.
    pub fn origin(&self) -> Result<Origin, StorageError> {
        let bad = |what: &str, value: &str| self.database.corrupt(format!("its {what} is {value:?}"));
        let stage = self.get(ORIGIN)?.unwrap_or_else(|| NEW.to_owned());
        if stage == NEW {
            return Ok(Origin::New);
        }
        let (cluster, founders) = (self.text(CLUSTER_ID)?, self.text(FOUNDERS)?);
        let founder = |item: &str| {
            let (node, disk) = item.split_once('=')?;
            Some((NodeId(node.parse().ok()?), StorageId(disk.parse().ok()?)))
        };
        let items = founders.split(',').filter(|item| !item.is_empty());
        let disks: Option<BTreeMap<_, _>> = items.map(founder).collect();
        let founded = Founded {
            cluster: cluster.parse().map_err(|_| bad(CLUSTER_ID, &cluster))?,
            disks: disks.ok_or_else(|| bad(FOUNDERS, &founders))?,
        };
        match stage.as_str() {
            PLEDGED => Ok(Origin::Pledged(founded)),
            MEMBER => Ok(Origin::Member(founded)),
            _ => Err(bad(ORIGIN, &stage)),
        }
    }

    /// Stores the state of the node in its cluster.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn set_origin(&mut self, origin: &Origin) -> Result<(), StorageError> {
        let (stage, founded) = match origin {
            Origin::New => return self.set(ORIGIN, NEW),
            Origin::Pledged(founded) => (PLEDGED, founded),
            Origin::Member(founded) => (MEMBER, founded),
        };
        let founders: Vec<_> = founded
            .disks
            .iter()
            .map(|(node, disk)| format!("{node}={disk}"))
            .collect();
        self.set(ORIGIN, stage)?;
        self.set(CLUSTER_ID, &text(founded.cluster))?;
        self.set(FOUNDERS, &founders.join(","))
    }

    /// The number of starts so far.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails, or if the row is damaged.
    pub fn starts(&self) -> Result<u64, StorageError> {
        match self.get("incarnation")? {
            Some(_) => Ok(Incarnation(self.number("incarnation")?).starts()),
            None => Ok(0),
        }
    }

    /// Starts a new incarnation, and returns it. `commits` is the number of the last group commit of the previous one.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn count_start(&mut self, luck: u64, commits: u64) -> Result<Incarnation, StorageError> {
        let mut before = Incarnation::default();
        if self.get("incarnation")?.is_some() {
            before = Incarnation(self.number("incarnation")?);
            let mut lives = self.lives()?;
            lives.push(PastLife {
                incarnation: before,
                commits,
            });
            let forgotten = lives.len().saturating_sub(limits::EARLIER_LIVES_MAX);
            let word = |life: &PastLife| format!("{}:{}", life.incarnation, life.commits);
            let words: Vec<_> = lives[forgotten..].iter().map(word).collect();
            self.set(LIVES, &words.join(","))?;
        }
        let incarnation = before.next(luck);
        self.set("incarnation", &incarnation.to_string())?;
        Ok(incarnation)
    }

    /// The last incarnations before the current one, in order, as far as they are known.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails, or if the row is damaged.
    pub fn lives(&self) -> Result<Vec<PastLife>, StorageError> {
        let text = self.get(LIVES)?.unwrap_or_default();
        let life = |word: &str| {
            let (incarnation, commits) = word.split_once(':')?;
            Some(PastLife {
                incarnation: Incarnation(incarnation.parse().ok()?),
                commits: commits.parse().ok()?,
            })
        };
        let words = text.split(',').filter(|word| !word.is_empty());
        let lives: Option<_> = words.map(life).collect();
        lives.ok_or_else(|| {
            self.database
                .corrupt(format!("its {LIVES} are {text:?}, which is not a list of numbers"))
        })
    }

    /// The new cluster that is being created from this directory; `None` if there is no recovery in progress.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails, or if the row is damaged.
    pub fn recovering(&self) -> Result<Option<ClusterId>, StorageError> {
        let text = self.get(RECOVERING)?;
        let cluster = text.as_ref().map(|text| text.parse()).transpose();
        cluster.map_err(|_| self.database.corrupt(format!("its {RECOVERING} is {text:?}")))
    }

    /// Starts or completes the recovery of a cluster from this directory.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn set_recovering(&mut self, cluster: Option<ClusterId>) -> Result<(), StorageError> {
        match cluster {
            Some(cluster) => self.set(RECOVERING, &text(cluster)),
            None => self.remove(RECOVERING),
        }
    }

    /// The stored incarnations of all peers.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails, or if the rows are damaged.
    pub fn peers(&self) -> Result<BTreeMap<NodeId, PeerLife>, StorageError> {
        let mut peers = BTreeMap::new();
        let rows = self.table.range(PEER..).map_err(|error| self.database.error(error))?;
        for row in rows {
            let (name, _) = row.map_err(|error| self.database.error(error))?;
            let Some(rest) = name.value().strip_prefix(PEER) else {
                break;
            };
            let Some(Ok(peer)) = rest.strip_suffix("_storage_id").map(str::parse) else {
                continue;
            };
            peers.insert(NodeId(peer), self.peer(NodeId(peer))?);
        }
        Ok(peers)
    }

    fn peer(&self, peer: NodeId) -> Result<PeerLife, StorageError> {
        let [storage_id, incarnation, commits] = peer_rows(peer);
        Ok(PeerLife {
            storage_id: StorageId(self.number(&storage_id)?),
            incarnation: Incarnation(self.number(&incarnation)?),
            commits: self.number(&commits)?,
        })
    }

    /// Stores the incarnation of `peer`, in place of an earlier one. `None` deletes the peer.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn set_peer(&mut self, peer: NodeId, life: Option<PeerLife>) -> Result<(), StorageError> {
        let rows = peer_rows(peer);
        let Some(life) = life else {
            return rows.iter().try_for_each(|row| self.remove(row));
        };
        let [storage_id, incarnation, commits] = rows;
        self.set(&storage_id, &life.storage_id.to_string())?;
        self.set(&incarnation, &life.incarnation.to_string())?;
        self.set(&commits, &life.commits.to_string())
    }

    /// Stores the members of the cluster at its founding.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn set_initial_membership(&mut self, membership: &Membership) -> Result<(), StorageError> {
        let hex: String = membership.encode().iter().map(|byte| format!("{byte:02x}")).collect();
        self.set(INITIAL_MEMBERSHIP, &hex)
    }

    /// The members of the cluster at its founding.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if the row is missing or damaged.
    pub fn initial_membership(&self) -> Result<Membership, StorageError> {
        let bad = |reason: String| {
            self.database
                .corrupt(format!("its initial membership is damaged: {reason}"))
        };
        let bytes = from_hex(&self.text(INITIAL_MEMBERSHIP)?).ok_or_else(|| bad("it is not hexadecimal".to_owned()))?;
        Membership::decode(&bytes).map_err(|error| bad(error.to_string()))
    }

    /// Whether the state's file was created.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn has_state(&self) -> Result<bool, StorageError> {
        Ok(self.get(STATE_CREATED)?.is_some())
    }

    /// Stores that the state's file was created.
    ///
    /// # Errors
    /// [`StorageError`] if redb fails.
    pub fn set_has_state(&mut self) -> Result<(), StorageError> {
        self.set(STATE_CREATED, "yes")
    }

    /// The log engine, which never changes after the first start. `wanted` is the one from the settings.
    ///
    /// # Errors
    /// [`StorageError::Mismatch`] if `wanted` is another one.
    pub fn log_engine(&mut self, wanted: Option<LogEngine>) -> Result<LogEngine, StorageError> {
        let Some(stored) = self.get(LOG_ENGINE)? else {
            let engine = wanted.unwrap_or_default();
            self.set(LOG_ENGINE, engine.name())?;
            return Ok(engine);
        };
        match wanted {
            Some(engine) if engine.name() != stored => Err(self.database.mismatch(format!(
                "says that this data directory was created with --log-engine {stored}, and the engine cannot be changed to {}; leave the setting out. To change the engine, start a new node with --join, and then remove this one with `kapu node remove`",
                engine.name()
            ))),
            _ => stored.parse().map_err(|error: ConfigError| self.database.mismatch(format!("cannot be used: {error}"))),
        }
    }

    fn number(&self, name: &str) -> Result<u64, StorageError> {
        let text = self.text(name)?;
        text.parse().map_err(|_| {
            self.database
                .corrupt(format!("its {name} is {text:?}, which is not a number"))
        })
    }

    fn text(&self, name: &str) -> Result<String, StorageError> {
        self.get(name)?
            .ok_or_else(|| self.database.corrupt(format!("it has no {name}")))
    }

    fn get(&self, name: &str) -> Result<Option<String>, StorageError> {
        let value = self.table.get(name).map_err(|error| self.database.error(error))?;
        Ok(value.map(|value| value.value().to_owned()))
    }

    fn remove(&mut self, name: &str) -> Result<(), StorageError> {
        self.table.remove(name).map_err(|error| self.database.error(error))?;
        Ok(())
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), StorageError> {
        self.table
            .insert(name, value)
            .map_err(|error| self.database.error(error))?;
        Ok(())
    }
}

/// The prefix of the rows of peers.
const PEER: &str = "peer_";

/// The names of the rows of a peer.
fn peer_rows(peer: NodeId) -> [String; 3] {
    ["storage_id", "incarnation", "commits"].map(|what| format!("{PEER}{peer}_{what}"))
}

/// The parts of an identity: the name, the value, and what to do if it differs.
fn describe(identity: &Identity) -> [(&'static str, String, &'static str); 3] {
    [
        (
            "cluster",
            identity.cluster.clone(),
            "correct --cluster or KAPU_CLUSTER, or choose the data directory of this cluster",
        ),
        (
            "node_id",
            text(identity.node_id),
            "correct --node-id, or choose the data directory of this node",
        ),
        (
            "partitions",
            text(identity.partitions),
            "give the stored number with --partitions. It is fixed when a cluster is created; only `kapu restore --partitions` changes it",
        ),
    ]
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(byte).collect()
}

fn text(value: impl Display) -> String {
    value.to_string()
}
