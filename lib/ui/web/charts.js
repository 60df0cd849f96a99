// Charts of CPU, memory and network. Roster stores no history, so they begin when the view is opened.

import { html, svg } from "./vendor/lit-html.js";
import { call, messageOf, search } from "./api.js";
import { note } from "./components.js";
import { bytes, clock, percent } from "./format.js";
import { changed, retain } from "./store.js";

const INTERVAL_MS = 2000;
const HISTORY_MS = 15 * 60_000;
const MIN_WIDTH_MS = 30_000;

/** @typedef {{at: number, cpu: number, memory: number, received: number, sent: number}} Point */

/** Samples the replicas' counters, and keeps the sums of their rates. */
class History {
  /** @type {Point[]} */
  points = [];
  /** @type {Map<string, Sample>} */
  before = new Map();
  error = "";
  isClosed = false;

  /** @param {Query} query */
  async run(query) {
    while (!this.isClosed) {
      try {
        if (!document.hidden) {
          const { samples, failures } = await call(`stats?${search(query)}`);
          this.add(samples);
          this.error = failures.slice(0, 3).join("; ");
        }
      } catch (error) {
        this.error = messageOf(error);
      }
      changed();
      await new Promise((resolve) => setTimeout(resolve, this.points.length > 1 || this.error ? INTERVAL_MS : INTERVAL_MS / 2));
    }
  }

  /** @param {Sample[]} samples */
  add(samples) {
    /** @param {"cpu_nanoseconds" | "network_received" | "network_sent"} counter */
    const perSecond = (counter) =>
      samples.reduce((sum, { at, usage }) => {
        const before = this.before.get(usage.id);
        if (!before || at <= before.at) return sum;
        return sum + (Math.max(0, (usage[counter] ?? 0) - (before.usage[counter] ?? 0)) * 1e6) / (at - before.at);
      }, 0);
    if (this.before.size || this.points.length) {
      const memory = samples.reduce((sum, { usage }) => sum + (usage.memory ?? 0), 0);
      const [received, sent] = [perSecond("network_received"), perSecond("network_sent")];
      this.points.push({ at: Date.now(), cpu: perSecond("cpu_nanoseconds") / 1e7, memory, received, sent });
      this.points = this.points.filter((point) => point.at > Date.now() - HISTORY_MS);
    }
    this.before = new Map(samples.map((sample) => [sample.usage.id, sample]));
  }

  close() {
    this.isClosed = true;
  }
}

/** @param {string} title @param {Point[]} points @param {keyof Point} key @param {(value: number) => string} format @param {number} least The lowest top of the scale. */
function chart(title, points, key, format, least) {
  const last = points.at(-1);
  const peak = Math.max(0, ...points.map((point) => point[key]));
  const [top, width] = [Math.max(least, peak * 1.15), Math.max(MIN_WIDTH_MS, last ? last.at - points[0].at : 0)];
  const x = (/** @type {Point} */ point) => 100 - (100 * ((last?.at ?? 0) - point.at)) / width;
  const line = points.map((point) => `${x(point)},${100 - (100 * point[key]) / top}`).join(" ");
  return html`
    <figure class="chart">
      <figcaption>${title} <b>${last ? format(last[key]) : "–"}</b></figcaption>
      <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
        ${last ? svg`<polygon points="${x(points[0])},100 ${line} 100,100" /><polyline points=${line} />` : ""}
      </svg>
      <small>${last ? `peak ${format(peak)} since ${clock(new Date(points[0].at).toISOString())}` : "measuring…"}</small>
    </figure>`;
}

/** Call this for as long as the history should be kept. @param {Query} query */
export function usage(query) {
  const history = retain(`usage ${search(query)}`, () => {
    const history = new History();
    history.run(query);
    return history;
  });
  const rate = (/** @type {number} */ value) => `${bytes(value)}/s`;
  return html`
    <div class="charts">
      ${chart("CPU", history.points, "cpu", percent, 10)} ${chart("Memory", history.points, "memory", bytes, 1 << 20)}
      ${chart("Received", history.points, "received", rate, 1024)} ${chart("Sent", history.points, "sent", rate, 1024)}
    </div>
    ${history.error ? note(`These figures are incomplete or out of date: ${history.error}`) : ""}`;
}
