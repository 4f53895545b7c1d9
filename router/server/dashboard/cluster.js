// Problems, totals, nodes and moves.
import { $, bar, bytes, cell, compact, duration, el, percent, plural, sum, update, updateRows, updateText, whole } from "./dom.js";
import { hitRate } from "./verdicts.js";

const severityLabels = { critical: "Critical", warning: "Warning", good: "Healthy", muted: "Note" };

// showProblems takes the worst problem first. That one stays at the top of the window, with its actions.
export function showProblems(problems) {
  update($("#problems"), problems.map(({ severity, text, actions = [] }) =>
    el("li", { className: severity }, el("strong", {}, severityLabels[severity]), el("span", {}, text), ...actions)));
  document.documentElement.style.scrollPaddingTop = `${$("#problems li").offsetHeight + 12}px`;
}

const maxAlso = 5;

function withoutNodeAndFigures({ node, text }) {
  return text.slice(node.length, text.endsWith(node) ? -node.length : undefined).replaceAll(/\d[\w.]*/g, "");
}

// mergeProblems joins the problems that differ only in their node and figures, as kvcluster status does.
function mergeProblems(problems) {
  const groups = Map.groupBy(problems, (p) => (p.node ? withoutNodeAndFigures(p) : p));
  return [...groups.values()].map(([first, ...others]) => {
    if (others.length === 0) return first;
    const names = others.slice(0, maxAlso).map((p) => p.node).join(", ");
    const more = others.length > maxAlso ? ` and ${others.length - maxAlso} more` : "";
    return { ...first, text: `${first.text} (also ${names}${more})` };
  });
}

// showStatus draws what every page shows: the problems and the node's identity.
export function showStatus(status) {
  const problems = status.problems.length ? mergeProblems(status.problems) : [{ severity: "good", text: "no problems" }];
  const cannotLose = status.cannot_lose || (status.cluster?.machines?.[0]?.only && "this machine: all nodes run on it");
  if (cannotLose) problems.push({ severity: "muted", text: `the cluster cannot tolerate losing ${cannotLose}` });
  showProblems(problems);
  updateText($("#identity"), `${status.cluster ? "" : "standalone "}node ${status.node} · ${status.version} · up ${duration(status.uptime_seconds)}`);
}

export function showCluster(status, listed, shards, ranks) {
  // A node can die or return between two responses. The problems decide, so that no table contradicts them.
  const dead = new Set(status.problems.filter((p) => p.kind === "node_dead").map((p) => p.node));
  const members = listed.map((m) => ({ ...m, alive: !dead.has(m.name) }));
  showTotals(status, members, ranks);
  showNodes(status, members, shards);
  showMoves(shards.changes);
}

function showTotals(status, members, ranks) {
  const unknown = ranks.filter((r) => r.unknown).length;
  const rates = ranks.map((r) => r.rate).filter((rate) => rate !== undefined);
  const totals = {
    "Nodes alive": `${members.filter((m) => m.alive).length} of ${members.length}`,
    ...(status.cluster && { "Leader": status.cluster.leader || "none" }),
    "Workers": whole(status.worker_gate.workers),
    "Streams active": `${whole(status.listeners.active)} of ${whole(ranks.length)}${unknown ? `, ${whole(unknown)} unknown` : ""}`,
    "Events per second": rates.length || !ranks.length ? compact(sum(rates)) : "–",
    ...cacheTotal(status),
    "Blocks held": (unknown ? "≥ " : "") + compact(sum(ranks.map((r) => r.blocks))),
  };
  update($("#totals"), Object.entries(totals).map(([name, value]) => el("div", {}, el("dt", {}, name), el("dd", {}, value))));
}

// cacheTotal prefers the routers' hit rate. The share of matched blocks is all that is known under other routers.
function cacheTotal({ routing, matches }) {
  const { rate, reported } = routing ? hitRate(routing.total) : {};
  if (rate !== undefined) return { [reported ? "Hit rate" : "Predicted hit rate"]: percent(rate) };
  return matches && { "Blocks matched": percent(matches.matched_blocks / matches.queried_blocks) };
}

export function showUnknownTotals() {
  for (const value of document.querySelectorAll("#totals dd")) value.textContent = "–";
}

function showNodes(status, members, shards) {
  const blocks = new Map();
  for (const owner of shards.partitions.flatMap((p) => p.owners)) {
    if (owner.alive && owner.blocks !== undefined) blocks.set(owner.name, (blocks.get(owner.name) ?? 0) + owner.blocks);
  }
  if (!status.cluster) blocks.set(status.node, sum(Object.values(status.index.held_blocks)));
  const { balance, event_balance: events, striped_partitions: striped, owners_per_query: owners } = status.cluster ?? {};
  updateText($("#balance"), [
    balance && `balance ${balance.toFixed(2)} by blocks${events ? `, ${events.toFixed(2)} by events` : ""} (1.00 is even)`,
    striped && plural(striped, "striped partition"),
    owners && `${owners.toFixed(1)} owners per query`,
  ].filter(Boolean).join(" · "));
  const belowShare = members.filter((m) => m.alive && !m.reason && m.below_share)
    .map((m) => ({ node: m.name, text: `${m.name} has less than its share: ${m.below_share.reason}` }));
  update($("#shares"), mergeProblems(belowShare).map(({ text }) => el("p", {}, text)));
  const troubled = new Set(status.problems.map((p) => p.node));
  const worstFirst = members.toSorted((a, b) => a.alive - b.alive || troubled.has(b.name) - troubled.has(a.name));
  updateRows($("#nodes tbody"), worstFirst.map((m) => {
    const [state, color] = m.alive ? [m.phase, m.phase === "active" ? "good" : "warning"] : ["dead", "critical"];
    const held = blocks.get(m.name);
    return el("tr", {},
      cell("", m.name, m.zone && el("span", { className: "muted" }, ` ${m.zone}`)),
      cell(`state ${color}`, state),
      cell("", m.role === "follower" ? "non-voter" : m.role),
      cell("number", `${m.ready_partitions} / ${m.partitions}`),
      cell("number", whole(m.sources)),
      cell("number", m.load ? `${bytes(m.load.event_bytes_per_second)}/s` : "–"),
      cell("usage", ...(m.load ? usage(m.load) : ["–"])),
      cell("number", held === undefined ? "–" : compact(held)),
      cell("memory", m.load?.memory_budget_bytes ? memory(m.load) : "–"));
  }));
}

const nearlyFull = 0.8; // api.NearlyFull
const memoryLow = 0.85; // api.MemoryLow

function memory({ memory_fill: fill = 0, memory_budget_bytes: budget, index_limit_bytes: limit }) {
  const size = el("span", { className: "muted" }, ` of ${bytes(limit ?? budget)}`);
  return bar(fill, 1, el("span", { className: fill >= memoryLow ? "warning" : "" }, percent(fill), size));
}

function usage({ loop, lane, cpu, card = 0, card_bits_per_second: speed }) {
  return Object.entries({ loop, lane, CPU: cpu, ...(speed && { network: card }) }).map(([name, used]) =>
    el("span", { className: used >= nearlyFull ? "warning" : "" }, `${name} ${percent(used)}`));
}

function showMoves(changes) {
  const rows = changes.map((change) => {
    const targets = [...new Set(change.moves.map((m) => m.to).filter(Boolean))];
    const action = targets.length ? `to ${targets.join(", ")}` : "dropping a replica";
    const details = [`${bytes(change.bytes_per_second)}/s from this node`];
    if (change.waiting_for.length) details.push(`waiting for ${change.waiting_for.join(", ")}`);
    return el("div", {},
      el("p", {}, `${plural(new Set(change.moves.map((m) => m.partition)).size, "partition")} ${action}`),
      bar(change.copies_done, change.copies, `${whole(change.copies_done)} / ${whole(change.copies)}`),
      el("p", { className: "muted" }, details.join(" · ")));
  });
  update($("#moves"), rows);
  $("#moves-section").hidden = rows.length === 0;
}
