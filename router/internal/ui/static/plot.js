// A time series plot of the last five minutes.
import { el } from "./dom.js";

const minSpanMs = 60000;
const maxSpanMs = 300000;
const height = 130;
const margin = { left: 52, right: 6, top: 10, bottom: 18 };

function svg(tag, attributes, ...children) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
  node.append(...children);
  return node;
}

// roundUp returns the next 1, 2 or 5 times a power of ten.
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 5, 10].find((step) => step * power >= value);
}

export class Plot {
  samples = [];

  constructor(section, names, format, emptyText) {
    Object.assign(this, { names, format, emptyText });
    this.legend = el("div", { className: "legend" });
    this.canvas = svg("svg", { role: "img", "aria-label": section.textContent });
    section.append(this.legend, this.canvas);
    new ResizeObserver(() => this.draw()).observe(section);
  }

  // add appends one value per series. Without values, the lines have a gap.
  add(time, values) {
    this.samples = [...this.samples.filter((s) => time - s.time <= maxSpanMs), { time, values }];
    this.draw();
  }

  draw() {
    const last = this.samples.at(-1);
    this.legend.replaceChildren(...this.names.map((name, i) =>
      el("span", { className: `series-${i}` }, `${name} ${last?.values ? this.format(last.values[i]) : "–"}`)));

    const right = this.canvas.clientWidth - margin.right;
    const bottom = height - margin.bottom;
    const values = this.samples.flatMap((s) => s.values ?? []);
    if (values.length === 0) {
      this.canvas.replaceChildren(svg("text", { x: "50%", y: "50%", "text-anchor": "middle" }, this.emptyText));
      return;
    }
    const top = roundUp(Math.max(...values) || 1);
    const span = Math.max(minSpanMs, last.time - this.samples[0].time);
    const x = (time) => right - ((last.time - time) / span) * (right - margin.left);
    const y = (value) => bottom - (value / top) * (bottom - margin.top);

    const grid = [0, top / 2, top].flatMap((value) => [
      svg("line", { x1: margin.left, x2: right, y1: y(value), y2: y(value) }),
      svg("text", { x: margin.left - 6, y: y(value) + 4, "text-anchor": "end" }, this.format(value)),
    ]);
    // "h0" with round caps draws an isolated sample as a dot.
    const lines = this.names.map((_, i) => svg("path", {
      class: `series-${i}`,
      d: this.samples.map((s, n) => (s.values ? `${this.samples[n - 1]?.values ? "L" : "M"}${x(s.time)} ${y(s.values[i])}h0` : "")).join(""),
    }));
    this.canvas.replaceChildren(...grid, ...lines,
      svg("text", { x: margin.left, y: height - 3 }, `${Math.round(span / 1000)} s ago`),
      svg("text", { x: right, y: height - 3, "text-anchor": "end" }, "now"));
  }
}
