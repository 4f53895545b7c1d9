// Plots: time series of the last minutes, and the distribution of requests over ranks.
import { compact, duration, el, update, whole } from "./dom.js";

const minSpanMs = 60000;
const maxBars = 50;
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

// Chart is a legend and a canvas at the end of a section. A subclass provides draw.
class Chart {
  constructor(section) {
    this.legend = el("div", { className: "legend" });
    this.canvas = svg("svg", { role: "img", "aria-label": section.querySelector("h2").textContent });
    section.append(this.legend, this.canvas);
    new ResizeObserver(() => this.draw()).observe(section);
  }

  get right() {
    return this.canvas.clientWidth - margin.right;
  }

  drawText(text) {
    this.canvas.replaceChildren(svg("text", { x: "50%", y: "50%", "text-anchor": "middle" }, text));
  }

  // drawAxes draws a scale up to at least max, and returns the function from a value to its y coordinate.
  drawAxes(max, format, leftLabel, rightLabel) {
    const bottom = height - margin.bottom;
    const top = roundUp(max || 1);
    const y = (value) => bottom - (value / top) * (bottom - margin.top);
    const grid = [0, top / 2, top].flatMap((value) => [
      svg("line", { x1: margin.left, x2: this.right, y1: y(value), y2: y(value) }),
      svg("text", { x: margin.left - 6, y: y(value) + 4, "text-anchor": "end" }, format(value)),
    ]);
    this.canvas.replaceChildren(...grid,
      svg("text", { x: margin.left, y: height - 3 }, leftLabel),
      svg("text", { x: this.right, y: height - 3, "text-anchor": "end" }, rightLabel));
    return y;
  }
}

// Plot draws time series. A sample has a time and one value per series; a missing value is a gap.
export class Plot extends Chart {
  samples = [];

  constructor(section, names, format, emptyText, minTop = 0) {
    super(section);
    Object.assign(this, { names, format, emptyText, minTop });
  }

  // show replaces all samples. The legend shows the current values.
  show(samples, now, current) {
    Object.assign(this, { samples, now, current });
    this.draw();
  }

  draw() {
    const { samples, now, current, format, right } = this;
    update(this.legend, this.names.map((name, i) =>
      el("span", { className: `line series-${i}` }, `${name} ${current?.[i] === undefined ? "–" : format(current[i])}`)));
    const values = samples.flatMap((s) => s.values ?? []).filter((value) => value !== undefined);
    if (values.length === 0) return this.drawText(this.emptyText);

    const span = Math.max(minSpanMs, now - samples[0].time);
    const x = (time) => right - ((now - time) / span) * (right - margin.left);
    const y = this.drawAxes(Math.max(this.minTop, ...values), format, `${duration(span < 120000 ? Math.round(span / 1000) : 30 * Math.round(span / 30000))} ago`, "now");
    // "h0" with round caps draws an isolated sample as a dot.
    this.canvas.append(...this.names.map((_, i) => {
      const has = (s) => s?.values?.[i] !== undefined;
      const steps = samples.map((s, n) => (has(s) ? `${has(samples[n - 1]) ? "L" : "M"}${x(s.time)} ${y(s.values[i])}h0` : ""));
      return svg("path", { class: `series-${i}`, d: steps.join("") });
    }));
  }
}

// Profile draws the requests of each rank as bars, busiest first. In a large fleet a bar stands for
// several ranks and shows the busiest of them, so that a single outlier stays visible.
export class Profile extends Chart {
  counts = [];

  show(ranks, mean, poolName) {
    Object.assign(this, { mean, poolName, counts: ranks.filter((r) => !r.out).map((r) => r.requests).sort((a, b) => b - a) });
    this.draw();
  }

  draw() {
    const { counts, mean, right } = this;
    update(this.legend, [
      el("span", { className: "series-0 clipped" }, `requests per rank${this.poolName ? ` of ${this.poolName}` : ""}`),
      el("span", { className: "line series-1" }, `mean ${mean ? compact(mean) : "–"}`),
    ]);
    if (!counts[0]) return this.drawText("No requests");

    const y = this.drawAxes(Math.max(2, counts[0]), compact, "busiest", counts.length > 1 ? `least busy of ${whole(counts.length)}` : "");
    const ranksPerBar = Math.ceil(counts.length / maxBars);
    const shown = counts.filter((_, i) => i % ranksPerBar === 0);
    const pitch = (right - margin.left) / shown.length;
    const gap = pitch / 5;
    const bars = shown.map((n, i) => `M${margin.left + i * pitch + gap / 2} ${y(0)}V${y(n)}h${pitch - gap}V${y(0)}z`);
    this.canvas.append(
      svg("path", { class: "series-0 bars", d: bars.join("") }),
      svg("path", { class: "series-1", d: `M${margin.left} ${y(mean)}H${right}` }));
  }
}
