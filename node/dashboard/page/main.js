let chosen = null; // the selected time; null follows the newest
let playing = null;

const newest = () => (data.moments.length ? data.moments[data.moments.length - 1].at : 0);
const shownTime = () => (chosen === null ? newest() : chosen);

function draw() {
  document.title = data.title || "Moot";
  byId("title").textContent = data.title || "Moot";
  const began = new Date(data.began);
  const clock = byId("clock");
  clock.textContent = !data.moments.length ? "" : `${began.toLocaleString()}${data.moments.length > 1 ? `, ${data.ended ? "ran for" : "observed for"} ${clockTime(newest())}` : ""}`;
  byId("history").hidden = data.moments.length < 2 || !data.moments.some((moment) => moment.nodes.length);
  byId("span-label").hidden = newest() < 150;
  if (data.moments.length) drawTimeline(shownTime());
  drawMoment();
  drawEvents();
  drawObjects();
  showNotice(data.problem);
}

// drawMoment updates the slider, the cursor and the cards to the selected time.
function drawMoment() {
  if (!data.moments.length) return;
  const time = span(), at = shownTime(), slider = byId("position");
  slider.min = time.from;
  slider.max = time.to;
  slider.value = at;
  slider.setAttribute("aria-valuetext", clockTime(at));
  byId("shown").textContent = chosen === null && !data.ended ? "now" : clockTime(at);
  byId("newest").disabled = chosen === null;
  moveCursor(at);
  drawCards(indexAt(at));
}

function choose(at) {
  chosen = at === null || at >= newest() ? null : at;
  drawMoment();
}

function stop() {
  cancelAnimationFrame(playing);
  playing = null;
  byId("play").textContent = "Play";
}

// play replays the shown time span in half a minute, or in real time if that is faster.
function play() {
  const time = span(), speed = Math.max(1, (time.to - time.from) / 30);
  if (chosen === null) choose(time.from);
  let before = performance.now();
  const step = (now) => {
    choose(shownTime() + ((now - before) / 1000) * speed);
    before = now;
    if (chosen === null) stop();
    else playing = requestAnimationFrame(step);
  };
  byId("play").textContent = "Pause";
  playing = requestAnimationFrame(step);
}

function showNotice(text) {
  const notice = byId("notice");
  if (notice.textContent !== text) notice.textContent = text;
  notice.hidden = !text;
}

function listen() {
  byId("play").addEventListener("click", () => (playing === null ? play() : stop()));
  byId("newest").addEventListener("click", () => { stop(); choose(null); });
  byId("position").addEventListener("input", (event) => { stop(); choose(Number(event.target.value)); });
  byId("span").addEventListener("change", draw);
  const box = byId("timeline");
  const point = (event) => {
    const plot = box.plot, at = box.getBoundingClientRect();
    const x = ((event.clientX - at.left) / at.width) * plot.width;
    if (x < plot.left) return;
    stop();
    choose(plot.time.from + ((x - plot.left) / (plot.right - plot.left)) * (plot.time.to - plot.time.from));
  };
  box.addEventListener("pointerdown", point);
  box.addEventListener("pointermove", (event) => { if (event.buttons & 1) point(event); });
  let width = 0;
  new ResizeObserver(() => {
    if (box.clientWidth === width) return;
    width = box.clientWidth;
    if (data.moments.length) drawTimeline(shownTime());
  }).observe(box);
}

// legend explains the timeline's colours.
function legend() {
  const entries = [["on", "on"], ["leads", "leads"], ["suspect", "suspect: not responding"], ["stalled", "stalled: only its pods run"], ["stopping", "stopping"], ["paused", "paused"], ["off", "off"], ["unknown", "unknown"], ["band pods", "ready pods"], ["band", "recovering"]];
  byId("legend").replaceChildren(...entries.map(([look, text]) => html("li", { class: `chip ${look}` }, text)));
}

const pause = (milliseconds) => new Promise((resolve) => { setTimeout(resolve, milliseconds); });

// follow polls for updates until the record has ended. It retries while the server is down.
async function follow() {
  while (!data.ended) {
    try {
      const query = new URLSearchParams({ history: data.history, from: data.moments.length, objects: data.objectsCount });
      const response = await fetch(`record?${query}`, { signal: AbortSignal.timeout(10000) });
      if (!response.ok) throw new Error(await response.text());
      receive(await response.json());
      draw();
    } catch (error) {
      showNotice("The dashboard server is not responding. This page is out of date and will update when the server is back.");
    }
    await pause(1000);
  }
}

legend();
listen();
const embedded = JSON.parse(byId("record").textContent);
if (embedded) {
  receive(embedded);
  draw();
} else {
  byId("save").hidden = false;
  follow();
}
