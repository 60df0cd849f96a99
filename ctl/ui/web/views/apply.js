// Applies a pasted Compose file.

import { html } from "../vendor/lit-html.js";
import { propose } from "../actions.js";
import { heading, note } from "../components.js";
import { mayWrite } from "../store.js";

/** The pasted file stays while the user looks at other views. The options do not, because the next file may be another stack's. */
let draft = "";

/** @param {Event} event */
function submitted(event) {
  event.preventDefault();
  const data = new FormData(/** @type {HTMLFormElement} */ (event.currentTarget));
  const action = { kind: "apply", text: draft, stack: `${data.get("stack")}`.trim() || null, prune: data.has("prune") };
  const done = () => {
    draft = "";
    if (location.hash === "#/apply") location.hash = "#/services";
  };
  propose({ title: "Apply", action, done });
}

export function apply() {
  const form = html`
    <form class="apply" @submit=${submitted}>
      <label>Compose file <textarea name="text" required spellcheck="false" .value=${draft} @input=${(/** @type {any} */ event) => (draft = event.target.value)}></textarea></label>
      <div class="buttons start">
        <label>Stack <input name="stack" placeholder="as in the file" /></label>
        <label><input type="checkbox" name="prune" /> Remove the stack's other services</label>
        <button class="primary">Show the plan</button>
      </div>
      ${note("Variables and relative paths are those of the shell in which `rctl ui` runs.")}
    </form>`;
  return [heading("Apply", "apply compose.yaml"), mayWrite() ? form : note("This needs `rctl ui --write` and the role operator.")];
}
