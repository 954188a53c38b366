import assert from "node:assert/strict";
import { User } from "../support/browser.ts";
import { basalt, eventually, members, query } from "../support/cluster.ts";
import { admin, browser, step } from "../support/step.ts";

const { page } = admin;
const fileOf = (path: string) => basalt("file", "pull", `web1${path}`, "-");

/** Little memory and no UEFI: the guest may be emulated. */
const SMALL_VM = "config: {security.agent.metrics: false, security.csm: true, security.secureboot: false}";

export async function typeInTerminal({ page }: User, line: string) {
  await page.locator(".xterm-rows", { hasText: /[#$] / }).waitFor();
  await page.locator(".xterm").click();
  await page.keyboard.insertText(line);
  await page.keyboard.press("Enter");
}

async function create(name: string) {
  await admin.field("Name").fill(name);
  await page.getByRole("term").filter({ hasText: "Reason" }).waitFor();
  await admin.button("Create and start").click();
  await page.getByRole("heading", { name, exact: true }).waitFor();
  await page.locator(".page-title", { hasText: "Running" }).waitFor();
}

step("a link logs in once", async () => {
  const link = await basalt("web");
  await admin.follow(link);
  await admin.button("Log in").waitFor();
  assert.equal(new URL(page.url()).hash, "");
  await admin.audit("login");
  await admin.logIn();
  const second = await User.open(browser);
  await second.follow(link);
  await second.page.getByRole("heading", { name: "This link does not work" }).waitFor();
});

step("a refusal is shown at its field and keeps the input", async () => {
  await admin.visit("/create-instance");
  admin.expected = /status of 400/;
  await admin.field("Name").fill("web1");
  await admin.field("Image").fill("busybox");
  await admin.field("Memory").fill("plenty");
  await admin.button("Create and start").click();
  await page
    .locator(".field", { has: admin.field("Memory") })
    .getByText(/limits\.memory/)
    .waitFor();
  assert.equal(await admin.field("Name").inputValue(), "web1");
  await admin.audit("creation");
});

step("launches a container", async () => {
  await admin.field("Memory").fill("64MiB");
  assert.match(
    await page.locator("[data-command] code").innerText(),
    /^basalt launch busybox web1 .*limits.memory=64MiB/,
  );
  await create("web1");
  const { status, config, type, placement } = await query("/1.0/instances/web1?recursion=1");
  assert.deepEqual([status, type, config["limits.memory"]], ["Running", "container", "64MiB"]);
  await page.getByText(placement.reason).waitFor();
});

step("launches a VM and shows its screen", async () => {
  await admin.visit("/create-instance");
  await admin.field("Type").selectOption("virtual-machine");
  await admin.field("Image").fill("tiny");
  await admin.field("Memory").fill("192MiB");
  await admin.field("YAML").fill(SMALL_VM);
  await create("vm1");
  assert.equal((await query("/1.0/instances/vm1")).type, "virtual-machine");
  await admin.tab("Screen");
  await page.getByText("Connected", { exact: true }).waitFor();
  // The firmware's text is light on black.
  await page.waitForFunction(
    () => {
      const canvas = document.querySelector(".viewport canvas");
      if (!(canvas instanceof HTMLCanvasElement) || canvas.width < 640) return false;
      const pixels =
        canvas.getContext("2d")?.getImageData(0, 0, canvas.width, canvas.height).data ?? new Uint8ClampedArray();
      const lit = pixels.filter((value, index) => index % 4 === 0 && value > 100).length;
      return lit > 200 && lit < pixels.length / 8;
    },
    null,
    { polling: 250 },
  );
  await admin.audit("screen");
  await admin.tab("Summary");
  await admin.choose("vm1", "Force stop");
  await admin.submit("Force stop");
  assert.equal((await query("/1.0/instances/vm1")).status, "Stopped");
});

step("types in a terminal, whose guest cannot set the title or make a link", async () => {
  await admin.visit("/instances/web1?tab=terminal");
  await typeInTerminal(admin, String.raw`printf '\033]0;owned\007\033]8;;https://example.org\007link\033]8;;\007\n'`);
  await typeInTerminal(admin, "echo $((6 * 7)) | tee /answer; stty size > /size; echo end$?");
  await page.locator(".xterm-rows", { hasText: "end0" }).waitFor();
  assert.equal(await fileOf("/answer"), "42");
  assert.equal((await fileOf("/size")).split(" ")[0], String(await page.locator(".xterm-rows > div").count()));
  assert.equal(await page.title(), "web1 · Basalt");
  assert.equal(await page.locator(".xterm-rows [class*=underline]").count(), 0);
  await page.keyboard.press("Control+Shift+Space");
  assert.equal(await page.locator(".viewport:focus-within").count(), 0);
  admin.expected = /Leave the terminal/;
  await Promise.all([page.waitForEvent("dialog"), admin.tab("Summary")]);
});

step("takes a snapshot and restores it", async () => {
  await admin.tab("Snapshots");
  await admin.button("Take snapshot").click();
  await admin.field("Name").fill("before");
  await admin.audit("dialog");
  await admin.submit("Take snapshot");
  await basalt("exec", "web1", "--", "sh", "-c", "echo wrong > /answer");
  await admin.choose("before", "Restore");
  await admin.dialog.getByText("basalt snapshot restore web1 before").waitFor();
  await admin.submit("Restore");
  assert.equal(await fileOf("/answer"), "42");
});

step("migrates after showing the plan", async () => {
  const { location } = await query("/1.0/instances/web1");
  const other = members.find(({ name }) => name !== location)?.name ?? "";
  await admin.tab("Summary");
  // The estimate comes from the last shutdown and start.
  await admin.choose("web1", "Restart");
  await admin.submit("Restart");
  await eventually(async () =>
    assert.match(await basalt("move", "web1", `--target=${other}`, "--plan"), /downtime_ms/),
  );
  await admin.choose("web1", "Migrate");
  const target = (await admin.dialog.getByText(`${location} → `).innerText()).replace(/.* → /, "");
  assert.match(await admin.dialog.innerText(), /restarts on the target\s+Expected downtime\s+About \d/);
  await admin.audit("plan");
  const sent = page.waitForRequest((request) => request.postData()?.includes("planned_member") ?? false);
  await admin.submit("Migrate");
  assert.equal((await sent).postDataJSON().planned_member, target);
  await page.getByRole("link", { name: target, exact: true }).waitFor();
  const moved = await query("/1.0/instances/web1");
  const { placement } = await query("/1.0/instances/web1?recursion=1");
  assert.equal(placement.cause, "move");
  assert.deepEqual([moved.location, moved.status, await fileOf("/answer")], [target, "Running", "42"]);
});

step("uploads, shows and downloads a file", async () => {
  const text = "<script>alert(1)</script>\n";
  await admin.visit("/instances/web1?tab=files");
  await page.getByRole("link", { name: "directory etc" }).click();
  await admin.button("Upload").click();
  await admin.field("File").setInputFiles({ name: "page.html", mimeType: "text/html", buffer: Buffer.from(text) });
  await admin.submit("Upload");
  assert.equal(await fileOf("/etc/page.html"), text.trim());
  await page.getByRole("link", { name: "page.html" }).click();
  await page.getByText(text).waitFor();
  const [download] = await Promise.all([page.waitForEvent("download"), admin.button("Download").click()]);
  assert.equal(download.suggestedFilename(), "page.html");
  assert.equal(Buffer.concat(await (await download.createReadStream()).toArray()).toString(), text);
});

step("follows links to directories and files", async () => {
  await basalt("exec", "web1", "--", "sh", "-c", "mkdir /live && ln -s ../answer /live/linked && ln -s /live /current");
  await admin.visit("/instances/web1?tab=files");
  await page.getByRole("link", { name: "symlink current" }).click();
  await page.getByRole("link", { name: "symlink linked" }).click();
  await page.getByLabel("Contents of /current/linked").getByText("42").waitFor();
  const [download] = await Promise.all([page.waitForEvent("download"), admin.button("Download").click()]);
  assert.equal(Buffer.concat(await (await download.createReadStream()).toArray()).toString(), "42\n");
});

step("edits keys, and keeps another client's change", async () => {
  await admin.visit("/instances/web1?tab=configuration");
  await admin.field("Description").fill("Shop");
  await basalt("config", "set", "web1", "user.tags=web,production");
  admin.expected = /status of 412/;
  await admin.button("Review and save").click();
  await admin.button("Save", admin.dialog).click();
  await admin.button("Combine and review").click();
  await admin.button("Save", admin.dialog).click();
  await eventually(async () => {
    const { description, config } = await query("/1.0/instances/web1");
    assert.deepEqual([description, config["user.tags"]], ["Shop", "web,production"]);
  });
  await page.locator(".editor-bar").waitFor({ state: "detached" });
});

step("combines two changes of the profiles", async () => {
  for (const name of ["mine", "theirs"]) await basalt("profile", "create", name);
  await page.reload();
  await page.getByText("mine", { exact: true }).click();
  await basalt("profile", "add", "web1", "theirs");
  admin.expected = /status of 412/;
  await admin.button("Review and save").click();
  await admin.button("Save", admin.dialog).click();
  await admin.button("Combine and review").click();
  await admin.button("Save", admin.dialog).click();
  await page.locator(".editor-bar").waitFor({ state: "detached" });
  assert.deepEqual((await query("/1.0/instances/web1")).profiles, ["default", "theirs", "mine"]);
});

step("edits a device, and keeps or reports another client's change", async () => {
  const set = (pair: string) => basalt("profile", "device", "set", "mine", "data", pair);
  const stored = async () => (await query("/1.0/profiles/mine")).devices.data;
  await basalt("profile", "remove", "web1", "mine");
  await basalt("profile", "device", "add", "mine", "data", "disk", "source=/srv", "path=/one");
  await admin.visit("/profiles/mine?tab=devices");
  await admin.choose("data", "Edit");
  await admin.field("path").fill("/two");
  await set("readonly=true");
  await admin.submit("Save");
  assert.deepEqual(await stored(), { type: "disk", source: "/srv", path: "/two", readonly: "true" });

  await page.getByRole("row", { name: /path=\/two/ }).waitFor();
  await admin.choose("data", "Edit");
  await admin.field("path").fill("/three");
  await set("path=/theirs");
  await admin.button("Save", admin.dialog).click();
  await admin.dialog.getByText("somebody has set path to “/theirs”").waitFor();
  assert.equal((await stored()).path, "/theirs");
  await admin.button("Cancel", admin.dialog).click();
});

step("the table follows a guest that powers off, and the palette starts it", async () => {
  await admin.visit("/instances?q=tags=production");
  const row = page.getByRole("row", { name: /web1/ });
  await row.getByText("Running").waitFor();
  assert.equal(await page.getByRole("row", { name: /vm1/ }).count(), 0);
  await basalt("exec", "web1", "--", "poweroff").catch(() => undefined);
  await row.getByText("Stopped").waitFor();
  await page.keyboard.press("Control+k");
  await page.keyboard.type("start web1");
  await admin.dialog
    .getByText(/^Start/)
    .first()
    .click();
  await admin.button("Start", admin.dialog).click();
  await row.getByText("Running").waitFor();
});
