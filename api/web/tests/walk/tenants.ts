import assert from "node:assert/strict";
import { User } from "../support/browser.ts";
import { basalt, eventually, query } from "../support/cluster.ts";
import { admin, browser, step } from "../support/step.ts";
import { typeInTerminal } from "./instances.ts";

/** Logs in as a new user with one role. */
async function withRole(role: string, ...scope: string[]): Promise<User> {
  await basalt("auth", "group", "create", role, "--role", role, ...scope);
  return User.invited(browser, await basalt("auth", "user", "create", role, "--group", role));
}

const texts = ({ page }: User, role: "tab" | "menuitem") => page.getByRole(role).allInnerTexts();
const navigation = ({ page }: User) => page.getByRole("navigation", { name: "Main" }).getByRole("link").allInnerTexts();

step("creates a tenant, who sees only its own project", async () => {
  await admin.visit("/projects");
  await admin.button("Create tenant").first().click();
  await admin.dialog.getByLabel(/name/i).first().fill("acme");
  const sharing = admin.dialog.getByLabel("Share default images");
  assert(!(await sharing.isChecked()), "private images are shared only on request");
  await sharing.check();
  await admin.submit("Create tenant");
  const link = await admin.dialog.locator("code").first().innerText();
  await admin.button("Done").click();
  assert.equal((await query("/1.0/projects/acme")).config.restricted, "true");

  const tenant = await User.invited(browser, link);
  await tenant.visit("/create-instance");
  await tenant.field("Name").fill("shop");
  await tenant.field("Image").fill("busybox");
  await tenant.button("Create and start").click();
  await tenant.page.locator(".page-title", { hasText: "Running" }).waitFor();
  assert.equal((await query("/1.0/instances/shop?project=acme")).status, "Running");

  await eventually(async () => {
    const records: { kind: string }[] = (await query("/1.0/audit?identity=acme")).records;
    assert.deepEqual([...new Set(records.map(({ kind }) => kind))].sort(), ["login", "operation", "request"]);
  });

  // Only the server can match a word that no column shows.
  await tenant.visit("/audit");
  await tenant.page.getByRole("searchbox", { name: "Search the log" }).fill("nonesuch");
  await tenant.page.getByText("No records match").waitFor();
  await tenant.page.getByRole("searchbox", { name: "Search the log" }).fill("POST instances/shop");
  await tenant.page.getByRole("grid").getByText("Creating instance").first().waitFor();

  await tenant.visit("/instances?all=1");
  assert.deepEqual(await tenant.page.getByRole("grid").getByRole("link").allInnerTexts(), ["shop"]);
  await tenant.page.getByRole("button", { name: /^Project:/ }).click();
  assert.deepEqual(await texts(tenant, "menuitem"), ["acme"]);
  await tenant.page.keyboard.press("Escape");
  const pages = await navigation(tenant);
  assert(!pages.includes("Members") && !pages.includes("Settings"), pages.join());
  for (const name of pages) {
    await tenant.page.getByRole("navigation", { name: "Main" }).getByRole("link", { name }).click();
    await tenant.settled();
    assert.doesNotMatch(await tenant.page.locator("main").innerText(), /web1|vm1/, name);
  }
  tenant.check();
  await tenant.visit("/instances/web1?project=default");
  await tenant.page.getByRole("heading", { name: "No permission" }).waitFor();
});

step("a viewer is offered no change, and no access to guests", async () => {
  const viewer = await withRole("viewer");
  await viewer.visit("/instances/web1");
  assert.deepEqual(
    (await texts(viewer, "tab")).filter((tab) => /Terminal|console|Files|Logs/.test(tab)),
    [],
  );
  assert.equal(await viewer.page.locator(".page-head").getByRole("button").count(), 0);
  assert((await navigation(viewer)).includes("Members"));
  viewer.check();
});

step("a user of the provider logs in, and has the rights of its mapped group", async () => {
  await basalt("auth", "identity-provider-group", "create", "staff", "--group", "viewer");
  const user = await User.open(browser);
  await user.page.goto(`${user.origin}/ui/instances/web1`);
  await user.page.getByRole("link", { name: "Log in with single sign-on" }).click();
  await user.page.locator("input[name=login]").fill("alice");
  await user.logIn();
  await user.page.getByRole("heading", { name: "web1" }).waitFor();
  assert.match(await user.page.getByRole("banner").innerText(), /alice@example\.org/);
  assert.equal(await user.page.locator(".page-head").getByRole("button").count(), 0);
});

step("a project manager sees only restricted projects", async () => {
  const manager = await withRole("project_manager");
  await manager.visit("/projects");
  assert.deepEqual(await manager.page.getByRole("grid").getByRole("link").allInnerTexts(), ["acme"]);
  await manager.button("Create tenant").waitFor();
  manager.check();
});

step("a customer cannot resize, and loses its terminal with its login", async () => {
  const customer = await withRole("customer", "--project", "acme");
  await customer.visit("/instances/shop?tab=terminal");
  await typeInTerminal(customer, "exec sleep 4711");
  await customer.button("Actions for shop").click();
  const actions = (await texts(customer, "menuitem")).join();
  assert(/Restart/.test(actions) && !/Migrate|Delete|Rename/.test(actions), actions);
  await customer.page.keyboard.press("Escape");
  customer.check();
  const running = async () => /sleep 4711/.test(await basalt("exec", "shop", "--project", "acme", "--", "ps"));
  await eventually(async () => assert(await running()));

  const logins: { id: string; name: string }[] = await query("/1.0/auth/logins?recursion=1&all=true");
  await basalt("auth", "login", "end", logins.find(({ name }) => name === "customer")?.id ?? "");
  await customer.page.getByText("Disconnected").waitFor();
  await customer.page.getByRole("dialog", { name: "Your login has ended" }).waitFor();
  await eventually(async () => assert(!(await running())));
});
