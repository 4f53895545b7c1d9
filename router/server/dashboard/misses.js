// The page that says why each model's prompts miss the caches, from GET /misses.
import { $, bar, compact, duration, el, percent, update, updateText, whole } from "./dom.js";
import { hasTerm, searchTerms } from "./search.js";
import { avoidableMisses, worstFirst } from "./verdicts.js";
import { groupLabel } from "./workers.js";

const maxModels = 10;
const minIdleSeconds = 15; // above the time that a node's figures take to reach the measuring node
const minRange = 0.01; // the least doubt that turns the hit rate into a range, as in kvcluster misses
const outcomes = {
  device: "held in a worker's GPU memory",
  host: "held in a worker's CPU memory",
  disk: "held on a worker's disk",
  pool: "held in a cache that workers share",
  evicted: "held earlier, but no longer",
  changed_prefix: "sent before, but after other tokens",
  new: "not sent before, or only within the last 10 s",
  unknown: "not scored, never stored, or too little history",
};
const order = "Models whose hit rate has collapsed come first. The others are sorted by their avoidable misses: "
  + "tokens that were evicted, followed a changed prefix, or were held only by another worker. New tokens miss in any cache.";
const noFigures = "No figures yet. They appear about 5 s after a router's first query. The prompt explorer does not count.";

const search = $("#misses input");
const share = (value) => (value > 0 && value < 0.005 ? "<1%" : percent(value));
const age = (seconds) => (seconds < 1 ? "<1 s" : duration(Math.round(seconds)));
const label = (m) => groupLabel({ model: m.model_name, group: m.routing_group });
let latest = { models: [] };

export function showMisses(response) {
  latest = response;
  draw();
}

function draw() {
  const all = latest.models ?? [];
  const terms = searchTerms(search);
  const found = worstFirst(all.filter((m) => terms.every((term) => hasTerm(label(m), term))));
  search.hidden = all.length <= 1 && terms.length === 0;
  updateText($("#misses-note"), note(all.length, found.length));
  update($("#miss-models"), found.slice(0, maxModels).map(modelSection));
}

function note(all, found) {
  if (latest.unavailable) return `The cluster cannot measure misses: ${latest.unavailable}`;
  if (all === 0) return noFigures;
  if (found === 0) return "No model with recent queries has that name.";
  return [
    "The hit rate is the share of prompt tokens that the chosen worker held, or that its engine reported as cached.",
    found > 1 && order,
    found > maxModels && `These are the first ${maxModels} of ${whole(found)}; search for the others.`,
  ].filter(Boolean).join(" ");
}

function modelSection(m) {
  const upTo = m.maybe_held >= minRange ? ` to ${share(m.hit_rate + m.maybe_held)}` : "";
  const rate = el("span", { className: m.collapsed ? "warning" : "" }, `${share(m.hit_rate)}${upTo} hit rate${m.collapsed ? ", collapsed" : ""}`);
  return el("section", {},
    el("h2", { className: "toolbar" }, el("span", {}, label(m)), rate),
    el("p", { className: "warning" }, collapseText(m)),
    el("p", { className: "advice" }, m.advice),
    el("div", { className: "halves" }, outcomePart(m), m.queries > 0 ? curvePart(m) : ""),
    el("p", { className: "muted" }, windowText(m)));
}

function collapseText(m) {
  if (m.miss_rise) return `Collapsed: this model misses ${m.miss_rise.toFixed(1)} times as much as it usually does.`;
  return m.collapsed ? "Collapsed: the causes below have taken most of this model's possible hits." : "";
}

function outcomePart(m) {
  const present = Object.keys(outcomes).filter((name) => m.outcomes[name] > 0);
  const text = (name) => `${name.replace("_", " ")} ${share(m.outcomes[name])}`;
  const segments = present.map((name) => {
    const segment = el("div", { className: `outcome-${name}`, title: text(name) });
    segment.style.flexGrow = m.outcomes[name];
    return segment;
  });
  const meaning = (name) => el("div", {}, el("span", { className: `outcome-${name}` }, text(name)), `: ${outcomes[name]}`);
  return el("div", {},
    el("h3", {}, "Prompt tokens", el("span", { className: "muted" }, " by what the best worker had of them")),
    el("div", { className: "strip", ariaHidden: "true" }, ...segments),
    el("div", { className: "legend" }, ...present.map(meaning)),
    ...findings(m).map((finding) => el("p", {}, finding)));
}

function findings(m) {
  const { evicted_after: ages, diverges_at_token: position } = m;
  return [
    ages && `Evicted tokens were last used ${age(ages.p50_seconds)} earlier (median), and 90% within ${age(ages.p90_seconds)}.`,
    position !== undefined && `Changed prompts diverge within tokens ${whole(position + 1)} to ${whole(position + m.block_size)} (median).`,
    m.maybe_changed > 0 && `Up to ${share(m.outcomes.changed_prefix + m.maybe_changed)} are changed, because hashes do not show text that has moved.`,
    m.other_worker > 0 && `${share(m.other_worker)} were held only by another worker${m.other_worker_estimated ? " (estimated)" : ""}.`,
    m.unscored > 0 && `${share(m.unscored)} were routed without scores.`,
    m.maybe_held >= minRange && `The hit rate is a range, because engines may have hit ${share(m.maybe_held)} of the tokens without the index seeing it.`,
  ].filter(Boolean);
}

function curvePart(m) {
  const points = (m.curve ?? []).map((p) => [p.capacity === 1 ? "now" : `${p.capacity}×`, p.hit_rate]);
  points.push(["unlimited", m.unlimited_hit_rate]);
  return el("div", {},
    el("h3", {}, "What more cache could hit", el("span", { className: "muted" }, ` the workers hold ${compact(m.cached_tokens)} tokens now`)),
    el("div", { className: "curve" }, ...points.flatMap(([capacity, rate]) => [el("span", {}, capacity), bar(rate, 1, share(rate))])),
    m.maybe_held >= minRange ? el("p", {}, `Each may be up to ${Math.round(100 * m.maybe_held)} points higher, like the hit rate.`) : "",
    el("p", { className: "muted" }, "These are estimates of the best case, in which all workers share one cache. The hit rate above is what was measured."));
}

function windowText(m) {
  return [
    `Last ${age(m.window_seconds)}: ${compact(m.queries)} queries, ${compact(m.prompt_tokens)} tokens`,
    avoidableMisses(m) > 0 && `${compact(avoidableMisses(m))} avoidable misses`,
    m.queries > 0 && `the shares of misses come from samples, and may be off by ${Math.max(0.1, 100 * m.error).toFixed(1)} percentage points`,
    m.idle_seconds >= minIdleSeconds && `no query for ${age(m.idle_seconds)}`,
    m.restarted && `the history began only ${age(m.history_seconds)} ago`,
    m.sequence_hashes && "queries have sequence hashes, so changed prefixes count as new",
  ].filter(Boolean).join(" · ");
}

search.addEventListener("input", draw);
