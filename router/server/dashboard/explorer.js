// The prompt explorer. POST /explore reads the prompt's text, as it does for kvcluster query.
import { request } from "./api.js";
import { $, bar, cell, el, plural, update, whole } from "./dom.js";
import { failureText } from "./failure.js";
import { Table } from "./table.js";
import { doubtText, groupLabel } from "./workers.js";

const maxDoubted = 10;
const blockStates = { device: "on the device", lower: "in a lower tier", evicted: "evicted", absent: "not held" };
const form = $("#explorer");
const fields = form.elements;
const groupKey = ({ model, group }) => JSON.stringify({ model, group });
const parseGroupKey = (key) => JSON.parse(key || "{}");
let latestRequest = 0;
let promptTokens = 0;

const ranking = new Table($("#ranking-part"), {
  column: "longest_matched",
  noun: "worker",
  emptyText: "none",
  searchText: (r) => `${r.id} ${r.doubts}`,
  sortKey: (r, column) => r[column],
  render: (r) => el("tr", {},
    cell("", el("button", { className: "link", value: r.id }, r.id)),
    cell("", bar(r.longest_matched, promptTokens, whole(r.longest_matched))),
    cell("number", whole(r.gpu)),
    cell("number", whole(r.cpu)),
    cell("number", whole(r.disk)),
    cell("remarks warning", r.doubts)),
});

// showGroups keeps the chosen model when its last worker leaves, so that the choice never changes silently.
export function showGroups(ranks) {
  const selected = fields.group.value;
  const keys = new Set([...ranks.map(groupKey), selected].filter(Boolean));
  const options = [...keys].sort().map((value) => el("option", { value }, groupLabel(parseGroupKey(value))));
  update(fields.group, [el("option", { value: "" }, "automatic"), ...options]);
  fields.group.value = selected;
}

// selectWorker leaves the model on "automatic", or the next prompt would be searched only in this worker's model.
export function selectWorker(rank) {
  if (fields.group.value) fields.group.value = groupKey(rank);
  setWorker(rank.id, rank.rank);
  fields.prompt.focus();
  if (fields.prompt.value) form.requestSubmit();
}

function setWorker(id, rank) {
  fields.worker.value = id;
  fields.rank.value = rank;
}

fields.group.onchange = () => setWorker("", ""); // a worker belongs to one model

ranking.body.onclick = ({ target }) => {
  if (!target.matches("button")) return;
  setWorker(target.value, "");
  explore();
};

form.onsubmit = (event) => {
  event.preventDefault();
  ranking.page = 0;
  explore();
};

async function explore() {
  const id = ++latestRequest;
  const { model, group } = parseGroupKey(fields.group.value);
  $("#explorer-section").ariaBusy = true;
  const { found, error } = await request("explore", {
    prompt: fields.prompt.value,
    hashes: fields.kind.value === "hashes",
    model_name: model,
    routing_group: group,
    lora_name: fields.lora.value,
    cache_salt: fields.salt.value,
    explain: true,
    instance_id: fields.worker.value.trim(),
    dp_rank: fields.rank.value ? Number(fields.rank.value) : undefined,
  }).then((found) => ({ found }), (error) => ({ error }));
  if (id !== latestRequest) return;

  $("#explorer-section").ariaBusy = false;
  $("#explanation").replaceChildren(...(found ? summary(found) : [el("p", { className: "critical" }, failureText(error))]));
  const rows = found ? rankingRows(found.scores) : [];
  promptTokens = found?.tokens;
  ranking.show(rows);
  $("#ranking-part").hidden = rows.length === 0;
  // The explanation comes last, so that it stays in view if the window cannot hold both.
  for (const part of [$("#ranking-part"), $("#explanation")]) part.scrollIntoView({ block: "nearest" });
}

function rankingRows({ instances, doubts = [] }) {
  const doubted = doubts.map((d) => ({ ...d, instances: new Set(d.instances) }));
  return Object.entries(instances).map(([id, score]) => {
    const own = doubted.filter((d) => d.all || d.instances.has(id));
    return { ...score, id, rank: 0, doubts: own.map((d) => `may be ${doubtText(d)}`).join("; ") };
  });
}

function summary(found) {
  const held = Object.keys(found.scores.instances).length > 0;
  const parts = [searchedModels(found, held)];
  const warnings = new Set([found.scores, found.explanation ?? {}].flatMap(incomplete));
  if (found.ignored_fields) warnings.add(`A query ignores the fields ${found.ignored_fields.join(", ")}; check their spelling.`);
  parts.push(...[...warnings].map((text) => el("p", { className: "warning" }, text)));
  parts.push(...(found.notes ?? []).map((text) => el("p", {}, `Note: ${text}.`)));
  if (!held) {
    const advice = found.explanation || found.unexplained ? "" : " Enter a worker to see why.";
    parts.push(el("p", {}, `No worker holds the beginning of these ${whole(found.tokens)} tokens, or they are less than one block.${advice}`));
  }
  if (found.unexplained) parts.push(el("p", { className: "critical" }, found.unexplained.error));
  if (found.explanation) parts.push(...explanation(found.explanation, found.tokens));
  return parts;
}

function searchedModels({ model_name: model, routing_group: group, searched_groups: searched }, held) {
  const choice = held ? ` (the best of ${whole(searched)})` : ` (none of the ${whole(searched)} searched has a match)`;
  return el("p", {}, "Model ", el("strong", {}, model), ", routing group ", el("strong", {}, group), searched > 1 ? choice : "");
}

function incomplete(response) {
  const notes = [];
  if (response.partial) notes.push(`Partial response; unavailable or behind: ${(response.missing ?? []).join(", ")}`);
  if (response.stale) notes.push("Stale response; this node cannot confirm that its shard map is current, or it used a dump from --peers.");
  for (const d of response.doubts ?? []) {
    notes.push(d.text ? `The score of worker ${response.instance_id} may be ${doubtText(d)}: ${d.text}.` : `Scores may be ${doubtText(d)} for ${doubtedWorkers(d)}.`);
  }
  return notes;
}

function doubtedWorkers({ all, instances, omitted = 0 }) {
  if (all) return "all workers";
  if (instances.length === 0) return `${whole(omitted)} of the workers that are not listed`;
  const more = Math.max(0, instances.length - maxDoubted) + omitted;
  return instances.slice(0, maxDoubted).join(", ") + (more > 0 ? ` and ${whole(more)} more` : "");
}

function explanation(e, tokens) {
  const stops = e.stops.flatMap((stop) => [
    el("p", {}, `The ${stop.count === "device" ? "device" : "total"} score stops at block ${whole(stop.block)} (token ${whole(stop.block * e.block_size)}):`),
    el("ul", {}, ...stop.causes.map((c) => el("li", {}, el("strong", {}, c.reason), `: ${c.text}`))),
  ]);
  return [
    el("h3", {}, `Worker ${e.instance_id}, rank ${e.dp_rank}`),
    el("p", {}, `Of ${plural(tokens, "token")}: ${whole(e.gpu)} on the device, ${whole(e.cpu)} with host memory, ${whole(e.disk)} with all tiers.`),
    strip(e.path),
    el("div", { className: "legend" }, ...Object.entries(blockStates).map(([className, text]) => el("span", { className }, text))),
    ...(stops.length ? stops : [el("p", { className: "good" }, "The worker holds every complete block.")]),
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
