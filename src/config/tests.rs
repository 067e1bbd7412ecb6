//! Tests of valid and invalid settings, and of the error messages.

use super::*;

fn three_nodes() -> NodeConfig {
    NodeConfig {
        cluster: CLUSTER_DEFAULT.into(),
        node_id: NodeId(2),
        client_address: "10.0.0.2:2070".into(),
        peer_listen: Some("0.0.0.0:2071".into()),
        peer_address: "10.0.0.2:2071".into(),
        priority: 1,
        excluded: BTreeMap::new(),
        known_members: BTreeMap::new(),
        voters: parse_peers("1=10.0.0.1:2071,2=10.0.0.2:2071,3=[fe80::3]:2071").unwrap(),
        partitions: PARTITIONS_DEFAULT,
        ..NodeConfig::newcomer(NodeId(2), "")
    }
}

fn refused(change: impl FnOnce(&mut NodeConfig)) -> String {
    let mut config = three_nodes();
    change(&mut config);
    config.checked().unwrap_err().to_string()
}

#[test]
fn a_plain_configuration_passes_unchanged() {
    assert_eq!(three_nodes().checked(), Ok(three_nodes()));
}

#[test]
fn a_peer_list_without_oneself_is_refused() {
    let message = refused(|config| config.node_id = NodeId(4));
    assert!(message.contains("(1, 2, 3) does not contain this node, 4"), "{message}");
}

#[test]
fn node_id_zero_is_refused_everywhere() {
    assert!(refused(|config| config.node_id = NodeId(0)).contains("node id 0"));
    assert_eq!(parse_peers("0=a:1"), Err(ConfigError::NodeIdZero));
}

#[test]
fn a_node_id_that_comes_twice_is_refused_however_it_is_written() {
    assert_eq!(
        parse_peers("1=a:1,2=b:1,1=c:1"),
        Err(ConfigError::DuplicatePeer(NodeId(1)))
    );
    assert_eq!(parse_peers("1=a:1,01=b:1"), Err(ConfigError::DuplicatePeer(NodeId(1))));
}

#[test]
fn a_peer_address_that_comes_twice_is_refused() {
    let message = refused(|config| {
        config.voters.insert(NodeId(3), "10.0.0.1:2071".into());
    });
    assert!(
        message.contains("nodes 1 and 3 have the same peer address 10.0.0.1:2071"),
        "{message}"
    );
}

#[test]
fn too_many_nodes_are_refused_and_the_most_allowed_are_not() {
    let most = limits::NODES_MAX as u64;
    let voters = |n| (1..=n).map(|id| (NodeId(id), format!("h{id}:1"))).collect();
    assert!(
        NodeConfig {
            voters: voters(most),
            ..three_nodes()
        }
        .checked()
        .is_ok()
    );
    assert!(refused(|config| config.voters = voters(most + 1)).contains("a cluster cannot have 201 nodes"));
}

#[test]
fn partitions_stay_within_their_limits() {
    for partitions in [1, limits::PARTITIONS_MAX] {
        assert!(
            NodeConfig {
                partitions,
                ..three_nodes()
            }
            .checked()
            .is_ok()
        );
    }
    for partitions in [0, limits::PARTITIONS_MAX + 1] {
        assert!(
            refused(|config| config.partitions = partitions)
                .contains(&format!("the number of partitions is {partitions};"))
        );
    }
}

#[test]
fn a_stop_waits_for_two_election_timeouts_within_its_limits() {
    for (election_ms, wait_ms) in [
        (100, 1_000),
        (500, 1_000),
        (1_200, 2_400),
        (1_500, 3_000),
        (60_000, 3_000),
    ] {
        let config = NodeConfig {
            tick: Duration::from_millis(election_ms) / ELECTION_TICKS,
            ..three_nodes()
        };
        assert_eq!(config.hand_over_timeout(), Duration::from_millis(wait_ms));
    }
}

#[test]
fn the_election_timeout_stays_within_its_limits() {
    let tick = |ms: u64| Duration::from_millis(ms) / ELECTION_TICKS;
    for ms in [limits::ELECTION_TIMEOUT_MS_MIN, limits::ELECTION_TIMEOUT_MS_MAX] {
        assert!(
            NodeConfig {
                tick: tick(ms),
                ..three_nodes()
            }
            .checked()
            .is_ok(),
            "{ms}"
        );
    }
    for ms in [
        0,
        limits::ELECTION_TIMEOUT_MS_MIN - 20,
        limits::ELECTION_TIMEOUT_MS_MAX + 20,
    ] {
        assert!(
            refused(|config| config.tick = tick(ms)).contains("election timeout"),
            "{ms}"
        );
    }
}

#[test]
fn addresses_need_a_host_and_a_port() {
    for (address, reason) in [
        ("127.0.0.1", "no port"),
        (":2070", "no host"),
        ("h:", "not a number"),
        ("h:65536", "not a number"),
        ("h:0", "port 0"),
        ("::1:2070", "brackets"),
        ("http://h:2070", "not a name"),
        ("", "no port"),
    ] {
        let message = check_address("the client address", address).unwrap_err().to_string();
        assert!(
            message.contains(reason) && message.contains("give HOST:PORT"),
            "{address}: {message}"
        );
    }
    assert_eq!(check_address("the client address", "[::1]:2070"), Ok(()));
}

#[test]
fn addresses_and_ids_that_no_peer_would_take_are_refused() {
    let long = format!("{}:1", "h".repeat(limits::ADDRESS_BYTES_MAX));
    assert!(refused(|config| config.client_address = long).contains("too long"));
    let id = NodeId(limits::FOUNDER_ID_MAX + 1);
    assert!(refused(|config| drop(config.voters.insert(id, "h9:1".into()))).contains("too high"));
}

/// Symptom: the node started. After the loss of the cluster, `kapu restore` refused its backups.
#[test]
fn a_client_address_that_no_client_accepts_is_refused() {
    for (address, reason) in [
        ("${HOSTNAME}:2070", "characters"),
        ("[fe80::1%2]:2070", "zone"),
        ("[fd00:::1]:2070", "not an IPv6 address"),
        ("[fd00::1]", "no port"),
    ] {
        let message = refused(|config| config.client_address = address.into());
        assert!(message.contains(reason), "{message}");
    }
}

#[test]
fn a_wildcard_address_for_clients_is_refused() {
    assert!(refused(|config| config.client_address = "[::ffff:0.0.0.0]:2070".into()).contains("--advertise"));
    assert!(refused(|config| config.client_address = "0.0.0.0:2070".into()).contains("--advertise"));
    assert!(refused(|config| config.client_address = "[::]:2070".into()).contains("--advertise"));
}

/// Symptom: a node on another machine was added with the default of `--listen`. When it became the leader, no client
/// could reach it.
#[test]
fn a_client_address_that_only_this_machine_reaches_is_refused_if_a_peer_is_elsewhere() {
    for address in ["127.0.0.1:2070", "localhost:2070", "[::1]:2070"] {
        let message = refused(|config| config.client_address = address.into());
        assert!(message.contains(address) && message.contains("--listen"), "{message}");
    }
    let newcomer = NodeConfig {
        client_address: CLIENT_ADDRESS_DEFAULT.into(),
        ..NodeConfig::newcomer(NodeId(0), "10.0.0.4:2071")
    };
    assert!(newcomer.checked().unwrap_err().to_string().contains("--listen"));
}

/// Symptom: a cluster that grew from one node told clients to connect to 0.0.0.0.
#[test]
fn a_single_node_that_expects_peers_from_elsewhere_needs_an_address_for_clients() {
    let alone = |client: &str, peer: &str| {
        let voters = BTreeMap::from([(NodeId(1), peer.to_owned())]);
        let config = NodeConfig {
            client_address: client.into(),
            ..NodeConfig::voter(NodeId(1), &voters)
        };
        config.checked().map_err(|error| error.to_string())
    };
    assert!(alone("0.0.0.0:2070", "127.0.0.1:2071").is_ok());
    let message = alone("0.0.0.0:2070", "10.0.0.1:2071").unwrap_err();
    assert!(message.contains("--advertise"), "{message}");
}

#[test]
fn cluster_names_are_short_and_printable() {
    for name in [String::new(), "x".repeat(limits::CLUSTER_BYTES_MAX + 1), "a\nb".into()] {
        assert!(refused(|config| config.cluster = name).contains("the cluster name"));
    }
    let longest = "x".repeat(limits::CLUSTER_BYTES_MAX);
    assert!(
        NodeConfig {
            cluster: longest,
            ..three_nodes()
        }
        .checked()
        .is_ok()
    );
}

#[test]
fn an_address_that_only_this_machine_reaches_is_known() {
    for address in [
        "127.0.0.1:2071",
        "127.9.0.1:1",
        "[::1]:2071",
        "localhost:2071",
        "0.0.0.0:2071",
    ] {
        assert!(is_local(address), "{address}");
    }
    for address in ["10.0.0.4:2071", "kapu-1:2071", "[2001:db8::1]:2071"] {
        assert!(!is_local(address), "{address}");
    }
}

/// Symptom: a node that had joined was started again without `--peer-listen`. The cluster then lost it, because the
/// other machines looked for it at the default address.
#[test]
fn a_loopback_peer_address_is_refused_if_another_node_is_on_another_machine() {
    let others = ["127.0.0.1:1".to_owned(), "10.0.0.4:2071".to_owned()];
    let message = check_reachable("127.0.0.1:2071", others.iter())
        .unwrap_err()
        .to_string();
    assert!(
        message.contains("10.0.0.4:2071") && message.contains("--peer-listen"),
        "{message}"
    );
    assert_eq!(check_reachable("10.0.0.5:2071", others.iter()), Ok(()));
    assert_eq!(check_reachable("127.0.0.1:2071", others[..1].iter()), Ok(()));
}
