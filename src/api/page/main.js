// The state of the page, the calls that update it, and the start.

const CALL_TIMEOUT_MS = 15_000;
/** Data counts as stale when its update is late by this time. */
const LATE_MS = 5000;
const PAUSE_MAX_MS = 10_000;
const TICK_MS = 250;

const state = { cluster: null, locks: null, details: null, rowsShown: {} };

const selectedLock = () => new URLSearchParams(location.hash.slice(1)).get("lock");
/** Leaves out a password in the address of the page, which `fetch` would refuse. */
const url = (path) => new URL(path, location.origin + location.pathname);
/** Fencing tokens stay texts, because a number of JavaScript has only 53 bits. */
const parse = (json) => JSON.parse(json.replace(/"fencing_token":(\d+)/g, '"fencing_token":"$1"'));

/** Sends GET, or POST if there is a body. An error has a `status` if the node has replied. */
async function call(path, body) {
  const post = body && { method: "POST", body, headers: { "kapu-cluster": state.cluster.id } };
  let reply, content;
  try {
    reply = await fetch(url(path), { cache: "no-store", signal: AbortSignal.timeout(CALL_TIMEOUT_MS), ...post });
    content = parse(await reply.text());
  } catch {
    throw new Error(`No reply from ${location.host}`);
  }
  if (!reply.ok) throw Object.assign(new Error(`${content.title}: ${content.detail}`), { status: reply.status });
  return content;
}

/** Repeats one update, never twice at a time. After a slow update, it gives the cluster a longer pause. */
class Feed {
  hasNews = false;
  isUrgent = true;
  isRunning = false;
  error = null;
  endedAt = 0;
  succeededAt = 0;
  pause = 0;

  constructor(read, interval) {
    Object.assign(this, { read, interval });
  }

  get isStale() {
    const dueAt = this.succeededAt + Math.max(this.pause, this.interval);
    return this.error !== null || (this.succeededAt > 0 && Date.now() > dueAt + LATE_MS);
  }

  async runIfDue() {
    const pause = Math.max(this.pause, this.hasNews ? 500 : this.interval);
    if (this.isRunning || (!this.isUrgent && Date.now() < this.endedAt + pause)) return;
    const startedAt = Date.now();
    Object.assign(this, { isRunning: true, isUrgent: false, hasNews: false });
    this.error = await this.read().then(() => null, (error) => error.message);
    Object.assign(this, { isRunning: false, endedAt: Date.now(), pause: 0 });
    if (this.error === null) {
      this.succeededAt = this.endedAt;
      this.pause = Math.min(3 * (this.endedAt - startedAt), PAUSE_MAX_MS);
    }
    render();
  }
}

async function readCluster() {
  const cluster = await call("page/cluster");
  // The history and an open confirmation must not be applied to another cluster at the same address.
  if (state.cluster && state.cluster.id !== cluster.id) return location.reload();
  state.cluster = cluster;
  const prefixes = [...new Set(state.cluster.user.see)].sort();
  const widest = prefixes.filter((prefix) => !prefixes.some((other) => other !== prefix && prefix.startsWith(other)));
  update(byId("scope"), widest.map((prefix) => new Option(`Only ${prefix}…`, prefix)));
  byId("scope").hidden = !widest[0];
}

async function readLocks() {
  if (!state.cluster.user.see.length) return Object.assign(state, { locks: null, details: null });
  const [scope, search, name] = [byId("scope").value, byId("search").value, selectedLock()];
  const list = (prefix, text = "") => call(`page/locks?${new URLSearchParams({ prefix, text })}`);
  const [all, found, details] = await Promise.all([
    list(scope, search),
    search ? list(search.startsWith(scope) ? search : scope + search) : null,
    name && call(`page/lock?${new URLSearchParams({ resource: name })}`).catch((error) => ({ error: error.message })),
  ]);
  const readAt = Date.now();
  state.locks = estimateStarts({ all, found, search, readAt }, state.locks);
  state.details = { ...details, name, readAt };
}

const clusterFeed = new Feed(readCluster, 2000);
// Renewals cause no events, so locks are also read at intervals.
const locksFeed = new Feed(readLocks, 3000);
const staleFeed = () => [clusterFeed, locksFeed].find((feed) => feed.isStale);
const isStale = () => Boolean(staleFeed());

function refresh() {
  clusterFeed.isUrgent = locksFeed.isUrgent = true;
}

function staleText() {
  const { error, succeededAt } = staleFeed();
  const age = succeededAt ? ` The data below is from ${time(succeededAt)}.` : "";
  return `${error ?? `Waiting for ${location.host}`}.${age} Retrying…`;
}

function alertsView({ cluster, locks }) {
  if (isStale()) {
    const others = cluster?.nodes.filter((node) => node.id !== cluster.node && node.address) ?? [];
    const link = ({ id, address }) => [" ", Object.assign(element("a", `Open node ${id}.`), { href: `//${address}/` })];
    return element("p.alert.bad", staleText(), others.slice(0, 4).map(link));
  }
  const [problems, missing] = [cluster ? clusterProblems(cluster) : [], locks ? missingPartitions(locks) : []];
  if (missing.length) problems.push(["warn", `The locks of these partitions are missing below: ${listed(missing)}.`]);
  return problems.map(([level, text]) => element(`p.alert.${level}`, text));
}

function headerView({ cluster, locks }) {
  const title = heading("kapu", cluster?.name !== "kapu" && cluster?.name, "h1");
  if (isStale()) return [title, badge("bad", "Not live: old data")];
  if (!cluster) return [title, note("Loading…")];
  const [up, all] = [cluster.nodes.filter(isReachable).length, cluster.nodes.length];
  const [blocked, identity] = [locks?.all.blocked.length, cluster.user.identity];
  const nodes = element(`a.badge.${up === all ? "good" : "bad"}`, `${up} of ${counted(all, "node")} up`);
  const updated = time(locks?.readAt ?? clusterFeed.succeededAt);
  return [
    title,
    Object.assign(nodes, { href: "#nodes" }),
    blocked > 0 && badge("warn", `${blocked}${locks.all.has_more_blocked ? "+" : ""} blocked`),
    element("span.source.muted", `Live from node ${cluster.node} · ${updated}`, identity && ` · ${identity}`),
  ];
}

function render() {
  const [{ cluster, locks }, name, dialog] = [state, selectedLock(), byId("details")];
  adjustWatch();
  document.body.classList.toggle("stale", isStale());
  update(byId("header"), headerView(state));
  update(byId("alerts"), alertsView(state));
  if (!cluster) return;
  document.title = `${cluster.name} · kapu`;
  const instead = note(cluster.user.see.length ? "Loading…" : "To see locks, you need the permission “see”.");
  update(byId("blocked"), locks ? blockedView(locks) : instead);
  update(byId("held"), locks && heldView(locks));
  update(byId("nodes"), nodesView(cluster));
  update(byId("partitions"), partitionsView(cluster));
  update(byId("events"), locks && eventsView());
  update(dialog, name && detailsView(name));
}

/** A hidden tab sends no calls. */
function tick() {
  if (document.hidden) return;
  clusterFeed.runIfDue();
  if (state.cluster) locksFeed.runIfDue();
  if (isStale() !== document.body.classList.contains("stale")) render();
}

function selectionChanged() {
  locksFeed.isUrgent = true;
  watch.requested = null;
  render();
  if (selectedLock()) byId("details").showModal();
  else byId("details").close();
}

byId("search").oninput = byId("scope").onchange = window.onhashchange = selectionChanged;
byId("details").onclose = () => {
  if (byId("details").open || !selectedLock()) return;
  history.pushState(null, "", location.pathname);
  selectionChanged();
};
document.onvisibilitychange = render;
setInterval(tick, TICK_MS);
selectionChanged();
tick();
