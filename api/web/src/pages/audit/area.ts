// Registers the audit page and its navigation entry.
import { ScrollText } from "lucide-react";
import type { Area } from "../../shell";

const requirements = { need: "view", extension: "audit_log" } as const;

export default {
  nav: [{ section: "Administration", label: "Audit", to: "/audit", icon: ScrollText, ...requirements }],
  routes: [{ path: "/audit", load: () => import("./AuditPage"), manual: "audit.md", ...requirements }],
} satisfies Area;
