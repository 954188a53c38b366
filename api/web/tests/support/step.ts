// The steps of the walk share one browser and one administrator, and depend on each other.
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { launch, User } from "./browser.ts";

export const browser = await launch();
export const admin = await User.open(browser);
const output = process.env.BASALT_OUTPUT ?? ".";

let last: Promise<void> | undefined;

/** Closes the browser after the last step. */
export async function finish() {
  await last;
  await browser.close();
}

/** Declares a step. If it fails, each open tab leaves a screenshot. */
export function step(name: string, run: () => Promise<void>) {
  last = test(name, async () => {
    try {
      await run();
      admin.check();
    } catch (error) {
      mkdirSync(output, { recursive: true });
      const pages = browser.contexts().flatMap((context) => context.pages());
      for (const [index, page] of pages.entries()) {
        const path = join(output, `${name.replace(/\W+/g, "-")}-${index}.png`);
        await page.screenshot({ path });
        console.error(`screenshot: ${path}`, ...admin.faults.splice(0));
      }
      await admin.page.reload();
      throw error;
    } finally {
      for (const context of browser.contexts()) if (context !== admin.page.context()) await context.close();
    }
  });
}
