// Draws the sequence diagram. Only the visible rows exist as elements, and text from nodes is never parsed as HTML.

/**
 * @typedef {object} Message
 * @property {string} from
 * @property {string} to
 * @property {string} type
 * @property {string} body
 * @property {string} outcome
 * @property {number} bytes
 * @property {number[]} times When it was sent and each time that it arrived, in microseconds.
 * @property {number} row Its first row under the current filters, or -1.
 * @property {boolean} [isStderr] Whether this is a line that `from` logged, and not a message.
 * @property {Message} [request]
 * @property {Message} [reply]
 */
/** @typedef {{at: number, message?: Message, fault?: string, step?: "sent" | "arrives"}} Row */

// On a phone, a row has its text below its arrow. The style sheet has the same width.
const phone = matchMedia("(max-width: 640px)");
const rowPx = () => (phone.matches ? 60 : 30);
const visibleRows = () => (phone.matches ? 9 : 16);
const HEAD_PX = 30;
// Browsers limit the height of an element, so a longer list scrolls faster.
const MAX_HEIGHT_PX = 8e6;
// More clients than this share one lane.
const MAX_CLIENT_LANES = 4;
const MAX_OPTIONS = 1000;
const MAX_TYPE_CHARS = 40;
const PREVIEW_CHARS = 160;

/** @param {string} name */
const part = (name) => /** @type {HTMLElement} */ (document.getElementById(`seq-${name}`));
const [onlyEvidence, node, type, text] = /** @type {HTMLInputElement[]} */ (
  ["evidence", "node", "type", "text"].map(part)
);
const scroller = part("scroller");

/** Replaces control characters, and those that reorder text, with escapes. @param {string} raw */
const printable = (raw) =>
  raw.replace(/[\p{Cc}\p{Bidi_Control}]/gu, (char) => `\\u${char.charCodeAt(0).toString(16).padStart(4, "0")}`);
/** @param {number} us */
const seconds = (us) => `${((us - data.start) / 1e6).toFixed(4)} s`;
/** @param {string} name */
const isClient = (name) => name.startsWith("c");
const compare = new Intl.Collator("en", { numeric: true }).compare;
/** Orders clients before nodes, and nodes before services. @param {string} a @param {string} b */
const byLane = (a, b) => "nc".indexOf(b[0]) - "nc".indexOf(a[0]) || compare(a, b);

/** @param {string} className @param {(string | Node)[]} children */
function div(className, ...children) {
  const element = Object.assign(document.createElement("div"), { className });
  element.append(...children);
  return element;
}

/** Also finds the type and the ids of a malformed or shortened body. @param {string} body @returns {Record<string, unknown>} */
function fields(body) {
  try {
    return JSON.parse(body) ?? {};
  } catch {
    return Object.fromEntries(
      [...body.matchAll(/"(type|msg_id|in_reply_to)":\s*"?([\w-]+)/g)].map((found) => found.slice(1)),
    );
  }
}

/** @param {string[]} columns */
const decode = (columns) => columns.join("\t").replace(/%../g, decodeURIComponent);

/** Parses the log, and links each reply to its request. */
function load() {
  /** @type {Map<string, Message>} */
  const requests = new Map();
  /** @param {unknown} value */
  const scalar = (value) => (typeof value === "string" || typeof value === "number" ? String(value) : "");
  const lines = part("lines").textContent.split("\n").slice(0, -1);
  return lines.map((line) => {
    const [, from, to, outcome, bytes, ...rest] = line.split("\t");
    const body = decode(rest);
    const found = fields(body);
    const type = printable(scalar(found.type).slice(0, MAX_TYPE_CHARS)) || "(no type)";
    const request = scalar(found.in_reply_to) ? requests.get(`${to} ${from} ${found.in_reply_to}`) : undefined;
    /** @type {Message} */
    const message = { from, to, type, body, outcome, bytes: Number(bytes), times: [], row: -1, request };
    if (request) request.reply ??= message;
    if (scalar(found.msg_id) && outcome === "delivered") requests.set(`${from} ${to} ${found.msg_id}`, message);
    return message;
  });
}

/**
 * Appends the lines of stderr to the messages, and returns the events with theirs in between.
 * @param {[number, number][]} events
 */
function withStderr(events) {
  /** @type {[number, number][]} */
  const merged = [];
  let next = 0;
  for (const line of part("stderr").textContent.split("\n").slice(0, -1)) {
    const [position, at, from, ...rest] = line.split("\t");
    while (next < Number(position)) merged.push(events[next++]);
    merged.push([messages.length, Number(at)]);
    messages.push({
      from,
      to: from,
      type: "(stderr)",
      body: decode(rest),
      outcome: "",
      bytes: 0,
      times: [],
      row: -1,
      isStderr: true,
    });
  }
  return merged.concat(events.slice(next));
}

/** @type {{start: number, faults: [number, string][], evidence: [number, string, string | null][]}} */
const data = JSON.parse(part("data").textContent);
const messages = load();
const sentCount = messages.length;
// A message's first event is its sending, and the others are arrivals.
const events = withStderr(JSON.parse(part("events").textContent));
for (const [index, at] of events) messages[index].times.push(at);
const evidence = new Map(data.evidence.map(([index, note, form]) => [messages[index], { note, form }]));

/** @type {Row[]} */
let rows = [];
/** @type {string[]} */
let lanes = [];
let selected = 0;

/** A number matches only whole numbers other than message ids. Other text matches anywhere. */
function search() {
  const wanted = text.value.trim();
  const number = `${wanted}(?![\\w.])(?<!([\\w.@-]|"(msg_id|in_reply_to)": ?)${wanted})`;
  const pattern = new RegExp(/^-?\d+$/.test(wanted) ? number : wanted.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "i");
  return (/** @type {Message} */ { body, outcome, request }) =>
    !wanted || pattern.test(body) || pattern.test(outcome) || (request !== undefined && pattern.test(request.body));
}

/** @param {Message[]} list */
function parties(list) {
  /** @type {Set<string>} */
  const names = new Set();
  for (const { from, to } of list) names.add(from).add(to);
  return [...names].sort(byLane);
}

/** Lists the events of the shown messages, with the faults between them. @param {boolean[]} isShown */
function layOut(isShown) {
  /** @type {Map<string, number>} */
  const lastRow = new Map();
  const faults = data.faults.map(([at, fault]) => ({ at, fault }));
  rows = [];
  for (const message of messages) message.row = -1;
  for (const [index, at] of events) {
    if (!isShown[index]) continue;
    const message = messages[index];
    while (faults[0]?.at <= at) rows.push(...faults.splice(0, 1));
    if (message.row < 0) {
      message.row = rows.push({ at, message }) - 1;
      lastRow.set(message.from, message.row);
    } else if ((lastRow.get(message.to) ?? -1) < message.row && message.times.length === 2) {
      // The receiver has no later row, so one arrow can stand for both events.
      lastRow.set(message.to, message.row);
    } else {
      rows[message.row].step = "sent";
      lastRow.set(message.to, rows.push({ at, message, step: "arrives" }) - 1);
    }
  }
  rows = rows.concat(faults);
}

const rowStep = () => Math.min(rowPx(), MAX_HEIGHT_PX / rows.length);
const firstRow = () => Math.max(0, Math.min(Math.round(scroller.scrollTop / rowStep()), rows.length - visibleRows()));

/** Applies the filters, and stays at a message if it is still shown. */
function filter(current = rows[selected]?.message) {
  const matches = search();
  const isShown = messages.map((message) => (!onlyEvidence.checked || evidence.has(message)) && matches(message));
  const [name, kind] = [node.value, type.value];
  messages.forEach((message, index) => {
    isShown[index] &&= (!name || message.from === name || message.to === name) && (!kind || message.type === kind);
  });
  const shown = messages.filter((_, index) => isShown[index]);
  layOut(isShown);
  lanes = parties(shown);
  if (lanes.filter(isClient).length > MAX_CLIENT_LANES) lanes = ["c*", ...lanes.filter((lane) => !isClient(lane))];
  const height = Math.min(rows.length, visibleRows()) * rowPx() + HEAD_PX;
  // The margin leaves space for a horizontal scroll bar.
  scroller.style.cssText = `--lanes: ${lanes.length}; --row: ${rowPx()}px; height: ${height + 20}px`;
  part("spacer").style.height =
    `${height + (rows.length > visibleRows() ? (rows.length - visibleRows()) * rowStep() + 20 : 0)}px`;
  const logged = shown.filter((message) => message.isStderr).length;
  const [some, all, lines] = [shown.length - logged, sentCount, logged].map((count) => count.toLocaleString("en"));
  part("count").textContent = `${some} of ${all} messages${logged > 0 ? `, ${lines} from stderr` : ""}`;
  const row = current && current.row >= 0 ? current.row : (shown[0]?.row ?? 0);
  scroller.scrollTop = (row - 3) * rowStep();
  select(row);
}

/** @param {Message} message */
const link = ({ from, to, isStderr }) => (isStderr ? `${from} logs` : `${from} → ${to}`);

/** The type and the fields without the ids, as readable.rs prints them for the evidence. @param {Message} message */
function readable({ body, isStderr }) {
  try {
    const { type, msg_id, in_reply_to, ...rest } = JSON.parse(body);
    if (isStderr || typeof type !== "string") return body;
    const name = (/** @type {string} */ key) => (Object.keys(rest).length > 1 ? `${key}=` : "");
    return [type, ...Object.entries(rest).map(([key, value]) => name(key) + JSON.stringify(value, exact))].join(" ");
  } catch {
    return body;
  }
}

/** Refuses an integer that parsing has rounded. @param {string} _ @param {unknown} value */
function exact(_, value) {
  if (typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER) throw new RangeError();
  return value;
}

/** @param {Row} row @param {number} index */
function drawRow({ at, message, fault, step }, index) {
  const row = div("row", div("when", seconds(at), message ? `\n${link(message)}` : ""));
  Object.assign(row, { id: `seq-row-${index}`, role: "option", ariaSelected: String(index === selected) });
  row.onclick = () => select(index);
  if (!message) {
    row.classList.add("fault");
    row.append(div("text", fault ?? ""));
    return row;
  }
  const [from, to] = [message.from, message.to].map((name) => (Math.max(0, lanes.indexOf(name)) + 0.5) / lanes.length);
  const preview = printable((evidence.get(message)?.form ?? readable(message)).slice(0, PREVIEW_CHARS));
  row.classList.toggle("evidence", evidence.has(message));
  if (message.isStderr) {
    const mark = div("logs", "stderr");
    mark.style.left = `${100 * from}%`;
    row.classList.add("stderr");
    row.append(div("lanes", mark), div("text", preview));
    return row;
  }
  const isDropped = message.times.length === 1;
  const arrow = div(`arrow ${isDropped ? "dropped" : (step ?? "")}`, div("", message.type, step ? ` (${step})` : ""));
  arrow.classList.toggle("back", to < from);
  arrow.classList.toggle("far", Math.min(from, to) > 0.5);
  arrow.style.cssText = `left: ${100 * Math.min(from, to)}%; width: ${100 * Math.abs(to - from)}%`;

  const note = isDropped ? message.outcome : evidence.get(message)?.note;
  row.append(div("lanes", arrow), div("text", div("note", note ? `${note} · ` : ""), preview));
  const current = rows[selected]?.message;

  row.classList.toggle("linked", [current, current?.request, current?.reply].includes(message));
  return row;
}

function draw() {
  const first = firstRow();
  const head = div("row head", div("when"), div("lanes", ...lanes.map((lane) => div("", lane))), div("text"));
  part("view").replaceChildren(
    head,
    ...rows.slice(first, first + visibleRows()).map((row, at) => drawRow(row, first + at)),
  );
}

/** Scrolls to a row, and shows its details. @param {number} index */
function select(index) {
  selected = Math.max(0, Math.min(index, rows.length - 1));
  scroller.scrollTop = Math.max(selected - visibleRows() + 1, Math.min(firstRow(), selected)) * rowStep();
  scroller.setAttribute("aria-activedescendant", `seq-row-${selected}`);
  const { message, fault } = rows[selected] ?? {};
  const [sent, ...arrived] = message?.times.map(seconds) ?? [];
  const outcome = arrived.length > 0 ? `arrived at ${arrived.join(" and ")}` : message?.outcome;
  const times = message?.isStderr ? `read at ${sent}` : `sent at ${sent}, ${outcome}; ${message?.bytes} bytes`;
  part("summary").textContent = message ? `${link(message)}: ${times}` : (fault ?? "");
  part("body").textContent = printable(message?.body ?? "");
  part("partner").hidden = !message?.request && !message?.reply;
  part("partner").textContent = message?.request ? "Go to request" : "Go to reply";
  draw();
}

/** Jumps between a request and its reply, and clears the filters if they hide the target. */
function jump() {
  const message = rows[selected]?.message;
  const target = message?.request ?? message?.reply;
  if (!target) return;
  if (target.row >= 0) return select(target.row);
  [onlyEvidence.checked, node.value, type.value, text.value] = [false, "", "", ""];
  filter(target);
}

/** @param {string[]} names */
const options = (names) => names.slice(0, MAX_OPTIONS).map((name) => new Option(name, name));
node.append(...options(parties(messages).sort((a, b) => Number(isClient(a)) - Number(isClient(b)))));
type.append(...options([...new Set(messages.map((message) => message.type))].sort()));
for (const control of [onlyEvidence, node, type, text]) {
  control.oninput = () => {
    // The other filters search the whole run.
    if (control === onlyEvidence) [node.value, type.value, text.value] = ["", "", ""];
    else onlyEvidence.checked = false;
    filter();
  };
}
part("partner").onclick = jump;
phone.onchange = () => filter();
scroller.onscroll = draw;
scroller.onkeydown = (event) => {
  const moves = {
    ArrowUp: -1,
    ArrowDown: 1,
    PageUp: -visibleRows(),
    PageDown: visibleRows(),
    Home: -Infinity,
    End: Infinity,
  };
  const move = new Map(Object.entries(moves)).get(event.key);
  if (event.key === "Enter") jump();
  if (move === undefined) return;
  event.preventDefault();
  select(selected + move);
};
onlyEvidence.checked = evidence.size > 0;
onlyEvidence.disabled = evidence.size === 0;
filter();
