// One service or plain container: its rollout, replicas, usage, log, revisions and spec.

import { html, nothing } from "../vendor/lit-html.js";
import { actionButton, lifecycleButtons } from "../actions.js";
import { usage } from "../charts.js";
import { age, badge, facts, heading, loaded, meter, note, prose, section, stackLink, table, tabs } from "../components.js";
import { eventBrowser } from "../events.js";
import { imageName, serviceState, why, withLocalTimes } from "../format.js";
import { log, logCommand } from "../logs.js";
import { metrics } from "../metrics.js";
import { causeBox, faultProblems, problemList, serviceCause } from "../problems.js";
import { currentTasks, resource, serviceOf, state } from "../store.js";
import { revisions } from "./revisions.js";
import { attemptTable, portLinks, progress, replicaTable } from "./services.js";

/** The controller scores every node for each replica to explain its placement. */
const MAX_EXPLAINED = 100;
const FAILED_REQUESTS_MAX_AGE_MS = 5000;

/** @param {string} id @param {Service} service */
function buttons(id, service) {
  if (service.container) return lifecycleButtons(service.name, { container: { id, name: service.name } }, [service]);
  if (!service.applied || service.removing) return nothing;
  const scale = { title: `Scale ${id}`, action: { kind: "scale", service: id, replicas: service.wanted } };
  const run = { title: `Run ${id} now`, action: { kind: "restart", service: id }, effect: "It runs once. A schedule continues as before." };
  const isHeld = service.rollout === "canary" || service.rollout === "paused";
  const button = (/** @type {string} */ label, /** @type {string} */ kind) => actionButton(label, { title: `${label} ${id}`, action: { kind, service: id } });
  return [
    isHeld ? [button("Resume", "resume"), button("Undo", "undo")] : nothing,
    service.kind === "replicated" && !service.stopped ? actionButton("Scale", scale) : nothing,
    service.stopped ? nothing : service.job ? actionButton("Run now", run) : button("Restart", "restart"),
    lifecycleButtons(id, { service: id }, [service]),
  ];
}

/** @param {string} id @param {Service} service */
function summary(id, service) {
  const { updated, wanted, autoscale, runs, container, job } = service;
  return facts([
    ["Stack", !container && stackLink(service.stack)],
    ["Mode", container ? "plain container" : service.kind],
    [runs ? "Runs" : job || service.state === "finished" ? "Progress" : "Up", !container && progress(service)],
    ["Next run", runs?.next && age(runs.next)],
    ["Updated", updated < wanted && !job && !service.stopped && meter(updated, wanted, `${updated}/${wanted}`)],
    ["Image", imageName(service.image)],
    ["Ports", (service.ports.length || service.routes?.length) && portLinks(id, service)],
    ["Autoscaling", autoscale && `${autoscale.min} to ${autoscale.max} replicas`],
    ["Status", service.waits],
    ["Health", service.health_warnings?.join("; ")],
    ["Data", service.data_warnings?.join("; ")],
  ]);
}

/** @param {Service} service */
function metricsTitle({ proxied, autoscale }) {
  if (proxied) return autoscale ? "Requests and autoscaling" : "Requests";
  return autoscale ? "Autoscaling" : "Metrics";
}

/** Appears only if there is something to report. @param {string} id */
function failedRequests(id) {
  /** @type {{data: {causes: FailureCause[], gaps: string[], warnings: string[]} | undefined, error: string}} */
  const { data, error } = resource("failed-requests", { service: id, ...state.range }, FAILED_REQUESTS_MAX_AGE_MS);
  const { causes = [], gaps = [], warnings = [] } = data ?? {};
  const notes = [error, ...warnings, ...gaps].filter(Boolean).map((text) => note(withLocalTimes(text)));
  if (!causes.length) return notes.length ? section("Failed requests", notes) : nothing;
  const rows = table("causes", causes, {
    Requests: (cause) => cause.count,
    Status: (cause) => cause.status,
    Cause: (cause) => prose(cause.cause),
    "Last logged": (cause) => age(cause.last_time),
    "Last request": (cause) => prose(html`<code>${cause.last_request}</code>`),
    "Last replica": (cause) => cause.last_replica ?? "–",
  });
  return section("Failed requests", [rows, note(`\`rctl logs --failed-requests ${id}\` lists them.`), notes]);
}

/** The values that can contain a password appear only on request. @param {string} id @param {boolean} showsValues */
function spec(id, showsValues) {
  const path = `#/services/${id}/spec`;
  const link = showsValues ? html`<a href=${path}>Hide values</a>` : html`<a href="${path}/values">Show values</a>`;
  return loaded(resource("spec", { service: id, show_values: `${showsValues}` }), (text) => [
    html`<pre class="spec">${text}</pre>`,
    text.includes("***") || showsValues ? html`<p class="note">${link}</p>` : nothing,
  ]);
}

/** @param {string} id @param {string} tab @param {string} attempt */
export function service(id, tab, attempt) {
  const service = state.services.get(id);
  const tasks = currentTasks().filter((task) => serviceOf(task) === id);
  const [base, query, [stack], name] = [`#/services/${id}`, { service: id }, id.split("/"), service?.name ?? id];
  const isFailing = service && serviceState(service)[0] === "bad";
  const content = () => {
    switch (tab) {
      case "logs":
        return log(base, query, attempt, { replicas: tasks.length, cause: why(tasks.find((task) => task.cause)?.cause ?? null), container: service?.container ? name : undefined });
      case "revisions":
        return revisions(stack, id);
      case "events":
        return eventBrowser(query);
      case "spec":
        return spec(id, attempt === "values");
    }
    const charts = [
      section(service?.container ? "Usage" : "Usage of all replicas", usage(query, tasks.some((task) => task.state === "Running"))),
      service?.autoscale || service?.metrics || service?.proxied ? section(metricsTitle(service), metrics(query)) : nothing,
      service?.proxied ? failedRequests(id) : nothing,
    ];
    if (!service) return charts;
    if (service.job || service.container) {
      return [section("Last runs", attemptTable("runs", [...state.tasks.values()].filter((task) => serviceOf(task) === id))), charts];
    }
    const replicas = section("Replicas", replicaTable(tasks, tasks.length <= MAX_EXPLAINED ? resource("choices", query).data : undefined));
    return isFailing || !service.up ? [replicas, charts] : [charts, replicas];
  };
  const command = { logs: logCommand(name, attempt), revisions: `history ${stack}`, events: `events ${name}`, spec: `inspect ${name}` }[tab];
  return [
    heading(name, command ?? `why ${name}`, service && [badge(serviceState(service)), html`<div class="buttons">${buttons(id, service)}</div>`]),
    isFailing && !tab ? causeBox(serviceCause(id, service, tasks, true)) : nothing,
    problemList(faultProblems((fault) => tasks.some((task) => task.id === fault.task))),
    service ? summary(id, service) : note("This service does not exist. If it was removed, its usage, logs and events may still be here."),
    tabs(base, ["Status", "Logs", ...(service?.applied ? ["Revisions"] : []), "Events", ...(service ? ["Spec"] : [])], tab),
    content(),
  ];
}
