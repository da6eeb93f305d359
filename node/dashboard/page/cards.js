function figure(label, value, mood) {
  return html("div", { class: `figure ${mood || ""}` }, html("span", { class: "label" }, label), html("span", { class: "value" }, value));
}

function health(nodes, sides) {
  const off = nodes.filter((node) => node.state === "off").length;
  const inState = (state) => nodes.filter((node) => node.state === state).length;
  const parts = [];
  if (sides.size) parts.push(`split into ${sides.size} sides`);
  if (off) parts.push(`${off} of ${nodes.length} nodes off`);
  for (const state of ["stalled", "stopping", "paused", "suspect", "unknown"]) {
    if (inState(state)) parts.push(`${inState(state)} ${state}`);
  }
  return { text: parts.join(", ") || (nodes.length === 1 ? "the node is on" : `all ${nodes.length} nodes are on`), good: !parts.length };
}

// drawCards shows one moment: the summary of the cluster and a card for each node.
function drawCards(index) {
  const moment = data.moments[index];
  if (!moment) return;
  const nodes = moment.nodes, sides = sidesOf(nodes), load = loadAt(index), status = health(nodes, sides);
  const leaders = nodes.filter((node) => node.leads && node.state !== "off").map((node) => node.name);
  const figures = [
    figure("Cluster", status.text, status.good ? "good" : "bad"),
    figure(leaders.length > 1 ? "Leaders" : "Leader", leaders.join(", ") || "none known"),
  ];
  if (!nodes.some((node) => node.podsUnknown)) {
    figures.push(figure("Pods ready", String(nodes.reduce((sum, node) => sum + (node.state === "off" ? 0 : node.pods), 0))));
  }
  if (load) {
    figures.push(figure("Served", `${rate(load.served)}/s`), figure("Failed", `${rate(load.failed)}/s`, load.failed > 0 ? "bad" : ""));
  }
  byId("summary").hidden = !nodes.length; // a user may see pods, but no nodes
  byId("summary").replaceChildren(...figures);
  byId("cards").replaceChildren(...nodes.map((node) => card(node, sides)));
}

function card(node, sides) {
  const state = stateOf(node), leads = node.leads && state !== "off", side = isUp(node) && sides.get(node.side);
  const facts = [];
  if (!node.podsUnknown && state !== "off") facts.push(count(node.pods, "pod"));
  if (node.behind > 0 && state !== "off") facts.push(`${count(node.behind, "change")} behind`);
  return html("li", { class: `card ${state} ${leads ? "leads" : ""}` },
    html("b", {}, node.name),
    html("div", { class: "facts" },
      html("span", { class: `chip ${state}` }, state),
      leads && html("span", { class: "chip leads" }, "leads"),
      side && html("span", { class: `chip side ${sideClass(side)}` }, sideName(side))),
    html("small", {}, facts.join(", ") || "\u00a0"));
}
