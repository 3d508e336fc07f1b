// What the selected task prints, logs and reports while it runs.

import { h, count, megabytes } from "./dom.js";

const POLL_MS = 400;

/** Request the output of the selected task: once when its state changes, and repeatedly until it has settled. */
export function followOutput(state, states) {
  const { ui } = state;
  const about = `${ui.task} ${states[ui.task]} ${state.data.frozen && state.data.attempts}`;
  if (ui.task === null || ui.outputWaits || state.stale || ui.outputAbout === about) return;
  Object.assign(ui, { outputAbout: about, outputWaits: true });
  state.ask("output", { task: ui.task });
}

export function onOutput(state, reply) {
  const { ui } = state;
  if (!reply.output && !reply.error) return;
  ui.outputWaits = false;
  if (!reply.output) return;
  ui.output = reply.output;
  // The snapshots of a large run are too rare to set this pace.
  clearTimeout(ui.outputTimer);
  if (reply.output.may_change) ui.outputTimer = setTimeout(() => { ui.outputAbout = null; state.paint(); }, POLL_MS);
}

function hasSelection(element) {
  const selection = document.getSelection();
  return Boolean(element) && !selection.isCollapsed && selection.containsNode(element, true);
}

/** Scroll to the end of the output once it is drawn, unless the reader has scrolled up or selected some. */
function followEnd(pre) {
  if (!hasSelection(pre) && pre.scrollHeight - pre.scrollTop - pre.clientHeight < 24) queueMicrotask(() => { pre.scrollTop = pre.scrollHeight; });
}

function taskProgress({ progress, done, total }) {
  if (progress === null && done === null) return null;
  const amount = (value) => count(Number(value.toFixed(2)));
  const percent = Math.floor(100 * progress);
  const words = [done === null ? "" : total === null ? `${amount(done)} done` : `${amount(done)} of ${amount(total)}`, progress === null ? "" : `${percent} %`];
  return h("div", { key: "progress", class: "af-row af-taskbar", "data-testid": "af-task-progress" },
    progress === null ? null : h("span", { class: "af-meter", role: "progressbar", "aria-label": "progress of the task", "aria-valuenow": percent }, h("i", { style: `width:${100 * progress}%` })),
    h("span", { class: "af-soft" }, words.filter(Boolean).join(", ")));
}

/** Return the progress bar, peak memory and output of the selected task's latest attempt. */
export function outputParts({ root, paint, ui: { output, task } }) {
  if (!output || output.task !== task || !output.number) return null;
  // Text can be appended to a selection, but the selected lines must not be dropped or rewritten.
  const shown = root.querySelector(`[data-output="${task}"]`);
  const isPaused = hasSelection(shown) && !output.text.startsWith(shown.textContent);
  if (isPaused) document.addEventListener("selectionchange", paint, { once: true });
  return [
    taskProgress(output),
    output.peak ? h("p", { key: "peak", class: "af-soft" }, `peak memory ${megabytes(output.peak)}`) : null,
    output.text || isPaused ? [
      h("p", { key: "of", class: "af-soft" }, isPaused ? "output, paused while text is selected" : `output of attempt ${output.number}${output.is_cut ? "; frames.attempts().stdout has the earlier lines" : ""}`),
      h("pre", { key: `output ${task}`, tabindex: 0, "aria-label": "output", "data-testid": "af-output", "data-output": task, ref: followEnd }, isPaused ? shown.textContent : output.text),
    ] : null,
  ];
}
