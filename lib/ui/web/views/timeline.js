// Incidents with the phases of their recovery, and events.

import { html } from "../vendor/lit-html.js";
import { age, badge, eventTable, heading, loaded, prose, table, tabs } from "../components.js";
import { duration, why } from "../format.js";
import { matches, resource } from "../store.js";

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

/** @param {{incidents: Incident[]}} document */
function incidentTable({ incidents }) {
  const rows = incidents.filter((incident) => matches(incident.service, incident.name, incident.node, why(incident.cause))).toReversed();
  const longest = Math.max(1, ...rows.map((incident) => incident.milliseconds.sum ?? 0));
  return [
    html`<p class="legend">${PHASES.map((phase) => html`<span><i class="phase ${phase}"></i>${phase}</span>`)}<span>Bar lengths are on a square-root scale.</span></p>`,
    table("incidents", rows, {
      When: (incident) => age(incident.at),
      Replica: ({ service, slot, name }) => html`<a href="#/replicas/${service}.${slot}">${name}</a>`,
      Host: ({ node, successor }) => (successor?.node && successor.node !== node ? `${node} → ${successor.node}` : node),
      "Down for": ({ successor, milliseconds: { sum } }) => (sum !== null ? duration(sum) : successor ? "unknown" : badge(["bad", "Not up yet"])),
      Phases: (incident) => (incident.milliseconds.sum === null ? "" : bar(incident, longest)),
      Cause: (incident) => prose(why(incident.cause)),
    }),
  ];
}

/** @param {string[]} path */
export const timeline = ([tab = ""]) => [
  heading("Timeline", tab ? "incidents" : "events"),
  tabs("#/timeline", ["Events", "Incidents"], tab),
  tab ? loaded(resource("incidents", {}, 2000), incidentTable) : loaded(resource("events"), eventTable),
];
