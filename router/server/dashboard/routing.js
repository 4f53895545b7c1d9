// The routing page, and the overview's line about it.
import { nodeUrl } from "./api.js";
import { $, bar, cell, compact, duration, el, milliseconds, optional, percent, plural, update, updateRows, updateText, whole } from "./dom.js";
import { Plot, Profile } from "./plot.js";
import { showQueues } from "./queues.js";
import { Table } from "./table.js";
import { cacheAnswer, engineRows, healthAnswer, loadAnswer, matchAnswer, pools, predictedRate, reportedRate } from "./verdicts.js";
import { groupLabel, modelCell, rankLabel } from "./workers.js";

const toneMarks = { good: "✓", warning: "!", critical: "✕", muted: "–" };
const firstTokens = (t) => [t.first_token_p50_ms, t.first_token_p90_ms];
const hitRates = (t) => [reportedRate(t), predictedRate(t)];

// Each plot has the function that reads its values from a step of the history.
const plots = {
  cache: [new Plot($("#answer-cache"), ["reported", "predicted"], percent, "No prompts", 1), hitRates],
  out: [new Plot($("#answer-health"), ["ranks out"], compact, "No reports", 2), (s) => [s.ranks_out]],
  requests: [new Plot($("#plot-requests"), ["requests/s", "errors/s"], compact, "No reports"), (s, seconds) => [s.requests / seconds, s.errors / seconds]],
  firstToken: [new Plot($("#plot-first-token"), ["p50", "p90"], milliseconds, "No streamed responses"), firstTokens],
  inFlight: [new Plot($("#plot-in-flight"), ["mean", "busiest"], compact, "No reports", 2),
    (s) => [s.in_flight / Math.max(1, s.ranks - s.ranks_out), s.busiest_in_flight]],
};
const matchPlot = new Plot($("#answer-matches"), ["matched"], percent, "No queries", 1);
const isQueryServer = (router) => router.kind === "dynamo";
const profile = new Profile($("#answer-load"));

$("#routing-empty pre").textContent = `kvcluster register http://ENGINE:PORT --server ${nodeUrl}\nkvcluster proxy --server ${nodeUrl}`;

let mostRequests = 0;
const sortKeys = {
  state: (r) => r.severity * 1e12 + r.requests, // sick first, then busiest
  predicted: predictedRate,
  reported: reportedRate,
};
const engines = new Table($("#engines-section"), {
  column: "state",
  emptyText: "none",
  searchText: (r) => [r.id, r.model, r.group, r.state, r.out, r.why].join(" "),
  sortKey: (r, column) => (sortKeys[column] ? sortKeys[column](r) : r[column]) ?? -1,
  render: (r) => el("tr", {},
    cell("", r.id, rankLabel(r)),
    modelCell(r),
    cell(`state ${r.tone}`, r.state),
    cell("", bar(r.requests, mostRequests, whole(r.requests))),
    ...trafficCells(r),
    cell(`remarks ${r.severity ? r.tone : "absent"}`, r.why)),
});

function trafficCells(t) {
  return [
    cell("number", whole(t.errors)),
    cell("number", whole(t.in_flight)),
    cell("number", optional(predictedRate(t), percent)),
    cell("number", optional(reportedRate(t), percent)),
    cell("number", optional(t.first_token_p50_ms, milliseconds)),
  ];
}

// showNotice replaces the page with one of its notices, or restores it.
function showNotice(id) {
  for (const notice of document.querySelectorAll("#routing > .notice")) notice.hidden = notice.id !== id;
  if (id) for (const part of document.querySelectorAll("#routing > :not(.notice)")) part.hidden = true;
}

export function showRoutingError(error) {
  updateText($("#routing-error p"), error.message);
  showNotice("routing-error");
}

// showRouting draws a response of GET /routing. The registered ranks are rows of the worker table, and misses has the models of GET /misses.
export function showRouting(response, registered, status, misses) {
  const { servers = [], routers = [] } = Object.groupBy(response.routers ?? [], (r) => (isQueryServer(r) ? "servers" : "routers"));
  const routing = { ...response, routers, engines: response.engines ?? [], history: response.history ?? [] };
  const deployments = status.deployments ?? [];
  if (!response.routers?.length && !status.matches && !deployments.length) return showNotice("routing-empty");
  showNotice(undefined);
  for (const label of document.querySelectorAll(".window")) updateText(label, `last ${duration(routing.window_seconds)}`);
  $("#matches").hidden = routers.length > 0 && servers.length === 0; // their hit rate says more
  showMatches(status, misses);
  showDeployments(deployments);
  showQueryServers(servers);
  $("#routing-data").hidden = routers.length === 0;
  if (routers.length === 0) return;

  const rows = engineRows(routing, registered);
  const load = loadAnswer(rows);
  const answers = { cache: cacheAnswer(routing.total, misses), load, health: healthAnswer(rows) };
  const unknown = routing.routers.every((r) => r.vanished) && { tone: "warning", headline: "Unknown", details: ["No router is reporting."] };
  for (const [name, answer] of Object.entries(answers)) showAnswer($(`#answer-${name} .answer`), unknown || answer);

  profile.show(load.pool, load.mean, pools(rows).length > 1 ? groupLabel(load.pool[0]) : "");
  showHistory(routing);
  showQueues(routing);
  mostRequests = rows.reduce((most, r) => Math.max(most, r.requests), 0);
  engines.show(rows);
  showRouters(routing.routers);
}

function showAnswer(parent, { tone, headline, details, engines = [] }) {
  update(parent, [
    el("p", { className: `headline ${tone}` }, el("span", { className: "mark", ariaHidden: "true" }, toneMarks[tone]), headline),
    ...engines.map(({ name, why }) => el("p", { className: "clipped" }, el("strong", {}, name), ` ${why}`)),
    ...(details.length ? [el("p", {}, details.join(" "))] : []),
  ]);
}

function showHistory({ history, step_seconds: step, total }) {
  // The hit rates and first-token times in the legends cover the window, as the answers do.
  const legends = { cache: hitRates(total), firstToken: firstTokens(total) };
  for (const [name, [plot, read]] of Object.entries(plots)) {
    const samples = history.flatMap((s, i) => {
      const sample = { time: -1000 * s.age_seconds, values: read(s, step) };
      const afterGap = history[i - 1]?.age_seconds - s.age_seconds > 1.5 * step;
      return afterGap ? [{ time: sample.time }, sample] : [sample];
    });
    const current = history.at(-1)?.age_seconds <= 3 * step ? samples.at(-1).values : undefined;
    plot.show(samples, 0, legends[name] ?? current);
  }
}

function showMatches(status, misses) {
  showAnswer($("#answer-matches .answer"), matchAnswer(status, misses));
  const samples = (status.activity ?? []).map((s) => ({ time: -1000 * s.age_seconds, values: [s.match_share] }));
  matchPlot.show(samples, 0, status.matches && [status.matches.matched_blocks / status.matches.queried_blocks]);
}

const stateCell = (r) => (r.vanished ? cell("critical", `vanished ${duration(Math.round(r.age_ms / 1000))} ago`) : cell("state good", "reporting"));

const servedBy = { kvcluster: "kvcluster", dynamo: "Dynamo's indexer", both: "kvcluster and Dynamo's indexer", none: "no indexer" };
const fallbackTones = { alive: "good", broken: "warning", unverified: "warning" };

function roleText({ name, role, started_as_shadow: asShadow, last_served_age_ms: age }) {
  const served = age === undefined ? "" : `, last served a frontend ${Math.floor(age / 1000)} s ago`;
  return `${name}: ${role}${asShadow && role === "serving" ? " (started with --shadow)" : ""}${served}`;
}

function deploymentState(d) {
  if (d.failure) return cell("state critical", "requests fail");
  if (d.unconfirmed) return cell("state warning", "unconfirmed");
  if (d.unverified) return cell("state warning", "unverified");
  return d.served_by === "unknown" ? cell("absent", "–") : cell("", "no known fault");
}

function showDeployments(deployments) {
  $("#deployments").hidden = deployments.length === 0;
  const failingFirst = deployments.toSorted((a, b) => Boolean(b.failure) - Boolean(a.failure));
  updateRows($("#deployments tbody"), failingFirst.map((d) => el("tr", {},
    cell("", d.name),
    cell("", servedBy[d.served_by] ?? d.served_by),
    cell(fallbackTones[d.fallback] ?? "absent", d.fallback ?? "–"),
    cell("", ...(d.query_servers.length ? d.query_servers.map((s) => el("div", {}, roleText(s))) : ["none"])),
    deploymentState(d))));
}

function showQueryServers(servers) {
  $("#query-servers").hidden = servers.length === 0;
  updateRows($("#query-servers tbody"), servers.map((r) => {
    const { routed, unscored = 0, routing_micros: micros = 0 } = r.clients ?? {};
    return el("tr", {},
      cell("", r.name, el("span", { className: "muted" }, ` ${r.version}`)),
      stateCell(r),
      cell("number", whole(r.ranks)),
      cell("number", whole(r.requests)),
      cell("number", whole(r.errors)),
      cell("number", routed ? percent(unscored / routed) : "–"),
      cell("number", routed ? milliseconds(micros / routed / 1000) : "–"));
  }));
}

function showRouters(routers) {
  updateText($("#router-count"), [routerCount(routers), ...clientFigures(routers)].join(" · "));
  updateRows($("#routers tbody"), routers.toSorted((a, b) => Boolean(b.vanished) - Boolean(a.vanished)).map((r) => el("tr", {},
    cell("", r.name, el("span", { className: "muted" }, ` ${r.kind} ${r.version}`)),
    cell("", r.routing_group),
    stateCell(r),
    cell("number", r.vanished ? "–" : `${whole(r.ranks_out)} of ${whole(r.ranks)}`),
    cell("number", whole(r.requests)),
    ...trafficCells(r))));
}

// clientFigures is empty for idle routers.
function clientFigures(routers) {
  const [routed, unscored, micros] = ["routed", "unscored", "routing_micros"].map((name) => routers.reduce((sum, r) => sum + (r.clients?.[name] ?? 0), 0));
  return routed ? [`${milliseconds(micros / routed / 1000)} routing delay`, `${percent(unscored / routed)} unscored`] : [];
}

function routerCount(routers) {
  const vanished = routers.filter((r) => r.vanished).length;
  return `${whole(routers.length - vanished)} reporting${vanished ? `, ${whole(vanished)} vanished` : ""}`;
}

// showRoutingLine summarizes the routing field of GET /status on the overview.
export function showRoutingLine(summary) {
  $("#routing-line").hidden = !summary?.routers?.length;
  if ($("#routing-line").hidden) return;
  const seesEngines = !summary.routers.every(isQueryServer);
  updateText($("#routing-line span"), [
    `${seesEngines ? "Routers" : "Query servers"}: ${routerCount(summary.routers)}`,
    seesEngines && `${whole(summary.ranks_out)} of ${plural(summary.ranks, "rank")} out`,
    `${plural(summary.total.requests, "request")} in the last ${duration(summary.window_seconds)}`,
    summary.waiting && `${whole(summary.waiting)} waiting`,
    ...clientFigures(summary.routers),
  ].filter(Boolean).join(" · "));
}
