import { Users } from "lucide-react";
import type { Area, Gate } from "../../shell";

const gate: Gate = { need: ["tenancy", "inspect"], extension: "access_management" };

export default {
  nav: [{ section: "Administration", label: "Access", to: "/access", icon: Users, ...gate }],
  routes: [
    {
      path: "/access",
      load: () => import("./AccessPage"),
      manual: "access.md",
      manualByTab: { tokens: "logins.md#api-tokens", logins: "logins.md#logins", provider: "oidc.md" },
      ...gate,
    },
    { path: "/access/groups/$name", load: () => import("./GroupPage"), manual: "access.md#roles", ...gate },
    {
      path: "/access/identities/$method/$id",
      load: () => import("./IdentityPage"),
      manual: "access.md#identities",
      ...gate,
    },
  ],
  palette: () => import("./palette"),
} satisfies Area;
