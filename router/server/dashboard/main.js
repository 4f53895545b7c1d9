// Polls the node and feeds the visible page.
import { probe, request, requestText, Unreachable } from "./api.js";
import { showCluster, showStatus } from "./cluster.js";
import { $, compact, duration } from "./dom.js";
import { keepDrafts } from "./drafts.js";
import { selectWorker, showGroups } from "./explorer.js";
import { showFailure, showInterruption, showRecovered } from "./failure.js";
import { showMisses } from "./misses.js";
import { Plot } from "./plot.js";
import { showRouting, showRoutingError, showRoutingLine } from "./routing.js";
import { initSignIn, showSignIn } from "./signin.js";
import { flatten, initWorkers, showWorkers } from "./workers.js";

const pollMs = 2000;
const firstRateMs = 500; // rates need a second poll
const slowPollMs = 1000; // after this time, the page checks whether the node responds at all
const namesMs = 10000; // other pages need only the names in /workers and /members, which rarely change
// Each plot has the fields of an activity sample that it draws.
const plots = [
  [new Plot($("#plot-events"), ["events/s"], compact, "Collecting samples"), ["events_per_second"]],
  [new Plot($("#plot-lag"), ["p50", "p99"], duration, "No events at this node"), ["lag_p50_seconds", "lag_p99_seconds"]],
  [new Plot($("#plot-latency"), ["p50", "p99"], duration, "No queries at this node"), ["query_p50_seconds", "query_p99_seconds"]],
];
let previous; // the overview's last poll, for the workers' rates; undefined after a gap
let names = { time: -Infinity, ranks: [], members: [] };
let nodeName = "";
let pageChosen = location.href.includes("#");
let scrollPending = false; // the target of the URL's fragment will move when the tables fill
let delayMs = pollMs; // before the next poll
let wake = () => {}; // ends the wait for the next poll

const pages = { "#overview": refreshOverview, "#routing": refreshRouting, "#misses": refreshMisses, "#metrics": refreshMetrics };
const currentPage = () => (location.hash in pages ? location.hash : "#overview");

async function refresh() {
  const status = await request("status?activity=true");
  nodeName = status.node;
  showTitle();
  if ("waiting_seconds" in status) {
    previous = undefined;
    showSignIn(false);
    if (currentPage() === "#metrics") await refreshMetricsText();
    return showInterruption(`node ${status.node} is starting: ${status.waiting_for ?? status.reason}`);
  }
  // A standalone node with routers is usually the one inside a proxy, whose user came for the routing.
  if (!pageChosen && !status.cluster && status.routing?.routers?.length) location.replace("#routing");
  pageChosen = true;
  await pages[currentPage()](status);
  showStatus(status);
  showRecovered(status, names.members);
  if (scrollPending && previous) {
    scrollPending = false;
    scrollToSection();
  }
}

// refreshNames does not wait at a node that is not ready, which may be about to leave.
async function refreshNames(status) {
  previous = undefined;
  if (status.ready && performance.now() - names.time < namesMs) return;
  const [workers, members] = await Promise.all([request("workers"), request("members")]);
  names = { time: performance.now(), ranks: flatten(workers, [], 0), members };
}

async function refreshRouting(status) {
  await refreshNames(status);
  try {
    const [routing, misses] = await Promise.all([request("routing"), requestMisses()]);
    showRouting(routing, names.ranks, status, misses.models ?? []);
  } catch (error) {
    if (error instanceof Unreachable || error.status === 401) throw error;
    showRoutingError(error);
  }
}

// requestMisses turns a refusal into a response that says why there are no figures.
async function requestMisses() {
  try {
    return await request("misses");
  } catch (error) {
    if (error instanceof Unreachable || error.status === 401) throw error;
    return { unavailable: error.message };
  }
}

async function refreshMisses(status) {
  const [misses] = await Promise.all([requestMisses(), refreshNames(status)]);
  showMisses(misses);
}

async function refreshMetrics(status) {
  await Promise.all([refreshNames(status), refreshMetricsText()]);
}

// refreshMetricsText reads the text once per visit, so that it can be searched and selected. A link could not send the token.
async function refreshMetricsText() {
  $("#metrics pre").textContent ||= await requestText("metrics");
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
  showWorkers(ranks, ejected, status);
  showGroups(ranks);
  for (const [plot, fields] of plots) {
    const samples = (status.activity ?? []).map((s) => ({ time: -1000 * s.age_seconds, values: fields.map((name) => s[name]) }));
    plot.show(samples, 0, samples.at(-1)?.values);
  }
  if (!previous) delayMs = Math.min(delayMs, firstRateMs);
  previous = { time, ranks };
  names = { time, ranks, members };
}

function scrollToSection() {
  document.getElementById(location.hash.slice(1))?.scrollIntoView();
}

const navLinks = [...document.querySelectorAll("nav a")];
const currentLink = () => navLinks.find((link) => link.hash === location.hash) ?? navLinks[0];

function showTitle() {
  document.title = [currentLink().textContent, nodeName, "kvcluster"].filter(Boolean).join(" · ");
}

function showPage() {
  for (const page of Object.keys(pages)) $(page).hidden = page !== currentPage();
  for (const link of navLinks) link.ariaCurrent = link === currentLink() ? "page" : null;
  showTitle();
  $("#metrics pre").textContent = "";
  const toSection = location.hash.endsWith("-section");
  scrollPending = toSection && !previous;
  if (toSection) scrollToSection(); // the browser could not scroll to a section that was hidden
  else scrollTo(0, 0);
  pollSoon();
}

function pollSoon() {
  delayMs = 0;
  wake();
}

function fail(error) {
  previous = undefined;
  showFailure(error);
}

// watchedRefresh reports a frozen node long before the requests time out.
async function watchedRefresh() {
  let pending = true;
  async function watch() {
    if (!pending) return;
    await probe().catch((error) => {
      if (pending && error instanceof Unreachable) fail(error);
    });
    setTimeout(watch, slowPollMs);
  }
  setTimeout(watch, slowPollMs);
  await refresh().catch(fail);
  pending = false;
}

async function poll() {
  delayMs = pollMs;
  if (!document.hidden) await watchedRefresh();
  await new Promise((resolve) => {
    wake = resolve;
    setTimeout(resolve, delayMs);
  });
  poll();
}

keepDrafts();
initWorkers(selectWorker);
initSignIn(pollSoon);
addEventListener("hashchange", showPage);
addEventListener("visibilitychange", pollSoon);
for (const type of ["wheel", "touchmove"]) addEventListener(type, () => (scrollPending = false), { passive: true });
showPage();
poll();
