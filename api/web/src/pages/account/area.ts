// Registers the account page and its entry in the account menu.
import { UserCog } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "account", label: "Your account", to: "/account", icon: UserCog, extension: "auth_logins" }],
  routes: [{ path: "/account", load: () => import("./AccountPage"), manual: "logins.md", extension: "auth_logins" }],
} satisfies Area;
