// The prompt explorer: /query ranks the workers, and /explain details one of them.
import { parse, request } from "./api.js";
import { $, bar, cell, el, plural, update, whole } from "./dom.js";
import { doubtText, groupLabel } from "./workers.js";

const rankingSize = 10;
const maxTriedGroups = 16;
const blockStates = { device: "on the device", lower: "in a lower tier", evicted: "evicted", absent: "not held" };
const form = $("#explorer");
const fields = form.elements;
const groupKey = ({ model, group }) => JSON.stringify([model, group]);
let latestRequest = 0;
let groupChosen = false;
fields.group.onchange = () => (groupChosen = true);

export function showGroups(ranks) {
  const selected = fields.group.value;
  const groups = new Map(ranks.map((r) => [groupKey(r), groupLabel(r)]));
  update(fields.group, [...groups.keys()].sort().map((value) => el("option", { value }, groups.get(value))));
  if (groups.has(selected)) fields.group.value = selected;
}

export function selectWorker(rank) {
  fields.group.value = groupKey(rank);
  groupChosen = true;
  fields.worker.value = rank.id;
  fields.rank.value = rank.rank;
  fields.prompt.focus();
  if (fields.prompt.value) form.requestSubmit();
}

form.onsubmit = async (event) => {
  event.preventDefault();
  const id = ++latestRequest;
  const result = await explain().catch((error) => [el("p", { className: "critical" }, error.message)]);
  if (id === latestRequest) $("#explanation").replaceChildren(...result);
};

// readQuery builds a /query body. The fields of a pasted body override the form.
function readQuery() {
  const text = fields.prompt.value.trim();
  const pasted = text.startsWith("{") ? parse(text) : { token_ids: readTokens(text) };
  if (!Array.isArray(pasted.token_ids)) throw new Error("The body has no token_ids array.");
  const name = pasted.model_name ?? pasted.model ?? pasted.modelname;
  if (name === undefined && !fields.group.value) throw new Error("No worker is registered.");
  const [model, group] = name === undefined ? JSON.parse(fields.group.value) : [name, "default"];
  return {
    model_name: model, routing_group: pasted.routing_group ?? pasted.tenant_id ?? group, token_ids: pasted.token_ids,
    lora_name: pasted.lora_name ?? (fields.lora.value || undefined), cache_salt: pasted.cache_salt ?? (fields.salt.value || undefined),
  };
}

function readTokens(text) {
  return text.replace(/^\[\s*|[\s,]*\]?$/g, "").split(/\s*,\s*|\s+/).map((word, i) => {
    if (!/^\d+(\.0+)?$/.test(word)) throw new Error(`Token ${i + 1} is "${word.slice(0, 40)}": expected a token ID. Tokenize the prompt first.`);
    return Number(word);
  });
}

// scoreAnyModel moves the selection to the first model that matches, unless the user has chosen one.
async function scoreAnyModel() {
  const query = readQuery();
  const scores = await request("query", query);
  const matches = ({ instances }) => Object.keys(instances).length > 0;
  const others = groupChosen || matches(scores) || fields.prompt.value.trim().startsWith("{") ? [] : [...fields.group.options];
  for (const { value } of others.slice(0, maxTriedGroups)) {
    const [model, group] = JSON.parse(value);
    const other = { ...query, model_name: model, routing_group: group };
    const found = await request("query", other);
    if (matches(found)) {
      fields.group.value = value;
      return [other, found];
    }
  }
  return [query, scores];
}

async function explain() {
  const [query, scores] = await scoreAnyModel();
  const ranking = Object.entries(scores.instances).sort(([, a], [, b]) => b.longest_matched - a.longest_matched);
  const worker = fields.worker.value.trim() || ranking[0]?.[0];
  const summary = [...incomplete(scores), ...rankingTable(ranking, query.token_ids.length)];
  if (worker === undefined) return [...summary, el("p", {}, "Enter a worker to see why.")];

  const bestRank = Object.entries(scores.instances[worker]?.dp ?? {}).sort(([, a], [, b]) => b - a)[0]?.[0];
  const rank = fields.rank.value || bestRank;
  const details = await request("explain", { ...query, instance_id: worker, dp_rank: rank && Number(rank) });
  return [...explanation(details), ...summary];
}

function incomplete(response) {
  const notes = [];
  if (response.partial) notes.push(`Partial response; unavailable or behind: ${response.missing.join(", ")}`);
  if (response.stale) notes.push("Stale response; this node cannot confirm that its shard map is current.");
  for (const d of response.doubts ?? []) {
    notes.push(d.text ? `This score may be ${doubtText(d)}: ${d.text}.` : `Scores may be ${doubtText(d)} for ${doubtedWorkers(d)}.`);
  }
  return notes.map((text) => el("p", { className: "warning" }, text));
}

function doubtedWorkers({ all, instances }) {
  if (all) return "all workers";
  const more = instances.length - rankingSize;
  return instances.slice(0, rankingSize).join(", ") + (more > 0 ? ` and ${whole(more)} more` : "");
}

function rankingTable(ranking, tokens) {
  if (ranking.length === 0) return [el("p", {}, "No worker holds the first block of this prompt.")];
  const rows = ranking.slice(0, rankingSize).map(([id, score]) => el("tr", {},
    cell("", el("button", { className: "link", onclick: () => explainWorker(id) }, id)),
    cell("", bar(score.longest_matched, tokens, whole(score.longest_matched)))));
  return [
    el("h3", {}, "Best matches ", el("span", { className: "muted" }, `leading tokens held; ${plural(ranking.length, "worker")} matched`)),
    el("table", { id: "ranking" }, el("tbody", {}, ...rows)),
  ];
}

function explainWorker(id) {
  fields.worker.value = id;
  fields.rank.value = "";
  form.requestSubmit();
}

function explanation(e) {
  const stops = e.stops.flatMap((stop) => [
    el("p", {}, `The ${stop.count === "device" ? "device" : "total"} score stops at block ${whole(stop.block)} (token ${whole(stop.block * e.block_size)}):`),
    el("ul", {}, ...stop.causes.map((c) => el("li", {}, el("strong", {}, c.reason), `: ${c.text}`))),
  ]);
  return [
    el("h3", {}, `Worker ${e.instance_id}, rank ${e.dp_rank}`),
    el("p", {}, `Of ${plural(e.tokens ?? 0, "token")}: ${whole(e.gpu)} on the device, ${whole(e.cpu)} with host memory, ${whole(e.disk)} with all tiers.`),
    strip(e.path),
    el("div", { className: "legend" }, ...Object.entries(blockStates).map(([className, text]) => el("span", { className }, text))),
    ...(stops.length ? stops : [el("p", { className: "good" }, "The worker holds every complete block.")]),
    ...incomplete(e),
  ];
}

// strip draws the prompt from left to right, with one segment per run of blocks in the same state.
function strip(path) {
  const runs = [];
  for (const { block, tiers, evicted } of path) {
    const state = tiers.includes("device") ? "device" : tiers.length ? "lower" : evicted ? "evicted" : "absent";
    if (runs.at(-1)?.state === state) runs.at(-1).last = block;
    else runs.push({ state, first: block, last: block });
  }
  const node = el("div", { className: "strip" });
  for (const { state, first, last } of runs) {
    const segment = el("div", { className: state, title: `blocks ${first}–${last}: ${blockStates[state]}` });
    segment.style.flexGrow = last - first + 1;
    node.append(segment);
  }
  return node;
}
