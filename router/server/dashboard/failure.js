// What the page says when it has no current data: the cause, the remedy and the other members.
import { Refusal, Unreachable } from "./api.js";
import { showProblems, showUnknownTotals } from "./cluster.js";
import { $, el } from "./dom.js";
import { showSignIn } from "./signin.js";

const isVoter = (member) => member.role === "leader" || member.role === "voter";
const isLoopback = (host) => /^(localhost|127(\.\d+){3}|\[::1\])$/.test(host);
let last; // the node's name and scheme, the members and the time of the last successful poll

export function showRecovered(status, members) {
  last = { name: status.node, scheme: status.tls ? "https" : "http", members: status.cluster ? members : [], time: new Date() };
  showSignIn(false);
  $("main").classList.remove("outdated");
}

// showInterruption dims the last data, so that it is not mistaken for current.
export function showInterruption(text, severity = "critical") {
  const age = last ? [{ severity: "muted", text: `the data below is from ${last.time.toLocaleTimeString()}` }] : [];
  const links = otherMembers().flatMap(memberLink);
  const actions = links.length > 0 ? [el("p", { id: "other-members" }, "Open another member:", ...links)] : [];
  showProblems([{ severity, text, actions }, ...age]);
  showUnknownTotals();
  $("main").classList.add("outdated");
}

export function showFailure(error) {
  showSignIn(error.status === 401);
  if (!(error instanceof Unreachable)) showInterruption(failureText(error));
  else if (wasLeaving()) showInterruption(`node ${last.name} was leaving the cluster, and has stopped`, "warning");
  else showInterruption(`${failureText(error)}; retrying. ${remedy()}`);
}

// wasLeaving is also true for a node that still responded after its removal.
const wasLeaving = () => last?.members.length > 0 && !last.members.some((m) => m.name === last.name && m.phase !== "leaving");

// failureText describes an error of any request.
export function failureText(error) {
  if (error instanceof Unreachable) return `cannot reach ${last ? `node ${last.name}` : "this node"}: ${error.message}`;
  if (error instanceof Refusal && error.status === 401) {
    return error.sentToken ? "That token was refused. Enter one that comes from this cluster's key or token files." : "this node requires a valid token; enter one below";
  }
  return error.message;
}

const otherMembers = () => last?.members.filter((m) => m.alive && m.name !== last.name) ?? [];

// remedy offers a removal only if the other voters have the quorum that it needs. A hidden tab does not poll, so it
// can miss a whole leave.
function remedy() {
  const others = otherMembers();
  const hasQuorum = 2 * others.filter(isVoter).length > (last?.members.filter(isVoter).length ?? 0);
  const removal = hasQuorum ? `, or run kvcluster remove ${last.name} at another member` : "";
  const condition = others.length > 0 ? "Unless it has left the cluster" : "If it has stopped or hangs";
  return `${condition}, restart it${removal}.`;
}

// memberLink uses the node's own scheme, because members state only a host and a port. The page's scheme may be that of
// a reverse proxy. On another machine, a loopback address would lead to the browser's own.
function memberLink({ name, http }) {
  const href = `${last.scheme}://${http}/ui${location.hash}`;
  if (!http || !URL.canParse(href)) return [];
  const link = el("a", { href }, name);
  return isLoopback(link.hostname) && !isLoopback(location.hostname) ? [] : [link];
}
