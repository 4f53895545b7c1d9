// Requests to the node that served the page.
import { authorization } from "./signin.js";

const timeoutMs = 10000;
const probeTimeoutMs = 2000;
const gatewayStatuses = [502, 503, 504];

// nodeUrl is the value of --server for this node, with the path prefix of a reverse proxy.
export const nodeUrl = new URL(".", location.href).href.replace(/\/$/, "");

// Unreachable means that no response came from the node.
export class Unreachable extends Error {}

// Refusal is a response with an error status. Its message is the node's.
export class Refusal extends Error {
  constructor(message, status, sentToken) {
    super(message);
    Object.assign(this, { status, sentToken });
  }
}

// requestText sends a GET, or a POST if there is a body, and returns the response's text.
export async function requestText(route, body, timeout = timeoutMs) {
  const post = body && { method: "POST", body: JSON.stringify(body) };
  const headers = { ...authorization(), ...(body && { "Content-Type": "application/json" }) };
  let response, text;
  try {
    response = await fetch(route, { ...post, headers, cache: "no-store", signal: AbortSignal.timeout(timeout) });
    text = await response.text();
  } catch (error) {
    const timedOut = error.name === "TimeoutError" || error.name === "AbortError";
    throw new Unreachable(timedOut ? "it does not respond" : "the connection failed");
  }
  if (response.ok) return text;
  const fromNode = nodeError(response, text);
  if (!fromNode && gatewayStatuses.includes(response.status)) throw new Unreachable(`a gateway responds with HTTP ${response.status}`);
  throw new Refusal(fromNode || `HTTP ${response.status} for ${pathOf(route)}`, response.status, "Authorization" in headers);
}

// request is requestText for a JSON response.
export async function request(route, body) {
  const text = await requestText(route, body);
  try {
    return parse(text);
  } catch {
    throw new Error(`the response to ${pathOf(route)} is not JSON; reload the page, and check any proxy in front of the node`);
  }
}

// probe fails with Unreachable if the node is frozen. A node that is only slow at a survey of the cluster passes it.
export const probe = () => requestText("health", undefined, probeTimeoutMs);

const pathOf = (route) => `/${route.split("?")[0]}`;

// parse reads worker IDs as strings, because a JavaScript number cannot hold 64 bits.
// The pattern cannot match inside a JSON string, where quotes are escaped.
const parse = (text) => JSON.parse(text.replace(/([{,]\s*"instance_id"\s*:\s*)(\d+)/g, '$1"$2"'));

// nodeError returns the text of an error in one of the node's two forms. A gateway's own errors have neither.
function nodeError(response, text) {
  try {
    return JSON.parse(text).error;
  } catch {
    return response.status < 500 && response.headers.get("Content-Type")?.startsWith("text/plain") ? text : "";
  }
}
