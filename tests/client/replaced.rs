//! Clients whose nodes were replaced, or whose addresses belong to another cluster.

use super::cluster::Health;
use super::*;
use kapu::client::{ClientError, LockGuard};
use kapu::clock::Clock;
use kapu::lock::Outcome;

/// Replaces the oldest member by node `new`, which becomes leader. The old machine no longer answers.
fn replace_oldest(cluster: &Cluster, new: usize) {
    let mut state = cluster.lock();
    let gone = state.members.remove(0);
    state.members.push(new);
    state.health.push(Health::Up);
    state.health[gone] = Health::Hung;
    state.leaders = vec![Some(new)];
    state.revision += 1;
}

/// The duration of the next operation when the leader fails and another member takes over.
fn time_failover(executor: &mut Executor, cluster: &Cluster, client: &Client) -> Duration {
    let mut state = cluster.lock();
    let (dead, next) = (state.members[2], state.members[0]);
    state.health[dead] = Health::Hung;
    state.leaders = vec![Some(next)];
    drop(state);
    let before = executor.world.now();
    let client = client.clone();
    let answer = executor.block_on(async move { client.request(get("a")).await });
    assert_eq!(answer, Ok(Outcome::LockDoesNotExist));
    cluster.lock().health[dead] = Health::Up;
    executor.world.now() - before
}

/// Symptom: after 22 replaced machines a failover took 26.6 s, and a guard was lost. Cause: the client still tried
/// every machine that it had ever known.
#[test]
fn a_client_that_outlives_thirty_replaced_machines_finds_a_new_leader_as_fast_as_a_young_one() {
    let (mut executor, cluster, client) = setup();
    cluster.lock().leaders = vec![Some(2)];
    let look = |executor: &mut Executor| {
        for _ in 0..3 {
            let client = client.clone();
            let answer = executor.block_on(async move { client.request(get("a")).await });
            assert_eq!(answer, Ok(Outcome::LockDoesNotExist));
            executor.run_for(ms(6000));
        }
    };
    look(&mut executor);
    let young = time_failover(&mut executor, &cluster, &client);
    for new in 3..33 {
        look(&mut executor);
        replace_oldest(&cluster, new);
    }
    look(&mut executor);
    let old = time_failover(&mut executor, &cluster, &client);
    assert!(old <= young + ms(500), "young {young:?}, old {old:?}");
}

/// Symptom: a program that held two locks lost them when the last of its first nodes was removed. Cause: renewals did
/// not look for new members.
#[test]
fn a_client_that_only_renews_its_locks_learns_new_members() {
    for locks in [1, 2] {
        let (mut executor, cluster, client) = setup();
        cluster.lock().leaders = vec![Some(2)];
        let guards: Vec<_> = (0..locks)
            .map(|number| {
                executor
                    .block_on(client.lock(&format!("lock-{number}")).acquire())
                    .unwrap()
            })
            .collect();
        for new in 3..8 {
            executor.run_for(ms(25_000));
            replace_oldest(&cluster, new);
        }
        executor.run_for(ms(60_000));
        assert!(guards.iter().all(LockGuard::is_held), "with {locks} locks");
        let list = executor.block_on(async move { client.list("").await.map(|_| ()) });
        assert_eq!(list, Ok(()), "it asks the new members");
    }
}

/// Symptom: a client with one outdated address was granted a lock that another client held. Cause: it used the first
/// answer, and the machine at that address belonged to another cluster.
#[test]
fn a_lock_is_not_taken_from_another_cluster_at_a_stale_address() {
    let (mut executor, cluster, client) = setup();
    cluster.lock().leaders = vec![Some(1)];
    cluster.lock().foreign_node = Some(0);
    cluster.apply(&try_lock("a", "other", 60_000));
    assert!(executor.block_on(client.lock("a").acquire_or_none()).unwrap().is_none());
    let guard = executor.block_on(client.lock("b").acquire()).unwrap();
    assert_eq!(cluster.holder("b").unwrap().1, guard.fencing_token());
}

/// Symptom: while the nodes of the client's cluster restarted, another cluster granted a lock that was held. Cause:
/// only the outdated address answered, and one answer was enough.
#[test]
fn a_lock_is_not_taken_from_another_cluster_while_the_own_one_is_down() {
    let (mut executor, cluster, client) = setup();
    cluster.lock().foreign_node = Some(0);
    cluster.lock().health = vec![Health::Up, Health::Down, Health::Down];
    let first = client.with_timeout(ms(3000));
    let error = executor.block_on(async move { first.request(try_lock("a", "me", 1000)).await });
    let error = error.unwrap_err();
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");
    let text = error.to_string();
    assert!(
        text.contains("1 of 3 endpoints answered with cluster test") && text.contains("KAPU_CLUSTER"),
        "{text}"
    );
    assert!(cluster.lock().attempts.is_empty());

    cluster.lock().health = vec![Health::Up; 3];
    cluster.lock().leaders = vec![Some(1)];
    assert!(executor.block_on(client.lock("a").acquire_or_none()).unwrap().is_some());
    assert!(cluster.holder("a").is_some());
}

/// Symptom: a tunnel was opened again to another cluster. A waiter got the lock there, while its holder still ran.
#[test]
fn a_client_with_one_endpoint_stays_with_the_cluster_of_its_first_reply() {
    let (mut executor, cluster, _) = setup();
    let client = client_of(&executor.world, &cluster, 1, &["node-0:2070"]);
    cluster.apply(&try_lock("a", "other", 60_000));
    assert!(executor.block_on(client.lock("a").acquire_or_none()).unwrap().is_none());
    executor.run_for(ms(100));
    cluster.lock().foreign_node = Some(0);
    let second = executor.block_on(client.lock("a").acquire_or_none());
    assert!(!second.is_ok_and(|guard| guard.is_some()));
}

#[test]
fn a_client_whose_endpoints_disagree_asks_for_nothing() {
    let executor = Executor::new();
    let cluster = Cluster::new(&executor.world, 1, 1);
    let mut executor = executor;
    cluster.lock().foreign_node = Some(0);
    let client = client_of(&executor.world, &cluster, 1, &["node-0:2070", "node-1:2070"]);
    let error = executor
        .block_on(client.lock("a").acquire_or_none())
        .map(|_| ())
        .unwrap_err();
    assert!(
        error.is_definite() && error.to_string().contains("--cluster"),
        "{error}"
    );
    assert!(cluster.lock().attempts.is_empty());
    let named = client.of_cluster("0000000000000005");
    cluster.lock().leaders = vec![Some(1)];
    assert!(executor.block_on(named.lock("a").acquire_or_none()).unwrap().is_some());
}
