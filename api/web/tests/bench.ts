// Measures the table of a member whose instances are called k0, k1 and so on. Prints `sample: FIGURE VALUE` lines.
import { launch, User } from "./support/browser.ts";
import { basalt } from "./support/cluster.ts";

const ROUNDS = 5;

const browser = await launch();
const user = await User.administrator(browser);
const { page } = user;
const devtools = await page.context().newCDPSession(page);
const sample = (figure: string, value: number) => console.log(`sample: ${figure} ${value}`);

/** Runs in the page. Resolves to the time of the first frame in which the selector has the text. */
function shown([selector, text]: readonly [string, string]): Promise<number> {
  return new Promise((resolve, reject) => {
    setTimeout(() => reject(new Error(`${selector} does not show ${text}`)), 30_000);
    const look = () =>
      document.querySelector(selector)?.textContent?.includes(text)
        ? setTimeout(() => resolve(performance.timeOrigin + performance.now()))
        : requestAnimationFrame(look);
    requestAnimationFrame(look);
  });
}

for (let round = 0; round < ROUNDS; round++) {
  await page.goto("about:blank");
  await devtools.send("Network.clearBrowserCache");
  await page.goto(`${user.origin}/ui/instances`, { waitUntil: "commit" });
  sample(
    "usable",
    (await page.evaluate(shown, ["tbody", "k0"] as const)) - (await page.evaluate(() => performance.timeOrigin)),
  );
  const sizes = await page.evaluate(() =>
    [...performance.getEntriesByType("navigation"), ...performance.getEntriesByType("resource")]
      .filter(({ name }) => name.includes("/ui/"))
      .map((entry) => (entry instanceof PerformanceResourceTiming ? entry.encodedBodySize : 0)),
  );
  sample("size", sizes.reduce((sum, size) => sum + size) / 1000);

  await user.settled();
  await page.getByRole("searchbox").click();
  for (const [key, matches] of [
    ["k", "5,000"],
    ["1", "1,111"],
    ["2", "111"],
    ["3", "11"],
    ["4", "1"],
  ] as const) {
    const pressed = await page.evaluateHandle(() => ({
      at: new Promise<number>((resolve) =>
        addEventListener("keydown", (event) => resolve(performance.timeOrigin + event.timeStamp), {
          once: true,
          capture: true,
        }),
      ),
    }));
    const seen = page.evaluate(shown, [".table-count", `${matches} of`] as const);
    await page.keyboard.press(key);
    sample("key", (await seen) - (await pressed.evaluate(({ at }) => at)));
    await user.settled();
  }

  await page.getByRole("searchbox").fill("");
  const seen = page.evaluate(shown, ["tbody", `round${round}`] as const);
  const begun = Date.now();
  await basalt("config", "set", "k0", `user.tags=round${round}`);
  sample("change", (await seen) - begun);
  await devtools.send("HeapProfiler.collectGarbage");
  sample("heap", (await devtools.send("Runtime.getHeapUsage")).usedSize / 1e6);
}
user.check();
await browser.close();
