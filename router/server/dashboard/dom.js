// DOM construction and number formatting.

export const $ = (selector) => document.querySelector(selector);

// el creates an element. String children become text nodes, so names are never parsed as HTML.
export function el(tag, properties, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children);
  return node;
}

export const cell = (className, ...children) => el("td", { className }, ...children);

// update changes only what differs, down to single words, which preserves selected text. The focus follows its element.
export function update(parent, children) {
  const focused = document.activeElement;
  replaceChanged(parent, children);
  if (focused?.isConnected !== false) return;
  const successor = [...parent.querySelectorAll("a, button")].find((node) => node.isEqualNode(focused));
  (successor ?? parent.closest("[tabindex]"))?.focus({ preventScroll: true });
}

export const updateText = (parent, text) => replaceChanged(parent, [new Text(text)]);

// updateRows also gives each cell its column's name, which narrow screens show in place of the header.
export function updateRows(body, rows) {
  const headers = body.parentElement.tHead.rows[0].cells;
  for (const td of rows.flatMap((row) => [...row.cells])) td.dataset.label = headers[td.cellIndex].textContent;
  update(body, rows);
}

function replaceChanged(parent, children) {
  children.forEach((child, i) => {
    const old = parent.childNodes[i];
    if (!old) parent.append(child);
    else if (old.isEqualNode(child)) return;
    else if (old instanceof Text && child instanceof Text) replaceWords(old, child.data);
    else if (old.cloneNode().isEqualNode(child.cloneNode())) replaceChanged(old, [...child.childNodes]);
    else old.replaceWith(child);
  });
  while (parent.childNodes.length > children.length) parent.lastChild.remove();
}

function replaceWords(node, text) {
  const oldWords = node.data.split(/( )/);
  let offset = 0;
  text.split(/( )/).forEach((word, i) => {
    const old = oldWords[i] ?? "";
    if (old !== word) node.replaceData(offset, old.length, word);
    offset += word.length;
  });
  node.deleteData(offset, node.length);
}

export function bar(value, max, label) {
  const fill = el("div");
  fill.style.width = `${max > 0 ? (100 * value) / max : 0}%`;
  return el("div", { className: "bar" }, el("div", { className: "track" }, fill), el("span", {}, label));
}

export const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 }).format;
export const whole = new Intl.NumberFormat("en").format;
export const percent = new Intl.NumberFormat("en", { style: "percent" }).format;
export const plural = (n, noun) => `${whole(n)} ${noun}${n === 1 ? "" : "s"}`;
export const optional = (value, format) => (value === undefined ? "–" : format(value));
export const sum = (values) => values.reduce((a, b) => a + b, 0);

// Each unit is [size, name], optionally followed by the value from which it is used.
function scaled(value, units) {
  const [size, unit] = units.findLast(([size, , from = size]) => value >= from) ?? units[0];
  return `${Number((value / size).toPrecision(3))} ${unit}`;
}

export const duration = (seconds) =>
  seconds === 0 ? "0" : scaled(seconds, [[1e-6, "µs"], [1e-3, "ms"], [1, "s"], [60, "min", 120], [3600, "h", 7200], [86400, "d", 172800]]);
export const milliseconds = (ms) => duration(ms / 1000);
export const bytes = (n) => scaled(n, [[1, "B"], [2 ** 10, "KiB"], [2 ** 20, "MiB"], [2 ** 30, "GiB"]]);
