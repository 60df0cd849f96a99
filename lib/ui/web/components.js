// The elements that several views use.

import { html, nothing } from "./vendor/lit-html.js";
import { clock, relative, why } from "./format.js";
import { changed, matches, replicaOf, retain, state } from "./store.js";

/** How many rows a table shows at first, and adds for each click. */
const PAGE = 100;

/** Every state has a shape and a word, besides its colour. @param {[Tone, string]} status */
export const badge = ([tone, word]) => html`<span class="badge"><i class="mark ${tone}"></i>${word}</span>`;

/** @param {string} time */
export const age = (time) => html`<time datetime=${time} title=${new Date(time).toLocaleString()}>${relative(time)}</time>`;

/** @param {string} id */
export const serviceLink = (id) => html`<a href="#/services/${id}">${state.services.get(id)?.name ?? id}</a>`;

/** @param {Task} task */
export const replicaLink = (task) => html`<a href="#/replicas/${replicaOf(task)}">${task.name}</a>`;

/** @param {string | null} name */
export const hostLink = (name) => (name ? html`<a href="#/hosts/${name}">${name}</a>` : "–");

/** @param {unknown[]} items */
export const commas = (items) => (items.length ? items.map((item, index) => [index ? ", " : "", item]) : "–");

/** Shows the commands in a message, which are in backticks, as code. @param {unknown} text */
export const withCode = (text) =>
  typeof text === "string" ? text.split(/`([^`]*)`/).map((part, index) => (index % 2 ? html`<code>${part}</code>` : part)) : text;

/** @param {string} text */
export const note = (text) => html`<p class="note">${withCode(text)}</p>`;

/** @param {string} text */
export const failure = (text) => html`<pre class="failure" role="alert">${text}</pre>`;

/** @param {string} title @param {string} command The rctl command that shows the same. @param {unknown} [rest] */
export const heading = (title, command, rest) => html`
  <div class="heading"><h1>${title}</h1>${rest}<code class="command">rctl ${state.session.context ? `--context ${state.session.context} ` : ""}${command}</code></div>`;

/** @param {string} title @param {unknown} content */
export const section = (title, content) => html`<section><h2>${title}</h2>${content}</section>`;

/** @param {string} base @param {string[]} names The first is the default. @param {string} current */
export const tabs = (base, names, current) => html`
  <nav class="tabs" aria-label="Sections">
    ${names.map((name, index) => {
      const path = index ? name.toLowerCase() : "";
      return html`<a href=${path ? `${base}/${path}` : base} aria-current=${path === current ? "page" : nothing}>${name}</a>`;
    })}
  </nav>`;

/** @param {[string, unknown][]} pairs Pairs without a value are left out. */
export const facts = (pairs) => html`
  <dl class="facts">${pairs.filter(([, value]) => value).map(([name, value]) => html`<div><dt>${name}</dt><dd>${withCode(value)}</dd></div>`)}</dl>`;

/** @param {number} part @param {number} whole @param {string} text */
export const meter = (part, whole, text) => html`
  <span class="meter"><span class="track"><span style="width:${Math.min(100, (100 * part) / (whole || 1))}%"></span></span>${text}</span>`;

/** @template T @param {{data: T | undefined, error: string}} resource @param {(data: T) => unknown} view */
export const loaded = ({ data, error }, view) => [
  error && !(state.outage && data) ? failure(error) : nothing,
  data === undefined ? (error ? nothing : note("Loading…")) : view(data),
];

/**
 * @template T
 * @param {string} name What the rows are, in the plural.
 * @param {T[]} rows
 * @param {Record<string, (row: T) => unknown>} columns
 */
export function table(name, rows, columns) {
  if (!rows.length) return note(state.search ? `No ${name} match “${state.search}”.` : `No ${name}.`);
  const shown = retain(`rows ${location.hash} ${name}`, () => ({ count: PAGE, close() {} }));
  const more = () => {
    shown.count += PAGE;
    changed();
  };
  const cells = Object.values(columns);
  return html`
    <div class="table" role="group" aria-label=${name} tabindex="0">
      <table>
        <thead><tr>${Object.keys(columns).map((title) => html`<th scope="col">${title}</th>`)}</tr></thead>
        <tbody>${rows.slice(0, shown.count).map((row) => html`<tr>${cells.map((cell) => html`<td>${cell(row)}</td>`)}</tr>`)}</tbody>
      </table>
    </div>
    ${rows.length > shown.count ? html`<button class="more" @click=${more}>Show more of ${rows.length} ${name}</button>` : nothing}`;
}

/** Text that may wrap in a table. @param {unknown} text */
export const prose = (text) => html`<span class="prose">${withCode(text)}</span>`;

/** @param {ClusterEvent[]} events */
export const eventTable = (events) =>
  table("events", events.filter((event) => matches(event.message, why(event.cause))), {
    Time: (event) => html`<time datetime=${event.at} title=${new Date(event.at).toLocaleString()}>${clock(event.at)}</time>`,
    Event: ({ message, cause }) => prose(cause && !message.includes(cause.message) ? `${message}: ${why(cause)}` : message),
  });

/** @param {FieldChange[]} fields */
export const differences = (fields) => html`
  <ul class="differences">
    ${fields.map(({ path, before, after }) => html`
      <li>${path}: ${before === null ? nothing : html`<del>${before}</del>`}${before !== null && after !== null ? " → " : ""}${after === null ? nothing : html`<ins>${after}</ins>`}</li>`)}
  </ul>`;
