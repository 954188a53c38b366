// Registers the routes, navigation entry and command palette entries of the Access pages.
import { Users } from "lucide-react";
import type { Area, Requirements } from "../../shell";

/** The permissions (any one of them) and the API extension that the pages require. */
const requirements: Requirements = { need: ["tenancy", "inspect"], extension: "access_management" };

export default {
  nav: [{ section: "Administration", label: "Access", to: "/access", icon: Users, ...requirements }],
  routes: [
    {
      path: "/access",
      load: () => import("./AccessPage"),
      manual: "access.md",
      manualByTab: { tokens: "logins.md#api-tokens", logins: "logins.md#logins", provider: "oidc.md" },
      ...requirements,
    },
    { path: "/access/groups/$name", load: () => import("./GroupPage"), manual: "access.md#roles", ...requirements },
    {
      path: "/access/identities/$method/$id",
      load: () => import("./IdentityPage"),
      manual: "access.md#identities",
      ...requirements,
    },
  ],
  palette: () => import("./palette"),
} satisfies Area;
