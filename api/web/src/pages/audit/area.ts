import { ScrollText } from "lucide-react";
import type { Area } from "../../shell";

const gate = { need: "view", extension: "audit_log" } as const;

export default {
  nav: [{ section: "Administration", label: "Audit", to: "/audit", icon: ScrollText, ...gate }],
  routes: [{ path: "/audit", load: () => import("./AuditPage"), manual: "audit.md", ...gate }],
} satisfies Area;
