//! Tests of the sources of settings, their precedence, and the defaults.

use super::*;

fn resolve(toml: &str) -> Result<ServeConfig, ConfigError> {
    Settings::from_toml(toml).unwrap().resolve(2)
}

#[test]
fn with_no_setting_at_all_it_is_a_durable_single_node() {
    let config = resolve("").unwrap();
    assert_eq!(config.listen, "127.0.0.1:2070");
    assert_eq!(config.data_dir, PathBuf::from("./kapu-data"));
    assert_eq!(config.threads, 1);
    assert_eq!(config.node.node_id, NodeId(1));
    assert_eq!(config.node.client_address, "127.0.0.1:2070");
    assert_eq!(config.node.voters.len(), 1);
    assert_eq!(config.node.partitions, config::PARTITIONS_DEFAULT);
    assert_eq!(config.node.tick, Duration::from_millis(20));
}

#[test]
fn a_file_may_set_everything() {
    let config = resolve(
        r#"
        node_id = 2
        listen = "0.0.0.0:3070"
        advertise = "b.example:3070"
        data_dir = "/var/lib/kapu"
        partitions = 64
        cluster = "blue"
        election_timeout = "1s"
        threads = 4
        [peers]
        1 = "a.example:3071"
        2 = "b.example:3071"
        "#,
    )
    .unwrap();
    assert_eq!(config.listen, "0.0.0.0:3070");
    assert_eq!(config.node.client_address, "b.example:3070");
    assert_eq!(config.node.peer_listen.as_deref(), Some("b.example:3071"));
    assert_eq!(config.node.voters[&NodeId(1)], "a.example:3071");
    assert_eq!((config.node.partitions, config.threads), (64, 4));
    assert_eq!(config.node.cluster, "blue");
    assert_eq!(config.node.tick, Duration::from_millis(50));
}

#[test]
fn the_memory_limit_is_a_number_of_bytes_or_has_a_unit() {
    let read = |value| Settings::from_toml(&format!("state_bytes_max = {value}"));
    for (value, bytes) in [
        ("1048576", 1 << 20),
        ("'4000B'", 4000),
        ("'256Mi'", 256 << 20),
        ("'1.5 GiB'", 3 << 29),
        ("'2MB'", 2_000_000),
    ] {
        assert_eq!(read(value).unwrap().state_bytes_max, Some(bytes), "{value}");
    }
    for (values, problem) in [
        (&["0"][..], "does not turn a limit off"),
        (&["256", "0.5"], "without a unit"),
        (&["'256B'", "'0GiB'"], "no room for locks"),
        (&["'1G'"], "ambiguous"),
        (&["-1", "true", "''", "'much'"], "not a number with a unit"),
    ] {
        for value in values {
            let message = read(*value).unwrap_err().message;
            assert!(
                message.contains("such as 256MiB") && message.contains(problem),
                "{value}: {message}"
            );
        }
    }
}

#[test]
fn a_list_reads_the_same_in_all_forms() {
    let list = Settings::from_toml("peers = \"1=a:1, 2=b:2\"").unwrap();
    for other in ["[peers]\n1 = \"a:1\"\n2 = \"b:2\"", "peers = [\"1=a:1\", \"2=b:2\"]"] {
        assert_eq!(list, Settings::from_toml(other).unwrap(), "{other}");
    }
    assert!(list.peers.is_some());
    let join = |toml| Settings::from_toml(toml).unwrap().join;
    assert_eq!(join("join = \"a:1, b:2\""), join("join = [\"a:1\", \"b:2\"]"));
}

#[test]
fn what_is_set_wins_over_the_file_one_by_one() {
    let flags = Settings {
        listen: Some("h:1".into()),
        ..Settings::default()
    };
    let file = Settings::from_toml("listen = \"h:2\"\npartitions = 3").unwrap();
    let both = flags.or(file);
    assert_eq!(both.listen.as_deref(), Some("h:1"));
    assert_eq!(both.partitions, Some(3));
}

#[test]
fn unknown_and_misspelt_settings_in_a_file_are_refused_with_their_place() {
    let failure = Settings::from_toml("listen = \"h:1\"\npartition = 3").unwrap_err();
    assert_eq!(failure.exit, Exit::Usage);
    assert!(
        failure.message.contains("line 2") && failure.message.contains("partition"),
        "{}",
        failure.message
    );
}

#[test]
fn bad_values_in_a_file_say_what_to_give() {
    for (toml, hint) in [
        ("election_timeout = \"0s\"", "give at least 1ms"),
        ("peers = \"1\"", "give ID=HOST:PORT"),
        ("peers = 3", "give peers as"),
        ("partitions = -1", "-1"),
        ("streams_max = 0", "does not turn a limit off"),
        ("lock_waiters_max = -1", "does not turn a limit off"),
        ("[peers]\n1 = \"a:1\"\n01 = \"b:1\"", "contains node 1 twice"),
    ] {
        let message = Settings::from_toml(toml).unwrap_err().message;
        assert!(message.contains(hint), "{toml}: {message}");
    }
}

/// Symptom: a value in the file was lowered to the limit, so tokens of the old cluster could be granted again.
#[test]
fn a_first_token_above_the_limit_is_refused() {
    let above = limits::FIRST_TOKEN_MAX + 1;
    assert!(resolve(&format!("first_token = {}\nallow_large_tokens = true", above - 1)).is_ok());
    assert_eq!(
        resolve(&format!("first_token = {above}")),
        Err(ConfigError::FirstToken(above))
    );
}

#[test]
fn a_node_with_peers_must_say_which_one_it_is() {
    assert_eq!(resolve("peers = \"1=a:1,2=b:1\""), Err(ConfigError::WhichNode(2)));
    assert_eq!(
        resolve("peers = \"7=a:1\"\nnode_id = 7\nlisten = \"a:2\"")
            .unwrap()
            .node
            .node_id,
        NodeId(7)
    );
}

#[test]
fn threads_follow_the_cores_within_bounds() {
    assert_eq!([0, 1, 2, 3, 8, 64].map(threads_default), [1, 1, 1, 3, 8, 8]);
    assert_eq!(resolve("threads = 0"), Err(ConfigError::Threads(0)));
    assert_eq!(resolve("threads = 257"), Err(ConfigError::Threads(257)));
}
