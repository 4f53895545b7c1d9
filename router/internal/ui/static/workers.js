// The worker table: one row per rank, filtered, sorted and paged in the browser.
import { $, cell, compact, duration, el, plural, sum, update, whole } from "./dom.js";

const pageSize = 25;
const collator = new Intl.Collator("en", { numeric: true });
const statusColors = { active: "good", failed: "critical", unknown: "absent" };
const view = { ranks: [], page: 0, column: "notes", descending: true };

// flatten turns /workers into rows. Rates compare with the rows of the previous poll.
export function flatten(workers, previous, seconds) {
  const before = new Map(previous.map((r) => [r.key, r]));
  return workers.flatMap((w) => Object.entries(w.listeners).map(([rank, l]) => {
    // A stream's counters restart on another ingest node.
    const key = JSON.stringify([w.instance_id, rank, l.reader]);
    const events = Math.max(0, l.events - before.get(key)?.events) || 0;
    const unknown = l.held === undefined; // no ingest node reports the stream
    return {
      unknown, key, rank, id: w.instance_id, multiRank: Object.keys(w.listeners).length > 1,
      model: w.model_name, group: w.routing_group, endpoint: l.endpoint, status: unknown ? "unknown" : l.status, node: l.reader ?? "",
      blocks: sum(Object.values(l.held ?? {})), events: l.events, rate: events && events / seconds,
      age: (l.last_event_age_ms ?? Infinity) / 1e3, lag: (l.lag_us ?? 0) / 1e6,
      notes: [l.last_error, ...(l.warnings ?? [])].filter(Boolean).join("; "),
      info: [unknown && "no ingest node reports this stream", w.draining && "draining", ...(l.notes ?? [])].filter(Boolean).join("; "),
    };
  }));
}

export function showWorkers(ranks) {
  view.ranks = ranks;
  draw();
}

// initWorkers calls onSelect with the row whose worker ID is clicked.
export function initWorkers(onSelect) {
  const change = (edit) => {
    Object.assign(view, edit);
    draw();
  };
  $("#search").oninput = () => change({ page: 0 });
  $("#previous").onclick = () => change({ page: view.page - 1 });
  $("#next").onclick = () => change({ page: view.page + 1 });
  for (const th of document.querySelectorAll("#workers th")) {
    const column = th.dataset.sort;
    th.onclick = () => change({ page: 0, column, descending: view.column === column ? !view.descending : th.matches(".number") });
  }
  $("#workers tbody").onclick = ({ target }) => {
    if (target.matches("button")) onSelect(view.ranks.find((r) => r.key === target.value));
  };
}

function compare(a, b) {
  // Warnings sort by presence: their texts contain ages, which would reorder rows on every poll.
  const [x, y] = [a, b].map((r) => (view.column === "notes" ? Number(r.notes !== "") : r[view.column]));
  const order = typeof x === "string" ? collator.compare(x, y) : x - y;
  return (view.descending ? -order : order) || collator.compare(a.id, b.id) || a.rank - b.rank;
}

function draw() {
  const terms = $("#search").value.toLowerCase().split(/\s+/);
  const matches = view.ranks.filter((r) => {
    const text = [r.id, r.model, r.group, r.endpoint, r.status, r.node, r.notes, r.info].join(" ").toLowerCase();
    return terms.every((term) => text.includes(term));
  }).sort(compare);
  const pages = Math.max(1, Math.ceil(matches.length / pageSize));
  view.page = Math.min(view.page, pages - 1);

  $("#worker-count").textContent = view.ranks.length === 0
    ? "none; add one with kvcluster register"
    : `${matches.length < view.ranks.length ? `${whole(matches.length)} of ` : ""}${plural(view.ranks.length, "rank")}`;
  for (const th of document.querySelectorAll("#workers th")) {
    th.ariaSort = th.dataset.sort !== view.column ? null : view.descending ? "descending" : "ascending";
  }
  update($("#workers tbody"), matches.slice(view.page * pageSize, (view.page + 1) * pageSize).map(row));
  $("#pager").hidden = pages === 1;
  $("#page").textContent = `Page ${view.page + 1} of ${pages}`;
  $("#previous").disabled = view.page === 0;
  $("#next").disabled = view.page === pages - 1;
}

function row(r) {
  return el("tr", {},
    cell("", el("button", { className: "link", value: r.key, title: r.endpoint }, r.id),
      r.multiRank || r.rank !== "0" ? el("span", { className: "muted" }, ` rank ${r.rank}`) : ""),
    cell("wide", groupLabel(r)),
    cell(`state ${statusColors[r.status] ?? "warning"}`, r.status),
    cell("wide", r.node),
    cell("number", r.unknown ? "–" : whole(r.blocks)),
    cell("number wide", r.unknown ? "–" : compact(r.rate)),
    cell("number wide", r.age === Infinity ? "–" : r.age < 1 ? "now" : `${duration(Math.round(r.age))} ago`),
    cell("warning", r.notes, r.info && el("div", { className: "muted" }, r.info)));
}

export const groupLabel = ({ model, group }) => (group === "default" ? model : `${model} (${group})`);
