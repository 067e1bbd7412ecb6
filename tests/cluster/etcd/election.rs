//! The service `Election`.

use etcd_client::{ProclaimOptions, ResignOptions};

use super::proxy::{advance, proxy_with_tasks};
use super::*;

#[tokio::test]
async fn an_election_continues_while_the_leader_of_its_partition_fails() {
    let mut cluster = Cluster::start(3).await;
    let (node, mut client) = at_follower(&cluster, "e").await;
    assert!(
        client
            .leader("e")
            .await
            .unwrap_err()
            .to_string()
            .contains("election: no leader")
    );
    let (first, second) = (grant(&client, 600).await, grant(&client, 600).await);
    let mut other = client.clone();
    let (mut observed, mut won) = tokio::try_join!(other.observe("e"), client.campaign("e", "one", first)).unwrap();
    let mut next = async || {
        observed
            .message()
            .await
            .unwrap()
            .unwrap()
            .kv()
            .unwrap()
            .value()
            .to_vec()
    };
    let leader = won.take_leader().unwrap();
    assert_eq!(next().await, b"one");
    let as_leader = || Some(ProclaimOptions::new().with_leader(leader.clone()));
    client.proclaim([0xff, 0], as_leader()).await.unwrap();
    client.campaign("e", "again", first).await.unwrap();
    assert_eq!([next().await, next().await], [&[0xff, 0][..], b"again"]);
    let found = client.leader("e").await.unwrap().take_kv().unwrap();
    assert_eq!(
        (found.key(), found.lease(), found.create_revision()),
        (leader.key(), first, leader.rev())
    );

    let resign = async {
        wait_for_waiters(&cluster, "e", 1).await;
        cluster.kill(node);
        client
            .resign(Some(ResignOptions::new().with_leader(leader.clone())))
            .await
    };
    tokio::try_join!(other.campaign("e", "two", second), resign).unwrap();
    assert_eq!(next().await, b"two");
    let late = client.proclaim("late", as_leader()).await.unwrap_err();
    assert!(late.to_string().contains("election: not leader"), "{late}");
}

/// Symptom: a new observer got a value, then older ones, and then the first one again.
#[tokio::test]
async fn an_observer_never_goes_back_to_an_older_value() {
    let cluster = Cluster::start(1).await;
    let mut client = connect(&cluster, NodeId(1)).await;
    let lease = grant(&client, 600).await;
    let leader = client.campaign("e", "0", lease).await.unwrap().take_leader().unwrap();
    let own = cluster.client().await;
    let (proxy, _) = proxy_with_tasks(&cluster, &own, 1);
    let mut value = 0;
    for polls in 1.. {
        let mut holders = proxy.holders(name("e"));
        let mut first = Box::pin(holders.next());
        if advance(&mut first, polls).await {
            break;
        }
        let mut proclaim = async || {
            value += 1;
            let as_leader = ProclaimOptions::new().with_leader(leader.clone());
            client.proclaim(value.to_string(), Some(as_leader)).await.unwrap();
            value
        };
        proclaim().await;
        proclaim().await;
        let number = |seen: kapu::client::proxy::Observed| seen.info.as_str().parse::<u64>().unwrap();
        let mut seen = number(first.await.unwrap());
        let last = proclaim().await;
        while seen < last {
            let next = number(holders.next().await.unwrap());
            assert_eq!(next, seen + 1, "after {polls} polls");
            seen = next;
        }
    }
    assert!(value > 0);
}
