// Uses every view and action in a browser. tests/tests/cluster/ui.rs starts this, with a lab of three hosts.
// With ROSTER_SCREENSHOTS=DIRECTORY, it also saves a picture of each view.

import assert from "node:assert/strict";
import axe from "axe-core";
import { ask, launch } from "./browser.js";

const MARKUP = "<img src=x onerror=alert(1)>";
const screenshots = process.env.ROSTER_SCREENSHOTS;

const browser = await launch();
const complaints = [];

async function open(address) {
  const page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
  page.setDefaultTimeout(90_000);
  const origin = new URL(address).host;
  const check = (url) => new URL(url).host === origin || complaints.push(`a request to ${url}`);
  page.on("request", (request) => check(request.url()));
  page.on("websocket", (socket) => check(socket.url()));
  page.on("pageerror", (error) => complaints.push(error.stack));
  page.on("console", (message) => /Content Security Policy/.test(message.text()) && complaints.push(message.text()));
  await page.goto(address);
  return page;
}

let page = await open(await ask("ui", "--write"));
const see = (text, within = "main") => page.locator(within).getByText(text).first().waitFor();
const click = (name, within = "main") => page.locator(within).getByRole("button", { name, exact: true }).click();
const row = (...texts) => texts.reduce((rows, text) => rows.filter({ hasText: text }), page.locator("tbody tr")).first().waitFor();
const go = (path) => page.evaluate((path) => (location.hash = `#/${path}`), path);

/** Checks what is on display, in light at full width and in dark at 400 pixels. */
async function audit(name) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  for (const [colorScheme, width] of [["dark", 400], ["light", 1280]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 800 });
    const { violations } = await page.evaluate(() => window.axe.run({ iframes: false }));
    complaints.push(...violations.map(({ id, nodes }) => `${name}, ${colorScheme}: ${id}: ${nodes[0].html} ${nodes[0].failureSummary}`));
    if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth)) complaints.push(`${name} is wider than ${width}`);
    if (screenshots) await page.screenshot({ path: `${screenshots}/${name}-${colorScheme}.png` });
  }
  assert.equal(await page.locator("main img, dialog img").count(), 0, `${name} has markup from the cluster`);
}

async function visit(path, ...texts) {
  await go(path);
  for (const text of texts) await see(text);
  await audit(path.replaceAll(/\W/g, "-"));
}

/** Confirms the dialog once it shows the texts. */
async function confirm(...texts) {
  for (const text of texts) await see(text, "dialog");
  await page.locator("dialog .primary").click();
  await page.locator("dialog").waitFor({ state: "hidden" });
}

const stack = (version) => `name: shop
services:
  web:
    image: roster-hello
    init: true
    ports: ["8000:8080"]
    environment: {VERSION: "${version}"}
    healthcheck: {x-http: {port: 8080}, interval: 1s}
    x-canary: 1
    deploy: {replicas: 4, update_config: {monitor: 0s, parallelism: 0}}
  api: {image: roster-hello, init: true, deploy: {replicas: 3}}
  db: {image: roster-hello, init: true, volumes: ["data:/data"], deploy: {placement: {constraints: [node.id == h2]}}}
  worker:
    image: roster-hello
    command: [sh, -c, "echo connecting to queue:5672; echo error: connection refused; exit 3"]
volumes: {data: {}}
`;

async function apply(text, ...plan) {
  await go("apply");
  await page.getByLabel("Compose file").fill(text);
  await click("Show the plan");
  await confirm(...plan, "rctl apply compose.yaml");
}

async function applyAndViews() {
  await see("Nothing is wrong.");
  await go("apply");
  await page.getByLabel("Compose file").fill(`services: {a: {image: a, "${MARKUP}": 1}}`);
  await audit("apply");
  await click("Show the plan");
  await see(MARKUP, "dialog .failure");
  await audit("apply-error");
  await page.keyboard.press("Escape");
  await apply(stack(1), /start web\.4 on h\d/);
  await row("shop/web", "4/4");
  await row("shop/api", "3/3");
  await visit("services", "8000->8080/tcp");
  await page.keyboard.press("/");
  await page.keyboard.type("wor");
  await page.waitForFunction(() => document.querySelectorAll("tbody tr").length === 1);

  await visit("overview", "exited with code 3", "error: connection refused", /Next attempt in (?![12] s)/);
  await visit("services/shop/web", "Healthy", /Memory\s+[\d.]+ [KM]iB/);
  await visit("services/shop/web/logs", "web.1 serves on port 8080", "web.4 serves on port 8080");
  await visit("services/shop/web/events", "shop/web is created");
  await visit("services/shop/web/spec", "x-canary: 1");
  await visit("replicas/shop/web.1", "Why on this host", "healthy");
  await visit("hosts", "Leader", "Reserved memory");
  await visit("hosts/h2", "db.1", "Kernel");
  await visit("volumes", "shop_data");
  await visit("networks", "shop_default");
  await visit("images", "roster-hello");
  await visit("experiments", "first/report.html");
  await page.getByRole("link", { name: "first/report.html" }).click();
  await page.frameLocator("iframe").getByText("A report").waitFor();
  await page.reload();
  await page.frameLocator("iframe").getByText("A report").waitFor();
}

async function failuresAndShells() {
  await go("replicas/shop/api.1");
  await click("Kill");
  await confirm("rctl fault kill shop/api.1");
  await go("overview");
  await row("api.1", /SIGKILL|signal 9|137/);

  await go("services/shop/api/logs");
  await see("api.2 serves");
  await ask("rctl", "kill", "shop/api.2");
  await page.getByText("api.2 serves on port 8080").nth(1).waitFor();

  await go("replicas/shop/web.2/shell");
  await click("Open a shell");
  await see("built-in shell");
  await page.keyboard.type("echo $ROSTER_TASK_NAME $((6 * 7))\n");
  await see("web.2 42");
  await audit("shell");
  await page.keyboard.type("exit 7\n");
  await see("exited with code 7");
}

async function updates() {
  await go("services/shop/api");
  await click("Scale");
  await page.getByRole("spinbutton", { name: "Replicas" }).fill("5");
  await see(/start api\.5 on h\d/, "dialog");
  await audit("scale");
  assert.doesNotMatch(await ask("rctl", "ps", "api"), /api\.5/);
  await confirm("rctl scale shop/api=5");
  await see("5/5");
  await click("Restart");
  await confirm(/replace api\.5/, "rctl restart shop/api");
  // The next apply scales down, and would otherwise remove the replicas that have just been killed or are restarting.
  await ask("rctl", "rollout", "status", "shop/api");

  await apply(stack(2), "environment.VERSION");
  await visit("services/shop/web", "Canary", "1/4");
  await click("Resume");
  await confirm(/replace web\.\d/, "rctl rollout resume shop/web");
  await see("Running", ".heading");
  await visit("services/shop/web/revisions", "Revision 2", "environment.VERSION");

  // A plan that has changed since it was shown is not applied.
  await click("Roll back to 1");
  await see("rctl rollback shop 1", "dialog");
  await ask("rctl", "scale", "shop/db=0");
  await page.locator("dialog .primary").click();
  await see("Check it again.", "dialog");
  await confirm(/start db\.1/);
  await see("revision 1 again");

  await apply(stack(3), "environment.VERSION");
  await go("services/shop/web");
  await click("Undo");
  await confirm("rctl rollout undo shop/web");
}

async function hostsAndFaults() {
  const chips = (host) => page.locator(".host", { has: page.getByRole("link", { name: host, exact: true }) }).locator(".chip");
  await go("replicas/shop/db.1");
  await click("Freeze");
  await page.getByRole("spinbutton", { name: "Seconds" }).fill("300");
  await confirm("rctl fault squeeze shop/db.1 --freeze --for 300s");
  await visit("faults", "db.1");
  await click("End");
  await confirm("rctl fault end");
  await see("No active faults.");

  for (const [button, command] of [["Drop packets", "rctl fault slow h3 --loss 5% --for 30s"], ["Partition", "rctl fault cut h3 --for 30s"]]) {
    await go("hosts/h3");
    await click(button);
    await see(command, "dialog");
    await click("Cancel", "dialog");
  }
  await click("Partition");
  await page.getByRole("spinbutton", { name: "Seconds" }).fill("20");
  await confirm("--for 20s");
  await go("overview");
  await chips("h3").first().waitFor();
  await see("its agent stopped responding");
  await chips("h3").first().waitFor({ state: "detached" });
  await audit("host-down");
  await visit("timeline/incidents", /h3 → h\d/);
  await visit("timeline", "h3");

  await go("hosts/h2");
  await click("Drain");
  await confirm(/keep db\.1 on h2\s+\(it cannot move\)/, "rctl node drain h2");
  await see(/Draining, \d+ left/);
  await click("Activate");
  await confirm("rctl node activate h2");
  await see("Ready", ".heading");
}

async function markupAndFloods() {
  const quoted = JSON.stringify(MARKUP);
  await ask("rctl", "node", "label", "h1", `note=${MARKUP}`);
  await apply(`name: odd
services:
  text: {image: roster-hello, init: true, labels: {a: ${quoted}}, command: [sh, -c, 'echo "$$0"; sleep inf', ${quoted}]}
  absent: {image: roster-hello, command: [${quoted}]}
  flood: {image: roster-hello, init: true, command: [sh, -c, "while seq 3000; do sleep 0.3; done"]}
`);
  for (const path of ["hosts/h1", "services/odd/text/logs", "services/odd/text/spec", "services/odd/absent"]) await visit(path, MARKUP);
  await go("services/odd/flood/logs");
  await see(/\d\d,\d+ lines came too quickly/);
  assert.ok((await page.locator(".log div").count()) <= 1000);
  await ask("rctl", "rm", "odd");
}

async function outage() {
  await go("services");
  await ask("kill-controller");
  await see(/This data is \d+ s old/);
  await row("shop/web");
  await audit("outage");
  await ask("start-controller");
  await page.locator(".outage").waitFor({ state: "detached" });
}

async function rights() {
  const run = () =>
    page.evaluate(async () => {
      const { call } = await import("/api.js");
      return call("run", { action: { kind: "scale", service: "shop/api", replicas: 9 } }).catch((error) => error.message);
    });
  for (const [options, refusal] of [[["ui"], /read-only/], [["ui-as-viewer", "--write"], /operator/]]) {
    const address = await ask(...options);
    await page.close();
    page = await open(address);
    await see("Overview");
    await go("services/shop/api");
    await see("api.1");
    assert.equal(await page.locator("main").getByRole("button").count(), 0);
    assert.match(await run(), refusal);
    await page.close();
    page = await open(address);
    await see("this address was already used");
  }
  assert.doesNotMatch(await ask("rctl", "ps", "api"), /api\.9/);
}

try {
  for (const part of [applyAndViews, failuresAndShells, updates, hostsAndFaults, markupAndFloods, outage, rights]) await part();
  assert.deepEqual(complaints, []);
} catch (error) {
  console.error(error, complaints, `\nThe page shows:\n${await page.locator("body").innerText()}`);
  process.exitCode = 1;
}
await browser.close();
process.exit();
