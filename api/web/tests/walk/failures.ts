import assert from "node:assert/strict";
import { User } from "../support/browser.ts";
import { ask, basaltOn, eventually, members, query } from "../support/cluster.ts";
import { admin, browser, step } from "../support/step.ts";

step("recovers from the loss of the leader, and disables changes without a quorum", async () => {
  const listed: { server_name: string; roles: string[] }[] = await query("/1.0/cluster/members?recursion=1");
  const name = listed.find(({ roles }) => roles.includes("database-leader"))?.server_name;
  const leader = members.find((member) => member.name === name);
  const [own, other] = members.filter((member) => member !== leader);
  assert(leader && own && other);
  await admin.page.goto("about:blank");
  const user = await User.administrator(browser, own);
  const { page } = user;
  user.expected = /status of 50\d|WebSocket connection|net::ERR_|404.*\/operations\//;
  await user.visit("/instances");
  const navigation = page.getByRole("navigation", { name: "Main" });
  const overview = navigation.getByRole("link", { name: "Overview" });
  const instances = navigation.getByRole("link", { name: "Instances" });
  const describe = async (text: string) => {
    await eventually(() => basaltOn(own, "config", "set", "vm1", `user.tags=${text}`));
    await page.getByRole("row", { name: /vm1/ }).getByText(text).waitFor();
  };

  await ask("kill", leader);
  await describe("new-leader");
  await page.locator(".banner").waitFor({ state: "detached" });

  await ask("kill", other);
  await page.locator(".banner", { hasText: "no quorum" }).waitFor();
  assert.equal(await user.button("Create instance").getAttribute("aria-disabled"), "true");
  await page.getByRole("row", { name: /web1/ }).waitFor();
  await user.audit("no quorum");
  await overview.click();
  await page.getByText(`No answer from ${[leader.name, other.name].sort().join(", ")}.`).waitFor();
  await page.getByText("1 online").waitFor();
  assert.equal(await page.getByText("Nothing needs attention").count(), 0);
  await instances.click();

  await ask("kill", own);
  await page.locator(".banner", { hasText: "cannot be reached" }).waitFor();
  for (const member of [own, other, leader]) await ask("start", member);
  await page.locator(".banner").waitFor({ state: "detached" });
  await describe("recovered");
  await page.getByRole("link", { name: "Create instance" }).waitFor();
  user.check();
});
