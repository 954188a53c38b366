// Registers the audit page and its navigation entry. An `Area` is a group of related pages of the console, and `manual`
// is the page of the user manual that describes a route.
import { ScrollText } from "lucide-react";
import type { Area } from "../../shell";

/** The permission that the user must have, and the API extension that the server must support. */
const requirements = { need: "view", extension: "audit_log" } as const;

export default {
  nav: [{ section: "Administration", label: "Audit", to: "/audit", icon: ScrollText, ...requirements }],
  routes: [{ path: "/audit", load: () => import("./AuditPage"), manual: "audit.md", ...requirements }],
} satisfies Area;
