// Takes the README's picture from the cluster of `make demo`.
import { launch, User } from "./support/browser.ts";

const browser = await launch();
const user = await User.administrator(browser);
await user.visit("/instances/c1");
await user.choose("c1", "Migrate");
await user.dialog.getByText("Expected downtime").waitFor();
await user.settled();
await user.page.screenshot({ path: "../../node/docs/web-console.png" });
user.check();
await browser.close();
