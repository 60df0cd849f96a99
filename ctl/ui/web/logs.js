// The merged log of a stack, a service or a replica, which follows replacements. The nodes search it.

import { html, nothing } from "./vendor/lit-html.js";
import { colored } from "./ansi.js";
import { download, messageOf, search, socket } from "./api.js";
import { note, select, toolbar } from "./components.js";
import { moment, plural, withLocalTimes } from "./format.js";
import { rangeOptions, rangePicker } from "./range.js";
import { changed, retain, state } from "./store.js";

/** Older lines are dropped, so that a flood does not grow the page. */
const MAX_LINES = 1000;
/** A progress bar can rewrite its line without end. */
const MAX_JOINED_LENGTH = 4000;
const RECONNECT_MS = 2000;
/** The fewest earlier lines that are read of each replica, however many there are. */
const MIN_TAIL = 20;

/** @type {[string, string][]} */
const ATTEMPTS = [["", "All"], ["previous", "Previous"], ["first-failure", "First failure"]];

class Log {
  /** @type {LogLine[]} */
  lines = [];
  skipped = 0;
  /** What is missing, and why. @type {string[]} */
  gaps = [];
  status = "";
  /** False while the user has scrolled up. New lines then wait in `lines`, and `shown` stays as it is. */
  follows = true;
  /** @type {LogLine[]} */
  shown = [];
  isClosed = false;
  /** When the log ended, by the state's version. Only a change of the cluster can add to it. */
  endedAt = 0;
  epoch = state.epoch;

  /** @param {Query} query */
  constructor(query) {
    this.query = query;
    /** Once such a log has ended, it is not read again while the user looks at it. */
    this.isPast = "attempt" in query || "until" in query;
    this.socket = this.connect();
  }

  connect() {
    const stream = socket("logs", this.query);
    // A new connection sends the earlier lines again.
    let isFirst = true;
    /** The line that each task has not finished yet. @type {Map<string, LogLine>} */
    const unfinished = new Map();
    /** Appends a part to its line, and returns whether it begins a new line instead. @param {LogLine} part */
    const beginsLine = (part) => {
      const begun = unfinished.get(part.task);
      if (begun) begun.text = (begun.text + part.text).slice(-MAX_JOINED_LENGTH);
      if (part.partial) unfinished.set(part.task, begun ?? part);
      else unfinished.delete(part.task);
      return !begun;
    };
    [this.skipped, this.endedAt, this.gaps] = [0, 0, []];
    stream.onmessage = (message) => {
      const { lines = [], gaps = [], skipped = 0, error = "", ended } = JSON.parse(message.data);
      if (ended) this.endedAt = state.version;
      this.gaps.push(...gaps);
      if (lines.length) {
        const all = (isFirst ? [] : this.lines).concat(lines.filter(beginsLine));
        this.lines = all.sort((/** @type {LogLine} */ a, /** @type {LogLine} */ b) => (a.at < b.at ? -1 : +(a.at > b.at))).slice(-MAX_LINES);
        isFirst = false;
      }
      [this.skipped, this.status] = [this.skipped + skipped, error];
      changed();
    };
    const reconnect = () => {
      if (this.isClosed || this.socket !== stream) return;
      if (this.endedAt && (this.endedAt === state.version || this.isPast)) setTimeout(reconnect, RECONNECT_MS);
      else this.socket = this.connect();
    };
    stream.onclose = () => setTimeout(reconnect, RECONNECT_MS);
    return stream;
  }

  /** Reads the log again if its gaps may have changed, or if its connection may hang. */
  refresh() {
    if (this.epoch === state.epoch) return;
    this.socket.onmessage = null;
    this.socket.close();
    [this.epoch, this.socket] = [state.epoch, this.connect()];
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

/** The `rctl` command for a log. @param {string} target @param {string} attempt As for `log`. */
export function logCommand(target, attempt) {
  if (!ATTEMPTS.some(([known]) => known === attempt)) return `logs${rangeOptions()} ${attempt}`;
  return `logs${attempt ? ` --${attempt}` : "until" in state.range ? "" : " -f"}${rangeOptions()} ${target}`;
}

/**
 * @param {string} base The path of the view.
 * @param {Query} target
 * @param {string} attempt One of `ATTEMPTS`, or a task's ID.
 * @param {{replicas: number, cause?: string, container?: string}} facts `cause`: why there may be no lines. `container`: the name of a plain container.
 */
export function log(base, target, attempt, { replicas, cause, container }) {
  const isTask = !ATTEMPTS.some(([known]) => known === attempt);
  const query = { ...(isTask ? { task: attempt } : { ...target, ...(attempt ? { attempt } : {}) }), ...state.range, search: state.settledSearch };
  const log = retain(`log ${search(query)}`, () => new Log({ ...query, tail: Math.min(MAX_LINES, Math.max(MIN_TAIL, Math.ceil((10 * MAX_LINES) / (replicas || 1)))) }));
  log.refresh();
  if (log.follows) {
    log.shown = log.lines;
    queueMicrotask(() => document.querySelector(".log")?.scrollTo(0, 1e9));
  }
  const save = () =>
    download(`log-file?${search(query)}`, `${container ?? Object.values(target)[0]}.log`.replace("/", "_")).catch((error) => {
      log.status = messageOf(error);
      changed();
    });
  const attempts = isTask ? ATTEMPTS.concat([[attempt, `Task ${attempt}`]]) : ATTEMPTS;
  const notes = [
    log.follows ? "" : "Paused: scroll to the end to follow.",
    log.lines.length >= MAX_LINES ? `These are the last ${plural(MAX_LINES, "line")}; the download has all.` : "",
    log.skipped ? `${plural(log.skipped, "line")} came too quickly to be shown.` : "",
  ];
  const empty = state.settledSearch ? `No line contains “${state.settledSearch}”${log.endedAt ? "" : " so far"}.` : `No output${cause ? `: ${cause}` : "."}`;
  return html`
    ${toolbar(
      rangePicker(),
      container ? nothing : select("Attempts", attempts, attempt, (chosen) => (location.hash = `${base}/logs/${chosen}`)),
      html`<button @click=${save}>Download</button>`,
    )}
    ${[log.status, ...log.gaps].filter(Boolean).map((text) => html`<p class="warning">${withLocalTimes(text)}</p>`)}
    <div class="log" role="log" aria-live="off" aria-label="Log" tabindex="0" @scroll=${(/** @type {Event} */ event) => log.scrolled(event)}>
      ${log.shown.map((line) => html`<div><time>${moment(line.at)}</time> <b>${line.replica}</b> <span>${colored(line.text)}</span></div>`)}
      ${log.shown.length ? nothing : html`<p class="note">${empty}</p>`}
    </div>
    ${note(notes.join(" "))}`;
}
