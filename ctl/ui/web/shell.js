// A terminal with a shell in a container. xterm.js is loaded only when one is opened.

import { html, nothing } from "./vendor/lit-html.js";
import { messageOf, socket } from "./api.js";
import { loaded, note } from "./components.js";
import { changed, hasEnded, mayWrite, replicaOf, resource, retain, serviceOf } from "./store.js";

class Shell {
  element = Object.assign(document.createElement("div"), { className: "terminal-box" });
  status = "";
  isOpen = false;
  /** The user has seen that the container is someone else's, and has chosen to continue. */
  isConfirmed = false;
  close = () => {};

  /** @param {Task} task @param {boolean} tools */
  async open(task, tools) {
    this.close();
    [this.status, this.isOpen] = ["", true];
    changed();
    const [{ Terminal }, { FitAddon }] = await Promise.all([import("./vendor/xterm.js"), import("./vendor/addon-fit.js")]);
    await new Promise(requestAnimationFrame);
    if (!this.element.isConnected) return;
    const terminal = new Terminal({ fontFamily: "ui-monospace, Menlo, Consolas, monospace", fontSize: 13, theme: { background: "#10141a" } });
    const fit = new FitAddon();
    terminal.loadAddon(fit);
    terminal.open(this.element);
    fit.fit();
    // The terminal takes the Tab key, so the keyboard needs another way out.
    terminal.attachCustomKeyEventHandler((event) => !(event.key === "Tab" && event.shiftKey));

    const session = socket("shell", { task: task.id, tools, failed: hasEnded(task), rows: terminal.rows, columns: terminal.cols });
    const send = (/** @type {string | Uint8Array<ArrayBuffer>} */ data) => session.readyState === WebSocket.OPEN && session.send(data);
    session.binaryType = "arraybuffer";
    session.onopen = () => terminal.focus();
    session.onmessage = ({ data }) => {
      if (typeof data === "string") this.status = data;
      else terminal.write(new Uint8Array(data));
    };
    session.onclose = () => {
      [this.status, this.isOpen] = [`The shell has ended: ${this.status || "the connection was lost"}`, false];
      changed();
    };
    terminal.onData((text) => send(new TextEncoder().encode(text)));
    terminal.onResize(({ rows, cols }) => send(JSON.stringify([rows, cols])));
    const observer = new ResizeObserver(() => fit.fit());
    observer.observe(this.element);
    this.close = () => {
      observer.disconnect();
      session.onclose = null;
      session.close();
      terminal.dispose();
    };
  }
}

/** @param {Task} task The replica's current task. @param {Task | undefined} failed Its last task that failed. */
export function shell(task, failed) {
  if (!mayWrite()) return note("A shell needs `rctl ui --write` and the role operator.");
  const shell = retain(`shell ${replicaOf(task)}`, () => new Shell());
  const button = (/** @type {string} */ label, /** @type {Task} */ task, /** @type {boolean} */ tools) => {
    const open = () =>
      shell.open(task, tools).catch((error) => {
        [shell.status, shell.isOpen] = [messageOf(error), false];
        changed();
      });
    return html`<button ?disabled=${shell.isOpen} @click=${open}>${label}</button>`;
  };
  const buttons = html`
    ${task.state === "Running" ? [button("Open a shell", task, false), button("With the host's tools", task, true)] : nothing}
    ${failed ? button("In the failed container", failed, true) : nothing}
    <span class="note" role="status">${shell.isOpen ? "Shift+Tab leaves the terminal. Leaving this view ends the shell." : shell.status}</span>`;
  const confirm = () => {
    shell.isConfirmed = true;
    changed();
  };
  const controls = (/** @type {string[]} */ warnings) => html`
    ${warnings.map((warning) => html`<p class="warning">Warning: ${warning}.</p>`)}
    <div class="buttons start">${warnings.length && !shell.isConfirmed ? html`<button @click=${confirm}>Continue anyway</button>` : buttons}</div>`;
  return html`
    <link rel="stylesheet" href="/vendor/xterm.css" />
    ${loaded(resource("owner-warnings", { service: serviceOf(task) }), controls)}
    ${shell.element}`;
}
