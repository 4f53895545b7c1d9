// The routing page's table of the requests that wait at the routers.
import { $, cell, el, milliseconds, whole } from "./dom.js";
import { Table } from "./table.js";
import { modelCell } from "./workers.js";

const queues = new Table($("#queues-section"), {
  column: "mean_ms",
  noun: "queue",
  emptyText: "none",
  searchText: (q) => [q.model, q.group, q.priority, q.id].join(" "),
  sortKey: (q, column) => q[column],
  render: (q) => el("tr", {},
    cell("", q.id),
    modelCell(q),
    cell("", q.priority),
    cell("number", whole(q.waiting)),
    cell("number", whole(q.in_flight)),
    cell("number", whole(q.requests)),
    cell("number", milliseconds(q.mean_ms)),
    cell("number", milliseconds(q.longest)),
    cell(`remarks ${q.saturated ? "warning" : "absent"}`, q.remark)),
});

function remark(q, saturated) {
  if (saturated) return "the model is saturated";
  return q.priority === "low" && q.longest > 0 ? "waits behind higher priorities" : "";
}

// showQueues takes a response of GET /routing. Routers and nodes before 1.3 report no queues.
export function showQueues({ queues: reported = [], saturated: models = [] }) {
  $("#queues-section").hidden = reported.length === 0;
  queues.show(reported.map((q, rank) => {
    const saturated = q.priority !== "low" && models.some((m) => m.model_name === q.model_name && m.routing_group === q.routing_group);
    const row = { ...q, id: q.tenant, rank, model: q.model_name, group: q.routing_group, longest: Math.max(q.longest_ms, q.oldest_ms), saturated };
    return { ...row, remark: remark(row, saturated) };
  }));
}
