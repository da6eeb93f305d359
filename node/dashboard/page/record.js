// data is the record received so far. The server sends only changed nodes, but each moment
// here lists all nodes.
const data = { title: "", began: null, ended: false, moments: [], events: [], objects: null, problem: "", history: "", objectsCount: 0 };

function receive(sent) {
  data.moments.length = sent.from;
  let nodes = sent.from ? data.moments[sent.from - 1].nodes : [];
  for (const moment of sent.moments) {
    if (moment.nodes || moment.gone) {
      const changed = new Map((moment.nodes || []).map((node) => [node.name, node]));
      const gone = new Set(moment.gone || []);
      nodes = nodes.filter((node) => !gone.has(node.name)).map((node) => {
        const now = changed.get(node.name);
        changed.delete(node.name);
        return now || node;
      }).concat([...changed.values()]);
    }
    data.moments.push({ at: moment.at, load: moment.load, nodes });
  }
  data.title = sent.title;
  data.began = sent.began;
  data.ended = sent.ended;
  data.events = sent.events || [];
  data.problem = sent.problem || "";
  data.history = sent.history;
  if (sent.objects || sent.objectsCount !== data.objectsCount) data.objects = sent.objects || null;
  data.objectsCount = sent.objectsCount;
}

// indexAt returns the index of the last moment at or before a time.
function indexAt(at) {
  let low = 0, high = data.moments.length - 1;
  while (low < high) {
    const middle = (low + high + 1) >> 1;
    if (data.moments[middle].at <= at) low = middle;
    else high = middle - 1;
  }
  return low;
}

// loadAt returns the request rates over the two seconds before a moment, or null without load.
function loadAt(index) {
  const until = data.moments[index].at;
  let served = 0, failed = 0, since = until, any = false;
  for (let i = index; i > 0 && until - since < 2; i--) {
    const load = data.moments[i].load;
    if (load) { served += load.served; failed += load.failed; any = true; }
    since = data.moments[i - 1].at;
  }
  return any && until > since ? { served: served / (until - since), failed: failed / (until - since) } : null;
}

const isUp = (node) => ["on", "suspect", "stalled", "stopping", "paused"].includes(node.state);

// sidesOf maps the sides of a partition to 1, 2 …; it is empty without a partition.
function sidesOf(nodes) {
  const sides = [...new Set(nodes.filter((node) => isUp(node) && node.side > 0).map((node) => node.side))];
  return sides.length > 1 ? new Map(sides.sort((a, b) => a - b).map((side, i) => [side, i + 1])) : new Map();
}

const sideName = (number) => "side " + String.fromCharCode(64 + ((number - 1) % 26) + 1);
const sideClass = (number) => `side-${((number - 1) % 4) + 1}`;
const states = { on: "on", suspect: "suspect", stalled: "stalled", stopping: "stopping", paused: "paused", off: "off", unknown: "unknown" };
const stateOf = (node) => states[node.state] || "unknown";
