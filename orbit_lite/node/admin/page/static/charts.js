// Charts of the last two minutes. One unit to the right is one second.

const SVG = "http://www.w3.org/2000/svg";

function draw(parent, tag, attributes = {}) {
  const element = document.createElementNS(SVG, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  parent.append(element);
  return element;
}

/* Returns the path through the points; null is a gap. */
function line(values, y) {
  let path = "", isOpen = false;
  values.forEach((value, x) => {
    if (value === null) { isOpen = false; return; }
    path += `${isOpen ? "L" : "M"}${x} ${y(value).toFixed(2)}`;
    isOpen = true;
  });
  return path;
}

/* Returns the points that have no neighbour, which a line does not show. */
function dots(values, y) {
  const isGap = x => (values[x] ?? null) === null;
  return values.map((value, x) => !isGap(x) && isGap(x - 1) && isGap(x + 1) ? `M${x} ${y(value).toFixed(2)}h.01` : "").join("");
}

function area(values, y) {
  const from = values.findIndex(value => value !== null);
  if (from < 0) return "";
  const heights = values.slice(from).map((value, x) => `L${x + from} ${y(value ?? 0).toFixed(2)}`);
  return `M${from} 100${heights.join("")}L${values.length - 1} 100Z`;
}

/* A scale from 0 to the next round number, so that it changes rarely. */
function linear(values) {
  const most = Math.max(1, ...values);
  const unit = 10 ** Math.floor(Math.log10(most));
  const top = [1, 2, 3, 5, 10].map(step => step * unit).find(step => step >= most * 1.05) ?? 20 * unit;
  return { y: value => 100 - 92 * value / top, ticks: top >= 2 ? [top / 2, top] : [top] };
}

/* A logarithmic scale: milliseconds and seconds can both be read. */
function logarithmic(values) {
  const known = values.filter(value => value > 0);
  const low = Math.floor(Math.log10(Math.min(1, ...known)));
  const high = Math.max(low + 2, Math.ceil(Math.log10(Math.max(10, ...known))));
  const ticks = [];
  for (let power = low + 1; power <= high; power++) ticks.push(10 ** power);
  return { y: value => 100 - 92 * Math.max(0, Math.log10(value) - low) / (high - low), ticks };
}

/* paths: [class, name of the series, shape such as `line`]. read: returns the caption above the chart, for one second. */
class Chart {
  constructor(figure, { paths, scale, scaled, label, read }) {
    Object.assign(this, { figure, scale, scaled, label, read, at: null, state: null });
    this.plot = figure.querySelector(".plot");
    this.svg = draw(this.plot, "svg", { preserveAspectRatio: "none", "aria-hidden": "true" });
    this.grid = draw(this.svg, "g");
    this.moving = draw(this.svg, "g", { class: "moving" });
    this.paths = paths.map(([kind, series, shape]) => [draw(this.moving, "path", { class: kind }), series, shape]);
    this.marks = draw(this.moving, "g");
    this.cursor = draw(this.svg, "line", { class: "cursor", y1: 0, y2: 100, visibility: "hidden" });
    this.labels = [];
    figure.addEventListener("pointermove", event => {
      const box = this.plot.getBoundingClientRect();
      const length = this.length;
      this.point(Math.round((event.clientX - box.left) / box.width * (length - 1)));
    });
    figure.addEventListener("pointerleave", () => this.point(null));
    figure.addEventListener("blur", () => this.point(null));
    figure.addEventListener("keydown", event => {
      const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      if (!step) return;
      event.preventDefault();
      this.point((this.at ?? this.length) + step);
    });
  }

  get length() { return this.state ? this.state.load.calls.length : 1; }

  /* Shows one second of the past; null: the present. */
  point(at) {
    this.at = at === null ? null : Math.min(this.length - 1, Math.max(0, at));
    this.cursor.setAttribute("visibility", at === null ? "hidden" : "visible");
    this.cursor.setAttribute("x1", this.at ?? 0);
    this.cursor.setAttribute("x2", this.at ?? 0);
    if (this.state) this.tell();
  }

  tell() {
    const at = this.at ?? this.length - 1;
    const [value, note] = this.read(this.state, at);
    this.figure.querySelector("output").textContent = value;
    const seconds = this.length - 1 - at;
    this.figure.querySelector("p").textContent = this.at === null ? note : `${note ? note + ", " : ""}${seconds} s ago`;
  }

  show(state) {
    const { load } = this.state = state;
    const { y, ticks } = this.scale(this.scaled.flatMap(series => load[series]).map(value => value ?? 0));
    this.svg.setAttribute("viewBox", `0 0 ${this.length - 1} 100`);
    for (const [path, series, shape] of this.paths) path.setAttribute("d", shape(load[series], y));
    this.rule(ticks, y);
    this.mark(state);
    this.moving.classList.remove("slide");
    this.moving.getBBox();  // restarts the animation
    this.moving.classList.add("slide");
    this.tell();
  }

  rule(ticks, y) {
    const key = ticks.join();
    if (this.ruled === key) return;
    this.ruled = key;
    this.grid.replaceChildren();
    this.labels.forEach(label => label.remove());
    this.labels = ticks.map(tick => {
      draw(this.grid, "line", { class: "grid", x1: 0, x2: this.length - 1, y1: y(tick), y2: y(tick) });
      const label = document.createElement("span");
      label.textContent = this.label(tick);
      label.style.top = `${y(tick)}%`;
      this.plot.append(label);
      return label;
    });
  }

  /* Marks when a node went down or came back, and when another one began to lead. */
  mark(state) {
    this.marks.replaceChildren();
    const moods = new Map();
    for (const { at, mood } of state.events) {
      const x = this.length - 1 - (Math.floor(state.at) - 1 - Math.floor(at));
      if (mood !== "plain" && x > 0 && moods.get(x) !== "bad") moods.set(x, mood);
    }
    for (const [x, mood] of moods) draw(this.marks, "line", { class: `mark ${mood}`, x1: x, x2: x, y1: 0, y2: 100 });
  }
}

function sparkline(svg, values) {
  const path = svg.firstChild ?? draw(svg, "path");
  const most = Math.max(1, ...values);
  svg.setAttribute("viewBox", `0 0 ${values.length - 1} 100`);
  path.setAttribute("d", area(values, value => 98 - 90 * value / most));
}
