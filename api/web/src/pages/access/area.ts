// Registers the routes, navigation entry and command palette entries of the Access pages.
import { Users } from "lucide-react";
import type { Area, Requirements } from "../../shell";

/**
 * The pages require the API extension, and either the permission to manage restricted projects with their groups and
 * identities (`tenancy`), or the permission to read objects that belong to no project (`inspect`).
 */
const requirements: Requirements = { need: ["tenancy", "inspect"], extension: "access_management" };

export default {
  nav: [{ section: "Administration", label: "Access", to: "/access", icon: Users, ...requirements }],
  // `manual` is the page of the user manual that documents a route, and `manualByTab` overrides it for single tabs.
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
