// The dialog that shows an action's plan and its rctl command, and runs it once the user confirms.

import { html, nothing } from "./vendor/lit-html.js";
import { call, messageOf } from "./api.js";
import { differences, failure, note } from "./components.js";
import { plural, why } from "./format.js";
import { changed, currentTasks, mayWrite, resource, serviceOf, state } from "./store.js";

/** The number of replicas that a plan lists for each service. */
const MAX_SLOTS = 50;
/** The labels of the fields of an action that the user may edit. */
const NUMBERS = { replicas: "Replicas", percent: "Percent", seconds: "Seconds" };
/** The actions that delete something or interrupt a service. Their buttons are red. */
const DESTRUCTIVE = new Set(["remove", "stop", "kill", "freeze", "cut", "loss"]);

/**
 * @typedef {object} Proposal
 * @property {string} title Also the label of the button that confirms it.
 * @property {Record<string, unknown>} action
 * @property {string} [effect] What happens, if the plan does not say it.
 * @property {() => void} [done]
 */

/** @type {(Proposal & {plan?: Plan, error?: string, isRunning?: boolean}) | null} */
let open = null;

const element = () => /** @type {HTMLDialogElement} */ (document.querySelector("dialog"));

/** @param {Proposal} proposal */
const buttonClass = ({ action }) => (DESTRUCTIVE.has(`${action.kind}`) ? "danger" : "");

/** @param {Proposal} proposal @param {string} [error] */
function show(proposal, error) {
  open = { ...proposal, plan: undefined, isRunning: false, error };
  changed();
  requestAnimationFrame(() => element().open || element().showModal());
  return open;
}

/** @param {Proposal} proposal @param {string} [error] */
export async function propose(proposal, error) {
  const shown = show(proposal, error);
  try {
    shown.plan = await call("plan", proposal.action);
  } catch (error) {
    shown.error = messageOf(error);
  }
  changed();
}

/** The dialog may be closed while the action runs. A failure or a warning opens it again. @param {Event} event */
async function confirm(event) {
  event.preventDefault();
  const shown = open;
  if (!shown?.plan || shown.isRunning) return;
  shown.isRunning = true;
  changed();
  try {
    const warnings = await call("run", { action: shown.action, base: shown.plan.base });
    if (warnings.length) show(shown, `The change was made, but ${warnings.join("\n")}`);
    else if (open === shown) element().close();
    else return;
    shown.done?.();
  } catch (error) {
    // The plan may be stale, so the user has to confirm a new one.
    await propose(shown, messageOf(error));
  }
}

/** @param {Plan} plan */
function progress({ services }) {
  const running = currentTasks().filter((task) => task.state === "Running" && services.some(({ service }) => service === serviceOf(task)));
  return html`<p role="status">In progress${services.length ? `, with ${plural(running.length, "replica")} running` : ""}. It continues if you close this dialog.</p>`;
}

/** A button, if the user may write. @param {string} label @param {Proposal} proposal */
export const actionButton = (label, proposal) =>
  mayWrite() ? html`<button class=${buttonClass(proposal)} @click=${() => propose(proposal)}>${label}</button>` : nothing;

/**
 * Stop, start and remove.
 * @param {string} name @param {Record<string, unknown>} target @param {Service[]} services What the target consists of.
 */
export function lifecycleButtons(name, target, services) {
  const button = (/** @type {string} */ label, /** @type {string} */ effect) =>
    actionButton(label, { title: `${label} ${name}`, action: { kind: label.toLowerCase(), target }, effect });
  const isContainer = "container" in target;
  const left = services.filter((service) => !service.removing);
  return [
    left.some((service) => !service.stopped) ? button("Stop", `It stays stopped until it is started. ${isContainer ? "Its files and volumes" : "Volumes"} are kept.`) : nothing,
    left.some((service) => service.stopped) ? button("Start", "") : nothing,
    left.length ? button("Remove", isContainer ? "It is killed, and its files and log are deleted. Volumes are kept." : "Its containers are stopped and deleted. Volumes and logs are kept.") : nothing,
  ];
}

/** @param {ServicePlan} plan @param {unknown} drained The node that is being drained. */
function servicePlan(plan, drained) {
  const known = state.services.get(plan.service);
  const title = known?.name ?? plan.service;
  const stays = (/** @type {ServicePlan["slots"][0]} */ slot) => slot.action === "keep" && slot.node === drained;
  const slots = plan.slots.filter((slot) => slot.action !== "keep" || slot.cause || stays(slot));
  const rest = plan.slots.length - Math.min(slots.length, MAX_SLOTS);
  const warnings = [...(plan.warnings ?? []), plan.docker_api && `Docker API: ${plan.docker_api}`, plan.scaling];
  const remarks = [
    plan.is_database ? "It is a database: one server per data directory, updated stop-first." : "",
    ...(plan.failover ?? []),
    ...(plan.volumes ?? []).map(({ volume, nodes, is_new }) => `The ${is_new ? "new, empty " : ""}volume ${volume} keeps it on ${nodes.join(", ")}.`),
    ...(plan.directories ?? []).map(({ source, nodes }) => `The directory ${source} keeps it on ${nodes.join(", ")}.`),
    plan.hold?.kind === "canary" ? `The update stops after ${plural(plan.hold.replicas ?? 0, "replica")}, until it is resumed.` : "",
    plan.hold?.kind === "paused" ? "The update is paused, until it is resumed." : "",
  ];
  return html`
    <h3>${title} <small>${plan.action === "unchanged" && slots.length ? "" : plan.action.replaceAll("_", " ")}</small></h3>
    ${differences(plan.fields)}
    <ul class="slots">
      ${slots.slice(0, MAX_SLOTS).map((slot) => html`
        <li><b class=${slot.action}>${slot.action}</b> ${known?.container ? title : `${title}.${slot.slot}`}${slot.node ? ` on ${slot.node}` : ""}
          ${slot.cause ? `(${why(slot.cause)})` : stays(slot) ? `(${resource("drain-reasons", { node: `${drained}` }).data?.[`${plan.service}.${slot.slot}`] ?? "it cannot move"})` : ""}</li>`)}
      ${rest && slots.length ? html`<li class="note">${rest} more ${slots.length > MAX_SLOTS ? "" : "unchanged"}</li>` : nothing}
    </ul>
    ${remarks.filter(Boolean).map(note)}
    ${warnings.filter(Boolean).map((warning) => html`<pre class="warning">${warning}</pre>`)}`;
}

/** @param {Plan} plan @param {unknown} drained */
const planView = (plan, drained) => html`
  ${plan.warnings.map((warning) => html`<pre class="warning">${warning}</pre>`)}
  ${plan.networks.map(({ network, action }) => html`<h3>network ${network} <small>${action}</small></h3>`)}
  ${plan.files.map(({ name, action }) => html`<h3>secret or config ${name} <small>${action}</small></h3>`)}
  ${Object.entries(plan.snapshots).map(([volume, change]) => html`<h3>snapshots of ${volume} <small>${change}</small></h3>`)}
  ${plan.services.map((service) => servicePlan(service, drained))}
  <p class="note">Equivalent command:</p>
  <code class="command">${plan.command}</code>`;

/** @param {NonNullable<typeof open>} shown */
function form(shown) {
  const edit = (/** @type {string} */ name, /** @type {HTMLInputElement} */ input) => {
    if (input.validity.valid) return propose({ ...shown, action: { ...shown.action, [name]: input.valueAsNumber } });
    show(shown, input.validationMessage);
  };
  return html`
    <form @submit=${confirm}>
      <h2 id="dialog-title">${shown.title}</h2>
      <div class="plan" role="group" aria-label="Plan" tabindex="0">
        ${Object.entries(NUMBERS).filter(([name]) => name in shown.action).map(([name, label]) => html`
          <label>${label}
            <input type="number" min="0" max="1000000" required autofocus ?readonly=${shown.isRunning} value=${shown.action[name]}
              @focus=${(/** @type {any} */ event) => event.target.select()} @input=${(/** @type {any} */ event) => edit(name, event.target)} />
          </label>`)}
        ${shown.effect ? html`<p>${shown.effect}</p>` : nothing}
        ${shown.error ? failure(shown.error) : nothing}
        ${shown.plan ? planView(shown.plan, shown.action.kind === "drain" && shown.action.node) : shown.error ? nothing : note("Planning…")}
      </div>
      ${shown.isRunning && shown.plan ? progress(shown.plan) : nothing}
      <div class="buttons">
        <button type="button" @click=${() => element().close()}>${shown.isRunning ? "Close" : "Cancel"}</button>
        <button class="primary ${buttonClass(shown)}" ?disabled=${!shown.plan || shown.isRunning}>${shown.title}</button>
      </div>
    </form>`;
}

export function dialog() {
  const close = () => {
    open = null;
    changed();
  };
  return html`<dialog aria-labelledby="dialog-title" @close=${close}>${open ? form(open) : nothing}</dialog>`;
}
