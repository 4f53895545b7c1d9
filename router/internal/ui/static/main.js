// Polls the node and feeds the visible page. The overview's plots start when it opens; Prometheus keeps history.
import { request } from "./api.js";
import { showCluster, showProblems, showStatus } from "./cluster.js";
import { $, compact, duration, sum } from "./dom.js";
import { selectWorker, showGroups } from "./explorer.js";
import { Plot } from "./plot.js";
import { showRouting, showRoutingError, showRoutingLine } from "./routing.js";
import { flatten, initWorkers, showWorkers } from "./workers.js";

const pollMs = 2000;
const registeredMs = 10000; // the routing page needs only the names in /workers, which rarely change
const plots = {
  events: new Plot($("#plot-events"), ["events/s"], compact, "Collecting samples"),
  lag: new Plot($("#plot-lag"), ["median", "max"], duration, "No events since the page opened"),
  latency: new Plot($("#plot-latency"), ["p50", "p99"], duration, "No queries since the page opened"),
};
let previous; // the overview's last poll; undefined after a gap
let registered = { time: -Infinity, ranks: [] };
let pageChosen = location.href.includes("#");
let wake = () => {}; // ends the wait for the next poll

const onRoutingPage = () => location.hash === "#routing";

// latencyQuantiles interpolates p50 and p99 of the requests between two cumulative histograms.
function latencyQuantiles(now, before) {
  const total = now.count - before.count;
  if (total <= 0) return undefined;
  const bounds = now.bounds_seconds;
  const counts = now.cumulative_counts.map((n, i) => n - before.cumulative_counts[i]);
  return [0.5, 0.99].map((q) => {
    const i = counts.findIndex((n) => n >= q * total);
    if (i < 0) return bounds.at(-1);
    const [low, below] = i === 0 ? [0, 0] : [bounds[i - 1], counts[i - 1]];
    return low + ((bounds[i] - low) * (q * total - below)) / (counts[i] - below);
  });
}

async function refresh() {
  const status = await request("status");
  if ("waiting_seconds" in status) return interrupt(`node ${status.node} is starting: ${status.waiting_for ?? status.reason}`);
  // A standalone node with routers is usually the one inside a proxy, whose user came for the routing.
  if (!pageChosen && !status.cluster && status.routing?.routers?.length) location.replace("#routing");
  pageChosen = true;
  await (onRoutingPage() ? refreshRouting() : refreshOverview(status));
  showStatus(status);
  $("main").classList.remove("outdated");
}

async function refreshRouting() {
  breakPlots();
  if (performance.now() - registered.time > registeredMs) {
    registered = { ranks: flatten(await request("workers"), [], 0), time: performance.now() };
  }
  await request("routing").then((routing) => showRouting(routing, registered.ranks), showRoutingError);
}

// ejectedEngines never fails, because the problems already name the ejections.
async function ejectedEngines(status) {
  const routing = status.routing?.ranks_out ? await request("routing?engines=out").catch(() => {}) : undefined;
  return routing?.engines ?? [];
}

async function refreshOverview(status) {
  const [members, shards, workers, ejected] = await Promise.all([request("members"), request("shards"), request("workers"), ejectedEngines(status)]);
  const time = performance.now();
  const ranks = flatten(workers, previous?.ranks ?? [], (time - previous?.time) / 1000);

  showCluster(status, members, shards, ranks);
  showRoutingLine(status.routing);
  showWorkers(ranks, ejected);
  showGroups(ranks);
  if (previous) {
    const lags = ranks.filter((r) => r.rate > 0).map((r) => r.lag).sort((a, b) => a - b);
    plots.events.add(time, [sum(ranks.map((r) => r.rate))]);
    plots.lag.add(time, lags.length ? [lags[lags.length >> 1], lags.at(-1)] : undefined);
    plots.latency.add(time, latencyQuantiles(status.query_latency, previous.latency));
  }
  previous = { time, ranks, latency: status.query_latency };
}

// interrupt dims the last data, so that it is not mistaken for current.
function interrupt(text) {
  showProblems([{ severity: "critical", text }]);
  $("main").classList.add("outdated");
  breakPlots();
}

// breakPlots leaves a gap in the overview's plots.
function breakPlots() {
  for (const plot of Object.values(plots)) plot.add(performance.now());
  previous = undefined;
}

function showPage() {
  const routing = onRoutingPage();
  $("#routing").hidden = !routing;
  $("#overview").hidden = routing;
  for (const link of document.querySelectorAll("nav [data-page]")) link.ariaCurrent = $(link.dataset.page).hidden ? null : "page";
  // The browser could not scroll to a section that was hidden.
  if (location.hash.endsWith("-section")) document.getElementById(location.hash.slice(1))?.scrollIntoView();
  else scrollTo(0, 0);
  wake();
}

async function poll() {
  const page = onRoutingPage();
  if (!document.hidden) {
    await refresh().catch((error) => {
      if (error.cause === 401) interrupt("this node requires a valid token; enter one below");
      else interrupt(`cannot reach this node (${error.message}); retrying. Every node serves this page at /ui.`);
    });
  }
  await new Promise((resolve) => {
    wake = resolve;
    setTimeout(resolve, page === onRoutingPage() ? pollMs : 0);
  });
  poll();
}

initWorkers(selectWorker);
addEventListener("hashchange", showPage);
showPage();
poll();
