// Charts of CPU, memory, network and disk usage: the nodes' samples, and then those that the page takes while it is open.

import { html, nothing, svg } from "./vendor/lit-html.js";
import { call, messageOf, search } from "./api.js";
import { meter, note, toolbar } from "./components.js";
import { findEvents } from "./events.js";
import { bytes, moment, percent, withLocalTimes } from "./format.js";
import { bounds, rangePicker } from "./range.js";
import { changed, resource, retain, state } from "./store.js";

const INTERVAL_MS = 2000;
const LIVE_MS = 15 * 60_000;
const PAST_MAX_AGE_MS = 60_000;
const MIN_WIDTH_MS = 30_000;

/** The kind of mark for each action of an event. @type {Record<string, "failed" | "changed">} */
const MARKS = { fail: "failed", oom: "failed", lost: "failed", down: "failed", update: "changed", rollback: "changed", restart: "changed", scale: "changed" };

/** Samples the counters of containers or nodes. */
class Sampler {
  /** The sums of their rates. @type {Point[]} */
  points = [];
  /** The latest sample of each, and its rates once there are two. @type {Map<string, {sample: Sample, rates?: Point}>} */
  latest = new Map();
  error = "";
  isClosed = false;

  /** @param {Query} query */
  constructor(query) {
    this.run(query);
  }

  /** @param {Query} query */
  async run(query) {
    for (let delay = INTERVAL_MS / 2; !this.isClosed; delay = INTERVAL_MS) {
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
      await new Promise((resolve) => setTimeout(resolve, delay));
    }
  }

  /** @param {Sample[]} samples */
  add(samples) {
    const at = Date.now();
    /** @param {Sample} sample */
    const rates = (sample) => {
      const before = this.latest.get(sample.id)?.sample;
      if (!before || sample.at <= before.at) return undefined;
      const perSecond = (/** @type {"cpu" | "network" | "disk"} */ counter) => (Math.max(0, sample[counter] - before[counter]) * 1e6) / (sample.at - before.at);
      return { at, cpu: perSecond("cpu") / 1e7, memory: sample.memory, network: perSecond("network"), disk: perSecond("disk") };
    };
    this.latest = new Map(samples.map((sample) => [sample.id, { sample, rates: rates(sample) }]));
    const measured = [...this.latest.values()].flatMap(({ rates }) => rates ?? []);
    const sum = (/** @type {keyof Point} */ key) => measured.reduce((total, point) => total + point[key], 0);
    if (measured.length) this.points.push({ at, cpu: sum("cpu"), memory: sum("memory"), network: sum("network"), disk: sum("disk") });
    this.points = this.points.filter((point) => point.at > at - LIVE_MS);
  }

  close() {
    this.isClosed = true;
  }
}

/** @param {Query} query */
const sampler = (query) => retain(`usage ${search(query)}`, () => new Sampler(query));

/** Meters of a node's current usage. Call this for as long as all nodes should be sampled. @param {string} name */
export function nodeMeters(name) {
  const { sample, rates } = sampler({}).latest.get(name) ?? {};
  if (!sample) return undefined;
  const share = (/** @type {number} */ part, /** @type {number} */ whole) => meter(part, whole, percent((100 * part) / (whole || 1)));
  return {
    CPU: rates ? share(rates.cpu, 100 * sample.cpus) : meter(0, 1, "…"),
    Memory: share(sample.memory, sample.memory_limit),
    Disk: sample.files === null ? "–" : share(sample.files, sample.files_limit ?? 0),
  };
}

/** @typedef {{lines: Point[][], start: number, end: number, marks: ClusterEvent[], isLive: boolean}} Plot */

/** @param {string} title @param {Plot} plot @param {keyof Point} key @param {(value: number) => string} format @param {number} least The lowest top of the scale. */
function chart(title, { lines, start, end, marks, isLive }, key, format, least) {
  const values = lines.flat().map((point) => point[key]);
  const peak = Math.max(0, ...values);
  const top = Math.max(least, peak * 1.15);
  const x = (/** @type {number} */ at) => Math.max(0, Math.min(100, (100 * (at - start)) / (end - start)));
  const area = (/** @type {Point[]} */ points) => {
    const line = points.map((point) => `${x(point.at)},${100 - (100 * point[key]) / top}`).join(" ");
    return svg`<polygon points="${x(points[0].at)},100 ${line} ${x(points[points.length - 1].at)},100" /><polyline points=${line} />`;
  };
  const mark = (/** @type {ClusterEvent} */ event) => {
    const [from, to] = [event.first_at, event.at].map((time) => x(Date.parse(time)));
    const text = `${moment(event.at)} ${withLocalTimes(event.text)}`;
    return svg`<rect class=${MARKS[event.action ?? ""]} x=${Math.min(from, 99.2)} width=${Math.max(0.8, to - from)} y=${MARKS[event.action ?? ""] === "failed" ? 103 : 111} height="7"><title>${text}</title></rect>`;
  };
  return html`
    <figure class="chart">
      <figcaption><span>${title} <b>${isLive && values.length ? format(values[values.length - 1]) : ""}</b></span><small>peak ${format(peak)}</small></figcaption>
      <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">${marks.map(mark)}${lines.map(area)}</svg>
      <small class="axis"><span>${moment(start)}</span><span>${end > Date.now() - INTERVAL_MS ? "now" : moment(end)}</span></small>
    </figure>`;
}

/**
 * Splits points where samples are missing. A single point is widened to its step.
 * @template {{at: number}} T
 * @param {T[]} points @param {number} step
 */
export function split(points, step) {
  /** @type {T[][]} */
  const lines = [];
  points.forEach((point, index) => (index && point.at - points[index - 1].at <= 2.5 * step ? lines[lines.length - 1].push(point) : lines.push([point])));
  return lines.map((line) => (line.length > 1 ? line : [line[0], { ...line[0], at: line[0].at + step }]));
}

/**
 * @param {Query} query
 * @param {boolean} isRunning Whether there is anything to sample now.
 * @param {number} [cpus] How many CPUs count as 100 %: one for containers, as in `docker stats`, and all for a node.
 */
export function usage(query, isRunning, cpus = 1) {
  const [from, to] = bounds();
  const live = isRunning && to > Date.now() ? sampler(query) : undefined;
  /** @type {{data: PastUsage | undefined, error: string}} */
  const past = resource("usage", { ...query, ...state.range }, PAST_MAX_AGE_MS);
  const { points = [], step = 0, gaps = [] } = past.data ?? {};
  const recent = (live?.points ?? []).filter((point) => point.at >= from);
  const all = [...points.filter((point) => point.at < (recent[0]?.at ?? Infinity)), ...recent];
  const problems = [past.error, ...gaps.slice(0, 3), live?.error].filter(Boolean).map((problem) => note(withLocalTimes(problem ?? "")));
  if (!all.length) {
    const isWaiting = (!past.data && !past.error) || (live && !live.error);
    return [toolbar(rangePicker()), note(isWaiting ? "Measuring…" : "No samples in this time range. A container that runs for less than a minute may have none."), problems];
  }
  const end = Math.min(to, Date.now());
  const events = findEvents({ ...query, ...state.range }).data?.events ?? [];
  // A replica can fail before its first sample.
  const failures = events.filter((event) => MARKS[event.action ?? ""] === "failed").map((event) => Date.parse(event.at));
  const start = Math.min(all[0].at, end - MIN_WIDTH_MS, ...failures);
  const marks = events.filter((event) => Object.hasOwn(MARKS, event.action ?? "") && Date.parse(event.at) >= start);
  const plot = { lines: split(all, Math.max(step, 2 * INTERVAL_MS)), start, end, marks, isLive: recent.length > 0 };
  const rate = (/** @type {number} */ value) => `${bytes(value)}/s`;
  const legend = html`<span class="legend"><span><i class="failed"></i>failure</span><span><i class="changed"></i>update, restart or scaling</span></span>`;
  return html`
    ${toolbar(rangePicker(), marks.length ? legend : nothing)}
    <div class="charts">
      ${chart("CPU", plot, "cpu", (value) => percent(value / cpus), 10 * cpus)} ${chart("Memory", plot, "memory", bytes, 1 << 20)}
      ${chart("Network", plot, "network", rate, 1024)} ${chart("Disk", plot, "disk", rate, 1024)}
    </div>
    ${problems}`;
}
