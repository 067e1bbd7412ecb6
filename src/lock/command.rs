//! The requests of clients. Commands go through the log, queries and watches do not.

use crate::types::{
    AcquisitionId, ClusterId, FencingToken, Identity, Info, Owner, PartitionId, Permits, Resource, Revision,
    SESSION_PREFIX,
};

/// Which hold of an owner a request refers to.
///
/// An owner may release and acquire a lock again while a request for its earlier hold is still on the network. A
/// request that identifies its hold cannot affect a later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HoldId {
    /// Any hold of the owner: for command line users, and for protocols without tokens.
    #[default]
    Any,
    /// The hold with this fencing token.
    Token(FencingToken),
    /// The hold that was created by this acquisition: for a client that gave up before it received the token.
    Acquisition(AcquisitionId),
}

impl HoldId {
    /// Whether this refers to the hold with the token `held_token`, created by the acquisition `held_by`.
    #[must_use]
    pub fn names(self, held_token: FencingToken, held_by: AcquisitionId) -> bool {
        match self {
            Self::Any => true,
            Self::Token(token) => token == held_token,
            Self::Acquisition(acquisition) => acquisition == held_by,
        }
    }
}

/// A request for a lock. An acquisition that repeats it should change only the lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acquire {
    /// The lock.
    pub resource: Resource,
    /// The new owner.
    pub owner: Owner,
    /// Identifies the acquisition of the owner. Zero means any: the owner then gets the hold that it already has.
    pub acquisition: AcquisitionId,
    /// The lease, in milliseconds of log time.
    pub ttl_ms: u64,
    /// How many owners may hold the lock at the same time, this one included.
    pub permits: Permits,
    /// What the owner tells others about itself.
    pub info: Info,
    /// How long the lock stays closed after its owner loses it, in milliseconds. A release opens it at once.
    pub lock_delay_ms: u32,
    /// Whether the acquisition waits in the line if it cannot have the lock at once. It keeps its place there for
    /// `ttl_ms` after each time that it sends the request, and gets the lock with what is left of that time.
    pub waits: bool,
}

impl Acquire {
    /// A request for an exclusive lock that does not wait.
    #[must_use]
    pub fn new(resource: Resource, owner: Owner, ttl_ms: u64, acquisition: AcquisitionId) -> Self {
        Self {
            resource,
            owner,
            acquisition,
            ttl_ms,
            permits: Permits::EXCLUSIVE,
            info: Info::default(),
            lock_delay_ms: 0,
            waits: false,
        }
    }

    /// The command that takes this request out of the line.
    #[must_use]
    pub fn leave(&self) -> Command {
        Command::Leave {
            resource: self.resource.clone(),
            owner: self.owner.clone(),
            acquisition: self.acquisition,
        }
    }

    /// The same request, but it waits.
    #[must_use]
    pub fn waiting(self) -> Self {
        Self { waits: true, ..self }
    }
}

impl From<Acquire> for Request {
    fn from(wanted: Acquire) -> Self {
        Self::Command(Command::Lock(wanted))
    }
}

/// A change of the lock table. Its outcome is decided when the log entry is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Takes the lock if there is room. If this acquisition of the owner already holds it, extends the lease.
    Lock(Acquire),
    /// Prolongs the lease of a lock that `owner` holds. Only a final one may shorten it.
    Extend {
        /// The lock.
        resource: Resource,
        /// The current owner.
        owner: Owner,
        /// The lease from now, in milliseconds of log time.
        ttl_ms: u64,
        /// Which of the owner's holds.
        hold: HoldId,
        /// The owner has finished, and only keeps the lock closed for this lease. No lock delay follows.
        is_final: bool,
    },
    /// Ends the hold of `owner`, or its waiting.
    Unlock {
        /// The lock.
        resource: Resource,
        /// The current owner.
        owner: Owner,
        /// Which of the owner's holds.
        hold: HoldId,
    },
    /// Ends the waiting of an acquisition, and never a hold. So a node can send it for a client that has disconnected,
    /// although that client may have got the lock through another node.
    Leave {
        /// The lock.
        resource: Resource,
        /// The owner that waits.
        owner: Owner,
        /// The acquisition, as in its request for the lock.
        acquisition: AcquisitionId,
    },
    /// Replaces what the owner of a hold tells others about itself.
    SetInfo {
        /// The lock.
        resource: Resource,
        /// The current owner.
        owner: Owner,
        /// The hold.
        fencing_token: FencingToken,
        /// The new information.
        info: Info,
    },
    /// Prolongs several holds, so that a client with thousands of locks needs few requests. A lease never becomes
    /// shorter. A request may contain holds of several partitions. The service splits it into one command for each
    /// partition.
    KeepAlive {
        /// The holds, each with its lock and its token. At least one.
        holds: Vec<(Resource, FencingToken)>,
        /// The lease from now, in milliseconds of log time.
        ttl_ms: u64,
        /// The sender. Holds of other identities count as lost.
        by: Identity,
    },
    /// Ends a hold without its owner. The token makes sure that no later hold is hit.
    ForceRelease {
        /// The lock.
        resource: Resource,
        /// The hold.
        fencing_token: FencingToken,
        /// Whether the lock opens at once, also if the owner wants a lock delay.
        skips_delay: bool,
        /// The sender, for the audit log.
        by: Identity,
    },
}

/// A read request, answered from the applied state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// Returns the holder of a lock.
    Get {
        /// The lock.
        resource: Resource,
    },
    /// Lists the holds of one partition, or its waiters.
    List {
        /// The partition.
        partition: PartitionId,
        /// The position in the list.
        range: ListRange,
    },
}

/// A part of a list, which is ordered by the names of the locks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListRange {
    /// Whether the list has waiters and not holds.
    pub waiters: bool,
    /// Only locks whose names begin with this text.
    pub prefix: String,
    /// The last item that the caller has; `None` for the first part.
    pub after: Option<(Resource, u64)>,
}

impl ListRange {
    /// Continues after the sessions, which may be millions, unless the range is there already.
    pub fn skip_sessions(&mut self) {
        self.after = self.after.take().max(Some((Resource::after_sessions(), 0)));
    }
}

/// A request for the events of the locks in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchRequest {
    /// The partition.
    pub partition: PartitionId,
    /// Only locks whose names begin with this text.
    pub prefix: String,
    /// Only events after this bookmark. `None` returns the current one at once.
    pub after: Option<Bookmark>,
}

/// Where a watch continues: a position in the events of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bookmark {
    /// The cluster. After a recovery, the cluster has another id, and the same revision may belong to other events.
    pub cluster: ClusterId,
    /// The events up to here are known.
    pub revision: Revision,
}

/// A command, a query, or a request for events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// A change.
    Command(Command),
    /// A linearizable read.
    Query(Query),
    /// Waits for events.
    Watch(WatchRequest),
}

/// The kind of a request, for metrics and traces: a position in [`RequestKind::NAMES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "see the commands and queries")]
pub enum RequestKind {
    TryLock,
    Lock,
    Extend,
    Unlock,
    Leave,
    SetInfo,
    KeepAlive,
    ForceRelease,
    Get,
    List,
    Watch,
}

impl RequestKind {
    /// The names of all kinds, in order.
    pub const NAMES: [&str; Self::Watch as usize + 1] = [
        "try_lock",
        "lock",
        "extend",
        "unlock",
        "leave",
        "set_info",
        "keep_alive",
        "force_release",
        "get",
        "list",
        "watch",
    ];

    /// The kind of `request`.
    #[must_use]
    pub const fn of(request: &Request) -> Self {
        match request {
            Request::Command(Command::Lock(Acquire { waits: false, .. })) => Self::TryLock,
            Request::Command(Command::Lock(_)) => Self::Lock,
            Request::Command(Command::Extend { .. }) => Self::Extend,
            Request::Command(Command::Unlock { .. }) => Self::Unlock,
            Request::Command(Command::Leave { .. }) => Self::Leave,
            Request::Command(Command::SetInfo { .. }) => Self::SetInfo,
            Request::Command(Command::KeepAlive { .. }) => Self::KeepAlive,
            Request::Command(Command::ForceRelease { .. }) => Self::ForceRelease,
            Request::Query(Query::Get { .. }) => Self::Get,
            Request::Query(Query::List { .. }) => Self::List,
            Request::Watch(_) => Self::Watch,
        }
    }

    /// Its name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }
}

impl Request {
    /// Whether a lease may end if this request is late. That includes all requests for sessions, from any client: a
    /// keep-alive of etcd reads them, and may have to create one.
    pub(crate) fn is_needed_for_renewal(&self) -> bool {
        match self {
            Self::Command(Command::KeepAlive { .. } | Command::Extend { is_final: false, .. }) => true,
            Self::Query(Query::List { range, .. }) => range.prefix.starts_with(SESSION_PREFIX),
            _ => self.resource().is_some_and(Resource::is_session),
        }
    }

    /// The same request, sent by `identity`.
    #[must_use]
    #[inline]
    pub fn with_identity(mut self, identity: &Identity) -> Self {
        if let Self::Command(command) = &mut self {
            let (old, new) = (command.identity(), identity.as_str());
            // `==` calls `memcmp` even for two empty strings. That took 0.4 % of the processor time under load.
            let is_same = (old.is_empty() && new.is_empty()) || old == new;
            if !is_same {
                command.set_identity(identity);
            }
        }
        self
    }

    /// The lock that the request refers to, or the first one; `None` if it refers to a whole partition.
    #[must_use]
    pub fn resource(&self) -> Option<&Resource> {
        match self {
            Self::Command(command) => Some(command.resource()),
            Self::Query(Query::Get { resource }) => Some(resource),
            Self::Query(Query::List { .. }) | Self::Watch(_) => None,
        }
    }

    /// The partition that executes the request, in a cluster with this number of partitions.
    #[must_use]
    pub fn partition(&self, partitions: u32) -> PartitionId {
        match self {
            Self::Command(command) => command.resource().partition(partitions),
            Self::Query(query) => query.partition(partitions),
            Self::Watch(watch) => watch.partition,
        }
    }
}

impl Query {
    /// The partition that answers the query, in a cluster with this number of partitions.
    #[must_use]
    pub fn partition(&self, partitions: u32) -> PartitionId {
        match self {
            Self::Get { resource } => resource.partition(partitions),
            Self::List { partition, .. } => *partition,
        }
    }
}

impl Command {
    /// Whether it must be refused if it arrives after its timeout, because it could undo a later command of its client.
    ///
    /// The others are usually still useful. At worst, a late `Leave` costs a repeated call its place, and a late
    /// renewal prolongs a hold after its final extend.
    pub(crate) fn is_harmful_when_late(&self) -> bool {
        match self {
            Self::Lock(_) | Self::SetInfo { .. } | Self::Extend { is_final: true, .. } => true,
            Self::Unlock { hold, .. } | Self::Extend { hold, .. } => *hold == HoldId::Any,
            Self::Leave { .. } | Self::KeepAlive { .. } | Self::ForceRelease { .. } => false,
        }
    }

    /// The name of the identity that has sent the command.
    #[must_use]
    pub fn identity(&self) -> &str {
        match self {
            Self::KeepAlive { by, .. } | Self::ForceRelease { by, .. } => by.as_str(),
            Self::Lock(Acquire { owner, .. })
            | Self::Extend { owner, .. }
            | Self::Unlock { owner, .. }
            | Self::Leave { owner, .. }
            | Self::SetInfo { owner, .. } => owner.identity(),
        }
    }

    /// Replaces the identity that has sent the command.
    pub fn set_identity(&mut self, identity: &Identity) {
        match self {
            Self::KeepAlive { by, .. } | Self::ForceRelease { by, .. } => *by = identity.clone(),
            Self::Lock(Acquire { owner, .. })
            | Self::Extend { owner, .. }
            | Self::Unlock { owner, .. }
            | Self::Leave { owner, .. }
            | Self::SetInfo { owner, .. } => {
                *owner = Owner::of(identity, owner.as_bytes()).expect("the bytes were valid before");
            }
        }
    }

    /// The lock that the command refers to, or the first one.
    #[must_use]
    pub fn resource(&self) -> &Resource {
        match self {
            Self::KeepAlive { holds, .. } => &holds.first().expect("it has at least one hold").0,
            Self::Lock(Acquire { resource, .. })
            | Self::Extend { resource, .. }
            | Self::Unlock { resource, .. }
            | Self::Leave { resource, .. }
            | Self::SetInfo { resource, .. }
            | Self::ForceRelease { resource, .. } => resource,
        }
    }
}
