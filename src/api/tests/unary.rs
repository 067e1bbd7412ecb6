//! Tests of single calls: validation, replies, and a distinct code for each error.

use super::*;
use crate::error::Overloaded;
use crate::lock::HoldId;

#[tokio::test]
async fn a_unary_call_is_checked_submitted_and_answered() {
    let mut served = start().await;
    let mut client = served.client().await;
    let request = pb::LockRequest {
        resource: "a".to_owned(),
        owner: "me".into(),
        ttl_ms: 1000,
        ..pb::LockRequest::default()
    };
    let (reply, asked) = tokio::join!(client.try_lock(request), served.answer(Ok(locked(7))));
    let reply = reply.unwrap().into_inner();
    assert_eq!((reply.outcome(), reply.fencing_token), (pb::Outcome::Locked, 7));
    assert!(matches!(
        asked,
        LockRequest::Command(Command::Lock(Acquire {
            ttl_ms: 1000,
            waits: false,
            ..
        }))
    ));
}

/// Symptom: Node.js read the owners `worker1` and `worker2` as base64, and both got the lock with the same token.
#[tokio::test]
async fn an_owner_that_is_not_a_text_gets_no_lock() {
    let served = start().await;
    let mut client = served.client().await;
    let request = pb::LockRequest {
        resource: "a".to_owned(),
        owner: vec![0xc2, 0x8a, 0xe4, 0x7a, 0xbd].into(),
        ttl_ms: 1000,
        ..pb::LockRequest::default()
    };
    let status = client.try_lock(request.clone()).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(status.message().contains("Buffer.from"), "{status}");
    let mut line = open(&mut client).await;
    let request = pb::PipelineRequest {
        id: 1,
        operation: Some(pb::pipeline_request::Operation::Lock(request)),
        ..Default::default()
    };
    line.requests.send(request).unwrap();
    assert_eq!(line.reply().await, (1, Err(InvalidInput::BinaryOwner.into())));
}

#[tokio::test]
async fn a_call_to_a_follower_returns_the_leader() {
    let mut served = start().await;
    let mut client = served.client().await;
    let not_leader = RequestError::NotLeader(NotLeader {
        partition: PartitionId(3),
        partitions: 8,
        leader: Some(LeaderHint {
            node: NodeId(2),
            term: Term(7),
            address: "10.0.0.2:2070".to_owned(),
        }),
    });
    let (reply, _) = tokio::join!(client.get(get("a")), served.answer(Err(not_leader)));
    let status = reply.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    let expected = [
        ("kapu-failure", "not-leader"),
        ("kapu-partition", "3"),
        ("kapu-partitions", "8"),
        ("kapu-leader-node", "2"),
        ("kapu-leader-address", "10.0.0.2:2070"),
    ];
    for (key, value) in expected {
        assert_eq!(status.metadata().get(key).unwrap(), value, "{key}");
    }
}

#[tokio::test]
async fn every_failure_has_a_code_of_its_own() {
    let mut served = start().await;
    let mut client = served.client().await;
    let overloaded = RequestError::Overloaded(Overloaded {
        what: "the queue",
        limit: 9,
    });
    let failures = [
        (InvalidInput::EmptyOwner.into(), Code::InvalidArgument, "invalid-input"),
        (overloaded, Code::ResourceExhausted, "overloaded"),
        (RequestError::Stopping, Code::Aborted, "stopping"),
        (RequestError::Unknown("no quorum"), Code::Unknown, "unknown"),
    ];
    for (error, code, kind) in failures {
        let words = error.to_string();
        let (reply, _) = tokio::join!(client.get(get("a")), served.answer(Err(error)));
        let status = reply.unwrap_err();
        assert_eq!((status.code(), status.message()), (code, words.as_str()));
        assert_eq!(status.metadata().get("kapu-failure").unwrap(), kind);
    }
}

#[tokio::test]
async fn wrong_input_never_reaches_the_node() {
    let mut served = start().await;
    let mut client = served.client().await;
    let request = pb::LockRequest {
        resource: "a".to_owned(),
        owner: "me".into(),
        ttl_ms: 0,
        ..pb::LockRequest::default()
    };
    let status = client.try_lock(request).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(status.message().contains("ttl is 0 ms"), "{status}");
    let status = client.get(get(&"a".repeat(1025))).await.unwrap_err();
    assert!(status.message().contains("1025 bytes"), "{status}");
    assert!(served.asked.try_recv().is_err());
}

/// Symptom: a client without a pipeline was granted a lock by another cluster at a stale address, and an overloaded
/// node executed requests whose callers were gone.
/// Cause: only the pipeline sent the cluster and the remaining time.
#[tokio::test]
async fn a_unary_call_names_its_cluster_and_how_long_it_waits() {
    let mut served = start().await;
    let mut client = served.client().await;
    let to = |cluster: &'static str| {
        let mut request = tonic::Request::new(get("a"));
        request.metadata_mut().insert("kapu-cluster", cluster.parse().unwrap());
        request.set_timeout(Duration::from_secs(60));
        request
    };
    let status = client.get(to("0000000000000009")).await.unwrap_err();
    assert_eq!(status.metadata().get("kapu-failure").unwrap(), "other-cluster");
    let status = client.get(to("kapu")).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    let answer = async {
        let (_, timeout, reply) = served.asked.recv().await.unwrap();
        reply(Ok(locked(7)));
        timeout
    };
    let (reply, timeout) = tokio::join!(client.get(to("0000000000000005")), answer);
    assert_eq!(
        (reply.unwrap().into_inner().fencing_token, timeout),
        (7, Duration::from_secs(45))
    );
}

/// Symptom: `kapu node remove` removed a healthy node of another cluster, because an endpoint was stale.
#[tokio::test]
async fn an_administrator_of_another_cluster_is_refused() {
    let served = start().await;
    let endpoint = format!("http://{}", served.address);
    let mut client = ClusterServiceClient::connect(endpoint).await.unwrap();
    let transfer = |cluster_id| pb::TransferLeaderRequest {
        partition: 0,
        node_id: 2,
        cluster_id,
    };
    for cluster in [0, 5] {
        let reply = client.transfer_leader(transfer(cluster)).await.unwrap();
        assert_eq!(reply.into_inner().node_id, 2);
    }
    let status = client.transfer_leader(transfer(9)).await.unwrap_err();
    assert_eq!(status.metadata().get("kapu-failure").unwrap(), "other-cluster");
    let removal = pb::RemoveNodeRequest {
        cluster_id: 9,
        ..crate::wire::admin::encode_removal(NodeId(3), RemovalStep::Watch)
    };
    let status = client.remove_node(removal).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    let admission = pb::AdmitNodeRequest {
        node: None,
        cluster_id: 9,
    };
    let status = client.admit_node(admission).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
}

/// Symptom: with syncs of 1 s, etcd's `Lock` took 16 s, because the first attempt of each of its commands was too
/// short.
#[tokio::test]
async fn a_command_for_a_client_of_etcd_has_time_for_two_slow_syncs() {
    let mut served = start().await;
    let mut client = etcd_client::Client::connect([served.address.to_string()], None)
        .await
        .unwrap();
    tokio::select! {
        asked = served.asked.recv() => assert!(asked.unwrap().1 > Duration::from_secs(2)),
        reply = client.lease_grant(30, None) => panic!("{reply:?}"),
    }
}

/// Symptom: runs of Terraform failed while no majority was there, and their locks were held for 24 hours afterwards.
#[tokio::test]
async fn terraform_gets_its_long_lease_only_after_a_grant_that_the_node_has_seen() {
    let mut served = start().await;
    let extended = Outcome::Extended {
        fencing_token: FencingToken(7),
        expires_in_ms: limits::TTL_MS_MAX,
        waiters: 0,
    };
    let refused = NotLeader::without_leader(PartitionId(0), 1).into();
    let cases = [
        (Ok(extended), "200"),
        (Ok(Outcome::LockDoesNotExist), "504"),
        (Err(refused), "504"),
    ];
    for (extension, status) in cases {
        let mut connection = TcpStream::connect(served.address).await.unwrap();
        let call = b"LOCK /v1/terraform/a HTTP/1.1\r\nhost: localhost\r\ncontent-length: 10\r\n\r\n{\"ID\":\"b\"}";
        connection.write_all(call).await.unwrap();
        let LockRequest::Command(Command::Lock(first)) = served.answer(Ok(locked(7))).await else {
            panic!("the first request does not take the lock");
        };
        assert_eq!(first.ttl_ms, limits::TERRAFORM_FIRST_TTL_MS_MAX);
        let LockRequest::Command(Command::Extend { ttl_ms, hold, .. }) = served.answer(extension).await else {
            panic!("the second request does not extend the lock");
        };
        assert_eq!((ttl_ms, hold), (limits::TTL_MS_MAX, HoldId::Token(FencingToken(7))));
        let mut head = [0; 12];
        connection.read_exact(&mut head).await.unwrap();
        assert_eq!(&head[9..], status.as_bytes());
    }
}

/// Symptom: with 57,000 observers at one node, the loss of a leader stopped the cluster for 7 s, and leases ended.
#[tokio::test]
async fn a_crowd_of_watchers_lets_other_calls_pass() {
    let (sender, mut asked) = mpsc::unbounded_channel();
    let (port, _stop) = port_of(Double::new(sender));
    let (mut calls, mut replies) = (tokio::task::JoinSet::new(), Vec::new());
    // An empty message, and one with the resource `a`.
    let (watch, get) = (("Watch", "\0\0\0\0\0"), ("Get", "\0\0\0\0\x03\n\x01a"));
    for (name, body) in std::iter::repeat_n(watch, 4 * limits::WATCHERS_PER_ROUND).chain([get]) {
        let (port, path) = (port.clone(), format!("/kapu.v1.LockService/{name}"));
        calls.spawn(async move {
            send(&port, &ConnectionState::default(), &path, Body::new(body.to_owned())).await;
            name
        });
        replies.push(asked.recv().await.unwrap().2);
    }
    for reply in replies {
        reply(Err(RequestError::Stopping));
    }
    let order = calls.join_all().await;
    assert!(order[..=limits::WATCHERS_PER_ROUND].contains(&"Get"), "{order:?}");
}
