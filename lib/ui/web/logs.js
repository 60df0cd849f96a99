// The merged log of a service or a replica, which follows replacements.

import { html, nothing } from "./vendor/lit-html.js";
import { search, socket } from "./api.js";
import { note } from "./components.js";
import { clock, plural } from "./format.js";
import { changed, matches, retain, state } from "./store.js";

/** Older lines are dropped, so that a flood does not grow the page. */
const MAX_LINES = 1000;
const RECONNECT_MS = 2000;

/** Removes terminal escape sequences. @param {string} text */
// eslint-disable-next-line no-control-regex
export const plain = (text) => text.replace(/\x1b\[[0-9;?]*[a-zA-Z]|\r$/g, "");

class Log {
  /** @type {LogLine[]} */
  lines = [];
  skipped = 0;
  status = "";
  /** False while the user has scrolled up. New lines then wait in `lines`, and `shown` stays as it is. */
  follows = true;
  /** @type {LogLine[]} */
  shown = [];
  isClosed = false;
  /** When the log ended, by the state's version. Only a change of the cluster can add to it. */
  endedAt = 0;

  /** @param {Query} query */
  constructor(query) {
    this.query = query;
    this.socket = this.connect();
  }

  connect() {
    const stream = socket("logs", this.query);
    // A new connection sends the earlier lines again.
    let isFirst = true;
    [this.skipped, this.endedAt] = [0, 0];
    stream.onmessage = (message) => {
      const { lines = [], skipped = 0, error = "", ended } = JSON.parse(message.data);
      if (ended) this.endedAt = state.version;
      if (lines.length) {
        const all = isFirst ? lines : this.lines.concat(lines);
        this.lines = all.sort((/** @type {LogLine} */ a, /** @type {LogLine} */ b) => (a.at < b.at ? -1 : +(a.at > b.at))).slice(-MAX_LINES);
        isFirst = false;
      }
      [this.skipped, this.status] = [this.skipped + skipped, error];
      changed();
    };
    const reconnect = () => {
      if (this.endedAt === state.version && !this.isClosed) setTimeout(reconnect, RECONNECT_MS);
      else if (!this.isClosed) this.socket = this.connect();
    };
    stream.onclose = () => setTimeout(reconnect, RECONNECT_MS);
    return stream;
  }

  /** @param {Event} event */
  scrolled(event) {
    const box = /** @type {HTMLElement} */ (event.target);
    const follows = box.scrollHeight - box.scrollTop - box.clientHeight < 30;
    if (follows !== this.follows) changed();
    this.follows = follows;
  }

  close() {
    this.isClosed = true;
    this.socket.close();
  }
}

/** @param {Query} query @param {string} cause Why there may be no lines. */
export function log(query, cause) {
  const log = retain(`log ${search(query)}`, () => new Log(query));
  if (log.follows) {
    log.shown = log.lines;
    queueMicrotask(() => document.querySelector(".log")?.scrollTo(0, 1e9));
  }
  const notes = [
    log.status,
    log.follows ? "" : "Paused: scroll to the end to follow.",
    log.skipped ? `${plural(log.skipped, "line")} came too quickly to be shown; \`rctl logs\` shows all.` : "",
  ];
  return html`
    <div class="log" role="log" aria-live="off" aria-label="Log" tabindex="0" @scroll=${(/** @type {Event} */ event) => log.scrolled(event)}>
      ${log.shown.filter((line) => matches(line.text, line.replica)).map((line) => html`<div><time>${clock(line.at)}</time> <b>${line.replica}</b> <span>${plain(line.text)}</span></div>`)}
      ${log.shown.length ? nothing : html`<p class="note">No output yet${cause ? `: ${cause}` : "."}</p>`}
    </div>
    ${note(notes.join(" "))}`;
}
