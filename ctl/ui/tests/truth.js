// Checks that the page shows what is true, and runs what was confirmed. tests/tests/cluster/ui.rs starts this, with a
// lab of two hosts that share no files with `rctl ui`.

import assert from "node:assert/strict";
import { connect, createServer } from "node:net";
import { ask } from "./browser.js";
import { audit, click, go, open, page, row, run, see } from "./driver.js";

const WIKI = `name: wiki
services:
  wiki: {image: roster-hello, init: true}
  once: {image: roster-hello, init: true, restart: "no", deploy: {placement: {constraints: [node.id == h2]}}}
  loop: {image: roster-hello, command: ["false"]}
  slow: {image: roster-hello, command: [sleep, inf], stop_grace_period: 8s}
  talk: {image: roster-hello, init: true, command: [sh, -c, 'printf "\\033[31mERROR\\033[0m: disk full\\n10%%\\r40%% loaded"; sleep inf']}
`;

/** Forwards the browser's connections, and can stall them as a dead SSH tunnel does. */
const tunnel = { isStalled: false };

async function openThroughTunnel(address) {
  const url = new URL(address);
  const port = url.port;
  const server = createServer((browser) => {
    const ui = connect(port, "127.0.0.1");
    for (const [from, to] of [[browser, ui], [ui, browser]]) {
      from.on("data", (data) => tunnel.isStalled || to.write(data));
      from.on("error", () => to.destroy());
      from.on("close", () => tunnel.isStalled || to.end());
    }
  });
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  url.port = server.address().port;
  await open(url.href);
}

const confirm = () => page.locator("dialog .primary").click();
const dialogCloses = () => page.locator("dialog").waitFor({ state: "hidden" });

async function paste(text) {
  await go("apply");
  await page.getByLabel("Compose file").fill(text);
  await click("Show the plan");
}

async function pastedFiles() {
  await openThroughTunnel(await ask("ui", "--write"));
  await paste("name: site\nservices: {web: {image: roster-hello, volumes: ['./site:/site:ro']}}");
  await see(/mounts the local path .*, which needs .?rctl apply/, "dialog");
  assert.ok(await page.locator("dialog .primary").isDisabled());
  await page.keyboard.press("Escape");

  await page.getByLabel("Stack", { exact: true }).fill("wiki");
  await page.getByRole("checkbox").check();
  await paste(WIKI);
  await see("rctl apply -p wiki --prune", "dialog");
  await confirm();
  await row("wiki/talk", "1/1");
  await go("apply");
  assert.deepEqual([await page.getByLabel("Stack", { exact: true }).inputValue(), await page.getByRole("checkbox").isChecked()], ["", false]);
}

async function logs() {
  await go("services/wiki/talk/logs");
  await see(/^40% loaded$/, ".log");
  for (const [text, other] of [["ERROR: disk", "loaded"], ["40% loaded", "ERROR"]]) {
    await page.getByRole("searchbox").fill(text);
    await page.locator(".log").getByText(other).waitFor({ state: "detached" });
    await page.locator(".log div", { hasText: text }).waitFor();
  }
  await ask("rctl", "restart", "--detach", "wiki/talk");
  await page.locator(".log div", { hasText: "40% loaded" }).nth(1).waitFor();
}

async function changedPlans() {
  await go("services/wiki/wiki");
  await click("Scale");
  await see("rctl scale wiki/wiki=1", "dialog");
  await page.keyboard.type("2");
  await see("rctl scale wiki/wiki=2", "dialog");
  await ask("rctl", "scale", "--detach", "wiki/wiki=3");
  await confirm();
  await see("Check it again.", "dialog");
  await see(/stop\s+wiki\/wiki\.3/, "dialog");
  // The service `loop` keeps crashing meanwhile.
  await confirm();
  await dialogCloses();
  await see("2/2");

  await go("replicas/wiki/wiki.1");
  await click("Kill");
  await see("rctl fault kill wiki/wiki.1", "dialog");
  await ask("rctl", "scale", "--detach", "wiki/wiki=1");
  await confirm();
  await see("Check it again.", "dialog");
  await page.keyboard.press("Escape");
}

async function faultsAndDrains() {
  await go("nodes/h1");
  await click("Partition");
  await see("It has the only controller", "dialog");
  await page.getByRole("spinbutton", { name: "Seconds" }).fill("900");
  await see("Seconds must be from 1 to 600.", "dialog");
  await go("nodes/h2");
  await dialogCloses();
  await click("Drop packets");
  await page.getByRole("spinbutton", { name: "Percent" }).fill("300");
  await see("Percent must be from 1 to 100.", "dialog");
  await page.keyboard.press("Escape");

  await click("Drain");
  await see(/keep wiki\/once\.1 on h2\s+\(it has .restart: "no"/, "dialog");
  await confirm();
  await row("wiki/once.1", "so it runs until it exits");
  await go("overview");
  await see("so it runs until it exits", ".problems");
  await ask("rctl", "node", "activate", "h2");
}

async function hangs() {
  const stall = (isStalled) => (tunnel.isStalled = isStalled);
  const suspend = (isSuspended) => ask(isSuspended ? "suspend-controller" : "resume-controller");
  for (const hang of [stall, suspend]) {
    await go("stacks/wiki");
    await row("wiki/talk");
    await page.setViewportSize({ width: 1280, height: 300 });
    await page.evaluate(() => scrollTo(0, 400));
    await hang(true);
    await page.locator(".outage").waitFor();
    const { y } = await page.locator(".outage").boundingBox();
    assert.ok(y >= 0 && y < 100, "the warning is in the window");
    assert.match(await page.locator(".heading").evaluate((it) => getComputedStyle(it).filter), /opacity/);
    await audit("hang");
    await hang(false);
    await page.locator(".outage").waitFor({ state: "detached" });
  }
}

async function slowStopAndRemoval() {
  await go("stacks/wiki");
  await row("wiki/slow", "1/1");
  await click("Stop");
  await see("rctl stop wiki/", "dialog");
  await confirm();
  await see(/In progress, with \d+ replicas? running/, "dialog");
  await click("Close", "dialog");
  await dialogCloses();
  await row("wiki/slow", "Stopped");

  await click("Remove");
  await see("rctl rm wiki/", "dialog");
  await ask("apply", "name: wiki\nservices: {extra: {image: roster-hello, init: true}}");
  await confirm();
  await see("Check it again.", "dialog");
  await see("wiki/extra", "dialog");
  await confirm();
  await see("does not exist");
  await go("events/incidents");
  await row("loop.1", "Removed");
}

await run(pastedFiles, logs, changedPlans, faultsAndDrains, hangs, slowStopAndRemoval);
