// Polls the node and feeds the views. Plots start when the page opens; Prometheus keeps history.
import { request } from "./api.js";
import { showCluster, showProblems } from "./cluster.js";
import { $, compact, duration, sum } from "./dom.js";
import { selectWorker, showGroups } from "./explorer.js";
import { Plot } from "./plot.js";
import { flatten, initWorkers, showWorkers } from "./workers.js";

const pollMs = 2000;
const plots = {
  events: new Plot($("#plot-events"), ["events/s"], compact, "Collecting samples"),
  lag: new Plot($("#plot-lag"), ["median", "max"], duration, "No events since the page opened"),
  latency: new Plot($("#plot-latency"), ["p50", "p99"], duration, "No queries since the page opened"),
};
let previous; // the last poll; undefined after a failed one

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
  const [members, shards, workers] = await Promise.all(["members", "shards", "workers"].map((route) => request(route)));
  const time = performance.now();
  const ranks = flatten(workers, previous?.ranks ?? [], (time - previous?.time) / 1000);

  $("#data").classList.remove("outdated");
  showCluster(status, members, shards, ranks);
  showWorkers(ranks);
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
  $("#data").classList.add("outdated");
  for (const plot of Object.values(plots)) plot.add(performance.now());
  previous = undefined;
}

async function poll() {
  if (!document.hidden) {
    await refresh().catch((error) => {
      if (error.cause === 401) interrupt("this node requires a valid token; enter one below");
      else interrupt(`cannot reach this node (${error.message}); retrying. Every node serves this page at /ui.`);
    });
  }
  setTimeout(poll, pollMs);
}

initWorkers(selectWorker);
poll();
