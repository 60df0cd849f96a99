// Shows the colours of a log line. They become the theme's eight colours, which are legible in light and dark.

import { html } from "./vendor/lit-html.js";

/** A colour sequence with its parameters, any other escape sequence, or the carriage return that ends a line. */
// eslint-disable-next-line no-control-regex
const ESCAPE = /\x1b\[([0-9;:]*)m|\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*\x07?|\x1b[ -/]*[^\x1b]?|\r$/;

/** What a progress bar has replaced by returning to the start of its line. */
const OVERWRITTEN = /^.*\r(?=[^\r])/s;

/** The rest of a line keeps the last style, so that a flood of sequences does not grow the page. */
const MAX_STYLES = 50;

/** @typedef {{color?: number, background?: number, bold?: boolean, faint?: boolean, italic?: boolean, underline?: boolean}} Style */

/** What the SGR codes other than those of colours set. @type {Record<number, Style>} */
const ATTRIBUTES = {
  1: { bold: true }, 2: { faint: true }, 3: { italic: true }, 4: { underline: true },
  22: { bold: false, faint: false }, 23: { italic: false }, 24: { underline: false },
  39: { color: undefined }, 49: { background: undefined },
};

/** The nearest of the eight colours, whose bits are red, green and blue. Greys are white. @param {number[]} channels */
function nearest(channels) {
  const [low, high] = [Math.min(...channels), Math.max(...channels)];
  if (high - low < 32) return 7;
  return channels.reduce((color, value, bit) => (value > (low + high) / 2 ? color | (1 << bit) : color), 0);
}

/** Takes the arguments of a 256-colour or RGB code from the start of the list. @param {number[]} codes */
function extendedColor(codes) {
  if (codes.shift() === 2) return nearest(codes.splice(0, 3));
  const index = codes.shift() ?? 7;
  if (index < 16) return index % 8;
  return index < 232 ? nearest([36, 6, 1].map((step) => 51 * (Math.floor((index - 16) / step) % 6))) : 7;
}

/** @param {Style} before @param {string} parameters @returns {Style} */
function applied(before, parameters) {
  // In the form with colons, RGB has an empty field for the colour space, and 4 has the kind of line.
  const codes = parameters.replace(/(?<=^|;)4:(\d)/g, (_, kind) => (kind === "0" ? "24" : "4")).replaceAll(":2::", ":2:").split(/[;:]/).map(Number);
  let style = { ...before };
  for (let code; (code = codes.shift()) !== undefined; ) {
    const color = [38, 48, 58].includes(code) ? extendedColor(codes) : code % 10;
    if (code === 0) style = {};
    else if (code in ATTRIBUTES) Object.assign(style, ATTRIBUTES[code]);
    else if ((code >= 30 && code <= 38) || (code >= 90 && code <= 97)) style.color = color;
    else if ((code >= 40 && code <= 48) || (code >= 100 && code <= 107)) style.background = color;
  }
  return style;
}

/** @param {Style} style */
const classesOf = (style) =>
  Object.entries(style).filter(([, value]) => value !== undefined && value !== false).map(([name, value]) => (value === true ? name : `${name}-${value}`)).join(" ");

/** The line without its escape sequences. Its text stays text, and it can only choose among fixed classes. @param {string} line */
export function colored(line) {
  // Texts alternate with the parameters of a sequence, which are undefined unless it sets a style.
  const parts = line.replace(OVERWRITTEN, "").split(ESCAPE);
  if (parts.length === 1) return parts[0];
  const runs = [{ style: /** @type {Style} */ ({}), text: "" }];
  parts.forEach((part, index) => {
    const last = runs[runs.length - 1];
    if (index % 2 === 0) last.text += part;
    else if (part === undefined || runs.length >= MAX_STYLES) return;
    else if (last.text) runs.push({ style: applied(last.style, part), text: "" });
    else last.style = applied(last.style, part);
  });
  return runs.map(({ style, text }) => (classesOf(style) && text ? html`<samp class=${classesOf(style)}>${text}</samp>` : text));
}
