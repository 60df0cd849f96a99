// The revisions of a stack, with their differences.

import { html, nothing } from "../vendor/lit-html.js";
import { actionButton } from "../actions.js";
import { age, differences, loaded, note } from "../components.js";
import { resource } from "../store.js";

/** @param {string} stack @param {string | undefined} id @param {Revision[]} revisions Oldest first. */
function list(stack, id, revisions) {
  const item = (/** @type {Revision} */ revision, /** @type {number} */ index) => {
    const rollback = {
      title: `Roll back ${stack} to revision ${revision.revision}`,
      action: { kind: "rollback", stack, revision: revision.revision },
      effect: "This applies that revision of the whole stack again. Services that it lacks keep running.",
    };
    const neverUp = revision.never_up.length > 0 && `never up: ${revision.never_up.join(", ")}`;
    const commit = revision.commit && `commit ${revision.commit.id.slice(0, 8)}${revision.commit.has_edits ? " with edits" : ""}`;
    const files = revision.files.map(({ kind, name, action }) => `${kind} ${name}: ${action}`);
    const remarks = [index ? "" : "current", commit, ...files, revision.again && `revision ${revision.again} again`, revision.rolled_back && "rolled back", neverUp];
    const changes = revision.changes.filter((change) => (id ? change.service === id && change.fields.length : change.action !== "unchanged"));
    const change = (/** @type {Change} */ { service, action, fields }) => [id ? nothing : html`<p>${service} <small>${action === "remove" ? "no longer in the file" : action}</small></p>`, differences(fields)];
    return html`
      <li>
        <div>
          <b>Revision ${revision.revision}</b>
          <span class="note">${age(revision.at)} by ${revision.by}${remarks.filter(Boolean).map((remark) => ` · ${remark}`)}</span>
          ${index ? actionButton(`Roll back to ${revision.revision}`, rollback) : nothing}
        </div>
        ${changes.length ? changes.map(change) : note(index === revisions.length - 1 ? "The oldest revision that is kept." : `No change to ${id ? "this service" : "a service"}.`)}
      </li>`;
  };
  return html`<ol class="revisions">${revisions.toReversed().map(item)}</ol>`;
}

/** @param {string} stack @param {string} [id] Shows only the changes of this service. */
export const revisions = (stack, id) => loaded(resource("revisions", { stack }), (revisions) => list(stack, id, revisions));
