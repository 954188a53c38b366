// Registers the account page and its entry in the account menu. An `Area` is what one section adds to the console.
// `extension` is the API extension that the server must have, and `manual` is the page that the help button opens.
import { UserCog } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "account", label: "Your account", to: "/account", icon: UserCog, extension: "auth_logins" }],
  routes: [{ path: "/account", load: () => import("./AccountPage"), manual: "logins.md", extension: "auth_logins" }],
} satisfies Area;
