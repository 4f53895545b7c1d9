// Polls the node and feeds the visible page.
import { request } from "./api.js";
import { showCluster, showProblems, showStatus } from "./cluster.js";
import { $, compact, duration } from "./dom.js";
import { selectWorker, showGroups } from "./explorer.js";
import { Plot } from "./plot.js";
import { showRouting, showRoutingError, showRoutingLine } from "./routing.js";
import { flatten, initWorkers, showWorkers } from "./workers.js";

const pollMs = 2000;
const registeredMs = 10000; // the routing page needs only the names in /workers, which rarely change
// Each plot has the fields of an activity sample that it draws.
const plots = [
  [new Plot($("#plot-events"), ["events/s"], compact, "Collecting samples"), ["events_per_second"]],
  [new Plot($("#plot-lag"), ["p50", "p99"], duration, "No events at this node"), ["lag_p50_seconds", "lag_p99_seconds"]],
  [new Plot($("#plot-latency"), ["p50", "p99"], duration, "No queries at this node"), ["query_p50_seconds", "query_p99_seconds"]],
];
let previous; // the overview's last poll, for the workers' rates; undefined after a gap
let registered = { time: -Infinity, ranks: [] };
let pageChosen = location.href.includes("#");
let wake = () => {}; // ends the wait for the next poll

const onRoutingPage = () => location.hash === "#routing";

async function refresh() {
  const status = await request("status?activity=true");
  if ("waiting_seconds" in status) return interrupt(`node ${status.node} is starting: ${status.waiting_for ?? status.reason}`);
  // A standalone node with routers is usually the one inside a proxy, whose user came for the routing.
  if (!pageChosen && !status.cluster && status.routing?.routers?.length) location.replace("#routing");
  pageChosen = true;
  await (onRoutingPage() ? refreshRouting(status) : refreshOverview(status));
  showStatus(status);
  $("main").classList.remove("outdated");
}

async function refreshRouting(status) {
  previous = undefined;
  if (performance.now() - registered.time > registeredMs) {
    registered = { ranks: flatten(await request("workers"), [], 0), time: performance.now() };
  }
  await request("routing").then((routing) => showRouting(routing, registered.ranks, status), showRoutingError);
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
  for (const [plot, fields] of plots) {
    const samples = (status.activity ?? []).map((s) => ({ time: -1000 * s.age_seconds, values: fields.map((name) => s[name]) }));
    plot.show(samples, 0, samples.at(-1)?.values);
  }
  previous = { time, ranks };
}

// interrupt dims the last data, so that it is not mistaken for current.
function interrupt(text) {
  showProblems([{ severity: "critical", text }]);
  $("main").classList.add("outdated");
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
