// Requests to the node that served the page.

const timeoutMs = 10000;

// request sends a GET, or a POST if there is a body, and returns the parsed response.
export async function request(route, body) {
  const post = body && { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  const response = await fetch(route, { ...post, cache: "no-store", signal: AbortSignal.timeout(timeoutMs) });
  const text = await response.text();
  if (!response.ok) throw new Error(`HTTP ${response.status}: ${errorText(text)}`);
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
