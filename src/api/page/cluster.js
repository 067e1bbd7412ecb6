// The views of nodes and partitions.

/** A follower that lacks more entries than this is reported. A few are normal under load. */
const LAG_WARNING = 1000;

const partitionName = (partition) => (partition.is_system ? "system" : String(partition.id));
const isBehind = (follower) => !follower.is_live || follower.lag > LAG_WARNING;
const isReachable = (node) => node.state !== "unreachable";
const totalLoad = (cluster) => cluster.nodes.filter(isReachable).reduce((sum, node) => sum + node.load, 0);

/** What is wrong with the cluster, as pairs of a level and a text. */
function clusterProblems(cluster) {
  const leaderless = cluster.partitions.filter((partition) => !partition.leader).map(partitionName);
  const down = cluster.nodes.filter((node) => !isReachable(node)).map((node) => `node ${node.id} (${node.address})`);
  const followers = cluster.partitions.flatMap((partition) => partition.followers);
  const behind = new Set(followers.filter(isBehind).map((follower) => follower.node));
  const problems = [];
  if (leaderless.length) {
    const text = `Node ${cluster.node} reaches no leader for these partitions`;
    problems.push(["bad", `${text}: ${listed(leaderless)}. Without a leader, locks cannot be taken or renewed.`]);
  }
  if (down.length) {
    const effect = leaderless.length ? "" : " All partitions still have a leader.";
    problems.push(["bad", `No reply from ${listed(down)}.${effect}`]);
  }
  for (const node of cluster.nodes.filter(isReachable)) {
    if (behind.has(node.id)) problems.push(["warn", `Node ${node.id} is not up to date.`]);
    problems.push(...node.warnings.map((text) => ["warn", `Node ${node.id}: ${text}`]));
  }
  return problems;
}

function nodesView(cluster) {
  const followers = cluster.partitions.flatMap((partition) => partition.followers);
  const row = (node) => {
    const led = cluster.partitions.filter((partition) => partition.leader === node.id && !partition.is_system);
    const lag = followers.reduce((sum, follower) => sum + (follower.node === node.id ? follower.lag : 0), 0);
    return [
      [element("b", node.id), element("small.text", node.address, node.zone && ` · ${node.zone}`)],
      isReachable(node) ? badge(node.state === "up" ? "good" : "warn", node.state) : badge("bad", "no reply"),
      `${led.length} of ${node.replicas}`,
      isReachable(node) ? `${number(node.load)}/s` : "–",
      cluster.partitions.some((partition) => partition.leader) ? number(lag) : "–",
    ];
  };
  const [nodes, more] = firstRows("nodes", cluster.nodes.toSorted((a, b) => isReachable(a) - isReachable(b)), 9);
  return [
    heading("Nodes", `${number(totalLoad(cluster))} requests/s`),
    table("table", ["Node", "State", "Leads", "Load", "Lag"], nodes.map(row)),
    more,
    element("small", "Lag is the number of committed log entries that a node lacks."),
  ];
}

function partitionsView(cluster) {
  const severity = (partition) => (partition.leader ? Number(partition.followers.some(isBehind)) : 2);
  const follower = ({ node, lag, is_live }) => {
    if (!is_live) return badge("bad", `${node} no reply`);
    if (lag > LAG_WARNING) return badge("warn", `${node} (${number(lag)})`);
    return element("span", node, element("span.muted", ` (${number(lag)})`));
  };
  const mayMove = (partition) => cluster.user.is_admin && successors(partition).length > 0;
  const row = (partition) => [
    partitionName(partition),
    partition.leader ? `node ${partition.leader}` : badge("bad", "no leader"),
    `${number(partition.load)}/s`,
    element("div.followers", partition.followers.map(follower)),
    mayMove(partition) && button("Move…", () => askToMove(partition), { disabled: isStale() }),
  ];
  const sorted = cluster.partitions.toSorted((a, b) => severity(b) - severity(a));
  const [partitions, more] = firstRows("partitions", sorted, 6);
  const withLocks = sorted.filter((partition) => !partition.is_system);
  const led = withLocks.filter((partition) => partition.leader);
  return [
    heading("Partitions", `${number(led.length)} of ${number(withLocks.length)} have a leader`),
    table("table", ["Partition", "Leader", "Load", "Followers (lag)", ""], partitions.map(row)),
    more,
  ];
}

const successors = (partition) => partition.followers.filter((follower) => follower.is_voter && follower.is_live);

function askToMove(partition) {
  const move = async (to) => {
    await call("page/transfer-leader", JSON.stringify({ partition: partition.id, to }));
    return `The transfer to node ${to} has started.`;
  };
  ask(
    `Move the leader of partition ${partitionName(partition)}?`,
    [element("p", `Node ${partition.leader} leads it now. Locks stay held; requests wait until the transfer ends.`)],
    successors(partition).map(({ node }) => [`Move to node ${node}`, () => move(node)]),
  );
}
