// The watch stream, and the history that this tab collects from it.
//
// A watch makes all replicas create events, which costs throughput. So the page does not watch a busy cluster, unless
// the user asks for the history of one lock. Events only trigger updates: a lost event cannot make a table wrong.

/** In requests per second. */
const WATCH_LOAD_MAX = 500;
/** The stream is closed above this number of characters per second, which is about 1,000 events. */
const WATCH_RATE_MAX = 300_000;
const FLOOD_PAUSE_MS = 60_000;
const RETRY_PAUSE_MS = 2000;
const EVENTS_MAX = 5000;

const watch = {
  source: null,
  prefix: null,
  hasStarted: false,
  /** The time from which no event is missing. */
  since: 0,
  /** The prefix and the id of the last event, to continue without a gap after the tab was hidden or disconnected. */
  position: null,
  pausedUntil: 0,
  isFlooded: false,
  /** The lock whose history the user has requested in a busy cluster. */
  requested: null,
  events: [],
};

const isBusy = () => watch.isFlooded || totalLoad(state.cluster) > WATCH_LOAD_MAX;

function wantedPrefix() {
  if (document.hidden || isStale() || !state.cluster?.user.see.length || Date.now() < watch.pausedUntil) return null;
  watch.isFlooded = false;
  return watch.requested ?? (isBusy() ? null : byId("scope").value);
}

function adjustWatch() {
  const prefix = wantedPrefix();
  if (prefix === watch.prefix) return;
  watch.source?.close();
  if (isBusy()) watch.position = null;
  Object.assign(watch, { prefix, hasStarted: false, source: prefix === null ? null : openWatch(prefix) });
}

function pauseWatch(ms, isFlooded) {
  Object.assign(watch, { pausedUntil: Date.now() + ms, isFlooded });
  render();
}

function openWatch(prefix) {
  const query = watch.position?.prefix === prefix ? watch.position : { prefix };
  const source = new EventSource(url(`v1/watch?${new URLSearchParams(query)}`));
  // If the node refuses the position, the next attempt starts without it.
  watch.position = null;
  const advance = (after) => {
    Object.assign(watch, { hasStarted: true, position: { prefix, after } });
    locksFeed.hasNews = true;
  };
  let second = { start: 0, size: 0 };
  for (const name of ["started", "compacted"]) {
    source.addEventListener(name, ({ lastEventId }) => {
      if (name === "compacted" || !query.after) watch.since = Date.now();
      advance(lastEventId);
    });
  }
  source.addEventListener("progress", ({ lastEventId }) => (watch.position = { prefix, after: lastEventId }));
  source.onerror = () => pauseWatch(RETRY_PAUSE_MS, false);
  source.onmessage = ({ data, lastEventId }) => {
    if (Date.now() - second.start > 1000) second = { start: Date.now(), size: 0 };
    second.size += data.length + lastEventId.length;
    if (second.size > WATCH_RATE_MAX) return pauseWatch(FLOOD_PAUSE_MS, true);
    watch.events.push({ ...parse(data), receivedAt: Date.now() });
    if (watch.events.length > EVENTS_MAX) watch.since = Math.max(watch.since, watch.events.shift().receivedAt);
    advance(lastEventId);
  };
  return source;
}

/** Only a prefix selects sessions. */
const isWatched = (name) => (watch.prefix ? name.startsWith(watch.prefix) : !name.startsWith(".session/"));
const isRecorded = (name) => watch.hasStarted && isWatched(name);

function coverage(name) {
  if (isRecorded(name)) return `This tab has recorded all events since ${time(watch.since)}.`;
  return isBusy() ? "Events are not recorded now, because the cluster is busy." : "Events are not recorded now.";
}

const eventKind = ({ kind }) => (["expired", "forced"].includes(kind) ? badge("bad", kind) : kind);

function eventsView() {
  const events = watch.events.filter((event) => matchesSearch(event.resource, event)).slice(-6).reverse();
  const row = (event) => [time(event.at_ms), eventKind(event), lockLink(event.resource)];
  return [
    heading("Latest events"),
    note(coverage(byId("scope").value)),
    table("table", ["Time", "Event", "Lock"], events.map(row)),
  ];
}

function historyView(name) {
  const [events, more] = firstRows("history", watch.events.filter((event) => event.resource === name).reverse(), 20);
  const token = ({ fencing_token }) => (fencing_token === "0" ? "–" : fencing_token);
  const row = (event) => [time(event.at_ms), eventKind(event), token(event), ownerCell(event)];
  const record = () => {
    watch.requested = name;
    pauseWatch(0, false);
  };
  return [
    heading("History", "", "h3"),
    note(coverage(name), " Older events may be missing here. Nodes with an audit log have all earlier holds."),
    !isRecorded(name) && isBusy() &&
      note(button("Record this lock", record), " This costs about 9 % of the throughput, for at least ten minutes."),
    table("table", ["Time", "Event", "Token", "Owner and reason"], events.map(row)),
    more,
  ];
}
