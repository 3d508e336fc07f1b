// The page around the views: navigation by URL fragment, and the connection status.

import { h, patch } from "./views/dom.js";
import { Connection } from "./connection.js";

const PLACES = ["cluster", "runs", "workers", "queue", "locks", "agents", "messages", "refused"];

const [head, status, main] = ["head", "told", "views"].map((id) => document.getElementById(id));
const shown = new Map();
let facts = null;
let problem = "";

/** Parse the URL fragment: `#/run/run-1/load` is the task `load` of a run. */
function chosen() {
  const [kind, id, task] = window.location.hash.replace(/^#\/?/, "").split("/").map((part) => {
    try {
      return decodeURIComponent(part);
    } catch {
      return part;
    }
  });
  if (kind === "run" && id) return { place: "runs", views: [`run/${id}`], id, task };
  if (!kind || kind === "cluster") return { place: "cluster", views: facts ? facts.first : [] };
  return { place: kind, views: [kind] };
}

function linkTo(kind, ...rest) {
  return `#/${[kind, ...rest].map(encodeURIComponent).join("/")}`;
}

function paint() {
  const { place, id } = chosen();
  const title = facts ? facts.title : "agentflow";
  document.title = id ? `${id} · ${title}` : title;
  patch(head, [
    h("a", { key: "title", class: "title", href: linkTo("cluster") }, title),
    h("nav", { key: "nav", "aria-label": "views" }, PLACES.map((each) =>
      h("a", { key: each, href: linkTo(each), "aria-current": each === place ? "page" : null }, each))),
    facts ? h("span", { key: "may", class: "may", title: facts.control ? "buttons change the cluster" : "this page cannot change the cluster" }, facts.control ? "with control" : "read only") : null,
  ]);
  patch(status, problem ? [h("p", { "data-testid": "trouble" }, problem)] : []);
}

async function show(address, id, task) {
  const place = document.createElement("section");
  const old = shown.get(address);
  const mine = { place, end: null, task };
  shown.set(address, mine);
  const page = {
    readonly: !facts.control,
    gone: "The connection is lost.",
    silent: "The server is not responding.",
    link: linkTo,
    task,
    picked: (name) => {
      mine.task = name ?? undefined;
      window.history.replaceState(null, "", name === null ? linkTo("run", id) : linkTo("run", id, name));
    },
  };
  // Keep the old view until its replacement is ready.
  if (old) old.place.before(place);
  else main.append(place);
  try {
    const { model, module } = await connection.open(address, page);
    const view = await import(`./views/${module}`);
    if (shown.get(address) === mine) mine.end = view.default.render({ model, el: place });
  } catch (error) {
    patch(place, [h("div", { class: "missing", "data-testid": "missing" }, h("p", null, error.message), h("a", { href: linkTo("runs") }, "all runs"))]);
  }
  if (old) hide(old);
}

function hide(old) {
  if (old.end) old.end();
  old.place.remove();
}

function go() {
  paint();
  if (!facts) return;
  const { views, id, task } = chosen();
  for (const [address, old] of [...shown]) {
    if (views.includes(address)) continue;
    shown.delete(address);
    connection.close(address);
    hide(old);
  }
  for (const address of views) {
    const old = shown.get(address);
    if (old && old.task === task) continue;
    // The URL selects another task of the run that is already shown.
    if (old) connection.close(address);
    show(address, id, task);
  }
}

const connection = new Connection({
  onConnect(hello) {
    [facts, problem] = [hello, ""];
    const { views, id, task } = chosen();
    for (const address of views) if (shown.has(address)) show(address, id, task);
    go();
  },
  onDisconnect(why) {
    problem = why || "There is no connection to the server. Retrying every few seconds.";
    paint();
  },
});
window.addEventListener("hashchange", go);
paint();
