// What is wrong now, what went wrong during the last day, and a box for each node with its replicas.

import { html, nothing } from "../vendor/lit-html.js";
import { nodeMeters } from "../charts.js";
import { age, badge, canaryTag, heading, nodeLink, note, replicaLink, section, serviceLink } from "../components.js";
import { eventTable, findEvents } from "../events.js";
import { nodeState, plural, serviceState, taskState } from "../format.js";
import { MAX_LOGS, RECENT_SECONDS, dataProblems, drainReason, faultProblems, lastError, problem, serviceProblem } from "../problems.js";
import { byName, currentTasks, hasEnded, matches, replicaOf, resource, serviceOf, state, titleOf } from "../store.js";

const MAX_PROBLEMS = 12;
const MAX_RECENT = 10;
/** With more nodes, their boxes show no usage, because that takes a request to each. */
const MAX_MEASURED = 100;
/** Above this number in the whole cluster, a node's box has a count for each service instead of each replica. */
const MAX_NAMED = 150;
/** A node's box then shows this many of those, the ones that are not up first. */
const MAX_GROUPS = 6;

function problems() {
  /** @type {[{data?: Nodes, error: string}, {data?: Cluster, error: string}]} */
  const documents = [resource("nodes"), resource("cluster", {}, 5000)];
  const [{ data: listed }, { data: cluster }] = documents;
  const unreachable = cluster?.controllers.filter((controller) => !controller.reachable) ?? [];
  const tasks = Map.groupBy(currentTasks(), serviceOf);
  const rank = (/** @type {Service} */ service) => ["bad", "busy"].indexOf(serviceState(service)[0]);
  const services = [...state.services].filter(([, service]) => rank(service) >= 0).sort(([, a], [, b]) => rank(a) - rank(b));
  const rolledBack = [...state.services].filter(([, service]) => rank(service) < 0 && service.rollout === "rolled_back");
  const nodes = [...state.nodes.values()];
  const all = [
    ...documents.filter(({ error }) => error && !state.outage).slice(0, 1).map(({ error }) => problem(["bad", "Unknown"], "Controllers and faults", error)),
    ...(listed?.rescheduling_paused ? [problem(["bad", "Paused"], "Rescheduling", "too many nodes are down; `rctl cluster release` resumes it")] : []),
    ...unreachable.map(({ name }) => problem(["bad", "Unreachable"], html`<a href="#/nodes">controller ${name}</a>`, "")),
    ...nodes.filter((node) => nodeState(node)[0] === "bad").map((node) => problem(nodeState(node), nodeLink(node.name), html`its agent stopped responding, and it was marked Down ${age(node.since)}`)),
    ...services.flatMap(([id, service], index) => [serviceProblem(id, service, tasks.get(id) ?? [], index < MAX_LOGS), ...dataProblems(id)]),
    ...rolledBack.map(([id, service]) => problem(serviceState(service), serviceLink(id), "its last update was rolled back", lastError(id, false))),
    ...[...state.services].filter(([, service]) => rank(service) < 0).flatMap(([id]) => dataProblems(id)),
    ...currentTasks().filter(drainReason).map((task) => problem(["busy", "Draining"], replicaLink(task), drainReason(task))),
    ...faultProblems(() => true),
  ];
  if (!all.length) return state.outage ? nothing : html`<p class="no-problems">${badge(["good", "Nothing is wrong."])}</p>`;
  return section("Needs attention", [
    html`<ul class="problems">${all.slice(0, MAX_PROBLEMS)}</ul>`,
    all.length > MAX_PROBLEMS ? note(`${all.length - MAX_PROBLEMS} more are under Services and Nodes.`) : nothing,
  ]);
}

/** A replica can be replaced faster than anyone could see it fail, and mostly nobody is looking. */
function recentErrors() {
  const events = findEvents({ last: RECENT_SECONDS, severity: "error" }).data?.events ?? [];
  if (!events.length) return nothing;
  // A lost node explains many other errors, so they must not displace it.
  const shown = new Set(events.filter((event) => event.kind !== "task").slice(0, MAX_RECENT / 2));
  events.forEach((event) => shown.size < MAX_RECENT && shown.add(event));
  return section("Errors in the last 24 hours", [
    eventTable("errors", events.filter((event) => shown.has(event))),
    html`<p class="note">${events.length > shown.size ? `${events.length - shown.size} more are under` : "What else happened, and who did it, is under"} <a href="#/events">Events</a>.</p>`,
  ]);
}

/** @param {Task[]} tasks @param {boolean} named */
function chips(tasks, named) {
  const groups = [...Map.groupBy(tasks, (task) => (named ? task.id : `${serviceOf(task)} ${taskState(task)[1]}`)).values()];
  if (!named) groups.sort(([a], [b]) => Number(a.up) - Number(b.up));
  const chip = (/** @type {Task[]} */ [task, ...others]) => {
    const [tone, word] = taskState(task);
    const [path, text] = others.length ? [`services/${serviceOf(task)}`, `${task.service} × ${others.length + 1}`] : [`replicas/${replicaOf(task)}`, task.name];
    const stack = task.container ? nothing : html`<small>${task.stack}/</small>`;
    return html`<a class="chip ${tone}" href="#/${path}" title=${word}><i class="mark ${tone}" role="img" aria-label=${word}></i><span>${stack}${text}</span>${others.length ? nothing : canaryTag(task)}</a>`;
  };
  const shown = named ? groups : groups.slice(0, MAX_GROUPS);
  const rest = tasks.length - shown.flat().length;
  return html`<div class="chips">${shown.map(chip)}${rest ? html`<a class="chip off" href="#/nodes/${tasks[0].node ?? ""}">${rest} more</a>` : nothing}</div>`;
}

export function overview() {
  const live = currentTasks().filter((task) => !hasEnded(task));
  const shown = state.search ? live.filter((task) => matches(titleOf(task), task.node)) : live;
  const byNode = Map.groupBy(shown, (task) => task.node);
  const nodes = [...state.nodes.values()].filter((node) => byNode.has(node.name) || matches(node.name)).sort((a, b) => byName(a.name, b.name));
  const box = (/** @type {unknown} */ title, /** @type {[Tone, string]} */ status, /** @type {Task[]} */ tasks, /** @type {object | undefined} */ meters) => html`
    <article class="node ${status[0]}">
      <div><h3>${title}</h3><small>${plural(tasks.length, "replica")}</small>${badge(status)}</div>
      ${meters ? html`<div class="meters">${Object.entries(meters).map(([name, value]) => html`<span><small>${name}</small>${value}</span>`)}</div>` : nothing}
      ${chips(tasks, shown.length <= MAX_NAMED)}
    </article>`;
  const unplaced = byNode.get(null);
  const summary = `${plural(state.nodes.size, "node")} · ${plural([...state.services.values()].filter((service) => !service.container).length, "service")} · ${plural(live.filter((task) => task.up).length, "replica")} up`;
  return [
    heading("Overview", "ps", html`<span class="note">${summary}</span>`),
    problems(),
    section("Nodes", html`
      <div class="nodes">
        ${nodes.map((node) => box(nodeLink(node.name), nodeState(node), byNode.get(node.name) ?? [], state.nodes.size <= MAX_MEASURED ? nodeMeters(node.name) : undefined))}
        ${unplaced ? box("No node yet", ["busy", "Waiting"], unplaced, undefined) : nothing}
      </div>
      ${nodes.length || unplaced ? nothing : note(state.nodes.size ? "No node or replica matches." : "No node has joined yet: start an agent.")}`),
    recentErrors(),
  ];
}
