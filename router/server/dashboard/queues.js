// The routing page's table of the requests that wait at the routers.
import { $, cell, el, milliseconds, whole } from "./dom.js";
import { Table } from "./table.js";
import { modelCell } from "./workers.js";

const priorities = ["high", "normal", "low"];
const modelKey = (q) => JSON.stringify([q.routing_group, q.model_name]);

const queues = new Table($("#queues-section"), {
  column: "mean_ms",
  noun: "queue",
  emptyText: "none",
  searchText: (q) => [q.model, q.group, q.priority, q.id].join(" "),
  sortKey: (q, column) => (column === "priority" ? priorities.indexOf(q.priority) : q[column]),
  render: (q) => el("tr", {},
    cell("", q.id),
    modelCell(q),
    cell("state", q.priority),
    cell("number", whole(q.waiting)),
    cell("number", whole(q.in_flight)),
    cell("number", whole(q.requests)),
    cell("number", milliseconds(q.mean_ms)),
    cell("number", milliseconds(q.longest)),
    cell(`remarks ${q.saturated ? "warning" : "absent"}`, q.remark)),
});

// showQueues takes a response of GET /routing. Routers and nodes before 1.3 report no queues.
export function showQueues({ queues: reported = [], saturated: models = [] }) {
  $("#queues-section").hidden = reported.length === 0;
  const saturatedModels = new Set(models.map(modelKey));
  const contestedModels = new Set(reported.filter((q) => q.priority !== "low").map(modelKey));
  queues.show(reported.map((q, rank) => {
    const longest = Math.max(q.longest_ms, q.oldest_ms);
    const saturated = q.priority !== "low" && saturatedModels.has(modelKey(q));
    const yields = q.priority === "low" && longest > 0 && contestedModels.has(modelKey(q));
    const remark = saturated ? "the model is saturated" : yields ? "waits behind higher priorities" : "";
    return { ...q, id: q.tenant, rank, model: q.model_name, group: q.routing_group, longest, saturated, remark };
  }));
}
