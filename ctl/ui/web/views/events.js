// Events, and incidents with the phases of their recovery.

import { html } from "../vendor/lit-html.js";
import { age, badge, heading, loaded, prose, slotLink, sortable, table, tabs, toolbar } from "../components.js";
import { eventBrowser } from "../events.js";
import { duration, why } from "../format.js";
import { rangeOptions, rangePicker } from "../range.js";
import { matches, resource, state } from "../store.js";

const PHASES = ["detect", "decide", "assign", "pull", "start", "ready"];

/** @param {Incident} incident @param {number} longest The duration that fills the column. */
function bar({ milliseconds }, longest) {
  const phases = PHASES.filter((phase) => milliseconds[phase] !== null);
  const text = (/** @type {string} */ phase) => `${phase} ${duration(milliseconds[phase] ?? 0)}`;
  // The square root keeps a restart of milliseconds visible beside a recovery of many seconds.
  const width = 100 * Math.sqrt((milliseconds.sum ?? 0) / longest);
  return html`
    <span class="phases" role="img" aria-label=${phases.map(text).join(", ")}>
      <span style="width:${width}%">
        ${phases.map((phase) => html`<span class="phase ${phase}" style="flex:${milliseconds[phase]} 0 0" title=${text(phase)}></span>`)}
      </span>
    </span>`;
}

/** @param {Incident} incident */
function downtime({ successor, removed, milliseconds: { sum } }) {
  if (sum !== null) return sortable(sum, html`${duration(sum)}`);
  return successor ? "unknown" : badge(removed ? ["off", "Removed"] : ["bad", "Not up yet"]);
}

/** @param {{incidents: Incident[]}} document */
function incidentTable({ incidents }) {
  const rows = incidents.filter((incident) => matches(incident.service, incident.name, incident.node, why(incident.cause))).toReversed();
  const longest = Math.max(1, ...rows.map((incident) => incident.milliseconds.sum ?? 0));
  return [
    html`<p class="legend">${PHASES.map((phase) => html`<span><i class="phase ${phase}"></i>${phase}</span>`)}<span>Bar lengths are on a square-root scale.</span></p>`,
    table("incidents", rows, {
      When: (incident) => age(incident.at),
      Replica: ({ service, slot }) => slotLink(service, slot),
      Node: ({ node, successor }) => (successor?.node && successor.node !== node ? `${node} → ${successor.node}` : node),
      "Down for": downtime,
      Phases: (incident) => (incident.milliseconds.sum === null ? "" : bar(incident, longest)),
      Cause: (incident) => prose(why(incident.cause)),
    }),
  ];
}

/** @param {string[]} path */
export const events = ([tab = ""]) => [
  heading("Events", tab ? "incidents" : `events${rangeOptions()}`),
  tabs("#/events", ["Events", "Incidents"], tab),
  tab ? [toolbar(rangePicker()), loaded(resource("incidents", state.range, 3000), incidentTable)] : eventBrowser({}),
];
