// What the console concludes from situations that would take a real cluster minutes to reach.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { build } from "esbuild";
import { launch } from "./support/browser.ts";

interface Finding {
  title: string;
  text: string;
}

// The functions are bundled like the console, and run in an empty page, as their modules need a browser.
const contents = `
  import { stateOf } from "./src/pages/access/common";
  import { distinctSpaces } from "./src/pages/members/members";
  import { findingsOf } from "./src/pages/overview/findings";
  import { withManualLinks } from "./src/ui";
  const linksOf = (text) => withManualLinks(text).map((part) => part.props?.href ?? part);
  const textsOf = (situation) => findingsOf(situation).map(({ title, text }) => ({ title, text }));
  Object.assign(window, { stateOf, distinctSpaces, linksOf, textsOf });`;
const stdin = { contents, resolveDir: "." };
const { outputFiles } = await build({ stdin, bundle: true, write: false, loader: { ".css": "empty" } });
const browser = await launch();
after(() => browser.close());
const page = await browser.newPage();
await page.route("**", (route) => route.fulfill({ contentType: "text/html", body: "" }));
await page.goto("http://localhost/ui/");
await page.addScriptTag({ content: outputFiles[0]?.text ?? "" });

function call<Result>(name: string, argument: object | string): Promise<Result> {
  return page.evaluate(`${name}(${JSON.stringify(argument)})`);
}

const findingsOf = (situation: object): Promise<Finding[]> => call("textsOf", situation);

function instance(name: string, location: string, more: object = {}): object {
  const protection = { failover: { level: "bad", summary: "None", reason: "no keeper" }, backup: { level: "off" } };
  return { id: name, name, project: "default", location, status: "Running", standbys: [], protection, ...more };
}

function member(name: string, more: object = {}): object {
  return { name, status: "Online", database: true, silent: false, instances: [], ...more };
}

function warning(type: string, location: string): object {
  return { uuid: type, type, location, entity_url: "", status: "new", severity: "high", last_message: type };
}

function afterLoss(fenced: boolean): Promise<Finding[]> {
  const stranded = instance("db", "node3", { error: "its member is offline" });
  const lost = member("node3", { status: "Offline", silent: true, fenced, instances: [stranded] });
  return findingsOf({
    members: [member("node1"), member("node2"), lost],
    instances: [instance("web", "node1", { taken_over_from: "node3" }), stranded],
    warnings: [
      warning("Offline cluster member", "node3"),
      warning("Too few voting cluster members", "none"),
      warning("Too few copies of an image", "none"),
    ],
    targets: [],
    connection: "live",
  });
}

test("a lost member is one finding, which says what has failed over", async () => {
  const [finding, ...others] = await afterLoss(false);
  assert.deepEqual(others, []);
  assert.equal(finding?.title, "node3 is offline");
  assert.match(finding.text, /taken over web\. Unavailable until it returns: db\..*fence it/);
});

test("a fenced member is not to be fenced again", async () => {
  const [finding] = await afterLoss(true);
  assert.equal(finding?.title, "node3 is offline and fenced");
  assert.doesNotMatch(finding.text, /fence it/);
});

test("without a quorum, the finding names the members, the stopped guests and the remedy", async () => {
  const [finding, ...others] = await findingsOf({
    members: [member("node1"), member("node2", { silent: true }), member("node3", { silent: true })],
    instances: [
      instance("web", "node1", { status: "Stopped", error: "its lease has ended" }),
      instance("db", "node2", { status: "Unknown" }),
    ],
    warnings: [],
    targets: [],
    connection: "no-quorum",
  });
  assert.deepEqual(others, []);
  assert.match(
    finding?.text ?? "",
    /^No answer from node2, node3\. Stopped: web\. State unknown: db\. .*start their hosts/,
  );
});

test("the path of a manual page in a message becomes a link", async () => {
  const parts = await call("linksOf", "see /usr/share/doc/basalt/node/docs/web-address.md; not /tmp/notes.md");
  assert.deepEqual(parts, ["see ", "/ui/manual/web-address.html", "; not /tmp/notes.md"]);
});

test("two pools on one disk count once", async () => {
  const pool = { disk: "node1/2049", space: { total: 100, used: 90 } };
  assert.deepEqual(await call("distinctSpaces", [pool, pool]), [pool.space]);
  const members = [member("node1", { state: { storage_pools: { default: pool, second: pool } } })];
  const findings = await findingsOf({ members, instances: [], warnings: [], targets: [], connection: "live" });
  assert.equal(findings.length, 1);
  assert.match(findings[0]?.title ?? "", /pool default and second on node1/);
});

test("the token of a disabled user is not shown as active", async () => {
  assert.equal(await call("stateOf", { type: "bearer" }), "Active");
  assert.equal(await call("stateOf", { type: "bearer", maker_disabled: true }), "Disabled");
  assert.equal(await call("stateOf", { type: "bearer", maker_logged_out: true }), "Suspended");
});
