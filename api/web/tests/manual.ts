// The rendered manual on a member, and the links that lead to it. The build checks the links between its pages.
import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import type { Area } from "../src/shell/area.ts";
import { DESKTOP } from "./support/browser.ts";
import { basalt } from "./support/cluster.ts";
import { admin, finish, step } from "./support/step.ts";

const { page, origin } = admin;

/** Asserts that the member serves a page such as `instances.md#images`. */
async function assertServed(reference: string) {
  const [name = "", anchor] = reference.split("#");
  const response = await page.request.get(`${origin}/ui/manual/${name.replace(".md", ".html")}`);
  const html = await response.text();
  // A member answers an unknown name with another page, so the title is compared.
  const title = /^# (.*)/.exec(readFileSync(`../../node/docs/${name}`, "utf8"))?.[1];
  assert(html.includes(`<title>${title} · Basalt</title>`), `${name} is not served`);
  if (anchor) assert(html.includes(` id="${anchor}"`), `${name} has no heading ${anchor}`);
}

step("the pages that the console names exist", async () => {
  const areas: { default: Area }[] = await Promise.all(
    globSync("src/pages/*/area.ts").map((path) => import(`../${path}`)),
  );
  const routes = areas.flatMap((area) => area.default.routes);
  assert(routes.length > 20);
  const references = routes.flatMap(({ manual, manualByTab = {} }) => [manual, ...Object.values(manualByTab)]);
  for (const reference of new Set(references)) await assertServed(reference);
});

step("the pages that messages name exist, and are given with their path", async () => {
  const sources = globSync("../../{api,migration,node,ovn,raft,scheduler,storage}/**/*.{rs,tsx}", {
    exclude: ["../../**/node_modules", "../../**/target"],
  });
  const names = new Set<string>();
  for (const source of sources) {
    const code = readFileSync(source, "utf8").replace(/^\s*\/\/.*/gm, "");
    assert.doesNotMatch(code, /\bsee [a-z-]+\.md/, `${source}: use basalt_types::manual::path`);
    const references = code.matchAll(/(?:manual::path\("|manualHref\("|MANUAL_DIRECTORY}\/)([\w#.-]+\w)/g);
    for (const [, name = ""] of references) if (name !== "README.md") names.add(name);
  }
  assert(names.has("firewall.md"));
  for (const name of names) await assertServed(name);
});

step("without a login, the keyboard finds a section", async () => {
  await page.goto(`${origin}/ui/manual/index.html`);
  await page.keyboard.press("/");
  await page.keyboard.type("reload firewalls");
  const first = page.locator(".results a").first();
  await first.filter({ hasText: "Host firewalls › Reloading the firewall" }).waitFor();
  await admin.audit("search");
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  await page.waitForURL("**/ui/manual/firewall.html#reloading-the-firewall");
  await admin.audit("firewall.html");
});

step("on a phone, tables and code scroll by themselves, and the contents open", async () => {
  await page.setViewportSize({ width: 375, height: 740 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 375);
  await admin.button("Contents").click();
  await page.getByRole("navigation").getByRole("link", { name: "Ports", exact: true }).click();
  await page.getByRole("navigation").waitFor({ state: "hidden" });
  await page.setViewportSize(DESKTOP);
});

step("the help button follows the page and its tab", async () => {
  await admin.follow(await basalt("web"));
  await admin.logIn();
  await admin.visit("/networks");
  await page.locator('a[aria-label=Manual][href="/ui/manual/networks.html"]').waitFor();
  await admin.tab("Address sets");
  await page.locator('a[aria-label=Manual][href="/ui/manual/acls.html#address-sets"]').waitFor();
});

await finish();
