// The active faults.

import { actionButton } from "../actions.js";
import { age, heading, nodeLink, loaded, note, prose, replicaLink, table } from "../components.js";
import { matches, mayWrite, resource, state } from "../store.js";

/** @param {Fault} fault */
function endButton({ id, what, node }) {
  if (state.nodes.get(node)?.state === "Down") return "its node is unreachable";
  return actionButton("End", { title: "End the fault", action: { kind: "end_fault", id }, effect: `This ends now, instead of when it expires: ${what}.` });
}

/** @param {Nodes} document */
const faultTable = ({ faults }) =>
  table("active faults", faults.filter((fault) => matches(fault.what, fault.node)), {
    Fault: (fault) => prose(fault.what),
    Replica: (fault) => {
      const task = state.tasks.get(fault.task ?? "");
      return task ? replicaLink(task) : "–";
    },
    Node: (fault) => nodeLink(fault.node),
    By: (fault) => fault.by,
    Ends: (fault) => age(fault.until),
    ...(mayWrite() ? { Action: endButton } : {}),
  });

export const faults = () => [
  heading("Faults", "fault ls"),
  loaded(resource("nodes"), faultTable),
  note(mayWrite() ? "To inject a fault, open a node or a replica." : "Faults are injected with `rctl fault`, or here with `rctl ui --write`."),
];
