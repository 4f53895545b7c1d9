// What the page says when it has no current data: the cause, the remedy and the other members.
import { Refusal, Unreachable } from "./api.js";
import { showProblems, showUnknownTotals } from "./cluster.js";
import { $, el, update } from "./dom.js";
import { showSignIn } from "./signin.js";

const isVoter = (member) => member.role === "leader" || member.role === "voter";
let last; // the node's name, the members and the time of the last successful poll

export function showRecovered(status, members) {
  last = { name: status.node, members: status.cluster ? members : [], time: new Date() };
  showSignIn(false);
  $("main").classList.remove("outdated");
  $("#other-members").hidden = true;
}

// showInterruption dims the last data, so that it is not mistaken for current.
export function showInterruption(text) {
  const age = last ? [{ severity: "muted", text: `the data below is from ${last.time.toLocaleTimeString()}` }] : [];
  showProblems([{ severity: "critical", text }, ...age]);
  showUnknownTotals();
  $("main").classList.add("outdated");
  const links = otherMembers().flatMap(memberLink);
  update($("#other-members"), [el("span", {}, "Open another member:"), ...links]);
  $("#other-members").hidden = links.length === 0;
}

export function showFailure(error) {
  showSignIn(error.status === 401);
  showInterruption(error instanceof Unreachable ? `${failureText(error)}; retrying. ${remedy()}` : failureText(error));
}

// failureText describes an error of any request.
export function failureText(error) {
  if (error instanceof Unreachable) return `cannot reach ${last ? `node ${last.name}` : "this node"}: ${error.message}`;
  if (error instanceof Refusal && error.status === 401) {
    return error.sentToken ? "That token was refused. Enter one that comes from this cluster's key or token files." : "this node requires a valid token; enter one below";
  }
  return error.message;
}

const otherMembers = () => last?.members.filter((m) => m.alive && m.name !== last.name) ?? [];

// remedy offers a removal only if the other voters have the quorum that it needs.
function remedy() {
  const others = otherMembers();
  const hasQuorum = 2 * others.filter(isVoter).length > (last?.members.filter(isVoter).length ?? 0);
  const removal = hasQuorum ? `, or run kvcluster remove ${last.name} at another member` : "";
  return `If it has stopped or hangs, restart it${removal}.`;
}

// memberLink uses this page's scheme, because members state only a host and a port.
function memberLink({ name, http }) {
  const href = `${location.protocol}//${http}/ui${location.hash}`;
  return http && URL.canParse(href) ? [el("a", { href }, name)] : [];
}
