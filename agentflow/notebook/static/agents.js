// The agents: their picture with the messages moving along its arrows, and a list of messages or one conversation.

import { h, patch, button, caption, count, fit, onActivate, seconds, still } from "./dom.js";
import { shapesOf } from "./shapes.js";

const MAIL_FLIGHT_MS = 900;
const MAIL_IN_FLIGHT = 40;

/** Draw the section from the data of `live/agents.py`. */
export function agentsSection(state, data) {
  const ui = (state.ui.agents ||= { query: null, flown: data.flights.at(-1)?.[0] ?? 0 });
  if (ui.data !== data) {
    ui.data = data;
    if (ui.query) askForMail(state);
  }
  const viewBox = `0 0 ${data.size.join(" ")}`;
  return h("div", { key: "agents", class: "af-section af-agents", "data-testid": "af-agents" },
    h("div", { key: "picture", class: "af-drawn" }, caption("agents", data.summary),
      h("svg", { key: "agents", viewBox, role: "group", "aria-label": `agents: ${data.summary}`, own: true, ref: (node) => drawAgents(state, node) }),
      // The dots have a layer of their own, so that the arrows are not painted again for each frame.
      h("svg", { key: "flights", viewBox, class: "af-mail-flights", "aria-hidden": "true", own: true, ref: (layer) => flyMail(state, layer) })),
    mailList(state));
}

/** Keep the answer to this view's latest query. All displays of a widget receive every answer. */
export function onMail({ agents: ui }, { mail }) {
  if (ui && mail && mail.asker === ui.asker) ui.answer = mail;
}

function askForMail({ ui: { agents: ui }, ask }) {
  ask("mail", { ...ui.query, asker: ui.asker });
}

/** List a conversation, the messages of some agents, the failures, or with null the latest messages. */
function selectMail(state, query) {
  Object.assign(state.ui.agents, { query, answer: null, held: null, asker: String(Math.random()) });
  if (query) askForMail(state);
  state.paint();
}

/** Update the picture, unless it is unchanged: the panel is drawn more often than the agents change. */
function drawAgents(state, node) {
  const ui = state.ui.agents;
  const inputs = [node, ui.data, ui.query, ui.answer];
  if (inputs.every((each, at) => each === ui.drawn?.[at])) return;
  Object.assign(ui, { drawn: inputs, picture: node });
  patch(node, shapesOf(ui.data.svg).map((each) => agentShape(state, each)));
}

/** Make an agent or an arrow clickable, and fade it unless it belongs to the selection. */
function agentShape(state, shape) {
  const { data, query, answer } = state.ui.agents;
  const key = shape.props["data-agent"] ?? shape.props["data-link"];
  if (key === undefined) return shape;
  const names = key.split(" ").map((at) => data.names[at]);
  const isAgent = names.length === 1;
  const carries = ({ from, to }) => (isAgent ? [from, to].includes(names[0]) : from === names[0] && to === names[1]);
  const isSelected = query?.agents ? isAgent || query.agents.every((name) => names.includes(name)) : !answer || answer.messages.some(carries);
  const select = () => selectMail(state, String(query?.agents) === String(names) ? null : { agents: names });
  Object.assign(shape.props, { key, class: isSelected ? null : "af-unselected", onClick: select });
  if (isAgent) {
    Object.assign(shape.props, { role: "button", tabindex: 0, "aria-label": `messages of ${names[0]}`, "aria-description": "List the messages of this agent.", onKeydown: onActivate(select) });
  }
  return shape;
}

/** Move a dot along its arrow for each new message, in order of sending. The real ones are too fast to see. */
function flyMail(state, layer) {
  const ui = state.ui.agents;
  const fresh = ui.data.flights.filter(([number]) => number > ui.flown);
  ui.flown = ui.data.flights.at(-1)?.[0] ?? 0;
  if (still() || !layer.isConnected) return;
  fresh.forEach(([number, link, look], at) => {
    const path = ui.picture.querySelector(`[data-link="${link}"]:not(.af-unselected) path`);
    if (!path || layer.childElementCount >= MAIL_IN_FLIGHT) return;
    const dot = layer.appendChild(document.createElementNS(layer.namespaceURI, "circle"));
    dot.setAttribute("r", ui.data.names.length > 8 ? 2.8 : 4.5);
    dot.setAttribute("class", `af-mail-dot af-mail-${look}`);
    dot.onpointerdown = () => selectMail(state, { message: number });
    const length = path.getTotalLength();
    const frames = Array.from({ length: 9 }, (_, step) => path.getPointAtLength((length * step) / 8))
      .map(({ x, y }) => ({ transform: `translate(${x}px, ${y}px)`, visibility: "visible" }));
    dot.animate(frames, { duration: MAIL_FLIGHT_MS, delay: (at * MAIL_FLIGHT_MS) / fresh.length }).onfinish = () => dot.remove();
  });
}

function mailList(state) {
  const ui = state.ui.agents;
  const { data, query } = ui;
  const isConversation = query?.message !== undefined;
  const listed = ui.held || (query ? ui.answer : data);
  const messages = listed?.messages ?? [];
  let title = caption("messages", ui.held ? "paused under the pointer" : "click one for its conversation");
  if (isConversation) title = caption("conversation");
  else if (query) title = query.agents ? caption("messages", `of ${query.agents.map((name) => fit(name, 24)).join(" and ")}`) : caption("failures");
  // A row must not move away under the pointer.
  const hold = (held) => {
    if (ui.held === held) return;
    ui.held = held;
    state.paint();
  };
  return h("div", { key: "mail", class: "af-mail", "data-testid": isConversation ? "af-conversation" : "af-mail" },
    h("div", { key: "head", class: "af-row" }, title, h("span", { class: "af-push" }),
      query ? button("all messages", { key: "switch", onClick: () => selectMail(state, null) }, "List the latest messages of all agents.")
        : data.has_failures && button("failures", { key: "switch", onClick: () => selectMail(state, {}) }, "List only the messages that failed.")),
    h("div", { key: `list ${ui.asker}`, class: "af-mail-list", tabindex: 0, onPointermove: isConversation ? null : () => hold(listed), onPointerleave: () => hold(null) },
      isConversation ? messages.map((each) => conversationStep(each, messages[0].from, query.message)) : messages.map((each) => mailRow(state, each)).reverse(),
      listed && !messages.length ? h("small", null, query ? "none among the latest messages" : "none yet") : null,
      listed?.more ? h("small", null, `and ${count(listed.more)} more`) : null,
      isConversation && messages[0]?.content === null ? h("small", null, "This page does not show the contents of messages.") : null));
}

function mailRoute({ from, to, look }) {
  return h("b", { title: `${from} → ${to}` }, h("i", { class: `af-mail-${look}` }), `${fit(from, 22)} → ${fit(to, 22)}`);
}

function mailRow(state, message) {
  const { number, type, content, outcome, look, time } = message;
  return button([mailRoute(message), h("span", null, content || type), h("small", { class: look === "failed" ? "af-bad" : null }, outcome)],
    { key: number, class: "af-mail-row", onClick: () => selectMail(state, { message: number }) }, `${type} at ${time}: ${outcome}`);
}

function conversationStep(message, opener, chosen) {
  const { number, from, type, content, outcome, look, time, took } = message;
  return h("div", { key: number, class: `af-mail-step${from === opener ? "" : " af-mail-other"}`, "aria-current": number === chosen ? "true" : null },
    mailRoute(message), " ", h("small", null, `${type} at ${time}`),
    content ? h("div", null, content) : null,
    h("div", null, h("small", { class: look === "failed" ? "af-bad" : null }, !took || look === "failed" ? outcome : `${outcome} after ${seconds(took)}`)));
}
