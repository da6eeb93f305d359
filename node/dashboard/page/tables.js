// A table on a wide screen; on a narrow one each row is a block with its labels.
function table(columns, rows) {
  return html("table", {},
    html("thead", {}, html("tr", {}, columns.map((column) => html("th", { scope: "col" }, column)))),
    html("tbody", {}, rows.map((cells) => html("tr", {}, cells.map((cell, i) => (
      cell instanceof Element && cell.tagName === "TD" ? label(cell, columns[i]) : label(html("td", {}, cell), columns[i])))))));
}

function label(cell, text) {
  cell.setAttribute("data-label", text);
  return cell;
}

let eventsDrawn = "";

function drawEvents() {
  const text = JSON.stringify(data.events);
  byId("events").hidden = !data.events.length;
  if (text === eventsDrawn) return; // keep the user's text selection
  eventsDrawn = text;
  byId("events").querySelector(".rows").replaceChildren(table(["No.", "Time", "Event", "Recovery"], data.events.map((event, i) => [
    html("td", { class: "number" }, html("span", { class: `kind ${kindOf(event)}` }, String(i + 1)), " ", html("small", {}, kindOf(event))),
    html("td", { class: "number" }, clockTime(event.at)),
    event.text,
    (event.recoveries || []).length ? html("ul", {}, event.recoveries.map((recovery) => html("li", {}, html("span", { class: "took" }, duration(recovery.seconds)), " until ", recovery.what))) : "",
  ])));
}

const shownRows = 100;
const listOptions = { filter: new Map(), all: new Set() }; // each list's filter, and the lists shown in full

let objectsDrawn = null;

function drawObjects() {
  if (data.objects === objectsDrawn) return;
  objectsDrawn = data.objects;
  const objects = data.objects;
  if (!objects) return byId("objects").replaceChildren();
  const lists = [
    ["Problems", ["Node", "Severity", "Code", "Problem", "Remedy"], objects.problems, (p) => [p.node, good(p.severity, false), p.code, p.message, p.remedy]],
    ["Members", ["Name", "Address", "State", "CPU", "Memory", "Disk", "Version", "Replication"], objects.members,
      (m) => [m.name, m.address, good(m.state, ["alive", "Ready"].includes(m.state)), m.cpu || "", m.memory || "", m.disk || "", m.version, good(m.replication || "", !(m.replication || "").startsWith("BUG"))]],
    ["Pods", ["Namespace", "Name", "Node", "Status", "Note"], objects.pods, (p) => [p.namespace, p.name, p.node, good(p.status, p.ready || p.status === "Completed"), p.note || ""]],
    ["Events", ["When", "Object", "Reason", "Message"], objects.reactions, (r) => [r.when, r.object, r.reason, r.message]],
    ["Services", ["Namespace", "Name", "Type", "Address", "Ports", "Endpoints"], objects.services, (s) => [s.namespace, s.name, s.type, s.address, s.ports, s.endpoints < 0 ? "unknown" : String(s.endpoints)]],
    ["Conflicts", ["Object", "Field", "Lost", "Kept", "When"], objects.conflicts, (c) => [c.object, c.field, value(c.lost), value(c.kept), c.when]],
  ];
  const focus = document.activeElement && document.activeElement.id;
  const sections = lists.filter(([, , rows]) => rows).map(([title, columns, rows, cells]) => drawList(title, columns, rows.map(cells)));
  if ((objects.omitted || []).length) {
    sections.unshift(html("section", { class: "objects" }, html("h2", {}, "Not shown"), html("ul", {}, objects.omitted.map((text) => html("li", {}, text)))));
  }
  byId("objects").replaceChildren(...sections);
  if (focus && focus.startsWith("filter-")) {
    const field = byId(focus);
    if (field) { field.focus(); field.setSelectionRange(field.value.length, field.value.length); }
  }
}

const good = (text, ok) => (ok ? text : html("span", { class: "bad-text" }, text));
const value = (text) => html("td", { class: "value-cell" }, text);

function drawList(title, columns, rows) {
  const body = html("div", {});
  const draw = () => {
    const query = (listOptions.filter.get(title) || "").toLowerCase();
    const found = query ? rows.filter((cells) => cells.some((cell) => (cell.textContent ?? cell).toLowerCase().includes(query))) : rows;
    const shown = listOptions.all.has(title) ? found : found.slice(0, shownRows);
    body.replaceChildren(found.length ? table(columns, shown) : html("p", { class: "empty" }, query ? "nothing matches" : "none"));
    if (shown.length < found.length) {
      const more = html("button", { type: "button" }, `Show all ${found.length}`);
      more.addEventListener("click", () => { listOptions.all.add(title); draw(); });
      body.append(more);
    }
  };
  const parts = [html("h2", {}, title, " ", html("span", { class: "count" }, String(rows.length)))];
  if (rows.length > 10) {
    const field = html("input", { type: "search", id: `filter-${title}`, placeholder: "Filter", "aria-label": `Filter ${title}`, value: listOptions.filter.get(title) || "" });
    field.addEventListener("input", () => { listOptions.filter.set(title, field.value); draw(); });
    parts.push(field);
  }
  draw();
  return html("section", { class: "objects" }, html("header", {}, parts), body);
}
