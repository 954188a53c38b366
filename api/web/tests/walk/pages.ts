// Opens every page and tab, in a project whose texts all contain markup. With BASALT_SCREENSHOTS, a directory, it also
// saves each in both themes and at the width of a phone.
import assert from "node:assert/strict";
import { join } from "node:path";
import { DESKTOP } from "../support/browser.ts";
import { basalt } from "../support/cluster.ts";
import { admin, step } from "../support/step.ts";

const { page } = admin;
const MARKUP = '<img src=x onerror=alert(1) class="injected">\u202e';
const PHONE = { width: 375, height: 740 };

/** Objects for the pages that would otherwise be empty. */
async function populate() {
  const described = `--description=${MARKUP}`;
  await basalt("config", "set", "web1", `user.note=${MARKUP}`, "replication.targets=1");
  await basalt("config", "set", "web1", "--property", `description=${MARKUP}`);
  await basalt("exec", "web1", "--", "sh", "-c", 'echo "$0" > /dev/console; touch "/$0"', MARKUP);
  await basalt("storage", "volume", "create", "default", "data", described);
  await basalt("profile", "create", "base", described);
  await basalt("network", "acl", "create", "web", described);
  await basalt("auth", "group", "create", "auditors", described);
}

/** Axe takes most of the time, so `make test` runs it on the first tab of each page, and `make deep` on all. */
async function inspect(name: string, isFirstTab: boolean) {
  await admin.settled();
  const text = await page.locator("main").innerText();
  // A terminal shows what the guest prints.
  if (!(await page.locator(".xterm").count())) assert.doesNotMatch(text, /could not show this page|\u202e/, name);
  assert.equal(await page.locator(".injected").count(), 0, name);
  if (isFirstTab || process.env.BASALT_ALL_TABS) await admin.audit(name);
  const directory = process.env.BASALT_SCREENSHOTS;
  if (!directory) return;
  const save = (variant: string) =>
    page.screenshot({ path: join(directory, `${name.replace(/\W+/g, "-")}-${variant}.png`) });
  await save("light");
  await admin.theme("dark");
  await save("dark");
  await admin.theme("light");
  await page.setViewportSize(PHONE);
  await admin.settled();
  await save("phone");
  await page.setViewportSize(DESKTOP);
}

const seen = new Set<string>();
const path = () => page.url().replace(/.*?\/ui/, "");

/** Inspects each tab of the open page, and then one object of each list on it. */
async function explore(name: string, depth: number) {
  await admin.settled();
  const tabs = page.getByRole("tab");
  const objects = new Map<string, string>();
  for (let index = 0; index < Math.max(1, await tabs.count()); index++) {
    if (index > 0) await tabs.nth(index).click();
    const title = (await tabs.count()) ? `${name} ${(await tabs.nth(index).innerText()).replace(/\s*\d+$/, "")}` : name;
    await inspect(title, index === 0);
    const links = await page
      .getByRole("grid")
      .first()
      .locator("td:is(:first-child, .control + *) > a")
      .evaluateAll((all) => all.map((link) => link.getAttribute("href") ?? ""));
    const link = links.find((one) => one.includes("web1")) ?? links[0];
    if (link) objects.set(`${title} object`, link.replace(/^\/ui/, ""));
  }
  const own = path().replace(/\?.*/, "");
  for (const [title, link] of objects) {
    // One object of each kind: the path without the last name.
    const kind = link.replace(/\/[^/?]*(\?.*)?$/, "");
    if (
      depth === 0 ||
      seen.has(kind) ||
      link.startsWith(`${own}?`) ||
      (link.includes("project=acme") && kind !== "/projects")
    )
      continue;
    seen.add(kind);
    await admin.visit(link);
    await explore(title, depth - 1);
  }
}

step("every page is accessible, and shows markup as text", async () => {
  await populate();
  await admin.visit("/instances");
  const links = page.getByRole("navigation", { name: "Main" }).getByRole("link");
  const pages = await links.allInnerTexts();
  const paths = await links.evaluateAll((all) => all.map((link) => link.getAttribute("href")?.slice("/ui".length)));
  for (const name of [
    "Overview",
    "Instances",
    "Images",
    "Profiles",
    "Protection",
    "Networks",
    "Storage",
    "Members",
    "Projects",
    "Access",
    "Audit",
  ])
    assert(pages.includes(name), `${name} is not among ${pages}`);
  for (const [index, name] of pages.entries()) {
    // A link keeps the project of the page before it.
    await admin.visit(paths[index] ?? "");
    // The overview has only lists of other pages.
    await explore(name, name === "Overview" ? 0 : 2);
  }
  await admin.visit("/storage/default?project=default");
  await page.getByRole("link", { name: "data", exact: true }).click();
  await admin.tab("Snapshots");
  await page.getByText(/basalt storage volume snapshot create default data --target=\w+/).waitFor();
  await admin.visit("/account");
  await explore("Account", 0);
  await admin.visit("/instances/web1?project=default");
  await page.getByText(MARKUP.replace("\u202e", "\\u202e")).waitFor();
  await page.getByText("Current", { exact: true }).waitFor();
  await page.getByText("Manual", { exact: true }).waitFor();
  assert.match(await basalt("info", "web1"), /Failover: Manual.*\nStandby copies: Current\n/);
});

step("power and the terminal work on a phone", async () => {
  await page.setViewportSize(PHONE);
  await admin.visit("/instances/web1?tab=terminal");
  await page.locator(".xterm-rows", { hasText: /[#$] / }).waitFor();
  for (const part of [admin.button("Stop"), page.locator(".viewport")]) {
    const box = await part.boundingBox();
    assert(box && box.x >= 0 && box.x + box.width <= PHONE.width, JSON.stringify(box));
  }
  await page.setViewportSize(DESKTOP);
  await admin.visit("/instances");
});
