// The worker table: one row per rank.
import { $, cell, compact, duration, el, optional, sum, whole } from "./dom.js";
import { Table } from "./table.js";
import { outText, rankKey } from "./verdicts.js";

const statusColors = { active: "good", failed: "critical", unknown: "critical" };
const table = new Table($("#workers-section"), {
  column: "notes",
  emptyText: "none yet; a router adds its engines once they have loaded, and kvcluster register adds others",
  // The endpoint is only in a tooltip, so only a term that looks like an address searches it.
  searchText: (r, term) => [r.id, r.model, r.group, r.status, r.node, r.out, r.unreported, r.notes, r.info,
    ...r.doubts.map((d) => `${doubtText(d)} ${d.text}`), /[.:]/.test(term) ? r.endpoint : ""].join(" "),
  sortKey: (r, column) => (column === "notes" ? urgency(r) : r[column] ?? -1),
  render: row,
});

// urgency sorts remarks by their kind, because their texts contain ages, which would reorder rows on every poll.
// Each kind outweighs all later ones. The last is the warning about a silent stream, which every idle worker has.
function urgency(r) {
  const kinds = [r.out, r.unknown || r.failing, r.doubts.length > 0, r.warned, r.notes];
  return kinds.reduce((total, applies) => 2 * total + Boolean(applies), 0);
}

// flatten turns /workers into rows. Rates compare with the rows of the previous poll, and are undefined without one.
export function flatten(workers, previous, seconds) {
  const before = new Map(previous.map((r) => [r.key, r]));
  return workers.flatMap((w) => Object.entries(w.listeners).map(([rank, l]) => {
    const key = JSON.stringify([w.instance_id, rank]);
    const earlier = before.get(key);
    // A stream's counters restart on another ingest node.
    const restarted = earlier && !earlier.unknown && (earlier.node !== (l.reader ?? "") || l.events < earlier.events);
    const events = (restarted ? l.events : l.events - earlier?.events) || 0;
    const unknown = l.held === undefined; // no ingest node reports the stream
    return {
      unknown, key, rank, id: w.instance_id, multiRank: Object.keys(w.listeners).length > 1, routable: Boolean(l.serving_url),
      model: w.model_name, group: w.routing_group, endpoint: l.endpoint, status: unknown ? "unknown" : l.status, node: l.reader ?? "",
      blocks: sum(Object.values(l.held ?? {})), events: l.events, rate: earlier && !unknown ? events / seconds : undefined,
      age: (l.last_event_age_ms ?? Infinity) / 1e3, lag: (l.lag_us ?? 0) / 1e6,
      notes: [l.last_error, ...(l.warnings ?? [])].filter(Boolean).join("; "),
      failing: Boolean(l.last_error), warned: (l.warning_kinds ?? []).some((kind) => kind !== "silent"),
      info: [w.draining && "draining", ...(l.notes ?? [])].filter(Boolean).join("; "),
      doubts: l.doubts ?? [],
    };
  }));
}

// showWorkers marks the ranks that routers have ejected. The engines are rows of GET /routing.
export function showWorkers(ranks, engines, status) {
  const ejected = new Map(engines.filter((e) => e.out && e.out !== "draining").map((e) =>
    [rankKey(e.routing_group, e.instance_id, e.rank), `ejected by routers: ${outText(e)}`]));
  const unreported = status.cluster?.leader === ""
    ? "scores are missing: no ingest node reports this stream, and a failover needs a quorum"
    : "scores may be missing: no ingest node reports this stream";
  table.show(ranks.map((r) => ({ ...r, out: ejected.get(rankKey(r.group, r.id, r.rank)) ?? "", unreported: r.unknown ? unreported : "" })));
}

// initWorkers calls onSelect with the row whose worker ID is clicked.
export function initWorkers(onSelect) {
  table.body.onclick = ({ target }) => {
    if (target.matches("button")) onSelect(table.rows.find((r) => r.key === target.value));
  };
}

const longRemark = 40;

// remark shows a long text of a row once per page. Later rows with exactly that text refer to the first.
function remark(r, text, page, textsOf) {
  const first = page.find((other) => textsOf(other).includes(text));
  if (first === r || text.length < longRemark) return text;
  return el("span", { title: text }, `like worker ${first.id}`, rankLabel(first));
}

function row(r, _, page) {
  return el("tr", {},
    cell("", el("button", { className: "link", value: r.key, title: r.endpoint }, r.id), rankLabel(r)),
    modelCell(r),
    cell(`state ${statusColors[r.status] ?? "warning"}`, r.status),
    cell("", r.node),
    cell("number", r.unknown ? "–" : whole(r.blocks)),
    cell("number", optional(r.rate, compact)),
    cell("number", r.age === Infinity ? "–" : r.age < 1 ? "now" : `${duration(Math.round(r.age))} ago`),
    cell("remarks warning",
      r.out && el("div", { className: "critical" }, r.out),
      r.unreported && el("div", { className: "critical" }, r.unreported),
      remark(r, r.notes, page, (other) => [other.notes]),
      ...r.doubts.map((d) => el("div", {}, `score may be ${doubtText(d)}: `, remark(r, d.text, page, (other) => other.doubts.map(({ text }) => text)))),
      r.info && el("div", { className: "muted" }, remark(r, r.info, page, (other) => [other.info]))));
}

export const doubtText = (d) => `${[d.too_low && "too low", d.too_high && "too high"].filter(Boolean).join(" or ")} (${d.reason})`;
export const rankLabel = (r) => (r.multiRank || Number(r.rank) ? el("span", { className: "muted" }, ` rank ${r.rank}`) : "");
export const groupLabel = ({ model, group }) => (group === "default" ? model : `${model} (${group})`);

// modelCell keeps a name on one line if it can. A longer name wraps, because names often differ only at their end.
export const modelCell = (r) => cell("", el("span", { className: "model" }, groupLabel(r)));
