// Uses every view and action in a browser. tests/tests/cluster/ui.rs starts this, with a lab of three hosts.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { ask } from "./browser.js";
import { audit, click, go, open, page, row, run, see, visit } from "./driver.js";

const MARKUP = "<img src=x onerror=alert(1)>";
// An error names a program only up to its first space or equals sign.
const PROGRAM_MARKUP = "<script>alert(1)</script>";

/** Confirms the dialog once it shows the texts. */
async function confirm(...texts) {
  for (const text of texts) await see(text, "dialog");
  await page.locator("dialog .primary").click();
  await page.locator("dialog").waitFor({ state: "hidden" });
}

/** Clicks a column's title, and waits until the cells of `column` are in the expected order. */
async function sortBy(title, order, column, expected) {
  await click(title, "thead");
  await see(title, `th[aria-sort=${order}]`);
  const isSorted = ([column, expected]) => `${[...document.querySelectorAll(`td[data-title="${column}"]`)].map((cell) => cell.innerText)}` === expected;
  await page.waitForFunction(isSorted, [column, `${expected}`]);
}

const stack = (version) => `name: shop
services:
  web:
    image: roster-hello
    init: true
    ports: ["8000:8080", "8001:8080/udp", "5432:8080"]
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
  await open(await ask("ui", "--write"));
  await see("Nothing is wrong.");
  await go("apply");
  await page.getByLabel("Compose file").fill(`services: {a: {image: a, "${MARKUP}": 1}}`);
  await audit("apply");
  await click("Show the plan");
  await see(MARKUP, "dialog .failure");
  await audit("apply-error");
  await page.keyboard.press("Escape");
  await page.getByLabel("Compose file").fill("name: a\nservices: {db: {image: with-volume}}");
  await click("Show the plan");
  await see("waits for a Down node once it has written to the anonymous volume at /var/db", "dialog");
  await page.keyboard.press("Escape");
  await apply(stack(1), /start shop\/web\.4 on h\d/);
  await row("shop/web", "4/4");
  await row("shop/api", "3/3");
  await visit("services", "8000->8080/tcp", "8001->8080/udp", "5432->8080/tcp");
  const portLinks = page.locator(".ports a");
  assert.deepEqual(await portLinks.allInnerTexts(), ["8000->8080/tcp"]);
  const [published] = await Promise.all([page.context().waitForEvent("page"), portLinks.click()]);
  await published.getByText(/web\.\d/).waitFor();
  await published.close();
  assert.match(await ask("rctl", "ps", "-o", "wide", "shop/web.1"), /8000->8080\/tcp/);
  await sortBy("Service", "ascending", "Service", ["shop/api", "shop/db", "shop/web", "shop/worker"]);
  await sortBy("Service", "descending", "Service", ["shop/worker", "shop/web", "shop/db", "shop/api"]);
  await sortBy("Up", "ascending", "Service", ["shop/worker", "shop/api", "shop/db", "shop/web"]);
  await sortBy("Ports", "ascending", "Service", ["shop/web", "shop/api", "shop/db", "shop/worker"]);
  await sortBy("Ports", "descending", "Service", ["shop/web", "shop/api", "shop/db", "shop/worker"]);
  await audit("sorted");
  await page.keyboard.press("/");
  await page.keyboard.type("wor");
  await page.waitForFunction(() => document.querySelectorAll("tbody tr").length === 1);

  await visit("overview", "exited with code 3", "error: connection refused", /Next attempt in (?![12] s)/);
  for (const path of ["services/shop/worker", "replicas/shop/worker.1", "stacks/shop"]) {
    await visit(path);
    await see("exited with code 3", ".heading + .problems");
    await see("error: connection refused", ".heading + .problems");
  }
  await visit("services/shop/web", "Healthy", /Memory\s+[\d.]+ [KM]iB/);
  assert.equal(await page.locator(".problems").count(), 0);
  await visit("services/shop/web/logs", "web.1 serves on port 8080", "web.4 serves on port 8080");
  await visit("services/shop/web/events", "shop/web is created");
  await visit("services/shop/web/spec", "x-canary: 1", "shop_default");
  assert.doesNotMatch(await page.locator(".spec").innerText(), /network_mode/);
  assert.match(await page.locator(".spec").innerText(), /VERSION: .\*\*\*/);
  await page.getByRole("link", { name: "Show values" }).click();
  await page.getByRole("link", { name: "Hide values" }).waitFor();
  assert.doesNotMatch(await page.locator(".spec").innerText(), /\*\*\*/);
  await visit("replicas/shop/web.1", "Why on this node", "healthy");
  await visit("nodes", "Leader", "Reserved memory");
  await visit("nodes/h2", "db.1", "Kernel");
  await visit("stacks", "shop/worker", "Crash-looping");
  await visit("stacks/shop", "shop/web.4", "Usage of all replicas");
  await visit("stacks/shop/logs", "shop/api.1", "error: connection refused");
  await visit("stacks/shop/revisions", "Revision 1");
  await visit("volumes", "shop_data", "In use");
  await visit("networks", "shop_default");
  const longName = "localhost/course/guestbook-database:2027.1";
  await ask("rctl", "image", "tag", "with-volume", longName);
  await visit("images", "roster-hello", longName);
  assert.ok((await page.getByText(longName).boundingBox()).height < 30, "the name takes one line");
  assert.match(await ask("rctl", "image", "ls"), /roster-files/);
  assert.doesNotMatch(await page.locator("main").innerText(), /roster-files/);
  await visit("experiments", "first/report.html");
  await page.getByRole("link", { name: "first/report.html" }).click();
  await page.frameLocator("iframe").getByText("A report").waitFor();
  await page.reload();
  await page.frameLocator("iframe").getByText("A report").waitFor();
}

async function volumeSizesAndSnapshots() {
  let measurements = 0;
  page.on("request", (request) => (measurements += Number(request.url().includes("volume-sizes"))));
  await go("volumes");
  await see("Measured");
  await ask("rctl", "exec", "shop/db", "dd", "if=/dev/urandom", "of=/data/rows", "bs=1M", "count=3");
  await ask("rctl", "volume", "snapshot", "shop_data");
  await row("shop_data", "In use", /1, last \d+ s ago/);
  await row("shop_data.snapshot-", "Complete");
  assert.equal(measurements, 1, "a refresh of the list measures nothing");
  await click("Measure sizes");
  await row("shop_data", "3 MiB");
  await audit("volume-snapshots");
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
  await see(/start shop\/api\.5 on h\d/, "dialog");
  assert.deepEqual(await page.locator("button.danger").allInnerTexts(), ["Stop", "Remove"]);
  await audit("scale");
  assert.doesNotMatch(await ask("rctl", "ps", "api"), /api\.5/);
  await confirm("rctl scale shop/api=5");
  await see("5/5");
  await click("Restart");
  await confirm(/replace shop\/api\.5/, "rctl restart shop/api");
  // The next apply scales down, and would otherwise remove the replicas that have just been killed or are restarting.
  await ask("rctl", "rollout", "status", "shop/api");

  await apply(stack(2), "environment.VERSION");
  await visit("services/shop/web", "Canary", "1/4");
  await row(/shop\/web\.\d canary/);
  assert.equal(await page.locator("tbody .tag").count(), 1);
  // A drain replaces only the replicas on its node.
  await go("nodes/h3");
  await click("Drain");
  await see(/replace shop\/web\.\d/, "dialog");
  assert.ok((await page.locator("dialog li", { hasText: /replace shop\/web/ }).count()) <= 2);
  await click("Cancel", "dialog");
  await go("services/shop/web");
  await click("Resume");
  await confirm(/replace shop\/web\.\d/, "rctl rollout resume shop/web");
  await see("OK", ".heading");
  await visit("services/shop/web/revisions", "Revision 2", "environment.VERSION");

  // A plan that has changed since it was shown is not applied.
  await click("Roll back to 1");
  await see("rctl rollback shop 1", "dialog");
  await ask("rctl", "scale", "shop/db=0");
  await page.locator("dialog .primary").click();
  await see("Check it again.", "dialog");
  await confirm(/start shop\/db\.1/);
  await see("revision 1 again");
  assert.match(await ask("rctl", "events", "--filter", "action=rollback"), /shop\/web is updated \(by /);

  await apply(stack(3), "environment.VERSION");
  await go("services/shop/web");
  await click("Undo");
  await confirm("rctl rollout undo shop/web");
}

async function nodesAndFaults() {
  const chips = (host) => page.locator(".node", { has: page.getByRole("link", { name: host, exact: true }) }).locator(".chip");
  await go("replicas/shop/db.1");
  await click("Freeze");
  await page.getByRole("spinbutton", { name: "Seconds" }).fill("300");
  await confirm("rctl fault squeeze shop/db.1 --freeze --for 300s");
  await visit("faults", "db.1");
  await click("End");
  await confirm("rctl fault end");
  await see("No active faults.");

  for (const [button, command] of [["Drop packets", "rctl fault slow h3 --loss 5% --for 30s"], ["Partition", "rctl fault cut h3 --for 30s"]]) {
    await go("nodes/h3");
    await click(button);
    await see(command, "dialog");
    await click("Cancel", "dialog");
  }
  await click("Partition");
  await page.getByRole("spinbutton", { name: "Seconds" }).fill("20");
  await confirm("--for 20s");
  await go("overview");
  await chips("h3").first().waitFor();
  // The node is Down only for seconds, so another tab watches its volume.
  const [volumes] = await Promise.all([page.waitForEvent("popup"), page.evaluate(() => void window.open("#/volumes"))]);
  const lostVolume = volumes.locator("tr", { hasText: "files_data" }).getByText("h3 is Down", { exact: true });
  await Promise.all([see("its agent stopped responding"), lostVolume.waitFor({ timeout: 90_000 })]);
  await volumes.close();
  await chips("h3").first().waitFor({ state: "detached" });
  await audit("node-down");
  await visit("events/incidents", /h3 → h\d/);
  await visit("events", "h3");

  await go("nodes/h2");
  await click("Drain");
  await confirm(/keep shop\/db\.1 on h2\s+\(it cannot move\)/, "rctl node drain h2");
  await see(/Draining, \d+ left/);
  await click("Activate");
  await confirm("rctl node activate h2");
  await see("Ready", ".heading");
}

async function jobsContainersAndRemoval() {
  await apply(`name: blog
services:
  web: {image: roster-hello, init: true, command: [sh, -c, "echo ERROR early; seq 1500; exec sleep inf"]}
  backup: {image: roster-hello, command: [echo, saved], x-schedule: "0 3 1 1 *"}
  migrate: {image: roster-hello, command: ["true"], restart: "no"}
  import: {image: roster-hello, command: ["false"], deploy: {mode: replicated-job, restart_policy: {condition: none}}}
`);
  await go("stacks/blog");
  await row("blog/migrate", "1/1 complete");
  await row("blog/import", "Failed", "0/1 complete");
  await see("1/1", ".heading");
  await go("services/blog/backup");
  await click("Run now");
  await confirm("rctl restart blog/backup");
  await visit("services/blog/backup", "last run", "Complete", "No samples");
  await visit("services/blog/backup/logs", "saved");

  await go("services/blog/web/logs");
  await see("These are the last 1,000 lines");
  const [download] = await Promise.all([page.waitForEvent("download"), click("Download")]);
  // The partition of h3 may not have ended yet.
  assert.match(readFileSync(await download.path(), "utf8"), /^(\[roster: .* h3 .*\n)?\S+ blog\/web\.1 \| ERROR early\n(.*\n){1500}$/);
  await page.getByRole("searchbox").fill("error EARLY");
  await see("ERROR early", ".log");
  await page.getByRole("combobox", { name: "Time" }).selectOption("From and to");
  await page.getByLabel("From", { exact: true }).fill("2019-12-31T00:00");
  await page.getByLabel("To", { exact: true }).fill("2020-01-01T00:00");
  await see("No line contains");
  await audit("log-range");
  await page.getByRole("combobox", { name: "Time" }).selectOption("All");

  await ask("rctl", "run", "--detach", "--init", "--name", "site", "roster-hello");
  await visit("services", "Plain containers");
  await row("site", "roster-hello");
  await page.getByRole("link", { name: "site" }).click();
  for (const [button, ...texts] of [["Stop", /stop\s+site on h\d/, "rctl stop site"], ["Start", "rctl start site"], ["Remove", "rctl rm --force site"]]) {
    await audit(`container-${button}`);
    await click(button);
    await confirm(...texts);
  }
  await see("does not exist");

  await go("stacks/blog");
  await click("Stop");
  await confirm(/stop\s+blog\/web\.1/, "rctl stop blog/");
  await row("blog/web", "Stopped");
  await click("Start");
  await confirm(/start\s+blog\/web\.1/, "rctl start blog/");
  await row("blog/web", "1/1");
  await click("Remove");
  await see(/stop\s+blog\/web\.1/, "dialog");
  await see("Remove blog", "dialog .danger");
  await audit("remove");
  assert.match(await ask("rctl", "services"), /blog/);
  await confirm("rctl rm blog/");
  await see("does not exist");
  await visit("services/blog/backup/logs", "saved");
}

async function markupAndFloods() {
  const quoted = JSON.stringify(MARKUP);
  await ask("rctl", "node", "label", "h1", `note=${MARKUP}`);
  const colors = JSON.stringify(`\\033]0;title\\007\\033[2K\\033[1;31m${MARKUP}\\033[0m plain \\033[38;5;34mgreen \\033[38;2;0;0;255;43mblue\\033[m\\n`);
  await apply(`name: odd
services:
  text: {image: roster-hello, init: true, labels: {a: ${quoted}}, command: [sh, -c, 'echo "$$0"; sleep inf', ${quoted}]}
  colors: {image: roster-hello, init: true, command: [sh, -c, 'printf "$$0"; sleep inf', ${colors}]}
  absent: {image: roster-hello, command: ["${PROGRAM_MARKUP}"]}
  flood: {image: roster-hello, init: true, command: [sh, -c, "while seq 3000; do sleep 0.3; done"]}
`);
  for (const path of ["nodes/h1", "services/odd/text/logs", "services/odd/text/spec"]) await visit(path, MARKUP);
  await visit("services/odd/absent", PROGRAM_MARKUP);
  await visit("services/odd/colors/logs", MARKUP);
  assert.equal(await page.locator(".log div > span").textContent(), `${MARKUP} plain green blue`);
  const styles = await page.locator(".log samp").evaluateAll((all) => all.map((it) => [it.className, it.textContent]));
  assert.deepEqual(styles, [["bold color-1", MARKUP], ["color-2", "green "], ["color-4 background-3", "blue"]]);
  await go("services/odd/flood/logs");
  await see(/\d\d,\d+ lines came too quickly/);
  assert.ok((await page.locator(".log div").count()) <= 1000);
  await ask("rctl", "rm", "odd");
}

/** Sets the warning in the page's state, because a real one takes a fenced node. */
async function dataWarning() {
  const warning = "runs without its earlier data, which is on h2: `rctl volume revert --node h2 _shop_web.1_data` returns to it";
  const setWarning = async (warning) => {
    const { state } = await import("/store.js");
    for (const task of state.tasks.values()) task.data_warning = warning;
    state.services.get("shop/web").data_warnings = warning && ["volume shop_data has missed 3 snapshots"];
  };
  await page.evaluate(setWarning, warning);
  for (const path of ["services/shop/web", "replicas/shop/web.1"]) {
    await go(path);
    await see(path.replace(/^\w+\//, ""), "h1");
    await row("runs without its earlier data");
  }
  await see("runs without its earlier data", ".facts");
  await audit("data-warning");
  await go("");
  await see("has missed 3 snapshots", ".problems");
  await page.evaluate(setWarning, undefined);
}

/** Replaces the node's samples with ones in which half of its CPUs are busy. */
async function nodeCpu() {
  await page.route(/\/stats\?/, async (route) => {
    const json = await (await route.fetch()).json();
    for (const sample of json.samples) sample.cpu = sample.at * 500 * sample.cpus;
    await route.fulfill({ json });
  });
  await go("nodes");
  await see("50 %", "[data-title=CPU]");
  await go("nodes/h2");
  await see("CPU 50 %", ".charts");
  await page.unrouteAll({ behavior: "wait" });
}

async function autoscaling() {
  const file = `name: orders
services:
  store: {image: roster-hello, init: true, x-metrics: {queue: echo 30, broken: echo many}}
  packer: {image: roster-hello, init: true, x-autoscale: {min: 0, max: 3, metric: store/queue, target: 20}}
  api: {image: roster-hello, init: true, x-balance: requests}
  client: {image: roster-hello, init: true, command: [sh, -c, 'while sleep 0.2; do wget -qO- api:8080; done']}
`;
  await apply(file);
  await go("services/orders/packer");
  for (const text of ["store/queue 30", "target × replicas 40", "Ready replicas 2"]) await see(text, ".metrics");
  await go("services/orders/store");
  await see("queue 30", ".metrics");
  await see("which is not a finite number");
  await go("services/orders/api");
  for (const text of [/HTTP requests\/s [0-9.]*[1-9]/, "5xx errors/s 0", /Mean latency, ms [0-9]/]) await see(text, ".metrics");
  await audit("requests");
  await ask("rctl", "rm", "orders");
}

async function phoneMenu() {
  const size = page.viewportSize();
  assert.ok((await page.locator("header").boundingBox()).height < 60, "the header takes one row on a laptop");
  await page.setViewportSize({ width: 400, height: 800 });
  assert.ok((await page.locator("header").boundingBox()).height < 60, "the header takes one row");
  const link = page.getByRole("link", { name: "Volumes" });
  await click("Menu", "header");
  await link.waitFor();
  await audit("menu");
  await page.setViewportSize({ width: 400, height: 800 });
  await link.click();
  await see("shop_data");
  await link.waitFor({ state: "hidden" });
  await page.setViewportSize(size);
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

async function stackUsers() {
  await open(await ask("ui-as-ann", "--write"));
  await see("Overview");
  await see(JSON.parse(await ask("rctl", "cluster", "status", "-o", "json")).cluster, "header");
  await see(/^ann$/, "header");
  await apply("name: notes\nservices: {web: {image: roster-hello, init: true, volumes: ['drafts:/drafts']}}\nvolumes: {drafts: {}}");
  await row("notes/web");
  await go("volumes");
  await see("ann", "tr:has-text('notes_drafts') [data-title=User]");
  await go("stacks");
  await see("ann", "tr:has-text('notes') [data-title=User]");
  await audit("stack-users");
  await visit("replicas/shop/web.1/shell", /stack shop was last applied by \w+, and never by you/);
  assert.deepEqual(await page.locator(".buttons.start button").allInnerTexts(), ["Continue anyway"]);
  await click("Continue anyway");
  await click("Open a shell");
  await see("built-in shell");
  await ask("rctl", "rm", "--yes", "-v", "notes");
}

async function rights() {
  const scale = () =>
    page.evaluate(async () => {
      const { call } = await import("/api.js");
      const action = { kind: "scale", service: "shop/api", replicas: 9 };
      const { base } = await call("plan", action).catch(() => ({ base: "" }));
      return call("run", { action, base }).catch((error) => error.message);
    });
  for (const [options, refusal] of [[["ui"], /read-only/], [["ui-as-viewer", "--write"], /operator/]]) {
    const address = await ask(...options);
    await open(address);
    await see("Overview");
    await go("services/shop/api");
    await see("api.1");
    await see(/^\w+ · read-only$/, "header");
    assert.equal(await page.locator("main button:not(th button)").count(), 0);
    assert.match(await scale(), refusal);
    await open(address);
    await see("this address was already used");
  }
  assert.doesNotMatch(await ask("rctl", "ps", "api"), /api\.9/);
}

await run(applyAndViews, volumeSizesAndSnapshots, nodeCpu, phoneMenu, dataWarning, failuresAndShells, updates, nodesAndFaults, jobsContainersAndRemoval, autoscaling, markupAndFloods, outage, stackUsers, rights);
