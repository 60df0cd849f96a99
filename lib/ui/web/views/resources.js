// Volumes, networks and images.

import { html } from "../vendor/lit-html.js";
import { age, badge, commas, heading, nodeLink, loaded, meter, prose, serviceLink, sortable, table } from "../components.js";
import { bytes, imageName } from "../format.js";
import { byName, matches, resource } from "../store.js";

/** Listing volumes or images asks every node. */
const MAX_AGE_MS = 10_000;

/** @param {number} count */
const size = (count) => sortable(count, html`${bytes(count)}`);

/** @param {Volume} volume */
function volumeState({ moving_to, copy_of, copy_role, copy_reason, services }) {
  if (copy_of) return badge([copy_role === "incoming" ? "busy" : "off", `Copy of ${copy_of}: ${copy_reason}`]);
  return badge(moving_to ? ["busy", `Moving to ${moving_to}`] : services.length ? ["good", "In use"] : ["off", "Unused"]);
}

/** @param {Volume[]} volumes */
const volumeTable = (volumes) =>
  table("volumes", volumes.filter((volume) => matches(volume.name, ...volume.services, ...volume.nodes)), {
    Volume: (volume) => volume.name,
    State: volumeState,
    "Data on": (volume) => prose(commas([...volume.nodes.map(nodeLink), ...volume.unknown_on.map((node) => `${node} (not recorded)`)])),
    "Used by": (volume) => prose(commas(volume.services.map(serviceLink))),
    Created: ({ created, copied }) => (created ? age(created) : copied ? age(copied) : "–"),
  });

/** @param {Network[]} networks */
const networkTable = (networks) =>
  table("networks", networks.filter((network) => matches(network.name, network.subnet)), {
    Network: (network) => `${network.name}${network.internal ? " (internal)" : ""}`,
    Subnet: (network) => network.subnet,
    Addresses: ({ used, addresses }) => meter(used, addresses, `${used} of ${addresses}`),
    Services: (network) => prose(commas(Object.keys(network.services).map(serviceLink))),
  });

/** @param {StoredImage[]} copies One for each image and node. */
function imageTable(copies) {
  const names = (/** @type {StoredImage[]} */ same) => [...new Set(same.flatMap((image) => image.names.map(imageName)))];
  const images = [...Map.groupBy(copies, (image) => image.id).values()].filter((same) => matches(...names(same), same[0].id));
  return table("images", images.sort((a, b) => byName(names(a).join(), names(b).join())), {
    Image: (same) => (names(same).length ? sortable(names(same)[0], html`<ul class="image-names">${names(same).map((name) => html`<li>${name}</li>`)}</ul>`) : "(no name)"),
    ID: ([image]) => html`<code>${image.id.slice(7, 19)}</code>`,
    Size: ([image]) => size(image.size),
    Nodes: (same) => prose(commas(same.map((image) => nodeLink(image.node)))),
  });
}

export const volumes = () => [heading("Volumes", "volume ls"), loaded(resource("volumes", {}, MAX_AGE_MS), volumeTable)];
export const networks = () => [heading("Networks", "network ls"), loaded(resource("networks"), networkTable)];
export const images = () => [heading("Images", "image ls"), loaded(resource("images", {}, MAX_AGE_MS), imageTable)];
