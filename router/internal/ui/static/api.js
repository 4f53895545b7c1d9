// Requests to the node that served the page.
import { authorization, showSignIn } from "./signin.js";

const timeoutMs = 10000;

// request sends a GET, or a POST if there is a body, and returns the parsed response.
export async function request(route, body) {
  const post = body && { method: "POST", body: JSON.stringify(body) };
  const headers = { ...authorization(), ...(body && { "Content-Type": "application/json" }) };
  const response = await fetch(route, { ...post, headers, cache: "no-store", signal: AbortSignal.timeout(timeoutMs) });
  showSignIn(response.status === 401);
  const text = await response.text();
  if (!response.ok) throw new Error(`HTTP ${response.status}: ${errorText(text)}`, { cause: response.status });
  return parse(text);
}

// parse reads worker IDs as strings, because a JavaScript number cannot hold 64 bits.
// The pattern cannot match inside a JSON string, where quotes are escaped.
export const parse = (text) => JSON.parse(text.replace(/([{,]\s*"instance_id"\s*:\s*)(\d+)/g, '$1"$2"'));

function errorText(body) {
  try {
    return JSON.parse(body).error ?? body;
  } catch {
    return body;
  }
}
