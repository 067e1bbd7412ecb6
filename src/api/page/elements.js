// Elements and formats. Texts become text nodes or attribute values, and are never parsed as HTML.

const byId = (id) => document.getElementById(id);
const present = (children) => children.flat(Infinity).filter((child) => child || child === 0);

/** Shows control characters as escapes. Otherwise the name of one lock could look like that of another. */
const printable = (text) =>
  String(text).replace(/[\p{Cc}\p{Cf}]/gu, (character) => `\\u{${character.codePointAt(0).toString(16)}}`);

/** Creates an element. `kind` is a tag with its classes, such as "p.muted". */
function element(kind, ...children) {
  const [tag, ...classes] = kind.split(".");
  const node = document.createElement(tag);
  node.classList.add(...classes);
  node.append(...present(children).map((child) => (child instanceof Node ? child : printable(child))));
  return node;
}

const note = (...children) => element("p.muted", children);
const badge = (level, text) => element(`span.badge.${level}`, text);
const heading = (title, remark, tag = "h2") => element(tag, title, remark && element("span.muted", ` · ${remark}`));
const button = (text, onclick, options) => Object.assign(element("button", text), { onclick }, options);

function table(kind, labels, rows) {
  const cell = (content, column) => {
    const node = element("td", content);
    node.dataset.label = labels[column];
    return node;
  };
  const head = element("thead", element("tr", labels.map((label) => element("th", label))));
  return rows.length > 0 && element(kind, head, element("tbody", rows.map((row) => element("tr", row.map(cell)))));
}

/** The first `count` rows, and a button that shows more. */
function firstRows(key, rows, count) {
  const shown = state.rowsShown[key] ?? count;
  const showMore = () => {
    state.rowsShown[key] = shown + 100;
    render();
  };
  return [rows.slice(0, shown), rows.length > shown && button(`Show more (${number(rows.length - shown)})`, showMore)];
}

/** Changes only what differs, so that an update keeps the focus and the selected text. */
function update(parent, ...children) {
  const [wanted, old] = [present(children), [...parent.childNodes]];
  old.slice(wanted.length).forEach((node) => node.remove());
  wanted.forEach((node, index) => {
    if (!old[index]) return parent.append(node);
    if (!old[index].cloneNode().isEqualNode(node.cloneNode())) return old[index].replaceWith(node);
    old[index].onclick = node.onclick;
    update(old[index], [...node.childNodes]);
  });
}

/** Asks for confirmation. Each choice is a label and a function that makes the change and describes the result. */
function ask(title, explanation, choices) {
  const dialog = byId("question");
  const content = element("div");
  const show = (...children) => content.replaceChildren(...children);
  const buttons = (close, others) => element("div.buttons", button(close, () => dialog.close()), others);
  const run = async (change) => {
    show(note("Waiting for the cluster…"));
    const result = await change().then(
      (text) => element("p.alert.good", text),
      (error) => element("p.alert.bad", error.message, !error.status && ". The call may have taken effect."),
    );
    show(result, buttons("Close"));
    refresh();
  };
  show(buttons("Cancel", choices.map(([label, change]) => button(label, () => run(change), { className: "bad" }))));
  dialog.replaceChildren(element("h2", title), ...explanation, content);
  dialog.showModal();
}

const number = (value) => value.toLocaleString("en");
const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
const listed = (items) => items.slice(0, 12).join(", ") + (items.length > 12 ? " and more" : "");

function duration(ms) {
  const [seconds, minutes, hours, days] = [1e3, 60e3, 3600e3, 86400e3].map((unit) => Math.floor(ms / unit));
  if (days) return `${days} d ${hours % 24} h`;
  if (hours) return `${hours} h ${minutes % 60} min`;
  if (minutes) return `${minutes} min ${seconds % 60} s`;
  return seconds ? `${seconds} s` : `${ms} ms`;
}

/** In UTC, as in the logs. The date is shown only if it is not today. */
function time(ms) {
  const [day, clock] = new Date(ms).toISOString().split(/[T.]/);
  return `${new Date().toISOString().startsWith(day) ? clock : `${day.slice(5)} ${clock.slice(0, 5)}`} UTC`;
}
