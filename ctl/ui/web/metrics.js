// Charts of a service's requests, custom metrics and autoscaling, from the leader's samples.

import { html, nothing, svg } from "./vendor/lit-html.js";
import { split } from "./charts.js";
import { note } from "./components.js";
import { moment } from "./format.js";
import { bounds } from "./range.js";
import { resource, state } from "./store.js";

const MAX_AGE_MS = 2000;
const MIN_WIDTH_MS = 30_000;
const REQUEST_KINDS = ["request_rate", "error_rate", "p99_latency", "mean_latency"];

/** @param {number | null} value */
const number = (value) => (value === null ? "–" : String(Math.abs(value) >= 100 ? Math.round(value) : Number(value.toPrecision(3))));

/**
 * @param {string} title @param {number[]} times The start and end. @param {MetricSeries} series
 * @param {{label: string, series: MetricSeries}} [reference] Drawn as a dashed line.
 */
function chart(title, [start, end], series, reference) {
  const values = [...series.points, ...(reference?.series.points ?? [])].map((point) => point.value);
  const [bottom, top] = [Math.min(0, ...values), Math.max(0, ...values) * 1.15 || 1];
  const x = (/** @type {number} */ at) => Math.max(0, Math.min(100, (100 * (at - start)) / (end - start)));
  const y = (/** @type {number} */ value) => (100 * (top - value)) / (top - bottom);
  /** @param {MetricSeries} drawn */
  const draw = (drawn) =>
    split(drawn.points, drawn.step).map((points) => {
      const line = points.map((point) => `${x(point.at)},${y(point.value)}`).join(" ");
      if (drawn !== series) return svg`<polyline class="reference" points=${line} />`;
      return svg`<polygon points="${x(points[0].at)},${y(0)} ${line} ${x(points[points.length - 1].at)},${y(0)}" /><polyline points=${line} />`;
    });
  const isLive = end > Date.now() - MAX_AGE_MS;
  const current = (/** @type {MetricSeries} */ { value }) => (isLive ? number(value) : "");
  return html`
    <figure class="chart">
      <figcaption>
        <span>${title} <b>${current(series)}</b></span>
        ${reference ? html`<small><i class="reference"></i>${reference.label} ${current(reference.series)}</small>` : nothing}
        <small>peak ${number(values.length ? Math.max(...values) : null)}</small>
      </figcaption>
      <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">${draw(series)}${reference ? draw(reference.series) : nothing}</svg>
      <small class="axis"><span>${moment(start)}</span><span>${isLive ? "now" : moment(end)}</span></small>
    </figure>`;
}

/** @param {Query} query */
export function metrics(query) {
  /** @type {{data: {series: MetricSeries[], warnings: string[]} | undefined, error: string}} */
  const { data, error } = resource("metrics", { ...query, ...state.range }, MAX_AGE_MS);
  const { series = [], warnings = [] } = data ?? {};
  // A service without requests has no latency, which is no failure.
  const failures = series.filter((one) => one.error && !REQUEST_KINDS.includes(one.kind)).map((one) => `No value for ${one.name}: ${one.error}`);
  const problems = [error, ...failures, ...warnings].filter(Boolean).map((problem) => note(problem));
  const firsts = series.flatMap((one) => one.points[0]?.at ?? []);
  if (!firsts.length) return [note(data || error ? "The leader has no samples in this time range." : "Measuring…"), problems];
  const end = Math.min(bounds()[1], Date.now());
  const times = [Math.min(...firsts, end - MIN_WIDTH_MS), end];
  const find = (/** @type {string} */ kind) => series.find((one) => one.kind === kind);
  const [load, target, ready, desired] = ["load", "target", "ready_replicas", "desired_replicas"].map(find);
  const [rate, errors, p99, mean] = REQUEST_KINDS.map(find);
  return html`
    <div class="charts metrics ${rate ? "requests" : ""}">
      ${rate && errors ? [chart("HTTP requests/s", times, rate), chart("5xx errors/s", times, errors)] : nothing}
      ${p99 && mean ? chart("Mean latency, ms", times, mean, { label: "p99", series: p99 }) : nothing}
      ${load && target ? chart(load.name, times, load, { label: "target × replicas", series: target }) : nothing}
      ${ready && desired ? chart("Ready replicas", times, ready, { label: "desired", series: desired }) : nothing}
      ${series.filter((one) => one.kind === "custom").map((one) => chart(one.name, times, one))}
    </div>
    ${problems}`;
}
