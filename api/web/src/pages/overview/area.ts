// Registers the Overview page and its navigation entry. The empty `section` is the top of the side bar, which has no
// heading. `need` is the right that the user must have, and `manual` is the page that the help button opens.
import { LayoutDashboard } from "lucide-react";
import type { Area } from "../../shell";

export default {
  nav: [{ section: "", label: "Overview", to: "/overview", icon: LayoutDashboard, need: "inspect" }],
  routes: [{ path: "/overview", load: () => import("./OverviewPage"), manual: "operate.md", need: "inspect" }],
} satisfies Area;
