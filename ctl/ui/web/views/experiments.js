// The reports of experiments.

import { html } from "../vendor/lit-html.js";
import { age, heading, link, loaded, note, table } from "../components.js";
import { changed, matches, resource, retain, state } from "../store.js";

const MAX_AGE_MS = 10_000;

/** @param {{name: string, written: string}[]} reports */
const reportTable = (reports) =>
  table("reports", reports.filter((report) => matches(report.name)), {
    Report: ({ name }) => link(`experiments/${encodeURIComponent(name)}`, name),
    Written: (report) => age(report.written),
  });

/** @param {string[]} path */
export function experiments([encoded]) {
  if (encoded) {
    const name = new URLSearchParams(`name=${encoded}`).get("name") ?? "";
    // The empty `sandbox` keeps the report from running scripts or reading the page.
    const frame = (/** @type {string} */ report) => {
      // A new `srcdoc` would lose the reader's position.
      const shown = retain(`shown report ${name}`, () => ({ report, close() {} }));
      const update = html`<p class="warning">This report has changed. <button @click=${() => (shown.report = report) && changed()}>Show the new one</button></p>`;
      return html`${shown.report === report ? "" : update}<iframe class="report" title="Report" sandbox="" srcdoc=${shown.report}></iframe>`;
    };
    return [heading(name, "experiment report DIRECTORY"), loaded(resource("report", { name }, MAX_AGE_MS), frame)];
  }
  return [
    heading("Experiments", "experiment run FILE"),
    state.session.experiments
      ? loaded(resource("experiments", {}, MAX_AGE_MS), reportTable)
      : note("To see reports here, start the page with `rctl ui --experiments DIRECTORY`."),
  ];
}
