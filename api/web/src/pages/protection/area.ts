// Registers the Protection pages and their navigation entry.
import { ShieldCheck } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "Compute", label: "Protection", to: "/protection", icon: ShieldCheck, need: "view" }],
  routes: [
    { path: "/protection", load: () => import("./ProtectionPage"), manual: "monitoring.md#protection", need: "view" },
    {
      path: "/protection/targets/$name",
      load: () => import("./TargetPage"),
      manual: "scheduled-backups.md",
      need: "inspect",
    },
  ],
} satisfies Area;
