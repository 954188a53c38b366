// Registers the Overview page and its navigation entry.
import { LayoutDashboard } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "", label: "Overview", to: "/overview", icon: LayoutDashboard, need: "inspect" }],
  routes: [{ path: "/overview", load: () => import("./OverviewPage"), manual: "operate.md", need: "inspect" }],
} satisfies Area;
