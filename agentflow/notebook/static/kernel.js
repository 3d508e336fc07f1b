// The connection to the kernel: receives snapshots, sends actions, and detects an unresponsive kernel.

import { colour, h, legible } from "./dom.js";
import { placeHint, trackHints } from "./hints.js";
import { keepKeys } from "./keys.js";
import { drawView, pinNotices } from "./notices.js";

const BEAT_MS = 4000;
const PATIENCE_MS = 9000;

// The defaults for a notebook. The web page overrides them through `model.page`.
const NOTEBOOK = {
  readonly: false,
  gone: "The kernel has stopped.",
  silent: "The kernel is not responding.",
  /** A function that returns the URL of an object, such as a run. */
  link: null,
  /** The initially selected task. */
  task: undefined,
  /** Called with the name of the selected task, or null. */
  picked() {},
};

function read(model, name) {
  const value = model.get(name);
  if (!value || !value.byteLength) return null;
  const bytes = new Uint8Array(value.buffer || value, value.byteOffset || 0, value.byteLength);
  return JSON.parse(new TextDecoder().decode(bytes));
}

/** Mount a view. `draw(state)` is called for each snapshot, and `keep(state)` when the fixed data changes. */
export function view(model, el, { name, draw, keep, history }) {
  const root = document.createElement("div");
  root.className = `af-live af-${name}`;
  root.tabIndex = -1;
  root.setAttribute("role", "region");
  root.dataset.testid = `af-${name}`;
  // Give each widget in a row an equal share of the width, regardless of its content.
  el.style.width = "100%";
  el.style.minWidth = "0";
  el.appendChild(root);
  keepKeys(root);
  trackHints(root);
  const state = { root, page: { ...NOTEBOOK, ...model.page }, fixed: null, data: null, last: null, stale: "", updatedAt: performance.now(), answeredAt: performance.now() };
  let asked = 0;
  let frozen = false;
  let isConnected = true;

  // Sending to a stopped kernel fails. Show that in the view rather than on the console.
  function send(what) {
    const asked = what.what === "do" || what.what === "ask" || what.what === "run";
    try {
      if (asked && model.comm_live === false) gone(asked);
      else Promise.resolve(model.send(what)).catch(() => gone(asked));
    } catch {
      gone(asked);
    }
  }
  state.send = send;
  state.do = (name, given) => {
    state.last = { line: "…", error: "" };
    root.used = true; // from here on, `labextension` saves the latest picture
    send({ what: "do", do: name, ...given });
    paint();
  };
  /** Like `do`, but for the view's own queries, which do not replace the line of Python. */
  state.ask = (name, given) => send({ what: "ask", do: name, ...given });
  state.resync = () => {
    const now = performance.now();
    if (now - asked > 1000) {
      asked = now;
      send({ what: "resync" });
    }
  };
  state.paint = () => paint();

  let waiting = false;
  function paint() {
    if (waiting) return;
    waiting = true;
    const go = () => {
      waiting = false;
      if (!root.isConnected && state.data) return;
      state.stale = staleness();
      state.canAct = canAct();
      if (state.data) {
        const isHidden = !root.clientWidth;
        draw(state);
        // A ring shrinks with its column, but its labels must not.
        for (const each of root.querySelectorAll(".af-ringsvg")) each.style.setProperty("--af-legible", legible(each.getScreenCTM()?.a || 1));
        if (isHidden) {
          // JupyterLab hides its page for a moment to change the theme. Observing anew reports the return of the width.
          drawn = appearance();
          size.unobserve(root);
          size.observe(root);
        }
        root.dataset.n = String((Number(root.dataset.n) || 0) + 1);
      } else if (state.stale) {
        drawView(state, []);
      }
    };
    // A hidden page draws no frames, and needs none.
    if (document.visibilityState === "visible") requestAnimationFrame(go);
    else waiting = false;
  }

  function fixed() {
    state.fixed = read(model, "fixed");
    if (keep) keep(state);
    paint();
  }
  function snapshot() {
    state.data = read(model, "snapshot");
    state.updatedAt = performance.now();
    frozen = Boolean(state.data && state.data.frozen);
    if (state.data && state.taken) state.taken(state.data);
    paint();
  }
  function message(content, buffers) {
    state.answeredAt = performance.now();
    state.dead = false; // sending also fails while the connection is being restored
    isConnected = true;
    if (content.what === "done" || content.what === "answer") {
      if (content.what === "done" || content.error) state.last = content;
      if (state.answered) state.answered(content);
      paint();
    } else if (content.what === "run") {
      state.opened?.receive(content, buffers);
    } else if (content.what === "history" && history) {
      const bytes = buffers[0];
      history(state, JSON.parse(new TextDecoder().decode(new Uint8Array(bytes.buffer || bytes, bytes.byteOffset || 0, bytes.byteLength))));
      paint();
    } else {
      updateStale();
    }
  }
  // A finished view needs no kernel until the user sends a query.
  function gone(asked) {
    isConnected = false;
    if (!frozen || asked === true) state.dead = true;
    updateStale();
  }
  // The widget manager reports a restart of the kernel, but also a connection that is back. A reply tells them apart.
  function onConnectionChange() {
    isConnected = false;
    sendHeartbeat();
    updateStale();
  }
  // Return why the view is stale, or "".
  function staleness() {
    const now = performance.now();
    const failed = model.get("failed");
    const last = state.data ? " This is the last state that it sent." : "";
    if (state.dead) return state.page.gone + last;
    if (frozen) return "";
    // A view that is out of sight asks for no updates.
    const isLate = seen() && now - state.updatedAt > PATIENCE_MS;
    if (isLate && now - state.answeredAt > PATIENCE_MS) return state.page.silent + last;
    if (failed) return `This view is out of date, because it could not be drawn: ${failed}`;
    // One thread updates all views of a cluster, so the browser cannot tell which of the two holds it up.
    return isLate ? "This view is out of date. Either a large view is being drawn, or the cluster's event loop is blocked." : "";
  }
  // A finished view is never stale, but its buttons need the kernel, the cluster and the subject.
  function canAct() {
    return !staleness() && !state.page.readonly && !state.data?.closed && !model.get("failed") && isConnected;
  }
  function updateStale() {
    if (staleness() !== state.stale || canAct() !== state.canAct) paint();
  }
  function failure() {
    state.answeredAt = performance.now();
    if (!model.get("failed")) state.updatedAt = state.answeredAt;
    updateStale();
  }

  // The extension in `labextension` puts it into the saved notebook.
  const picture = () => {
    root.picture = model.get("picture");
    root.images = (model.get("printed") || []).map(lightImage);
  };

  model.on("change:picture", picture);
  model.on("change:printed", picture);
  model.on("change:fixed", fixed);
  model.on("change:snapshot", snapshot);
  model.on("change:failed", failure);
  model.on("msg:custom", message);
  model.on("comm:close", gone);
  model.on("comm_live_update", onConnectionChange);

  // The observer fires as soon as the view is attached to the page.
  let visible = null;
  const observer = new IntersectionObserver((entries) => {
    const now = entries[entries.length - 1].isIntersecting;
    if (now !== visible) {
      visible = now;
      onVisibility();
    }
  });
  observer.observe(root);
  function seen() {
    return visible !== false && document.visibilityState === "visible" && root.isConnected;
  }
  function sendHeartbeat() {
    if (model.comm_live === false) {
      if (!frozen) gone();
      return;
    }
    if (seen()) send({ what: "seen" });
  }
  function onVisibility() {
    if (!seen()) return;
    // The time out of sight is no silence of the kernel's, and the last snapshot may not have been painted.
    if (!state.stale) state.updatedAt = performance.now();
    sendHeartbeat();
    paint();
  }
  document.addEventListener("visibilitychange", onVisibility);
  const beat = setInterval(() => {
    // On the web page, keep polling a finished run: another client may retry it.
    if (!seen() || (frozen && !model.page)) return;
    sendHeartbeat();
    if (model.comm_live !== false && !frozen) updateStale();
  }, BEAT_MS);

  // Redraw when the width or theme changes, because a finished run sends no further snapshots.
  const appearance = () => `${root.clientWidth} ${colour(root, "bg")}`;
  let drawn = appearance();
  const onRestyle = () => {
    const now = appearance();
    if (now !== drawn) paint();
    drawn = now;
  };
  const size = new ResizeObserver(onRestyle);
  size.observe(root);
  const theme = new MutationObserver(onRestyle);
  theme.observe(document.body, { attributeFilter: ["data-jp-theme-light", "class"] });
  const scheme = window.matchMedia("(prefers-color-scheme: dark)");
  scheme.addEventListener("change", onRestyle);
  const onScroll = () => {
    if (visible) pinNotices(root);
    placeHint(root);
  };
  document.addEventListener("scroll", onScroll, true);

  picture();
  fixed();
  snapshot();
  failure();
  sendHeartbeat();
  return () => {
    state.opened?.close();
    clearInterval(beat);
    observer.disconnect();
    size.disconnect();
    theme.disconnect();
    document.removeEventListener("scroll", onScroll, true);
    scheme.removeEventListener("change", onRestyle);
    document.removeEventListener("visibilitychange", onVisibility);
    model.off("change:picture", picture);
    model.off("change:printed", picture);
    model.off("change:fixed", fixed);
    model.off("change:snapshot", snapshot);
    model.off("change:failed", failure);
    model.off("msg:custom", message);
    model.off("comm:close", gone);
    model.off("comm_live_update", onConnectionChange);
    root.remove();
  };
}

/** Load an SVG from its data URI in its light colours, so that `labextension` can draw it during a save. */
function lightImage(uri) {
  const [prefix, encoded] = uri.split(",");
  const light = atob(encoded).replace("@media (prefers-color-scheme:dark)", "@media not all");
  return Object.assign(new Image(), { src: `${prefix},${btoa(light)}` });
}
