// Uses the reports of real runs in a browser. Any console error or further request fails the check.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { rmSync } from "node:fs";
import { pathToFileURL } from "node:url";
import { chromium } from "playwright-core";

const RESULTS = "target/report-check";

/**
 * Tests a node of lab/tests/nodes, and returns the address of the report.
 * @param {string} node @param {string} options @returns {Promise<string>}
 */
function report(node, options, argument = "1") {
  const folder = `${RESULTS}/${node}-${argument}`;
  const words = `test ${options} --seed 1 --results ${folder} --bin python3 -- -IS lab/tests/nodes/${node}.py ${argument}`;
  return new Promise((resolve, reject) => {
    execFile(process.env.LAB ?? "target/debug/rumormill-lab", words.split(" "), (error, output) => {
      if (output.includes("Report: ")) resolve(pathToFileURL(`${folder}/latest/report.html`).href);
      else reject(error);
    });
  });
}

rmSync(RESULTS, { recursive: true, force: true });
const [counter, noisy, browser] = await Promise.all([
  report("lost_update", "-w g-counter --node-count 3 --rate 200 --time-limit 1 --latency 5 --recovery 4.1"),
  report(
    "noisy",
    "--node-count 3 --write-share 1 --time-limit 1 --recovery 0 --schedule testing/checks/report/isolated.schedule",
  ),
  chromium.launch({ executablePath: process.env.CHROMIUM }),
]);
const page = await browser.newPage({ offline: true });
/** @type {string[]} */
const errors = [];
page.on("console", (message) => message.type() === "error" && errors.push(message.text()));
page.on("pageerror", (error) => errors.push(error.message));
page.on("request", (request) => request.isNavigationRequest() || errors.push(request.url()));

const rows = page.locator(".row:has(.arrow)");
/** @param {string} selector */
const texts = (selector) => page.locator(selector).allTextContents();
/** @param {string} name */
const part = async (name) => (await texts(`#seq-${name}`)).join();
const body = async () => JSON.parse(await part("body"));
/** @param {string} selector @param {RegExp} pattern */
async function assertAll(selector, pattern) {
  const found = await texts(selector);
  assert(found.length > 0 && found.every((text) => pattern.test(text)), `${pattern}: ${found}`);
}

async function opensAtTheLostUpdateAndLinksReplies() {
  await page.goto(counter);
  assert.match(await part("count"), /^7 of /);
  assert((await texts(".head .lanes > *")).includes("seq-kv"));
  await rows.filter({ hasText: "overwrites" }).last().click();
  assert.equal((await body()).type, "write");
  assert.match(await part("summary"), /sent at [\d.]+ s, arrived at [\d.]+ s/);
  const request = await body();
  await page.getByText("Go to reply").click();
  assert.deepEqual(await body(), { type: "write_ok", in_reply_to: request.msg_id });
  await page.locator("#seq-scroller").press("Enter");
  assert.deepEqual(await body(), request);
}

async function filtersAndScrolls() {
  await page.locator("#seq-text").press("Tab");
  await page.keyboard.press("End");
  await assertAll(".row[aria-selected=true]", /→ c\d+read_ok/);
  await page.keyboard.press("Home");
  await page.keyboard.press("ArrowDown");
  assert.equal((await body()).node_id, "n1");
  await page.locator("#seq-scroller").evaluate((element) => element.scrollTo(0, 600));
  await page.locator("#seq-row-30").waitFor();
  await page.selectOption("#seq-node", "n2");
  await assertAll(".row:has(.arrow) .when", /n2/);
  await page.selectOption("#seq-node", "");
  await page.selectOption("#seq-type", "add");
  await page.fill("#seq-text", "4");
  await assertAll(".row:has(.arrow) .text", /^add 4$/);
  await page.fill("#seq-text", "(.*");
  assert.equal(await rows.count(), 0);
}

async function showsDropsAndKeepsBodiesAsText() {
  await page.goto(noisy);
  await page.fill("#seq-text", "dropped by");
  await assertAll(".row:has(.dropped) .text", /^dropped by a partition/);
  assert.match((await texts(".row:not(.head)"))[0], /partition: n2 isolated/);
  await page.fill("#seq-text", "onerror");
  assert.equal((await body()).type, "</script><!--<img src=x onerror=fail()>%3C");
  assert.equal(await page.locator("img").count(), 0);
  await page.fill("#seq-text", "raw");
  assert.equal(await part("body"), "raw \\u001b\\u000d\\u0009\ufffd\ufffd\\u202e");
  await page.selectOption("#seq-type", "long");
  await page.fill("#seq-text", "");
  assert.equal((await body()).text.length, 1 << 20);
}

async function showsStderrAsTextBetweenMessages() {
  await page.goto(noisy);
  await page.selectOption("#seq-type", "(stderr)");
  assert.equal(await part("body"), "debug </script><img src=x>%3C\\u0009\\u001b");
  assert.equal(await page.locator("img").count(), 0);
  await page.selectOption("#seq-type", "");
  await page.selectOption("#seq-node", "n0");
  await page.locator("#seq-scroller").press("Home");
  assert.match((await texts(".row")).join(), /c\d+ → n0topology.*n0 logs.*topology_ok/s);
  await page.fill("#seq-text", "debug");
  assert.match(await part("count"), /^0 of .*, 1 from stderr/);
}

async function leadsWithTheCauseAndFoldsTheRest() {
  for (const width of [1280, 360]) {
    await page.setViewportSize({ width, height: 900 });
    await page.goto(counter);
    await assertAll("header", /Likely cause/);
    assert(await rows.first().evaluate((row) => row.getBoundingClientRect().bottom <= innerHeight), `${width} px`);
    assert.equal(await page.locator("table:visible, .tile:visible, .findings:visible").count(), 0);
  }
}

async function fitsAPhoneInDarkMode() {
  await page.setViewportSize({ width: 360, height: 740 });
  await page.emulateMedia({ colorScheme: "dark" });
  await page.goto(counter);
  const noted = rows.locator(".text", { hasText: "overwrites" }).last();
  assert.match(await noted.innerText(), /write key="total" value=\d+/);
  assert(await noted.evaluate((text) => text.clientWidth > 250 && text.scrollHeight <= text.clientHeight));
  await page.getByText("Figures, plots").click();
  assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
  assert(await page.locator("#seq-scroller").evaluate((element) => element.scrollWidth <= element.clientWidth));
  assert.equal(
    await page.locator(".row.head").evaluate((row) => getComputedStyle(row).backgroundColor),
    "rgb(22, 27, 33)",
  );
}

async function measure() {
  const address = await report(
    "noisy",
    "--node-count 25 --write-share 1 --latency 100 --time-limit 10 --recovery 1",
    "60",
  );
  await page.setViewportSize({ width: 1280, height: 900 });
  const steps = {
    open: () => page.goto(address),
    all: () => page.uncheck("#seq-evidence"),
    type: () => page.selectOption("#seq-type", "push"),
    node: () => page.selectOption("#seq-node", "n7"),
    value: () => page.fill("#seq-text", "17"),
  };
  for (const [name, step] of Object.entries(steps)) {
    const start = performance.now();
    await step();
    await page.evaluate(() => new Promise(requestAnimationFrame));
    console.log(`${name}: ${Math.round(performance.now() - start)} ms, ${await part("count")}`);
  }
}

const tests = [
  opensAtTheLostUpdateAndLinksReplies,
  filtersAndScrolls,
  showsDropsAndKeepsBodiesAsText,
  showsStderrAsTextBetweenMessages,
  leadsWithTheCauseAndFoldsTheRest,
  fitsAPhoneInDarkMode,
];
try {
  for (const test of process.argv.includes("--measure") ? [...tests, measure] : tests) {
    await test().finally(() => assert.deepEqual(errors, []));
    console.log(`ok ${test.name}`);
  }
} finally {
  await browser.close();
}
