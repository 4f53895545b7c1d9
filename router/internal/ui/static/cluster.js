// Problems, totals, nodes and moves.
import { $, bar, bytes, cell, compact, duration, el, percent, plural, sum, update, whole } from "./dom.js";

const severityLabels = { critical: "Critical", warning: "Warning", good: "Healthy", muted: "Note" };

export function showProblems(problems) {
  update($("#problems"), problems.map(({ severity, text }) =>
    el("li", { className: severity }, el("strong", {}, severityLabels[severity]), el("span", {}, text))));
}

// showStatus draws what every page shows: the problems and the node's identity.
export function showStatus(status) {
  const problems = status.problems.length ? [...status.problems] : [{ severity: "good", text: "no problems" }];
  if (status.cannot_lose) problems.push({ severity: "muted", text: `the cluster cannot tolerate losing ${status.cannot_lose}` });
  showProblems(problems);
  $("#identity").textContent = `node ${status.node} · ${status.version} · up ${duration(status.uptime_seconds)}`;
}

export function showCluster(status, members, shards, ranks) {
  showTotals(status, members, ranks);
  showNodes(status, members, shards);
  showMoves(shards.changes);
}

function showTotals(status, members, ranks) {
  const unknown = ranks.filter((r) => r.unknown).length;
  const totals = {
    "Nodes alive": `${members.filter((m) => m.alive).length} of ${members.length}`,
    "Leader": status.cluster ? status.cluster.leader || "none" : "standalone",
    "Workers": whole(status.worker_gate.workers),
    "Streams active": `${whole(status.listeners.active)} of ${whole(ranks.length)}${unknown ? `, ${whole(unknown)} unknown` : ""}`,
    "Events per second": compact(sum(ranks.map((r) => r.rate))),
    ...(status.matches && { "Blocks matched": percent(status.matches.matched_blocks / status.matches.queried_blocks) }),
    "Blocks held": (unknown ? "≥ " : "") + compact(sum(ranks.map((r) => r.blocks))),
    "Index memory, this node": bytes(status.index.reserved_bytes + status.index.translators_bytes),
  };
  update($("#totals"), Object.entries(totals).map(([name, value]) => el("div", {}, el("dt", {}, name), el("dd", {}, value))));
}

function showNodes(status, members, shards) {
  const blocks = new Map();
  for (const owner of shards.partitions.flatMap((p) => p.owners)) {
    if (owner.alive && owner.blocks !== undefined) blocks.set(owner.name, (blocks.get(owner.name) ?? 0) + owner.blocks);
  }
  if (!status.cluster) blocks.set(status.node, sum(Object.values(status.index.held_blocks)));
  const fullest = Math.max(...blocks.values());
  const { balance, event_balance: events, striped_partitions: striped, owners_per_query: owners } = status.cluster ?? {};
  $("#balance").textContent = [
    balance && `balance ${balance.toFixed(2)} by blocks${events ? `, ${events.toFixed(2)} by events` : ""} (1.00 is even)`,
    striped && plural(striped, "striped partition"),
    owners && `${owners.toFixed(1)} owners per query`,
  ].filter(Boolean).join(" · ");
  update($("#nodes tbody"), members.map((m) => {
    const [state, color] = m.alive ? [m.phase, m.phase === "active" ? "good" : "warning"] : ["dead", "critical"];
    const held = blocks.get(m.name);
    return el("tr", {},
      cell("", m.name, m.zone && el("span", { className: "muted" }, ` ${m.zone}`)),
      cell(`state ${color}`, state),
      cell("wide", m.role === "follower" ? "non-voter" : m.role),
      cell("number", `${m.ready_partitions} / ${m.partitions}`),
      cell("number wide", whole(m.sources)),
      cell("number wide", m.load ? `${bytes(m.load.event_bytes_per_second)}/s` : "–"),
      cell("usage wide", ...(m.load ? usage(m.load) : ["–"])),
      cell("number memory", ...(m.load?.memory_budget_bytes ? memory(m.load) : ["–"])),
      cell("", bar(held ?? 0, fullest, held === undefined ? "–" : compact(held))));
  }));
}

const nearlyFull = 0.8; // api.NearlyFull
const memoryLow = 0.85; // api.MemoryLow

function memory({ memory_fill: fill = 0, memory_budget_bytes: budget, index_limit_bytes: limit }) {
  return [el("span", { className: fill >= memoryLow ? "warning" : "" }, percent(fill)), el("span", { className: "muted wide" }, ` of ${bytes(limit ?? budget)}`)];
}

function usage({ loop, lane, cpu, card = 0, card_bits_per_second: speed }) {
  return Object.entries({ loop, lane, CPU: cpu, ...(speed && { card }) }).map(([name, used]) =>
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
  update($("#moves"), rows.length ? rows : [el("p", { className: "muted" }, "No partitions are moving.")]);
}
