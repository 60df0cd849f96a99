// One service: its rollout, replicas, usage, log, revisions and spec.

import { html, nothing } from "../vendor/lit-html.js";
import { actionButton } from "../actions.js";
import { usage } from "../charts.js";
import { age, badge, differences, eventTable, facts, heading, loaded, meter, note, section, tabs } from "../components.js";
import { imageName, serviceState, why } from "../format.js";
import { log } from "../logs.js";
import { currentTasks, resource, serviceOf, state } from "../store.js";
import { replicaTable } from "./services.js";

/** The controller scores every host for each replica to explain its placement. */
const MAX_EXPLAINED = 100;

/** @param {string} id @param {Service} service */
function buttons(id, service) {
  if (!service.applied) return nothing;
  const scale = { title: `Scale ${id}`, action: { kind: "scale", service: id, replicas: service.wanted }, numbers: { replicas: "Replicas" } };
  const isHeld = service.rollout === "canary" || service.rollout === "paused";
  const button = (/** @type {string} */ label, /** @type {string} */ kind) => actionButton(label, { title: `${label} ${id}`, action: { kind, service: id } });
  return html`
    <div class="buttons">
      ${isHeld ? [button("Resume", "resume"), button("Undo", "undo")] : nothing}
      ${service.mode === "replicated" && !service.autoscale ? actionButton("Scale", scale) : nothing}
      ${button("Restart", "restart")}
    </div>`;
}

/** @param {string} id @param {string} stack @param {Revision[]} revisions Oldest first. */
function history(id, stack, revisions) {
  const item = (/** @type {Revision} */ revision, /** @type {number} */ index) => {
    const rollback = {
      title: `Roll back ${stack} to revision ${revision.revision}`,
      action: { kind: "rollback", stack, revision: revision.revision },
      effect: "This applies that revision of the whole stack again.",
    };
    const remarks = [index ? "" : "current", revision.again && `revision ${revision.again} again`, revision.rolled_back && "rolled back"];
    const own = revision.changes.find((change) => change.service === id);
    return html`
      <li>
        <div>
          <b>Revision ${revision.revision}</b>
          <span class="note">${age(revision.at)} by ${revision.by}${remarks.filter(Boolean).map((remark) => ` · ${remark}`)}</span>
          ${index ? actionButton(`Roll back to ${revision.revision}`, rollback) : nothing}
        </div>
        ${own?.fields.length ? differences(own.fields) : note(index === revisions.length - 1 ? "The oldest revision that is kept." : "No change to this service.")}
      </li>`;
  };
  return html`<ol class="revisions">${revisions.toReversed().map(item)}</ol>`;
}

/** @param {string} id @param {string} tab */
export function service(id, tab) {
  const service = state.services.get(id);
  if (!service) return [heading(id, "services"), note("There is no such service. It may have been removed.")];
  const tasks = currentTasks().filter((task) => serviceOf(task) === id);
  const query = { service: id };
  // In every tab, so that the history continues.
  const charts = usage(query);
  const content = () => {
    switch (tab) {
      case "logs":
        return log(query, why(tasks.find((task) => task.cause)?.cause ?? null));
      case "revisions":
        return loaded(resource("revisions", { stack: service.stack }), (revisions) => history(id, service.stack, revisions));
      case "events":
        return loaded(resource("events", query), eventTable);
      case "spec":
        return loaded(resource("spec", query), (text) => html`<pre class="spec">${text}</pre>`);
      default: {
        const choices = tasks.length <= MAX_EXPLAINED ? resource("choices", query).data : undefined;
        return [section("Usage of all replicas", charts), section("Replicas", replicaTable(tasks, choices))];
      }
    }
  };
  const command = { logs: `logs -f ${id}`, revisions: `history ${service.stack}`, events: `events ${id}`, spec: `inspect ${id}` }[tab];
  const { up, updated, wanted, autoscale, runs } = service;
  return [
    heading(service.name, command ?? `why ${id}`, [badge(serviceState(service)), buttons(id, service)]),
    facts([
      ["Up", meter(up, wanted, `${up}/${wanted}`)],
      ["Updated", updated < wanted && meter(updated, wanted, `${updated}/${wanted}`)],
      ["Image", imageName(service.image)],
      ["Ports", service.ports.join(", ")],
      ["Autoscaling", autoscale && `${autoscale.min} to ${autoscale.max} replicas`],
      ["Next run", runs?.next && age(runs.next)],
      ["Progress", service.waits],
    ]),
    tabs(`#/services/${id}`, ["Status", "Logs", ...(service.applied ? ["Revisions"] : []), "Events", "Spec"], tab),
    content(),
  ];
}
