// The timeline: event marks, a lane for each node and the clients' requests, on one
// time axis.

const lane = { bar: 20, pods: 12, gap: 9 };

// span returns the time range that the timeline shows.
function span() {
  const last = data.moments.length ? data.moments[data.moments.length - 1].at : 0;
  const first = data.moments.length ? Math.min(data.moments[0].at, ...data.events.slice(0, 1).map((event) => event.at)) : 0;
  const wanted = Number(byId("span").value);
  return { from: wanted ? Math.max(first, last - wanted) : first, to: Math.max(last, first + 1) };
}

function drawTimeline(at) {
  const box = byId("timeline");
  const width = Math.max(280, Math.round(box.clientWidth) || 1000);
  const time = span();
  const names = [...new Set(data.moments.slice(indexAt(time.from)).flatMap((moment, i, all) => (i && moment.nodes === all[i - 1].nodes ? [] : moment.nodes.map((node) => node.name))))];
  const widest = Math.max(textWidth("max 9999/s", 11), ...names.slice(0, 200).map((name) => textWidth(name, 12, 600)));
  const left = Math.ceil(Math.min(widest + 12, width * 0.22)), right = width - 1;
  const plot = {
    width, left, right, time, names,
    x: (seconds) => left + ((Math.min(Math.max(seconds, time.from), time.to) - time.from) / (time.to - time.from)) * (right - left),
  };
  const marks = placeMarks(plot);
  const lanesTop = marks.height + 6;
  const lanes = drawLanes(plot, lanesTop);
  const load = drawLoad(plot, lanesTop + lanes.height + 4);
  const bottom = lanesTop + lanes.height + load.height + 4;
  const picture = svg("svg", { viewBox: `0 0 ${width} ${bottom + 20}`, role: "group", "aria-label": "Timeline of nodes, events and requests" },
    hatches(), drawAxis(plot, lanesTop, bottom), drawRecovering(plot, lanesTop, bottom),
    lanes.elements, load.elements, drawMarks(plot, marks, bottom),
    svg("line", { class: "cursor", id: "cursor", y1: lanesTop - 4, y2: bottom }));
  box.replaceChildren(picture);
  box.plot = plot;
  moveCursor(at);
}

function moveCursor(at) {
  const plot = byId("timeline").plot, cursor = byId("cursor");
  if (!plot || !cursor) return;
  cursor.setAttribute("x1", plot.x(at));
  cursor.setAttribute("x2", plot.x(at));
}

// hatches distinguish states without colour.
function hatches() {
  const pattern = (name, turn) => svg("pattern", { id: `hatch-${name}`, width: 7, height: 7, patternUnits: "userSpaceOnUse", patternTransform: `rotate(${turn})` },
    svg("line", { class: `hatch ${name}`, x1: 0, y1: 0, x2: 0, y2: 7 }));
  return svg("defs", {}, pattern("suspect", 45), pattern("stalled", -45), pattern("paused", 0));
}

function drawAxis(plot, top, bottom) {
  const steps = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 14400, 28800, 86400, 172800, 604800];
  const length = plot.time.to - plot.time.from, room = (plot.right - plot.left) / 70;
  const step = steps.find((seconds) => length / seconds <= room) || Math.ceil(length / room);
  const parts = [];
  for (let at = Math.ceil(plot.time.from / step) * step; at <= plot.time.to; at += step) {
    const x = plot.x(at), end = x > plot.right - 18;
    parts.push(svg("line", { class: "grid", x1: x, x2: x, y1: top, y2: bottom }),
      svg("text", { class: "quiet", x: end ? plot.right : x, y: bottom + 15, "text-anchor": end ? "end" : "middle" }, clockTime(at)));
  }
  return svg("g", {}, parts);
}

// segments joins consecutive moments in which describe returns the same value for a node.
function segments(name, time, describe) {
  const found = [];
  const moments = data.moments;
  for (let i = indexAt(time.from); i < moments.length; i++) {
    const node = nodeOf(moments[i], name);
    const value = node ? describe(node, moments[i]) : null;
    const last = found[found.length - 1];
    const until = i + 1 < moments.length ? moments[i + 1].at : time.to;
    if (last && last.value === value) last.to = until;
    else found.push({ value, node, moment: moments[i], from: moments[i].at, to: until });
  }
  return found.filter((segment) => segment.node);
}

const indexes = new WeakMap(); // nodes by name, for each node list; moments share these lists

function nodeOf(moment, name) {
  let index = indexes.get(moment.nodes);
  if (!index) {
    index = { byName: new Map(moment.nodes.map((node) => [node.name, node])), sides: sidesOf(moment.nodes) };
    indexes.set(moment.nodes, index);
  }
  return index.byName.get(name);
}

const sideAt = (node, moment) => (isUp(node) && indexes.get(moment.nodes).sides.get(node.side)) || 0;

function drawLanes(plot, top) {
  const most = Math.max(1, data.moments.reduce((max, moment, i, all) => (i && all[i - 1].nodes === moment.nodes ? max : Math.max(max, ...moment.nodes.map((node) => node.pods))), 0));
  const each = lane.bar + lane.pods + lane.gap;
  const elements = plot.names.map((name, i) => drawLane(plot, name, top + i * each, most));
  return { elements, height: plot.names.length * each };
}

function drawLane(plot, name, y, most) {
  const parts = [svg("text", { class: "name", x: 0, y: y + 14.5 }, svg("title", {}, name), shorten(name, plot.left - 8, 12, 600))];
  const descriptions = [];
  for (const segment of segments(name, plot.time, (node, moment) => `${stateOf(node)} ${node.leads} ${sideAt(node, moment)}`)) {
    const state = stateOf(segment.node), leads = segment.node.leads && state === "on", side = sideAt(segment.node, segment.moment);
    const x = plot.x(segment.from), width = Math.max(1, plot.x(segment.to) - x);
    const look = leads ? "leads" : state;
    const words = [leads ? "leads" : state, side && sideName(side)].filter(Boolean).join(", ");
    descriptions.push(`${words} from ${clockTime(segment.from)}`);
    const bar = { x, y, width, height: lane.bar };
    parts.push(svg("rect", { ...bar, class: look }, svg("title", {}, `${name}: ${words}, ${clockTime(segment.from)} to ${clockTime(segment.to)}`)));
    if (["suspect", "stalled", "paused"].includes(state)) parts.push(svg("rect", { ...bar, fill: `url(#hatch-${state})`, "pointer-events": "none" }));
    if (side) parts.push(svg("rect", { x, y: y + lane.bar - 4, width, height: 4, class: `side ${sideClass(side)}` }));
    const label = [words, side && sideName(side), leads ? "leads" : state].find((text) => text && textWidth(text, 11, 600) + 8 <= width);
    if (label && label !== "on") parts.push(svg("text", { class: `state ${look}`, x: x + 5, y: y + (side ? 12 : 14), "pointer-events": "none" }, label));
  }
  parts.push(...drawPods(plot, name, y + lane.bar + 1, most));
  return svg("g", { role: "img", "aria-label": `${name}: ${descriptions.slice(0, 40).join(", ")}` }, parts);
}

// drawPods draws how many pods a node runs as steps, with the number where there is room.
function drawPods(plot, name, y, most) {
  const parts = [];
  let free = -Infinity;
  for (const segment of segments(name, plot.time, (node) => (node.podsUnknown || stateOf(node) === "off" ? -1 : node.pods))) {
    if (segment.value < 0) continue;
    const x = plot.x(segment.from), width = Math.max(1, plot.x(segment.to) - x), height = (segment.value / most) * lane.pods;
    if (height) parts.push(svg("rect", { class: "pods", x, y: y + lane.pods - height, width, height }, svg("title", {}, `${name}: ${count(segment.value, "pod")}`)));
    const text = width > 60 ? count(segment.value, "pod") : String(segment.value), needs = textWidth(text, 10);
    if (width >= needs + 6 && x >= free) {
      parts.push(svg("text", { class: "amount over", x: x + 5, y: y + lane.pods - 2.5, "pointer-events": "none" }, text));
      free = x + needs + 8;
    }
  }
  return parts;
}

// drawLoad draws requests per second; each pixel column shows the mean of its interval.
function drawLoad(plot, top) {
  if (!data.moments.some((moment) => moment.load)) return { elements: [], height: 0 };
  const columns = Math.max(1, Math.floor((plot.right - plot.left) / 2));
  const bins = Array.from({ length: columns }, () => ({ served: 0, failed: 0, time: 0 }));
  const length = plot.time.to - plot.time.from;
  let total = 0;
  for (let i = Math.max(1, indexAt(plot.time.from)); i < data.moments.length; i++) {
    const { at, load } = data.moments[i], since = Math.max(plot.time.from, data.moments[i - 1].at);
    if (!load || at <= since) continue;
    total += load.failed;
    const first = ((since - plot.time.from) / length) * columns, last = ((at - plot.time.from) / length) * columns;
    for (let column = Math.floor(first); column < Math.min(columns, last); column++) {
      const share = (Math.min(last, column + 1) - Math.max(first, column)) / (last - first);
      const bin = bins[column];
      bin.served += load.served * share; bin.failed += load.failed * share; bin.time += (at - since) * share;
    }
  }
  const rates = (key) => bins.map((bin) => (bin.time ? bin[key] / bin.time : 0));
  const served = rates("served"), failed = rates("failed");
  const upper = { y: top + 6, height: 60 }, lower = { y: top + 74, height: 34 };
  return {
    height: 112,
    elements: [
      chart(plot, upper, served, "served", "Served", `max ${rate(Math.max(...served))}/s`),
      chart(plot, lower, failed, "failed", "Failed", total ? `${Math.round(total)} in all` : "none"),
    ],
  };
}

function chart(plot, box, values, look, name, note) {
  const max = Math.max(...values) || 1, bottom = box.y + box.height, step = (plot.right - plot.left) / values.length;
  const points = [`M${plot.left},${bottom}`];
  values.forEach((value, i) => {
    const y = (bottom - (value / max) * (box.height - 2)).toFixed(1), x = plot.left + i * step;
    points.push(`L${x.toFixed(1)},${y}L${(x + step).toFixed(1)},${y}`);
  });
  points.push(`L${plot.right},${bottom}Z`);
  const wide = textWidth(note, 11) < plot.left - 8;
  return svg("g", { role: "img", "aria-label": `${name} requests: ${note}` },
    svg("line", { class: "grid", x1: plot.left, x2: plot.right, y1: bottom, y2: bottom }),
    svg("path", { class: look, d: points.join("") }),
    svg("text", { class: "name", x: 0, y: box.y + 14 }, shorten(name, plot.left - 4, 12, 600)),
    svg("text", { class: "quiet", x: wide ? 0 : plot.left + 4, y: wide ? box.y + 28 : box.y + 10 }, note));
}

// placeMarks finds a row for the text of each event, above the lanes.
function placeMarks(plot) {
  const rows = [], placed = [], most = 8;
  data.events.forEach((event, i) => {
    if (event.at < plot.time.from) return;
    const number = String(i + 1), badge = Math.max(16, textWidth(number, 10.5, 700) + 8), x = plot.x(event.at);
    let text = plot.width < 640 ? "" : shorten(event.text, 250, 12);
    const took = longest(event), after = text && took ? duration(took) : "";
    let needs = badge + (text ? textWidth(text, 12) + 5 : 0) + (after ? textWidth(after, 12, 700) + 6 : 0) + 10;
    const start = () => Math.max(0, Math.min(x - badge / 2, plot.right - needs));
    let row = rows.findIndex((end) => end <= start());
    if (row < 0 && rows.length < most) row = rows.push(0) - 1;
    if (row < 0) { // no room for the text: show only the number
      text = ""; needs = badge + 2;
      row = rows.findIndex((end) => end <= start());
    }
    if (row >= 0) rows[row] = start() + needs;
    placed.push({ event, number, badge, x, row, start: start(), text, after: text && after });
  });
  return { placed, rows: rows.length, height: rows.length * 20 };
}

const longest = (event) => Math.max(0, ...(event.recoveries || []).map((recovery) => recovery.seconds));

function drawMarks(plot, marks, bottom) {
  const lines = marks.placed.map((mark) => svg("line", {
    class: `mark ${kindOf(mark.event)}`, x1: mark.x, x2: mark.x, y1: mark.row < 0 ? marks.height : mark.row * 20 + 16, y2: bottom,
  }));
  const texts = marks.placed.filter((mark) => mark.row >= 0).map((mark) => {
    const y = mark.row * 20;
    return svg("g", {}, svg("title", {}, `${clockTime(mark.event.at)} ${mark.event.text}`),
      svg("rect", { class: `badge ${kindOf(mark.event)}`, x: mark.start, y, width: mark.badge, height: 16, rx: 4 }),
      svg("text", { class: "number", x: mark.start + mark.badge / 2, y: y + 12 }, mark.number),
      mark.text && svg("text", { class: "over", x: mark.start + mark.badge + 4, y: y + 12.5 }, mark.text,
        mark.after && svg("tspan", { "font-weight": 700, dx: 6 }, mark.after)));
  });
  return [svg("g", { class: lines.length > 25 ? "many" : null }, lines), ...texts];
}

// drawRecovering shades the time from each event until the cluster has recovered.
function drawRecovering(plot, top, bottom) {
  return svg("g", {}, data.events.filter((event) => longest(event) > 0 && event.at + longest(event) > plot.time.from).map((event) => {
    const x = plot.x(event.at);
    return svg("rect", { class: "recovering", x, y: top, width: plot.x(event.at + longest(event)) - x, height: bottom - top });
  }));
}

const kinds = ["fault", "repair", "change", "leader"];
const kindOf = (event) => (kinds.includes(event.kind) ? event.kind : "other");
