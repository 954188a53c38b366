// Chromium, and a user's tab that records everything that must not happen.
import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { delimiter, join } from "node:path";
import type axe from "axe-core";
import { type Browser, chromium, type Locator, type Page } from "playwright-core";
import { basaltOn, type Member, members } from "./cluster.ts";

const AXE = readFileSync("node_modules/axe-core/axe.min.js", "utf8");

export const DESKTOP = { width: 1360, height: 850 };

export function launch(): Promise<Browser> {
  const files = (process.env.PATH ?? "").split(delimiter).map((directory) => join(directory, "chromium"));
  const executablePath = files.find(existsSync);
  assert(executablePath, "chromium is not on PATH");
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
}

/** Requests that are not yet answered, by page. Streams do not count. */
const pending = new WeakMap<Page, Set<unknown>>();

export class User {
  readonly page: Page;
  readonly origin: string;
  /** Console errors, CSP violations, and requests to other origins. */
  readonly faults: string[] = [];
  /** Console errors and questions that the current step provokes. */
  expected: RegExp | undefined;

  private constructor(page: Page, origin: string) {
    this.page = page;
    this.origin = origin;
    const requests = new Set<unknown>();
    pending.set(page, requests);
    page.on("request", (request) => {
      requests.add(request);
      if (!/^(data|blob):/.test(request.url()) && new URL(request.url()).origin !== origin)
        this.faults.push(`request to ${request.url()}`);
    });
    page.on("requestfinished", (request) => requests.delete(request));
    page.on("requestfailed", (request) => requests.delete(request));
    page.on("pageerror", (error) => this.faults.push(`exception: ${error.stack}`));
    page.on("console", (message) => {
      const text = `${message.text()} ${message.location().url}`;
      if (message.type() === "error" && !this.expected?.test(text)) this.faults.push(`console: ${text}`);
    });
    page.on("dialog", (dialog) => {
      if (!this.expected?.test(dialog.message())) this.faults.push(`dialog: ${dialog.message()}`);
      dialog.accept();
    });
  }

  /** Opens a tab with cookies of its own. */
  static async open(browser: Browser, member: Member = members[0]): Promise<User> {
    const context = await browser.newContext({ ignoreHTTPSErrors: true, viewport: DESKTOP, reducedMotion: "reduce" });
    context.setDefaultTimeout(60_000);
    await context.addInitScript(() =>
      addEventListener("securitypolicyviolation", (event) =>
        console.error(`CSP: ${event.violatedDirective} ${event.blockedURI} ${event.sample}`),
      ),
    );
    return new User(await context.newPage(), member.url);
  }

  /** Logs in with a link of `basalt web`. */
  static async administrator(browser: Browser, member: Member = members[0]): Promise<User> {
    const user = await User.open(browser, member);
    await user.follow(await basaltOn(member, "web"));
    await user.logIn();
    return user;
  }

  /** Logs in as a new local user, who chooses a password. */
  static async invited(browser: Browser, link: string): Promise<User> {
    const user = await User.open(browser);
    await user.follow(link);
    await user.field("New password").fill("correct horse battery");
    await user.field("Repeat the password").fill("correct horse battery");
    await user.logIn();
    return user;
  }

  follow(link: string) {
    return this.page.goto(`${this.origin}/ui/login${/#\S+/.exec(link)?.[0]}`);
  }

  async logIn() {
    await this.button("Log in").click();
    await this.page.getByRole("navigation", { name: "Main" }).waitFor();
  }

  /** Opens a page of the console without loading the application again. */
  async visit(path: string) {
    await this.page.evaluate((url) => history.pushState({}, "", url), `/ui${path}`);
    await this.settled();
  }

  /** Waits until the page has all its code and data. */
  async settled() {
    do {
      await this.page.locator("[aria-busy=true]").first().waitFor({ state: "detached" });
      await this.page.evaluate(
        () => new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve))),
      );
    } while (pending.get(this.page)?.size || (await this.page.locator("[aria-busy=true]").count()));
  }

  get dialog(): Locator {
    return this.page.getByRole("dialog");
  }

  button(name: string, within: Page | Locator = this.page): Locator {
    return within.getByRole("button", { name, exact: true });
  }

  field(label: string): Locator {
    return this.page.getByLabel(label, { exact: true });
  }

  async tab(name: string) {
    await this.page.getByRole("tab", { name: new RegExp(`^${name}`) }).click();
  }

  /** Chooses an action from an object's menu. */
  async choose(object: string, action: string) {
    await this.button(`Actions for ${object}`).click();
    await this.page.getByRole("menuitem", { name: new RegExp(`^${action}…?$`) }).click();
  }

  /** Submits the open dialog, and waits until its action has succeeded. */
  async submit(label: string) {
    const dialog = await this.dialog.elementHandle();
    await this.button(label, this.dialog).click();
    await dialog?.waitForElementState("hidden");
  }

  async theme(colorScheme: "light" | "dark") {
    await this.page.emulateMedia({ colorScheme });
    await this.page.locator(`html[data-theme=${colorScheme}]`).waitFor();
  }

  /** Records the findings of axe in both themes. Only colours differ between them. */
  async audit(what: string) {
    // Not with a script element, which the page's policy forbids.
    if (!(await this.page.evaluate(() => "axe" in window))) await this.page.evaluate(AXE);
    for (const theme of ["dark", "light"] as const) {
      await this.theme(theme);
      const findings = await this.page.evaluate(async (dark) => {
        await Promise.allSettled(
          document
            .getAnimations()
            .filter((one) => one.effect?.getTiming().iterations === 1)
            .map((one) => one.finished),
        );
        const options: axe.RunOptions = { resultTypes: ["violations"], ...(dark && { runOnly: ["color-contrast"] }) };
        const { violations }: axe.AxeResults = await Reflect.get(window, "axe").run(document, options);
        return violations.map(({ id, nodes }) => `${id}: ${nodes[0]?.html.slice(0, 200)} ${nodes[0]?.failureSummary}`);
      }, theme === "dark");
      this.faults.push(...findings.map((finding) => `axe, ${what}, ${theme}: ${finding}`));
    }
  }

  /** Fails if anything was recorded since the last call. */
  check() {
    this.expected = undefined;
    assert.deepEqual(this.faults.splice(0), []);
  }
}
