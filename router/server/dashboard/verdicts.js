// Turns GET /routing into the routing page's answers. It does not touch the DOM.
// An answer has a tone (good, warning, critical or muted), a headline and explaining sentences.
import { milliseconds, percent, plural, sum, whole } from "./dom.js";

// Rates and medians of fewer requests are mostly noise.
const minRequests = 10;
const namedEngines = 3;

const outReasons = {
  loading: "is not ready yet",
  unreachable: "accepts no connections",
  probe: "fails its health probe",
  errors: "returns server errors",
  stalled: "generates no tokens",
  refusing: "refuses requests with 429 or 503",
  stream: "its KV event publisher is unreachable",
  draining: "drained on purpose",
  "prefill-only": "runs only prefill",
  "decode-only": "runs only decode",
};
const howToReport = "They need --enable-prompt-tokens-details (vLLM) or --enable-cache-report (SGLang), and streams need include_usage.";
const noTraffic = { requests: 0, errors: 0, in_flight: 0 };

export const predictedRate = (t) => (t.prompt_tokens ? t.predicted_cached_tokens / t.prompt_tokens : undefined);
export const reportedRate = (t) => (t.reported_prompt_tokens ? t.reported_cached_tokens / t.reported_prompt_tokens : undefined);
export const rankKey = (group, id, rank) => JSON.stringify([group, id, Number(rank)]);
export const outText = (e) => [outReasons[e.out] ?? e.out, e.out_detail].filter(Boolean).join(": ");
const engineName = (r) => (r.multiRank || r.rank ? `${r.id} rank ${r.rank}` : r.id);
const lowerMedian = (values) => values.toSorted((a, b) => a - b)[(values.length - 1) >> 1];
const answer = (tone, headline, ...details) => ({ tone, headline, details: details.filter(Boolean) });

// hitRate prefers the engines' own figure, unless few responses carry one and there is a prediction.
export function hitRate(t) {
  const reported = t.reported_prompt_tokens > 0 && (2 * t.reported_prompt_tokens >= t.prompt_tokens || !t.predicted_cached_tokens);
  return { reported, rate: reported ? reportedRate(t) : predictedRate(t) };
}

// engineRows returns a row per rank. The registered ranks add the models, and the idle ranks that /routing omits.
export function engineRows(routing, registered) {
  const groups = new Set(routing.routers.filter((r) => !r.vanished).map((r) => r.routing_group));
  const rows = new Map();
  for (const { id, rank, group, model, multiRank, routable } of registered) {
    if (routable && groups.has(group)) rows.set(rankKey(group, id, rank), { id, rank: Number(rank), group, model, multiRank, ...noTraffic });
  }
  // An unindexed engine is not registered in its group. It is taken to serve its group's model, if there is only one.
  const models = new Map();
  for (const { group, model } of rows.values()) models.set(group, (models.get(group) ?? model) === model ? model : "");
  for (const e of routing.engines) {
    const key = rankKey(e.routing_group, e.instance_id, e.rank);
    rows.set(key, { id: e.instance_id, group: e.routing_group, model: models.get(e.routing_group) ?? "", ...rows.get(key), ...e });
  }
  for (const pool of pools([...rows.values()])) {
    const typical = typicalFirstToken(pool);
    for (const row of pool) Object.assign(row, condition(row, typical, routing.routers));
  }
  return [...rows.values()];
}

// pools groups the ranks that can serve the same requests, busiest pool first. Only those are comparable.
export function pools(rows) {
  const requests = (pool) => sum(pool.map((r) => r.requests));
  return [...Map.groupBy(rows, (r) => JSON.stringify([r.group, r.model])).values()].sort((a, b) => requests(b) - requests(a));
}

const firstToken = (r) => (r.requests >= minRequests ? r.first_token_p50_ms : undefined);
const typicalFirstToken = (rows) => lowerMedian(rows.map(firstToken).filter(Boolean));

// condition returns a rank's state and its cause. A severity above 0 means that the rank is sick.
function condition(r, typicalMs, routers) {
  if (r.out === "draining") return { state: "draining", tone: "absent", severity: 0, why: outText(r) };
  if (r.out === "loading") return { state: "loading", tone: "warning", severity: 0.5, why: outText(r) };
  if (r.out) {
    const reporting = routers.filter((router) => !router.vanished && router.routing_group === r.group).length;
    const where = r.out_at_routers < reporting ? ` (at ${r.out_at_routers} of ${reporting} routers)` : "";
    return { state: "out", tone: "critical", severity: 3, why: outText(r) + where };
  }
  if (r.errors >= 5 && r.errors >= 0.2 * r.requests) {
    return { state: "failing", tone: "warning", severity: 2, why: `${whole(r.errors)} of ${plural(r.requests, "request")} failed` };
  }
  if (firstToken(r) > 3 * typicalMs + 250) {
    return { state: "slow", tone: "warning", severity: 1, why: `first token after ${milliseconds(firstToken(r))}; ${milliseconds(typicalMs)} is typical` };
  }
  const well = { severity: 0, why: r.unindexed ? ["no cache scores; routed by conversation and load", r.unindexed_reason].filter(Boolean).join(": ") : "" };
  return r.requests || r.in_flight ? { state: "serving", tone: "good", ...well } : { state: "idle", tone: "absent", ...well };
}

// avoidableMisses returns the tokens that larger caches, stable prefixes and better routing could have hit.
export const avoidableMisses = (m) => m.prompt_tokens * (m.outcomes.evicted + m.outcomes.changed_prefix + m.other_worker);

// worstFirst orders the models of GET /misses as kvcluster misses does.
export const worstFirst = (models) => models.toSorted((a, b) => Boolean(b.collapsed) - Boolean(a.collapsed) || avoidableMisses(b) - avoidableMisses(a));

// collapseAnswer names a model whose hits have collapsed, which the total of all models can hide.
// A model whose misses have risen may still hit most of its tokens.
function collapseAnswer(misses) {
  const [worst, ...others] = worstFirst(misses.filter((m) => m.collapsed));
  if (!worst) return undefined;
  const headline = worst.miss_rise
    ? `Less for ${worst.model_name}: ${worst.miss_rise.toFixed(1)} times its usual misses`
    : `Not for ${worst.model_name}: ${percent(worst.hit_rate)} hit rate`;
  const more = others.length > 0 && `The page Misses has ${plural(others.length, "more such model")}.`;
  return answer("warning", headline, worst.advice, more);
}

// mainCause gives the measured cause of the model with the most missed tokens.
function mainCause(misses) {
  const missed = (m) => m.prompt_tokens * (1 - m.hit_rate);
  const [worst] = misses.toSorted((a, b) => missed(b) - missed(a));
  return worst && `${worst.model_name}: ${worst.advice}`;
}

export function cacheAnswer(total, misses) {
  const { rate, reported } = hitRate(total);
  if (rate === undefined) return answer("muted", "No traffic", "No prompt has been served recently.");
  const [predicted, actual] = [predictedRate(total), reportedRate(total)];
  if (actual === undefined && predicted === 0) {
    return answer("muted", "Cannot tell", "The index predicts no hits, which is normal without KV events, and engines report no cached tokens.", howToReport);
  }
  const coverage = total.reported_prompt_tokens / total.prompt_tokens;
  const paired = (total.reported_predicted_tokens ?? 0) / total.reported_prompt_tokens; // the prediction for the requests that engines report
  const best = total.best_cached_tokens >= total.predicted_cached_tokens ? ` The best ranks held ${percent(total.best_cached_tokens / total.prompt_tokens)} of all.` : "";
  const figure = `${percent(rate)} ${reported ? "hit rate" : "predicted"}`;
  const source = actual === undefined
    ? `This is the index's prediction; engines report no cached tokens. ${howToReport}${best}`
    : `Engines found ${percent(actual)} of prompt tokens in their caches${coverage < 0.9 ? `, in the ${percent(coverage)} of traffic for which they report it` : ""}. `
      + `The index predicted ${percent(paired)}.${best}`;
  if (total.requests < minRequests) return answer("muted", `${figure} so far`, `Only ${plural(total.requests, "request")}.`, source);
  if (total.requests * coverage >= minRequests && paired - actual > 0.2) {
    return answer("warning", `Less than predicted: ${percent(actual)}`, source, "Look for stream warnings under Workers.");
  }
  const collapse = collapseAnswer(misses);
  if (collapse) return collapse;
  if (rate >= 0.2) return answer("good", `Yes: ${figure}`, source);
  if (rate >= 0.05) return answer("muted", `A little: ${figure}`, source, mainCause(misses));
  return answer("warning", `Hardly: ${figure}`, source, mainCause(misses));
}

// matchAnswer judges GET /status, for clients that report nothing about their engines.
export function matchAnswer({ matches, problems, deployments }, misses) {
  if (!matches) return answer("muted", "No queries", "No client has asked for the scores of a whole block recently.");
  const share = matches.matched_blocks / matches.queried_blocks;
  const figure = `${percent(share)} matched`;
  const source = `The best worker held ${whole(matches.matched_blocks)} of ${plural(matches.queried_blocks, "queried block")}.`;
  const collapse = collapseAnswer(misses);
  if (collapse) return collapse;
  if (problems.some((p) => p.kind === "no_matches")) return answer("warning", "No: nothing matches", source, "The prompt explorer shows why a prompt has no score.");
  if (deployments?.some((d) => d.failure)) return answer("muted", `${figure}, but requests fail`, source, "Requests that reach no indexer are not counted.");
  if (matches.queries < minRequests) return answer("muted", `${figure} so far`, source);
  if (share >= 0.2) return answer("good", `Yes: ${figure}`, source, "The router may still choose a less busy worker.");
  return answer("muted", `${share >= 0.05 ? "A little" : "Hardly"}: ${figure}`, source, mainCause(misses));
}

// loadAnswer judges each pool, and returns the most notable answer with its pool and mean.
export function loadAnswer(rows) {
  const answers = pools(rows).map(poolLoad);
  const notable = answers.find((a) => a.tone === "warning") ?? answers.find((a) => a.uneven) ?? answers[0];
  return notable ?? { ...answer("muted", "No traffic", "The routers have no engines."), pool: [], mean: 0 };
}

function poolLoad(pool) {
  const serving = pool.filter((r) => !r.out).sort((a, b) => b.requests - a.requests);
  const n = serving.length;
  const mean = n && sum(serving.map((r) => r.requests)) / n;
  const result = (...words) => ({ ...answer(...words), pool, mean });
  if (mean === 0) return result("muted", "No traffic", "No engine in service has finished a request recently.");
  if (n === 1) return result("muted", "Only one engine", `${engineName(serving[0])} is the only rank in service for its model.`);

  // The busiest of n equal ranks exceeds the mean by about sqrt(2 ln n) standard deviations by chance alone.
  const chance = (Math.sqrt(2 * Math.log(n)) + 2) * Math.sqrt(mean * (1 - 1 / n));
  const limit = Math.max(1.5 * mean, mean + chance, 3 * minRequests);
  const busy = serving.filter((r) => r.requests > limit);
  const [fewest, most] = [serving.at(-1).requests, serving[0].requests];
  const range = `${plural(n, "rank")} served ${fewest < most ? `${whole(fewest)} to ` : ""}${plural(most, "request")} each.`;
  const share = (r) => `${(r.requests / mean).toFixed(1)} times the mean`;
  if (busy.length === 0) {
    if (mean < 2 * minRequests) return result("muted", "Too little traffic to tell", range);
    return result("good", "Yes", range, `The busiest was ${percent(serving[0].requests / mean - 1)} above the mean.`);
  }

  // Routers favor fast engines and cached prompts, so a large share is a fault only if it delays requests.
  const othersMs = typicalFirstToken(serving.slice(busy.length));
  const overloaded = busy.find((r) => firstToken(r) > 2 * othersMs + 50);
  if (overloaded) {
    return result("warning", "No: a busy engine is slower",
      `${engineName(overloaded)} took ${share(overloaded)}, and its first token takes ${milliseconds(firstToken(overloaded))} against ${milliseconds(othersMs)} elsewhere.`);
  }
  return {
    ...result("muted", othersMs && firstToken(busy[0]) ? "Uneven, but not slower" : "Uneven",
      `${engineName(busy[0])} took ${share(busy[0])}.`, "Routers give more to faster engines and to those that hold a prompt."),
    uneven: true,
  };
}

// healthAnswer also returns the sickest engines, each with a name and a cause.
export function healthAnswer(rows) {
  if (rows.length === 0) return answer("warning", "No engines", "Register one with kvcluster register http://ENGINE:PORT.");
  const sick = rows.filter((r) => r.severity > 0).sort((a, b) => b.severity - a.severity);
  const count = (state) => rows.filter((r) => r.state === state).length;
  if (sick.length === 0) {
    const draining = count("draining");
    return answer(draining < rows.length ? "good" : "warning", draining < rows.length ? "None" : "All are draining",
      `${whole(rows.length - draining)} of ${plural(rows.length, "rank")} in service${draining ? `, ${whole(draining)} draining` : ""}.`);
  }
  const counts = ["out", "failing", "slow", "loading"].filter(count).map((state) => `${whole(count(state))} ${state}`);
  const headline = counts.length === 1 ? `${whole(sick.length)} of ${whole(rows.length)} ${sick[0].state}` : counts.join(", ");
  return {
    ...answer(sick[0].tone, headline, sick.length > namedEngines && `${whole(sick.length - namedEngines)} more are in the table below.`),
    engines: sick.slice(0, namedEngines).map((r) => ({ name: engineName(r), why: r.why })),
  };
}
