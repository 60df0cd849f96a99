// What is wrong, and a box for each host with its replicas.

import { html, nothing } from "../vendor/lit-html.js";
import { age, badge, heading, hostLink, note, prose, replicaLink, section, serviceLink, table, withCode } from "../components.js";
import { nodeState, plural, relative, serviceState, taskState, why } from "../format.js";
import { plain } from "../logs.js";
import { byName, currentTasks, hasEnded, matches, replicaOf, resource, serviceOf, state } from "../store.js";

const MAX_PROBLEMS = 12;
/** How many problems come with log lines, each of which takes a request. */
const MAX_LOGS = 4;
const RECENT_MS = 10 * 60_000;
/** Above this number in the whole cluster, a host's box has a count for each service instead of each replica. */
const MAX_NAMED = 150;
/** A host's box then shows this many of those, the ones that are not up first. */
const MAX_GROUPS = 6;

/** @param {Task} task */
function lastLines(task) {
  const failed = [task, state.tasks.get(task.replaces ?? "")].find((task) => task?.started);
  /** @type {LogLine[] | undefined} */
  const lines = failed && resource("last-lines", { task: failed.id }, 10_000).data;
  return lines?.length ? html`<pre class="lines">${lines.map((line) => plain(line.text)).join("\n")}</pre>` : nothing;
}

/** @param {[Tone, string]} status @param {unknown} subject @param {unknown} text @param {unknown} [details] */
const problem = (status, subject, text, details) => html`
  <li class=${status[0]}><div>${badge(status)} <b>${subject}</b> <span>${withCode(text)}</span></div>${details}</li>`;

/** @param {string} id @param {Service} service @param {Task[]} tasks @param {boolean} withLog */
function serviceProblem(id, service, tasks, withLog) {
  const waiting = tasks.filter((task) => !task.up && task.state !== "Complete");
  const first = waiting.find((task) => task.cause);
  const isAhead = first?.not_before && Date.parse(first.not_before) > Date.now();
  const details = first
    ? html`<p>${replicaLink(first)}: ${withCode(why(first.cause))}${waiting.length > 1 ? `; ${waiting.length - 1} more not up` : ""}
        ${isAhead ? html` · <b>Next attempt ${relative(first.not_before ?? "")}</b>` : nothing}</p>${withLog ? lastLines(first) : nothing}`
    : service.waits ? html`<p>${withCode(service.waits)}</p>` : nothing;
  return problem(serviceState(service), serviceLink(id), `${service.up} of ${service.wanted} up`, details);
}

function problems() {
  /** @type {Hosts | undefined} */
  const hosts = resource("nodes").data;
  /** @type {Cluster | undefined} */
  const cluster = resource("cluster", {}, 5000).data;
  const unreachable = cluster?.controllers.filter((controller) => !controller.reachable) ?? [];
  const tasks = Map.groupBy(currentTasks(), serviceOf);
  const rank = (/** @type {Service} */ service) => ["bad", "busy"].indexOf(serviceState(service)[0]);
  const services = [...state.services].filter(([, service]) => rank(service) >= 0).sort(([, a], [, b]) => rank(a) - rank(b));
  const nodes = [...state.nodes.values()];
  const all = [
    ...(hosts?.rescheduling_paused ? [problem(["bad", "Paused"], "Rescheduling", "too many hosts are down; `rctl cluster release` resumes it")] : []),
    ...unreachable.map(({ name }) => problem(["bad", "Unreachable"], html`<a href="#/hosts">controller ${name}</a>`, "")),
    ...nodes.filter((node) => nodeState(node)[0] === "bad").map((node) => problem(nodeState(node), hostLink(node.name), html`its agent stopped responding ${age(node.since)}`)),
    ...services.map(([id, service], index) => serviceProblem(id, service, tasks.get(id) ?? [], index < MAX_LOGS)),
    ...(hosts?.faults ?? []).map((fault) => problem(["busy", "Fault"], html`<a href="#/faults">${fault.what}</a>`, `by ${fault.by}, ends ${relative(fault.until)}`)),
  ];
  if (!all.length) return html`<p class="no-problems">${badge(["good", "Nothing is wrong."])}</p>`;
  return section("Needs attention", [
    html`<ul class="problems">${all.slice(0, MAX_PROBLEMS)}</ul>`,
    all.length > MAX_PROBLEMS ? note(`${all.length - MAX_PROBLEMS} more are under Services and Hosts.`) : nothing,
  ]);
}

/** A replica can be replaced faster than anyone could see it fail. */
function recentFailures() {
  const isRecent = (/** @type {Task} */ task) => hasEnded(task) && taskState(task)[0] === "bad" && Date.now() - Date.parse(task.since) < RECENT_MS;
  const newestFirst = [...state.tasks.values()].filter(isRecent).sort((a, b) => (a.since < b.since ? 1 : -1));
  const failures = [...Map.groupBy(newestFirst, replicaOf).values()].slice(0, 5).map(([newest]) => newest);
  if (!failures.length) return nothing;
  return section("Recent failures", table("failures", failures, {
    Replica: replicaLink,
    Host: (task) => hostLink(task.node),
    When: (task) => age(task.since),
    Cause: (task) => prose(why(task.cause)),
  }));
}

/** @param {Task[]} tasks @param {boolean} named */
function chips(tasks, named) {
  const groups = [...Map.groupBy(tasks, (task) => (named ? task.id : `${serviceOf(task)} ${taskState(task)[1]}`)).values()];
  if (!named) groups.sort(([a], [b]) => Number(a.up) - Number(b.up));
  const chip = (/** @type {Task[]} */ [task, ...others]) => {
    const [tone, word] = taskState(task);
    const [path, text] = others.length ? [`services/${serviceOf(task)}`, `${task.service} × ${others.length + 1}`] : [`replicas/${replicaOf(task)}`, task.name];
    return html`<a class="chip ${tone}" href="#/${path}" title="${task.stack}: ${word}"><i class="mark ${tone}" role="img" aria-label=${word}></i>${text}</a>`;
  };
  const shown = named ? groups : groups.slice(0, MAX_GROUPS);
  const rest = tasks.length - shown.flat().length;
  return html`<div class="chips">${shown.map(chip)}${rest ? html`<a class="chip off" href="#/hosts/${tasks[0].node ?? ""}">${rest} more</a>` : nothing}</div>`;
}

export function overview() {
  const live = currentTasks().filter((task) => !hasEnded(task));
  const shown = state.search ? live.filter((task) => matches(replicaOf(task), task.name, task.node)) : live;
  const byNode = Map.groupBy(shown, (task) => task.node);
  const nodes = [...state.nodes.values()].filter((node) => byNode.has(node.name) || matches(node.name)).sort((a, b) => byName(a.name, b.name));
  const box = (/** @type {unknown} */ title, /** @type {[Tone, string]} */ status, /** @type {Task[]} */ tasks) => html`
    <article class="host ${status[0]}">
      <div><h3>${title}</h3><small>${plural(tasks.length, "replica")}</small>${badge(status)}</div>
      ${chips(tasks, shown.length <= MAX_NAMED)}
    </article>`;
  const unplaced = byNode.get(null);
  const summary = `${plural(state.nodes.size, "host")} · ${plural(state.services.size, "service")} · ${plural(live.filter((task) => task.up).length, "replica")} up`;
  return [
    heading("Overview", "ps", html`<span class="note">${summary}</span>`),
    problems(),
    section("Hosts", html`
      <div class="hosts">
        ${nodes.map((node) => box(hostLink(node.name), nodeState(node), byNode.get(node.name) ?? []))}
        ${unplaced ? box("No host yet", ["busy", "Waiting"], unplaced) : nothing}
      </div>
      ${state.nodes.size ? nothing : note("No host has joined yet: start an agent.")}`),
    recentFailures(),
  ];
}
