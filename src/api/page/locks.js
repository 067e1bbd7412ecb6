// The views of blocked locks, held locks, and one lock.

const lockLink = (name) => Object.assign(element("a.text", name), { href: `#${new URLSearchParams({ lock: name })}` });
const ownerName = ({ owner, identity }) => (identity ? `${owner} of ${identity}` : owner);

const ownerCell = (holder, others = 0) => [
  element("span.text", ownerName(holder), others > 0 && element("span.muted", " and others")),
  holder.info && element("span.text.muted", holder.info),
];
const startCell = ({ held_for_ms }, readAt) => [duration(held_for_ms), element("small", time(readAt - held_for_ms))];
const leaseCell = (holder) => [duration(holder.expires_in_ms), holder.is_lost && element("small", "lost; lock delay")];

function matchesSearch(resource, { owner, identity = "", info }) {
  const wanted = byId("search").value.toLowerCase();
  return [resource, owner, identity, info].some((text) => text.toLowerCase().includes(wanted));
}

/** The rows of the list "blocked" or "held" that match the search, each lock once. */
function matchingRows({ all, found }, list) {
  const rows = new Map([...(found?.[list] ?? []), ...all[list]].map((row) => [row.resource, row]));
  return [...rows.values()].filter((row) => matchesSearch(row.resource, row.holder));
}

const LOCK_LABELS = ["Lock", "Holder and reason", "Held for", "Lease left"];
const lockCells = ({ resource, holder, holders }, readAt) =>
  [lockLink(resource), ownerCell(holder, holders - 1), startCell(holder, readAt), leaseCell(holder)];

const missingPartitions = ({ all, found }) => [...new Set([...all.missing, ...(found?.missing ?? [])])];

function emptyNote(locks, text) {
  if (missingPartitions(locks).length) return note("Not known, because some partitions do not reply.");
  if (locks.search !== byId("search").value) return note("Searching…");
  if (!locks.search) return note(text);
  return note(locks.all.has_more_held ? "No match in the locks that were searched." : "No match.");
}

/** Keeps the first estimate of the start of each hold. Otherwise rows of about the same age would swap places. */
function estimateStarts(locks, before) {
  const rows = (lists) => [lists?.all, lists?.found].flatMap((list) => list?.blocked ?? []);
  const key = (row) => `${row.holder.fencing_token} ${row.resource}`;
  const known = new Map(rows(before).map((row) => [key(row), row.start]));
  for (const row of rows(locks)) row.start = known.get(key(row)) ?? locks.readAt - row.holder.held_for_ms;
  return locks;
}

function blockedView(locks) {
  const all = matchingRows(locks, "blocked").sort((a, b) => a.start - b.start);
  const [rows, more] = firstRows("blocked", all, 8);
  const cells = (row) => [...lockCells(row, locks.readAt), badge("warn", `${number(row.waiters)} waiting`)];
  return [
    heading("Blocked locks", all.length > 1 && "the oldest hold first"),
    table("table.locks.cards", [...LOCK_LABELS, "Waiters"], rows.map(cells)) ||
      emptyNote(locks, "No client waits in line for a lock."),
    more,
    (locks.found ?? locks.all).has_more_blocked &&
      element("p.alert.warn", "More locks have waiters than this page reads. Search for the beginning of a name."),
  ];
}

function heldView(locks) {
  const blocked = new Set(matchingRows(locks, "blocked").map((row) => row.resource));
  const [rows, more] = firstRows("held", matchingRows(locks, "held").filter((row) => !blocked.has(row.resource)), 10);
  const limit = locks.search
    ? "Only the beginning of a name is searched in all locks. Other text is searched in the first locks of each partition."
    : "Only the first locks are loaded. To find any other, search for the beginning of its name.";
  return [
    heading(blocked.size ? "Other held locks" : "Held locks", rows.length > 1 && "by name"),
    locks.all.has_more_held && note(limit, locks.found?.has_more_held && " More locks match."),
    table("table.locks.cards", LOCK_LABELS, rows.map((row) => lockCells(row, locks.readAt))) ||
      emptyNote(locks, blocked.size ? "All loaded locks are blocked." : "No lock is held."),
    more,
    locks.search && !rows.length && !blocked.size && note("Open the lock with this name:", lockLink(locks.search)),
  ];
}

function detailsView(name) {
  const lock = state.details?.name === name ? state.details : null;
  const current = () => (lock.error ? element("p.alert.bad", lock.error) : [holdersView(lock), waitersView(lock)]);
  return [
    element("div.bar", element("h2", name), button("Close", () => byId("details").close())),
    isStale() && element("p.alert.bad", staleText()),
    element("div.data", lock ? current() : note("Loading…"), historyView(name)),
  ];
}

const restNote = (count, shown) => count > shown.length && note(`${number(count - shown.length)} more are not shown.`);

function holdersView(lock) {
  const mayForce = state.cluster.user.force.some((prefix) => lock.name.startsWith(prefix));
  const leader = state.cluster.partitions[lock.partition]?.leader;
  const row = (holder) => [
    ownerCell(holder),
    holder.fencing_token,
    startCell(holder, lock.readAt),
    leaseCell(holder),
    mayForce && !holder.is_lost &&
      button("Force release…", () => askToForce(lock.name, holder), { className: "bad", disabled: isStale() }),
  ];
  return [
    note(`Partition ${lock.partition}`, leader && `, led by node ${leader}`),
    heading("Holders", number(lock.holder_count), "h3"),
    table("table.cards", ["Holder and reason", "Fencing token", "Held for", "Lease left", ""], lock.holders.map(row)) ||
      note("The lock is free."),
    restNote(lock.holder_count, lock.holders),
    !mayForce && lock.holder_count > 0 && note("A forced release needs the permission “force”."),
  ];
}

function waitersView(lock) {
  const [waiters, more] = firstRows("waiters", lock.waiters, 5);
  return [
    heading("Waiters", number(lock.waiter_count), "h3"),
    table("table", ["Waiter and reason", "Place"], waiters.map((waiter, index) => [ownerCell(waiter), index + 1])),
    more || restNote(lock.waiter_count, lock.waiters),
  ];
}

/** The call names the token that the user has seen, so it cannot end a later hold. */
function askToForce(name, holder) {
  const hold = `hold with fencing token ${holder.fencing_token}`;
  const release = async () => {
    try {
      await call("v1/force-release", `{"resource":${JSON.stringify(name)},"fencing_token":${holder.fencing_token}}`);
      return `The ${hold} has ended.`;
    } catch (error) {
      if (![404, 409].includes(error.status)) throw error;
      return `The ${hold} had already ended. Nothing was changed.`;
    }
  };
  const explanation = [
    element("p", "This ends the ", element("b", hold), ". Its holder is:"),
    element("p", ownerCell(holder)),
    element("p.alert.warn", "The holder may still be working when the next one gets the lock. Stop the holder first."),
  ];
  ask(`Force the release of ${name}?`, explanation, [["Force release", release]]);
}
