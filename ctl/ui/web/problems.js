// Why a service or a replica is not up, with its last output.

import { html, nothing } from "./vendor/lit-html.js";
import { colored } from "./ansi.js";
import { age, badge, replicaLink, serviceLink, withCode } from "./components.js";
import { findEvents } from "./events.js";
import { relative, serviceState, why } from "./format.js";
import { hasEnded, replicaOf, resource, state } from "./store.js";

/** How many problems of a list come with log lines, each of which takes a request. */
export const MAX_LOGS = 4;
export const RECENT_SECONDS = 24 * 3600;

/** Explains a service whose replicas are all up at this moment. @param {string} id @param {boolean} withLog */
export function lastError(id, withLog) {
  const event = findEvents({ last: RECENT_SECONDS, severity: "error" }).data?.events.find((event) => event.service === id);
  if (!event) return nothing;
  const task = state.tasks.get(event.task ?? "");
  return html`<p>${age(event.at)}: ${withCode(event.text)}</p>${withLog && task ? lastLines(task) : nothing}`;
}

/** @param {Task} task */
function lastLines(task) {
  const failed = [task, state.tasks.get(task.replaces ?? "")].find((task) => task?.started);
  /** @type {LogLine[] | undefined} */
  const lines = failed && resource("last-lines", { task: failed.id }, 10_000).data;
  return lines?.length ? html`<pre class="lines">${lines.map((line, index) => [index ? "\n" : "", colored(line.text)])}</pre>` : nothing;
}

/** @param {[Tone, string]} status @param {unknown} subject @param {unknown} text @param {unknown} [details] */
export const problem = (status, subject, text, details) => html`
  <li class=${status[0]}><div>${badge(status)} <b>${subject}</b> <span>${withCode(text)}</span></div>${details}</li>`;

/** @param {Task} task @param {number} others How many other replicas are not up. @param {boolean} withLog */
export function replicaCause(task, others, withLog) {
  const isAhead = task.not_before && Date.parse(task.not_before) > Date.now();
  return html`
    <p>${replicaLink(task)}: ${withCode(why(task.cause))}${others ? `; ${others} more not up` : ""}
      ${isAhead ? html` · <b>Next attempt ${relative(task.not_before ?? "")}</b>` : nothing}
      ${task.total_restarts > 1 && !task.container ? html` · <a href="#/replicas/${replicaOf(task)}/logs/first-failure">First failure</a>` : nothing}</p>
    ${withLog ? lastLines(task) : nothing}`;
}

/** @param {string} id @param {Service} service @param {Task[]} tasks @param {boolean} withLog */
export function serviceCause(id, service, tasks, withLog) {
  const waiting = tasks.filter((task) => !task.up && task.state !== "Complete");
  const first = waiting.find((task) => task.cause);
  if (first) return replicaCause(first, waiting.length - 1, withLog);
  const reason = service.waits ?? service.health_warnings?.[0];
  return reason ? html`<p>${withCode(reason)}</p>` : lastError(id, withLog);
}

/** @param {string} id @param {Service} service @param {Task[]} tasks @param {boolean} withLog */
export const serviceProblem = (id, service, tasks, withLog) =>
  problem(serviceState(service), serviceLink(id), service.job ? "" : `${service.up} of ${service.wanted} up`, serviceCause(id, service, tasks, withLog));

/** The warnings about a service's data. For a Down node, they have the commands that continue without it. @param {string} id */
export const dataProblems = (id) => (state.services.get(id)?.data_warnings ?? []).map((text) => problem(["busy", "Data"], serviceLink(id), text));

/** Why a replica is still on a node that is being drained. @param {Task} task @returns {string | undefined} */
export function drainReason(task) {
  const node = state.nodes.get(task.node ?? "");
  return node?.availability === "Drain" && !hasEnded(task) ? resource("drain-reasons", { node: node.name }).data?.[replicaOf(task)] : undefined;
}

/** @param {(fault: Fault) => boolean} isListed */
export function faultProblems(isListed) {
  /** @type {Fault[]} */
  const faults = resource("nodes").data?.faults ?? [];
  return faults.filter(isListed).map((fault) => problem(["busy", "Fault"], html`<a href="#/faults">${fault.what}</a>`, `by ${fault.by}, ends ${relative(fault.until)}`));
}

/** @param {unknown[]} problems */
export const problemList = (problems) => (problems.length ? html`<ul class="problems">${problems}</ul>` : nothing);

/** The box that begins the page of a failing service or replica. @param {unknown} cause */
export const causeBox = (cause) => (cause === nothing ? nothing : html`<ul class="problems"><li class="bad">${cause}</li></ul>`);
